//! Starts, lists and stops the replays of a queue.

use sluice_cluster::operations::{ListReplays, PreviewReplay, StartReplay, StopReplay};
use sluice_monitor::EventKind;
use sluice_queues::{ReplayId, ReplaySelection, ReplayState, ReplayStatus};

use super::search::Key;
use super::time::{FromTime, UntilTime, check_range};
use super::{
    ApiQueueName, INSPECT_ERRORS, MANAGE_ERRORS, ManagedQueue, ManagerBody, ManagerRequest,
    RequestedQueue,
};
use crate::prelude::*;

operation! {
    /// Delivers the finished messages of a time range again, beside the others.
    ///
    /// Only this queue delivers them: nothing is written to its topics. Unfinished messages are not
    /// doubled. A queue has one replay at a time, and remembers the last 10, so repeating this request
    /// starts no second one.
    REPLAY: POST "/api/queues/{queue}/replay" => serve_here(replay),
    effect: Write,
    audit: ReplayQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[ReplayRunning, TooManyUnacknowledged]],
    openapi: {
        operation_id = "replayQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = ReplayRequest,
        responses((status = 200, description = "The replay", body = Replay)),
    }
}

/// The records to deliver again.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"from": "earliest", "until": "latest", "key": "4711", "dry_run": true}))]
struct ReplayRequest {
    /// `earliest`, or a time, such as `2026-01-31T12:00:00Z` or milliseconds since 1970-01-01 UTC. Each
    /// partition begins with its first record at or after this time.
    from: FromTime,
    /// `latest`, or a time. Each partition ends before its first record at or after this time.
    until: UntilTime,
    /// Only records with this key.
    key: Option<Key>,
    /// Whether records with a delay that has ended are replayed too, even if they were cancelled. By
    /// default `{default}`.
    #[schema(default = false)]
    include_delayed: bool,
    /// The name of the replay, by default derived from the fields above. To replay the same records once
    /// more, give a new one.
    id: Option<ApiReplayId>,
    /// Whether the request only shows what it would do, by default `{default}`.
    #[schema(default = false)]
    dry_run: bool,
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct ApiReplayId(ReplayId);

inline_schema!(
    ApiReplayId = json!({
        "type": "string", "maxLength": ReplayId::MAX_LENGTH, "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]*$",
        "examples": ["incident-7"],
    })
);

impl ApiReplayId {
    fn parse(text: &str) -> Result<Self, String> {
        parse_text(text).map(Self)
    }
}

choice! {
    /// The state of a replay. `preview`: it has not started; `running`: it has unfinished messages;
    /// `stopping`: it was stopped, but workers still hold some; `stopped`; `finished`.
    ApiReplayState(ReplayState) as "ReplayState" {
        Preview = "preview", Running = "running", Stopping = "stopping", Stopped = "stopped",
        Finished = "finished",
    }
}

/// A replay and its progress. Times are milliseconds since 1970-01-01 UTC.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"id": "5f2c9a1e07b3d846", "state": "running", "from": 1769860800000i64, "until": 1769864400000i64, "key": null, "include_delayed": false, "started_at": 1769870000000i64, "records": 1200, "left_out": 3, "remaining": 800, "matching": null, "repeated": false, "partitions": [{"topic": "orders", "partition": 0, "from": 100, "until": 1303, "deleted_before": null}]}))]
struct Replay {
    id: String,
    state: ApiReplayState,
    /// `null` for `earliest`.
    #[schema(required)]
    from: Option<i64>,
    /// `null` for `latest`.
    #[schema(required)]
    until: Option<i64>,
    /// `null` if it has none, or if one of its topics has since been taken out of the queue.
    #[schema(required)]
    key: Option<String>,
    include_delayed: bool,
    /// `null` in a preview.
    #[schema(required)]
    started_at: Option<i64>,
    /// How many offsets it reads. It delivers at most so many messages.
    records: u64,
    /// How many offsets of the range it leaves out, because their messages are unfinished.
    left_out: u64,
    /// How many of `records` are not read or not finished yet.
    remaining: u64,
    /// In a preview, how many messages it would deliver; `null` if the range is too large to count them.
    #[schema(required)]
    matching: Option<u64>,
    /// Whether an earlier request has started it.
    repeated: bool,
    /// The partitions that have records to replay, or may have lost some. Only the newest replay lists them.
    partitions: Vec<ReplayedPartition>,
}

/// The offsets that a replay reads in one partition.
#[derive(Serialize, ToSchema)]
struct ReplayedPartition {
    topic: ApiTopicName,
    partition: ApiPartition,
    from: i64,
    /// The first offset that it does not read.
    until: i64,
    /// The first offset that Kafka still has, if it has deleted records that may have been in the time
    /// range; otherwise `null`.
    #[schema(required)]
    deleted_before: Option<i64>,
}

impl From<ReplayStatus> for Replay {
    fn from(status: ReplayStatus) -> Self {
        let partitions = status.partitions.into_iter().map(|it| ReplayedPartition {
            topic: ApiTopicName(it.at.topic),
            partition: ApiPartition(it.at.partition),
            from: it.offsets.start,
            until: it.offsets.end,
            deleted_before: it.deleted_before,
        });
        Self {
            id: status.id.to_string(),
            state: ApiReplayState(status.state),
            from: status.selection.from.map(Timestamp::as_millis),
            until: status.selection.until.map(Timestamp::as_millis),
            key: status.selection.key,
            include_delayed: status.selection.includes_delayed,
            started_at: status.started_at.map(Timestamp::as_millis),
            records: status.records,
            left_out: status.left_out,
            remaining: status.remaining,
            matching: status.matching,
            repeated: status.is_repeated,
            partitions: partitions.collect(),
        }
    }
}

impl ManagerBody for ReplayRequest {
    fn check(fields: &mut Fields<Self>) {
        check_range(fields);
    }
}

async fn replay(
    request: &RequestContext,
    ManagerRequest { queue, body }: ManagerRequest<ReplayRequest>,
) -> Result<Reply, Problem> {
    let selection = ReplaySelection {
        from: body.from.0,
        until: body.until.0,
        key: body.key.map(|key| key.0),
        includes_delayed: body.include_delayed,
    };
    let id = body.id.map_or_else(|| selection.default_id(), |id| id.0);
    request.note_selection(|| {
        json!({
            "replay": id, "from": selection.from, "until": selection.until,
            "by_key": selection.key.is_some(), "dry_run": body.dry_run,
        })
    });
    let status = if body.dry_run {
        let command = PreviewReplay { id, selection };
        queue.at_owner(request, |_| command).await?
    } else {
        let command = StartReplay { id, selection };
        queue.at_owner(request, |_| command).await?
    };
    if !body.dry_run && !status.is_repeated {
        let deed = format!("started the replay {}", status.id);
        queue.note_event(request, EventKind::ReplayStarted, &deed);
    }
    Reply::json(&Replay::from(status))
}

operation! {
    /// Lists the last 10 replays of the queue with their progress, the newest first.
    LIST: GET "/api/queues/{queue}/replays" => serve_here(list),
    errors: &[KAFKA_ERRORS, INSPECT_ERRORS],
    openapi: {
        operation_id = "listReplays",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "The replays", body = ReplayList)),
    }
}

/// The last replays of a queue.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"replays": []}))]
struct ReplayList {
    replays: Vec<Replay>,
}

struct InspectedQueue(RequestedQueue);

impl Input for InspectedQueue {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let queue = RequestedQueue::for_worker_or_manager(request)?;
        request.check_no_query()?;
        Ok(Self(queue))
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.0.rights_with([])
    }
}

async fn list(
    request: &RequestContext,
    InspectedQueue(queue): InspectedQueue,
) -> Result<Reply, Problem> {
    let replays = queue.at_owner(request, |_| ListReplays).await?;
    let replays = replays.into_iter().map(Replay::from).collect();
    Reply::json(&ReplayList { replays })
}

operation! {
    /// Stops a replay. Workers keep the messages that they hold, and its other messages end.
    STOP: DELETE "/api/queues/{queue}/replays/{replay}" => serve_here(stop),
    effect: Write,
    audit: StopReplay,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[ReplayNotFound]],
    openapi: {
        operation_id = "stopReplay",
        params(
            ("queue" = ApiQueueName, Path, description = "The queue"),
            ("replay" = inline(ApiReplayId), Path, description = "The id of the replay"),
        ),
        responses((status = 200, description = "The replay", body = Replay)),
    }
}

async fn stop(
    request: &RequestContext,
    ManagedQueue(queue): ManagedQueue,
) -> Result<Reply, Problem> {
    let id = parse_text::<ReplayId>(request.path_param("replay"));
    let id = id.map_err(|message| invalid_field("replay", message))?;
    request.note_selection(|| json!({"replay": id}));
    let status = queue.at_owner(request, |_| StopReplay(id)).await?;
    let deed = format!("stopped the replay {}", status.id);
    queue.note_event(request, EventKind::ReplayStopped, &deed);
    Reply::json(&Replay::from(status))
}
