//! Lists consumer groups with their lag, and describes one with its members.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use sluice_kafka::admin::MemberDescription;
use sluice_monitor::GroupPartition;

use super::scope::{Scope, serve_scoped};
use super::{ListLimit, PageNumber, Query};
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

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct GroupQuery {
    /// Only groups with this text in their id or their topics
    search: Option<Text<255>>,
    /// The most groups in the page, {min} to {max}; by default {default}
    limit: ListLimit,
    /// The number of the page; by default 1
    page: Option<PageNumber>,
    /// Whether to ask Kafka for its other consumer groups too; by default `false`
    native: Option<Flag>,
}

/// A page of the list of groups.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"groups": [{"group_id": "demo", "topics": ["orders"], "sessions": 0, "lag_records": 5000, "lag_ms": 95000}], "total": 1, "measured_at": 1704537600000i64}))]
pub struct GroupList {
    pub groups: Vec<ListedGroup>,
    /// How many groups match, in all pages.
    pub total: usize,
    /// When the lag was measured, in milliseconds since 1970-01-01 UTC; `null` before the first time.
    #[schema(required)]
    pub measured_at: Option<i64>,
    /// Only with `native=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub native: Option<NativeGroups>,
}

/// The consumer groups in Kafka that have no recent session, and are not queues. With access control,
/// only those that you may use.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct NativeGroups {
    /// The first `limit` of those whose id contains `search`, sorted.
    pub group_ids: Vec<ApiGroupId>,
    /// How many match, also beyond `limit`.
    pub total: usize,
    /// Why they cannot be listed, or `null`.
    #[schema(required)]
    pub error: Option<String>,
}

async fn native_groups(
    request: &RequestContext,
    scope: &Scope,
    search: &str,
    limit: usize,
) -> NativeGroups {
    let refused = |error: String| NativeGroups {
        error: Some(error),
        ..NativeGroups::default()
    };
    // Like topics, these names can belong to teams that do not use Sluice.
    if !request.entrance().serves_records(request.caller()) {
        return refused(
            "other machines can reach this admin port, and no access rules are enforced".to_owned(),
        );
    }
    let mut groups = match request.admin().list_groups().await {
        Ok(groups) => groups,
        Err(error) => return refused(error.to_string()),
    };
    let state = request.state();
    let recent = scope.groups();
    groups.retain(|id| {
        let required = RequiredRights {
            group: Some(id),
            ..RequiredRights::default()
        };
        let is_own =
            recent.contains_key(id) || state.queues.uses_group(id) || request.is_reserved_group(id);
        !is_own && id.as_str().contains(search) && request.caller().has_rights(&required)
    });
    NativeGroups {
        total: groups.len(),
        group_ids: groups.into_iter().take(limit).map(ApiGroupId).collect(),
        error: None,
    }
}

/// A group in the list of groups.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ListedGroup {
    pub group_id: ApiGroupId,
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: BTreeSet<TopicName>,
    /// How many sessions it has now.
    pub sessions: usize,
    /// The records after its committed offsets; `null` if Kafka has not told.
    #[schema(required)]
    pub lag_records: Option<i64>,
    /// The age of the oldest of them, in milliseconds.
    #[schema(required)]
    pub lag_ms: Option<u64>,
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
        let reading = group.reading;
        let mut topics = reading.topics.iter();
        if id.as_str().contains(text) || topics.any(|topic| topic.as_str().contains(text)) {
            let lag = match &lags {
                Some(lags) if group.is_complete => lags.value.get(&id),
                _ => None,
            };
            groups.push(ListedGroup {
                sessions: sessions.get(&id).copied().unwrap_or(0),
                group_id: ApiGroupId(id),
                topics: reading.topics,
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
    Ok(GroupList {
        native,
        groups: page.collect(),
        total,
        measured_at: lags.map(|lags| lags.at.as_millis()),
    })
}

operation! {
    /// A consumer group as Kafka knows it now, including members that are not sessions.
    ///
    /// It has the topics that its members read, and those of its sessions in the last 6 hours;
    /// failing these, those with its offsets. A group that does not exist has no members and no partitions.
    ///
    /// On the client port, it needs the right for the group, and leaves out the topics that you may not read.
    DESCRIBE: GET "/api/groups/{group}" => serve_scoped(describe),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS, &[PartitionUnavailable]],
    openapi: {
        operation_id = "describeGroup",
        params(("group" = ApiGroupId, Path, description = "The group")),
        responses((status = 200, description = "The group", body = GroupDescription)),
    }
}

/// A consumer group.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"group_id": "demo", "members": [{"member_id": "demo-1-0c7e", "consumer_id": "demo-1", "client_id": "sluice", "host": "/10.0.0.5", "assignment": {"orders": [0]}}], "partitions": [{"topic": "orders", "partition": 0, "committed": 10, "end": 15, "lag_records": 5, "lag_ms": 2000, "error": null}]}))]
pub struct GroupDescription {
    pub group_id: ApiGroupId,
    /// `null` with the broker of `sluice dev`, which cannot list them.
    #[schema(required)]
    pub members: Option<Vec<GroupMember>>,
    pub partitions: Vec<GroupPartition>,
}

/// A member of a consumer group.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct GroupMember {
    pub member_id: String,
    /// The session behind the member; `null` for another Kafka client.
    #[schema(value_type = Option<String>, required)]
    pub consumer_id: Option<ConsumerId>,
    pub client_id: String,
    /// The address from which it connects to Kafka. For a session, it is empty on the client port.
    pub host: String,
    #[schema(value_type = BTreeMap<ApiTopicName, Vec<ApiPartition>>)]
    pub assignment: Partitions,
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
    let members = monitor.group_members(&id, &reading).await?;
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
    let members = members.map(|members| Vec::from_iter(members.into_iter().filter_map(describe)));
    for member in members.iter().flatten() {
        reading.subscribed = true;
        let topics = member.assignment.topics().keys();
        reading.topics.extend(topics.cloned());
    }
    if reading.topics.is_empty() {
        reading.topics = monitor.committed_topics(&id, &reading).await?;
        reading.topics.retain(|topic| scope.sees_topic(topic));
    }
    let partitions = monitor.group_partitions(&id, &reading).await?;
    Ok(GroupDescription {
        group_id: ApiGroupId(id),
        members,
        partitions,
    })
}
