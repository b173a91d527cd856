//! Resets the offsets of a consumer group, and shows beforehand what that would do.

mod holders;
mod resetter;
mod seek;

use sluice_api_types::admin::{
    PartitionReset, ResetOffsetsPreview, ResetOffsetsQuery, ResetOffsetsRequest,
    ResetOffsetsResponse, ResetResult,
};
use sluice_api_types::by_partition::ByPartition;
use sluice_kafka::client::require_all;
use sluice_kafka::{AclOperation, Error, SeekTarget};
use sluice_types::{GroupAcl, Offsets};

pub(super) use self::resetter::{LostCommitsQuery, lost_commits};
use self::resetter::{OffsetResetter, ResetResults};
pub(super) use self::seek::OperatorSeek;
use super::groups::group_in_path;
use super::scope::Scope;
use crate::prelude::*;

const ERRORS: &[Code] = &[
    Code::TopicNotFound,
    Code::PartitionNotFound,
    Code::PartitionUnavailable,
    Code::GroupNotFound,
    Code::GroupHasMembers,
    Code::NoQuorum,
];
/// The most partitions in a line of the audit log.
const MAX_AUDITED: usize = 100;

operation! {
    /// Shows what resetting a group's offsets in one topic would do. It changes nothing.
    ///
    /// It needs the rights for the group and to read the topic. If the group's members prevent the
    /// reset, the response is 409 `group_has_members`.
    PREVIEW: GET "/api/groups/{group}/reset-offsets" => serve_here(preview),
    errors: &[KAFKA_ERRORS, ERRORS, &[OffsetOutOfRange, UnsupportedByDevBroker]],
    query: ResetOffsetsQuery,
    openapi: {
        operation_id = "previewResetOffsets",
        params(("group" = ApiGroupId, Path, description = "The group")),
        responses((status = 200, description = "The reset of each partition", body = ResetOffsetsPreview)),
    }
}

struct Preview(GroupId, ResetOffsetsQuery, SeekTarget);

impl Input for Preview {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let group = group_in_path(request)?;
        let (query, errors) = request.query();
        let query = Fields::<ResetOffsetsQuery>::from_query(query, errors).parse()?;
        let target = match (query.to.map(|to| to.0), &query.offset) {
            (Some(LogTime::Earliest), None) => SeekTarget::Earliest,
            (Some(LogTime::Latest), None) => SeekTarget::Latest,
            (Some(LogTime::At(time)), None) => SeekTarget::Timestamp(time),
            (None, Some(offset)) => SeekTarget::Offset(offset.0),
            _ => return Err(invalid_field("to", "or offset is required, but not both")),
        };
        Ok(Self(group, query, target))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            group: Some(&self.0),
            group_acl: GroupAcl::DescribeBeforeRead,
            read: vec![&self.1.topic.0],
            ..RequiredRights::default()
        }
    }
}

/// Refuses a group that Kafka does not know, or an empty one that has committed only in other topics,
/// unless the caller sees recent sessions with these topics. A commit would create the group, or add
/// the topics to it.
async fn require_group(
    request: &RequestContext,
    scope: &Scope,
    group: &GroupId,
    topics: impl IntoIterator<Item = &TopicName>,
) -> Result<(), Problem> {
    let admin = request.admin();
    let recent = scope.reading_of(group).topics;
    let mut unknown = Vec::from_iter(topics.into_iter().filter(|it| !recent.contains(*it)));
    if !unknown.is_empty() {
        match admin
            .describe_groups_for(AclOperation::Read, vec![group.clone()])
            .await
        {
            Ok(found) if found.iter().any(|it| !it.members.is_empty()) => return Ok(()),
            Ok(found) if !found.is_empty() => {
                let committed = admin.committed(group.clone(), None).await?.partitions();
                let read = committed.topics();
                unknown.retain(|topic| !read.is_empty() && !read.contains_key(*topic));
            }
            Ok(_) | Err(Error::Unsupported(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let Some(topic) = unknown.first() else {
        return Ok(());
    };
    // A topic that does not exist has its own error.
    admin.partitions_for(AclOperation::Read, [*topic]).await?;
    let detail = format!(
        "No consumer group {group} has read {topic}. To give it its first offsets there, set create."
    );
    Err(Problem::new(Code::GroupNotFound, detail))
}

async fn preview(request: &RequestContext, input: Preview) -> Result<Reply, Problem> {
    let Preview(group, query, target) = input;
    let scope = Scope::with_acls(request).await?;
    let admin = request.admin();
    if !query.create.is_some_and(|it| it.0) {
        require_group(request, &scope, &group, [&query.topic.0]).await?;
    }
    let topic = query.topic.0;
    let partitions = match query.partition {
        Some(PartitionInQuery(partition)) => {
            Partitions::from_iter([TopicPartition { topic, partition }])
        }
        None => admin.partitions_for(AclOperation::Read, [&topic]).await?,
    };
    let logs = resetter::log_bounds(&admin, &partitions).await?;
    let resetter = OffsetResetter {
        group: &group,
        request,
        scope: &scope,
    };
    resetter.find_holders(&partitions).await?;
    let targets = match target {
        SeekTarget::Earliest => logs.map(|_, log| log.first),
        SeekTarget::Latest => logs.map(|_, log| log.end),
        SeekTarget::Offset(offset) => {
            let targets = logs.map(|_, _| offset);
            resetter::require_within(&targets, &logs)?;
            targets
        }
        SeekTarget::Timestamp(time) => {
            let found = admin.offsets_at(partitions.clone(), time).await?;
            // An offset cannot be reset past an open transaction.
            require_all(found, &partitions)?
                .map(|at, offset| logs.get(at).map_or(*offset, |log| log.end.min(*offset)))
        }
    };
    let commits = admin.committed(group.clone(), Some(partitions)).await?;
    let resets = targets.iter().filter_map(|(at, to)| {
        let from = resetter::position(commits.get(&at).map(|it| it.0), logs.get(&at)?);
        Some(PartitionReset::new(at, from, *to, ResetResult::NotReset))
    });
    Reply::json(&ResetOffsetsPreview {
        partitions: resets.collect(),
    })
}

operation! {
    /// Resets the offsets of a group, even while sessions are its members.
    ///
    /// The sessions continue there, and their clients can no longer commit what they have received
    /// before. It needs the rights for the group and to read the topics. If members that are not
    /// sessions hold one of the partitions, or several sessions do, nothing is reset, and the response
    /// is 409 `group_has_members`. Otherwise each partition has its own result: check `complete`.
    ///
    /// To skip the record at offset 7, reset from 7 to 8. With `from`, a forward reset is safe to
    /// repeat. A repeated rewind applies again if the group is back at `from`.
    RESET: POST "/api/groups/{group}/reset-offsets" => serve_here(reset),
    effect: Write,
    audit: ResetOffsets,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, ERRORS, &[
        OffsetOutOfRange, InconsistentGroupProtocol, RebalanceInProgress, OutcomeUnknown,
    ]],
    openapi: {
        operation_id = "resetOffsets",
        params(("group" = ApiGroupId, Path, description = "The group")),
        request_body = ResetOffsetsRequest,
        responses((status = 200, description = "The result of each partition", body = ResetOffsetsResponse)),
    }
}

struct ResetOffsets {
    group: GroupId,
    targets: Offsets,
    from: Offsets,
    min_from: Offsets,
    may_create: bool,
}

impl Input for ResetOffsets {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let group = group_in_path(request)?;
        let body = request.read_required_json().await?;
        let body =
            Fields::<ResetOffsetsRequest>::from_body(body, request.query_errors()).parse()?;
        let plain = |offsets: ByPartition<ApiOffset>| offsets.0.map(|_, offset| offset.0);
        let targets = plain(body.offsets);
        let from = body.from.map(plain);
        let from = from.unwrap_or_default();
        let min_from = body.min_from.map(plain).unwrap_or_default();
        if targets.is_empty() {
            return Err(invalid_field("offsets", "must name at least one partition"));
        }
        for (field, offsets) in [("from", &from), ("min_from", &min_from)] {
            if let Some((at, _)) = offsets.iter().find(|(at, _)| !targets.contains(at)) {
                let message = format!("must name only partitions of offsets, not {at}");
                return Err(invalid_field(field, message));
            }
        }
        Ok(Self {
            group,
            targets,
            from,
            min_from,
            may_create: body.create == Some(true),
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            group: Some(&self.group),
            read: self.targets.topics().keys().collect(),
            ..RequiredRights::default()
        }
    }
}

async fn reset(request: &RequestContext, input: ResetOffsets) -> Result<Reply, Problem> {
    let scope = Scope::with_acls(request).await?;
    if !input.may_create {
        let topics = input.targets.topics().keys();
        require_group(request, &scope, &input.group, topics).await?;
    }
    let audit = |results: &ResetResults| {
        let audited = resets(results, &input.targets).take(MAX_AUDITED);
        request.note_resets(|| json!(Vec::from_iter(audited)));
    };
    let resetter = OffsetResetter {
        group: &input.group,
        request,
        scope: &scope,
    };
    let resetting = resetter.run(&input.targets, &input.from, &input.min_from, &audit);
    let (results, error) = resetting.await?;
    let partitions = Vec::from_iter(resets(&results, &input.targets));
    Reply::json(&ResetOffsetsResponse {
        complete: partitions.iter().all(|it| it.result == ResetResult::Reset),
        error: error.map(|it| it.detail.into_owned()),
        partitions,
    })
}

fn resets(results: &ResetResults, targets: &Offsets) -> impl Iterator<Item = PartitionReset> {
    results.iter().filter_map(|(at, (from, result))| {
        let to = *targets.get(&at)?;
        Some(PartitionReset::new(at, *from, to, *result))
    })
}
