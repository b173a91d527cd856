//! Lists consumer groups with their lag, and describes one with its members.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use sluice_api_types::admin::{
    GroupDescription, GroupList, GroupMember, GroupQuery, ListedGroup, NativeGroups,
};
use sluice_kafka::admin::MemberDescription;
use sluice_types::Offsets;

use super::Query;
use super::scope::{Scope, lists, serve_scoped};
use super::topic_readers::topic_readers;
use crate::precondition::entity_tag;
use crate::prelude::*;

operation! {
    /// Lists the groups that have had a session in the last 6 hours, the highest lag first.
    ///
    /// The lag is measured in the background, and each request has it measured again.
    ///
    /// The client port lists the groups in which you see a session, with the topics of these sessions.
    /// If a group has other sessions too, its lag is `null`: describe it instead.
    LIST: GET "/api/groups" => serve_scoped(list),
    access: AdminOrPrincipals(Read),
    errors: &[&[KafkaTimeout]],
    query: GroupQuery,
    openapi: {
        operation_id = "listGroups",
        responses((status = 200, description = "A page of groups", body = GroupList)),
    }
}

/// Returns the groups in Kafka that the caller may use, without those of queues and of Sluice itself.
///
/// # Errors
/// A text that says why they cannot be listed.
pub(super) async fn usable_groups(request: &RequestContext) -> Result<Vec<GroupId>, String> {
    // Like topics, these names can belong to teams that do not use Sluice.
    if !request.entrance().serves_records(request.caller()) {
        return Err(
            "other machines can reach this admin port, and no access rules are enforced".to_owned(),
        );
    }
    let listed = lists::groups(request).await;
    let mut groups = listed.map_err(|error| error.to_string())?;
    groups.retain(|id| !request.state().queues.uses_group(id));
    Ok(groups)
}

async fn native_groups(
    request: &RequestContext,
    scope: &Scope,
    search: &str,
    limit: usize,
) -> NativeGroups {
    let mut groups = match usable_groups(request).await {
        Ok(groups) => groups,
        Err(error) => {
            return NativeGroups {
                error: Some(error),
                ..NativeGroups::default()
            };
        }
    };
    let recent = scope.groups();
    groups.retain(|id| !recent.contains_key(id) && id.as_str().contains(search));
    NativeGroups {
        total: groups.len(),
        group_ids: groups.into_iter().take(limit).map(ApiGroupId).collect(),
        error: None,
    }
}

async fn list(
    request: &RequestContext,
    scope: &Scope,
    Query(query): Query<GroupQuery>,
) -> Result<GroupList, Problem> {
    let monitor = &request.state().monitor;
    let lags = monitor.group_lags().await;
    let mut sessions = HashMap::<GroupId, usize>::new();
    for session in scope.sessions(None) {
        *sessions.entry(session.spec.group_id.clone()).or_default() += 1;
    }
    let text = query.search.as_ref().map_or("", |text| &text.0);
    let mut groups = Vec::new();
    for (id, group) in scope.groups() {
        let reading = &group.reading;
        let mut topics = reading.topics.iter();
        if id.as_str().contains(text) || topics.any(|topic| topic.as_str().contains(text)) {
            let lag = match &lags {
                Some(lags) if scope.sees_figures(&id, &group).await => lags.value.get(&id),
                _ => None,
            };
            groups.push(ListedGroup {
                sessions: sessions.get(&id).copied().unwrap_or(0),
                group_id: ApiGroupId(id),
                topics: group.reading.topics,
                lag_records: lag.and_then(|lag| lag.records()),
                lag_ms: lag.and_then(|lag| lag.millis()),
            });
        }
    }
    groups.sort_by_key(|group| Reverse(group.lag_records));
    let total = groups.len();
    let start = query.limit.start_of(query.page.as_ref());
    let page = groups.into_iter().skip(start).take(query.limit.get());
    let native = match query.native {
        Some(Flag(true)) => Some(native_groups(request, scope, text, query.limit.get()).await),
        _ => None,
    };
    let readers = match &query.readers_of {
        Some(ApiTopicName(topic)) => Some(topic_readers(request, scope, topic).await),
        None => None,
    };
    Ok(GroupList {
        native,
        readers,
        groups: page.collect(),
        total,
        measured_at: lags.map(|lags| lags.at.as_millis()),
    })
}

operation! {
    /// A consumer group as Kafka knows it now, including members that are not sessions.
    ///
    /// It has the topics that its members read, and those of its sessions in the last 6 hours;
    /// failing these, those with its offsets. For an unknown group, `exists` is false.
    ///
    /// On the client port, it needs the right for the group, and leaves out the topics and members that
    /// you may not see. It then has `partial`.
    DESCRIBE: GET "/api/groups/{group}" => serve_scoped(describe),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS, &[PartitionUnavailable]],
    openapi: {
        operation_id = "describeGroup",
        params(("group" = ApiGroupId, Path, description = "The group")),
        responses((status = 200, description = "The group", body = GroupDescription)),
    }
}

pub(super) fn group_in_path(request: &RequestContext) -> Result<GroupId, Problem> {
    // These three are still encoded in a parameter.
    let encoded = [
        ("%2F", "/"),
        ("%2f", "/"),
        ("%2B", "+"),
        ("%2b", "+"),
        ("%25", "%"),
    ];
    let name = request.path_param("group").to_owned();
    let name = encoded
        .iter()
        .fold(name, |name, (from, to)| name.replace(from, to));
    parse_text(&name).map_err(|message| invalid_field("group", message))
}

/// Returns the entity tag of a group with these [offsets](Scope::offsets).
pub(super) fn group_etag(offsets: &Offsets) -> String {
    let mut checksum = crc32fast::Hasher::new();
    for (at, offset) in offsets.iter() {
        checksum.update(format!("{at}/{offset} ").as_bytes());
    }
    entity_tag(format_args!("{:08x}", checksum.finalize()))
}

struct DescribedGroup {
    id: GroupId,
    port: PortKind,
}

impl Input for DescribedGroup {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        Ok(Self {
            id: group_in_path(request)?,
            port: request.port(),
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        Scope::rights_for_group(self.port, &self.id)
    }
}

async fn describe(
    request: &RequestContext,
    scope: &Scope,
    DescribedGroup { id, .. }: DescribedGroup,
) -> Result<GroupDescription, Problem> {
    let monitor = &request.state().monitor;
    let mut reading = scope.reading_of(&id);
    let mut exists = scope.group(&id).is_some()
        || monitor.registry().remembered_group(&id).is_some()
        || request.state().queues.uses_group(&id);
    let members = match monitor.group_members(&id, &reading).await {
        Ok(None) => Some(Vec::new()),
        Err(sluice_kafka::Error::Unsupported(_)) => {
            exists = true;
            None
        }
        described => {
            exists = true;
            described?
        }
    };
    scope
        .ask_about_members(members.as_deref().unwrap_or_default())
        .await?;
    let sessions = monitor.registry().sessions_by_instance_id(&id);
    let describe = |member: MemberDescription| {
        let session = member.instance_id.as_ref().and_then(|it| sessions.get(it));
        let member = scope.member(member, session)?;
        Some(GroupMember {
            member_id: member.member_id,
            consumer_id: session.cloned(),
            client_id: member.client_id,
            host: member.host,
            assignment: member.partitions,
        })
    };
    let member_count = members.as_ref().map(Vec::len);
    let members = members.map(|members| Vec::from_iter(members.into_iter().filter_map(describe)));
    let hides_members = members.as_ref().map(Vec::len) != member_count;
    let mut is_partial = hides_members || !scope.sees_whole_group(&id);
    for member in members.iter().flatten() {
        reading.subscribed = true;
        let topics = member.assignment.topics().keys();
        reading.topics.extend(topics.cloned());
    }
    let (mut offsets, hides_offsets) = scope.offsets(&id).await?;
    is_partial |= hides_offsets;
    if reading.topics.is_empty() {
        reading.topics = offsets.topics().keys().cloned().collect();
    }
    let etag = group_etag(&offsets);
    let partitions = monitor.group_partitions(&id, &reading).await?;
    let shown = HashSet::<_>::from_iter(partitions.iter().map(|it| (&it.topic, it.partition)));
    offsets.retain(|at, _| !shown.contains(&(&at.topic, at.partition.get())));
    Ok(GroupDescription {
        group_id: ApiGroupId(id),
        members,
        partitions,
        other_offsets: ApiOffsets(offsets),
        etag,
        exists,
        partial: is_partial,
    })
}
