//! Gives an autoscaler the lag of a group. The lists of the monitor are not enough for that: they know only
//! groups that have had a session, and their figures can be a minute old.

use std::collections::BTreeSet;

use sluice_api_types::admin::{GroupLag, GroupLagQuery};
use sluice_kafka::{AclOperation, LagRequest, NeededAcl, NeededResource};
use sluice_types::Offsets;

use super::groups::group_in_path;
use super::scope::{HiddenTopics, Scope, serve_scoped_or_open};
use crate::prelude::*;

operation! {
    /// The total lag of a consumer group, as Kafka knows it now.
    ///
    /// The group needs no members. With `topics`, it need not exist yet either, so an autoscaler can start its
    /// first consumer.
    ///
    /// With access rules, the client port needs the right for the group, and counts only topics that you may read.
    LAG: GET "/api/groups/{group}/lag" => serve_scoped_or_open(measure),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS, &[GroupNotFound, TopicNotFound, PartitionUnavailable]],
    query: GroupLagQuery,
    openapi: {
        operation_id = "groupLag",
        params(("group" = ApiGroupId, Path, description = "The group")),
        responses((status = 200, description = "The lag", body = GroupLag)),
    }
}

struct MeasuredGroup {
    id: GroupId,
    topics: Option<BTreeSet<TopicName>>,
    hidden: HiddenTopics,
    port: PortKind,
}

impl Input for MeasuredGroup {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let id = group_in_path(request)?;
        let (query, errors) = request.query();
        let query = Fields::<GroupLagQuery>::from_query(query, errors).parse()?;
        let topics = query.topics.map(|topics| topics.0);
        let scope = Scope::under_any_rules(request);
        let hidden = HiddenTopics::for_lag(&scope, topics.iter().flatten());
        Ok(Self {
            id,
            hidden,
            topics,
            port: request.port(),
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.hidden
            .add_to(Scope::rights_for_group(self.port, &self.id))
    }
}

async fn measure(
    request: &RequestContext,
    scope: &Scope,
    MeasuredGroup { id, topics, .. }: MeasuredGroup,
) -> Result<GroupLag, Problem> {
    let topics = match topics {
        Some(topics) => topics,
        None => known_topics(request, scope, &id).await?,
    };
    let wanted = LagRequest {
        group: id.clone(),
        topics: topics.iter().cloned().collect(),
        positions: Offsets::new(),
        counts_uncommitted: true,
    };
    let admin = request.admin();
    let guarded = &request.state().guarded;
    let lag_records = guarded.group_lag(request.caller(), &admin, wanted).await?;
    Ok(GroupLag {
        group_id: ApiGroupId(id),
        topics,
        lag_records,
    })
}

/// # Errors
/// If there are none. A lag of 0 would keep a new consumer from ever starting.
async fn known_topics(
    request: &RequestContext,
    scope: &Scope,
    group: &GroupId,
) -> Result<BTreeSet<TopicName>, Problem> {
    let admin = request.admin();
    let mut topics = scope.reading_of(group).topics;
    match admin.committed(group.clone(), None).await {
        Ok(commits) => topics.extend(commits.topics().keys().cloned()),
        Err(sluice_kafka::Error::Unsupported(_)) => {}
        Err(error) => return Err(error.into()),
    }
    // A topic that has appeared since may be the only reason to start a consumer.
    let ownership = &request.state().ownership;
    let matching = ownership.topics_matched_by_group(group, request.caller(), admin.deadline);
    topics.extend(matching.await?);
    // A topic of a recent session may have been deleted.
    let topics = match scope.existing_topics(request, topics).await {
        // Kafka's refusal would name a topic that neither the request nor Kafka has named.
        Err(sluice_kafka::Error::AccessDenied(_)) => {
            let topic = NeededResource::TopicOfGroup(group.clone());
            let acl = NeededAcl::new(AclOperation::Describe, topic);
            return Err(admin.missing_acl(acl).await.into());
        }
        existing => existing?,
    };
    if topics.is_empty() {
        let detail = "The group has no offsets and no recent session, so its topics are not known. Name them in `topics`.";
        return Err(Problem::new(Code::GroupNotFound, detail));
    }
    Ok(topics)
}
