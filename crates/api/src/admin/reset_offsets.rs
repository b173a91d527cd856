//! Resets the offsets of a consumer group, and shows beforehand what that would do.

use sluice_cluster::reset_offsets::{self, ResetResult, ResetResults};
use sluice_kafka::client::require_all;
use sluice_kafka::{Error, SeekTarget};
use sluice_raft::Session;
use sluice_types::Offsets;
use sluice_wire::by_partition::ByPartition;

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

choice! {
    /// `reset`: Kafka has the new offset. `outdated`: the group is not at the request's `from`, and was
    /// left there. `not_reset`: nothing has changed. `unknown`: the offset may have been reset, or a
    /// late commit may undo the reset; check the group's offset before you send the request again.
    pub ApiResetResult(ResetResult) as "ResetResult" {
        Reset = "reset", Outdated = "outdated", NotReset = "not_reset", Unknown = "unknown",
    }
}

/// The reset of a group's offset in one partition.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct PartitionReset {
    #[schema(value_type = ApiTopicName)]
    pub topic: TopicName,
    pub partition: i32,
    /// Where the group was: its committed offset, or else the first offset of the log.
    #[schema(value_type = i64)]
    pub from: Offset,
    #[schema(value_type = i64)]
    pub to: Offset,
    /// How many uncommitted records the reset skips. Transaction markers and compacted records count
    /// too.
    pub skipped: i64,
    /// How many committed records are delivered again, counted in the same way. Uncommitted records
    /// from `to` on also come again, and are not counted.
    pub repeated: i64,
    pub result: ApiResetResult,
}

impl PartitionReset {
    fn new(at: TopicPartition, from: Offset, to: Offset, result: ResetResult) -> Self {
        let distance = match result {
            ResetResult::Outdated => 0,
            _ => to.get() - from.get(),
        };
        Self {
            topic: at.topic,
            partition: at.partition.get(),
            from,
            to,
            skipped: distance.max(0),
            repeated: (-distance).max(0),
            result: ApiResetResult(result),
        }
    }
}

operation! {
    /// Shows what resetting a group's offsets in one topic would do. It changes nothing.
    ///
    /// It needs the rights for the group and to read the topic. If the group's members prevent the
    /// reset, the response is 409 `group_has_members`.
    PREVIEW: GET "/api/groups/{group}/reset-offsets" => serve_here(preview),
    errors: &[KAFKA_ERRORS, ERRORS, &[OffsetOutOfRange, UnsupportedByDevBroker]],
    query: PreviewQuery,
    openapi: {
        operation_id = "previewResetOffsets",
        params(("group" = ApiGroupId, Path, description = "The group")),
        responses((status = 200, description = "The reset of each partition", body = ResetOffsetsPreview)),
    }
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct PreviewQuery {
    /// The topic
    topic: ApiTopicName,
    /// Only this partition; by default all
    partition: Option<PartitionInQuery>,
    /// `earliest`, `latest`, or a time, such as `2026-01-31T12:00:00Z` or milliseconds since
    /// 1970-01-01 UTC. Either this or `offset` is required
    to: Option<Destination>,
    /// An offset within the log of each partition
    offset: Option<OffsetInQuery>,
    /// Whether the group may be new, or new to the topic; by default `false`
    create: Option<Flag>,
}

/// The earliest time in milliseconds, in 1973. A smaller number is probably an offset, or seconds.
const MIN_TIME_MS: i64 = 100_000_000_000;

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct Destination(SeekTarget);

inline_schema!(Destination = json!({"type": "string", "examples": ["earliest"]}));

impl Destination {
    fn parse(text: &str) -> Result<Self, String> {
        let millis = text.parse().ok().filter(|it| *it >= MIN_TIME_MS);
        let time = millis.map(Timestamp::from_millis);
        let time = time.or_else(|| Timestamp::parse_rfc3339(text));
        Ok(Self(match (text, time) {
            ("earliest", _) => SeekTarget::Earliest,
            ("latest", _) => SeekTarget::Latest,
            (_, Some(time)) => SeekTarget::Timestamp(time),
            _ => {
                return Err(format!(
                    "must be earliest, latest, an RFC 3339 time such as 2026-01-31T12:00:00Z, or milliseconds since 1970, not {text:?}: for an offset, use offset"
                ));
            }
        }))
    }
}

/// What resetting a group's offsets would do.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"partitions": [{"topic": "orders", "partition": 0, "from": 7, "to": 2, "skipped": 0, "repeated": 5, "result": "not_reset"}]}))]
pub struct ResetOffsetsPreview {
    pub partitions: Vec<PartitionReset>,
}

struct Preview(GroupId, PreviewQuery, SeekTarget);

impl Input for Preview {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let group = group_in_path(request)?;
        let (query, errors) = request.query();
        let query = Fields::<PreviewQuery>::from_query(query, errors).parse()?;
        let target = match (&query.to, &query.offset) {
            (Some(to), None) => to.0,
            (None, Some(offset)) => SeekTarget::Offset(offset.0),
            _ => return Err(invalid_field("to", "or offset is required, but not both")),
        };
        Ok(Self(group, query, target))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            group: Some(&self.0),
            read: vec![&self.1.topic.0],
            ..RequiredRights::default()
        }
    }
}

/// Refuses a group that neither Kafka nor the monitor knows, or an empty one that has committed only
/// in other topics. A commit would create it, or add the topics to it.
async fn require_group(
    request: &RequestContext,
    group: &GroupId,
    topics: impl IntoIterator<Item = &TopicName>,
) -> Result<(), Problem> {
    let admin = request.admin();
    let recent = request.state().monitor.recent_groups();
    let is_unknown = |topic: &&_| {
        !recent
            .get(group)
            .is_some_and(|it| it.topics.contains(*topic))
    };
    let mut unknown = Vec::from_iter(topics.into_iter().filter(is_unknown));
    if !unknown.is_empty() {
        match admin.describe_groups(vec![group.clone()]).await {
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
    reset_offsets::partitions_of(&admin, [*topic]).await?;
    let detail = format!(
        "No consumer group {group} has read {topic}. To give it its first offsets there, set create."
    );
    Err(Problem::new(Code::GroupNotFound, detail))
}

async fn preview(request: &RequestContext, input: Preview) -> Result<Reply, Problem> {
    let Preview(group, query, target) = input;
    let scope = Scope::of(request)?;
    let admin = request.admin();
    if !query.create.is_some_and(|it| it.0) {
        require_group(request, &group, [&query.topic.0]).await?;
    }
    let topic = query.topic.0;
    let partitions = match query.partition {
        Some(PartitionInQuery(partition)) => {
            Partitions::from_iter([TopicPartition { topic, partition }])
        }
        None => reset_offsets::partitions_of(&admin, [&topic]).await?,
    };
    let logs = reset_offsets::log_bounds(&admin, &partitions).await?;
    let sees_session = |session: &Session| scope.sees_session(session);
    let resetter = request.offset_resetter(&group, &sees_session);
    resetter.find_holders::<Problem>(&partitions).await?;
    let targets = match target {
        SeekTarget::Earliest => logs.map(|_, log| log.first),
        SeekTarget::Latest => logs.map(|_, log| log.end),
        SeekTarget::Offset(offset) => {
            let targets = logs.map(|_, _| offset);
            reset_offsets::require_within(&targets, &logs)?;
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
        let from = reset_offsets::position(commits.get(&at).map(|it| it.0), logs.get(&at)?);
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

/// The new offsets of a group.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"offsets": {"orders": {"0": 8}}, "from": {"orders": {"0": 7}}}))]
struct ResetOffsetsRequest {
    /// The offset of the next record to read, for 1 to 10,000 partitions of at most 1,000 topics.
    #[schema(value_type = ApiOffsets)]
    offsets: ByPartition<ApiOffset>,
    /// These partitions of `offsets` are reset only if the group is at this offset.
    #[schema(value_type = Option<ApiOffsets>)]
    from: Option<ByPartition<ApiOffset>>,
    /// Whether the group may be new, or new to a topic; by default `false`.
    create: Option<bool>,
}

/// What resetting a group's offsets has done.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"complete": true, "error": null, "partitions": [{"topic": "orders", "partition": 0, "from": 7, "to": 8, "skipped": 1, "repeated": 0, "result": "reset"}]}))]
#[schema(as = ResetOffsetsResult)]
pub struct ResetOffsetsResponse {
    /// Whether all partitions are `reset`.
    pub complete: bool,
    /// Why partitions are `not_reset` or `unknown`; else `null`.
    #[schema(required)]
    pub error: Option<String>,
    pub partitions: Vec<PartitionReset>,
}

struct ResetOffsets {
    group: GroupId,
    targets: Offsets,
    from: Offsets,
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
        if targets.is_empty() {
            return Err(invalid_field("offsets", "must name at least one partition"));
        }
        if let Some((at, _)) = from.iter().find(|(at, _)| !targets.contains(at)) {
            let message = format!("must name only partitions of offsets, not {at}");
            return Err(invalid_field("from", message));
        }
        Ok(Self {
            group,
            targets,
            from,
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
    let scope = Scope::of(request)?;
    if !input.may_create {
        require_group(request, &input.group, input.targets.topics().keys()).await?;
    }
    let audit = |results: &ResetResults| {
        let audited = resets(results, &input.targets).take(MAX_AUDITED);
        request.note_resets(|| json!(Vec::from_iter(audited)));
    };
    let sees_session = |session: &Session| scope.sees_session(session);
    let resetter = request.offset_resetter(&input.group, &sees_session);
    let resetting = resetter.run::<Problem>(&input.targets, &input.from, &audit);
    let (results, error) = resetting.await?;
    let partitions = Vec::from_iter(resets(&results, &input.targets));
    Reply::json(&ResetOffsetsResponse {
        complete: partitions
            .iter()
            .all(|it| it.result.0 == ResetResult::Reset),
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
