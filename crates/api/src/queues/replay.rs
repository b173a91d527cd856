//! Starts, lists and stops the replays of a queue.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sluice_api_types::admin::EventKind;
use sluice_api_types::queues::{
    RecordPosition, Replay, ReplayList, ReplayRequest, ReplayedPartition,
};
use sluice_queues::{PreviewBound, ReplayId, ReplaySelection, ReplayStatus, SelectedKey};

use super::command::{Managers, ToQueue, WorkersOrManagers, run_authorized};
use super::selector::{
    check_scope, check_selector, cursor, for_audit, preview_bound, take_selector,
};
use super::{
    INSPECT_ERRORS, MANAGE_ERRORS, ManagedQueue, ManagerBody, ManagerRequest, RequestedQueue,
};
use crate::prelude::*;
use sluice_queues::SearchCursor;

const NOTE_ON_TIMES: &str = "Times are those of the records, not of their processing. If the queue had a backlog or retries, begin earlier.";

operation! {
    /// Delivers the selected messages that have ended again, beside the others.
    ///
    /// Only this queue delivers them: nothing is written to its topics. Unfinished messages and open
    /// dead letters are left out.
    ///
    /// A queue has one replay at a time, and remembers the last 10, so repeating this request
    /// starts no second one.
    REPLAY: POST "/api/queues/{queue}/replay" => serve_here(replay),
    call: StartReplay,
    audit: ReplayQueue,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[ReplayRunning, AmbiguousPosition, SchemaRegistryUnavailable, TooManyUnacknowledged]],
    openapi: {
        operation_id = "replayQueue",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        request_body = ReplayRequest,
        responses((status = 200, description = "The replay", body = Replay)),
    }
}

fn describe(status: ReplayStatus) -> Replay {
    let partitions = status.partitions.into_iter().map(|read| ReplayedPartition {
        topic: ApiTopicName(read.at.topic),
        partition: ApiPartition(read.at.partition),
        from: read.offsets.start,
        until: read.offsets.end,
        deleted_before: read.deleted_before,
    });
    let selector = status.selection.selector;
    let preview = status.preview.as_ref();
    Replay {
        id: status.id.to_string(),
        state: status.state,
        from: selector.from.map(Timestamp::as_millis),
        until: selector.until.map(Timestamp::as_millis),
        key: match &selector.key {
            Some(SelectedKey::Text(text)) => Some(text.clone()),
            _ => None,
        },
        key_base64: match &selector.key {
            Some(SelectedKey::Bytes(bytes)) => Some(STANDARD.encode(bytes)),
            _ => None,
        },
        position: selector.first_position().cloned().map(RecordPosition::from),
        until_offset: selector.range.map(|range| range.until.get()),
        tenant: selector.tenant,
        include_delayed: status.selection.includes_delayed,
        include_cancelled: status.selection.includes_cancelled,
        started_at: status.started_at.map(Timestamp::as_millis),
        offsets: status.offsets,
        deleted_offsets: status.deleted_offsets,
        remaining_offsets: status.remaining_offsets,
        matching: preview.map(|counted| counted.matching),
        unknown: preview.map(|counted| counted.unknown),
        left_out: preview.map(|counted| counted.left_out),
        undecodable_keys: preview.map(|counted| counted.undecodable_keys),
        next: preview
            .and_then(|counted| counted.next.as_ref())
            .map(ToString::to_string),
        bound: preview
            .and_then(|counted| counted.bound.clone())
            .map(String::from),
        note: preview.is_some().then(|| NOTE_ON_TIMES.to_owned()),
        repeated: status.is_repeated,
        partitions: partitions.collect(),
    }
}

impl ManagerBody for ReplayRequest {
    fn check(fields: &mut Fields<Self>) {
        check_selector(fields);
        for name in ["reason", "kind"] {
            if fields.has(name) {
                fields.add_error(
                    name,
                    "cannot select for a replay, because a message that has ended keeps no reason",
                );
            }
        }
        if fields.has("after") && fields.value("dry_run") != Some(&json!(true)) {
            fields.add_error("after", "needs dry_run");
        }
    }
}

async fn replay(
    request: &RequestContext,
    ManagerRequest { queue, body }: ManagerRequest<ReplayRequest>,
) -> Result<Reply, Problem> {
    // A range of time is what a replay usually selects by.
    let is_all = body.all || body.from.is_some();
    let selection = ReplaySelection {
        selector: take_selector!(body),
        includes_delayed: body.include_delayed,
        includes_cancelled: body.include_cancelled,
    };
    check_scope(&selection.selector, is_all)?;
    let id = body.id;
    let bound = preview_bound(body.bound, body.dry_run, body.after.as_ref())?;
    request.note_selection(|| {
        let mut shown = for_audit(&selection.selector, body.dry_run);
        shown["replay"] = json!(id);
        shown
    });
    let status = if body.dry_run {
        let command = PreviewReplay {
            id,
            selection,
            after: cursor(body.after),
            bound,
        };
        queue.at_owner(request, command).await?
    } else {
        let command = StartReplay {
            id,
            selection,
            bound,
        };
        queue.at_owner(request, command).await?
    };
    if !body.dry_run && !status.is_repeated {
        let deed = format!("started the replay {}", status.id);
        queue.note_event(request, EventKind::ReplayStarted, deed.as_str());
    }
    Reply::json(&describe(status))
}

operation! {
    /// Lists the last 10 replays of the queue with their progress, the newest first.
    LIST: GET "/api/queues/{queue}/replays" => serve_here(list),
    call: ListReplays,
    errors: &[KAFKA_ERRORS, INSPECT_ERRORS],
    openapi: {
        operation_id = "listReplays",
        params(("queue" = ApiQueueName, Path, description = "The queue")),
        responses((status = 200, description = "The replays", body = ReplayList)),
    }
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
    let replays = queue.at_owner(request, ListReplays).await?;
    let replays = replays.into_iter().map(describe).collect();
    Reply::json(&ReplayList { replays })
}

operation! {
    /// Stops a replay. Workers keep the messages that they hold, and its other messages end.
    STOP: DELETE "/api/queues/{queue}/replays/{replay}" => serve_here(stop),
    call: StopReplay,
    audit: StopReplay,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, MANAGE_ERRORS, &[ReplayNotFound]],
    openapi: {
        operation_id = "stopReplay",
        params(
            ("queue" = ApiQueueName, Path, description = "The queue"),
            ("replay" = inline(ReplayId), Path, description = "The id of the replay"),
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
    let status = queue.on_whole_queue(request, StopReplay(id)).await?;
    let deed = format!("stopped the replay {}", status.id);
    queue.note_event(request, EventKind::ReplayStopped, deed.as_str());
    Reply::json(&describe(status))
}

/// The command to show what a replay would do.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PreviewReplay {
    id: Option<ReplayId>,
    selection: ReplaySelection,
    after: Option<SearchCursor>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bound: Option<PreviewBound>,
}

impl OwnerCall for PreviewReplay {
    const NAME: &'static str = "queue/preview-replay";
    const EFFECT: Effect = Effect::Read;

    type To = ToQueue<Managers>;
    type Output = ReplayStatus;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let it = self.clone();
        let queue = here.target.queue.clone();
        let end = here.call.deadline().instant();
        run_authorized(&here, async move {
            let id = it
                .id
                .unwrap_or_else(|| queue.default_replay_id(&it.selection));
            queue
                .preview_replay(&id, &it.selection, it.after.as_ref(), it.bound, end)
                .await
        })
        .await
    }
}

/// The command to start a replay, unless the queue knows its id.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StartReplay {
    id: Option<ReplayId>,
    selection: ReplaySelection,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bound: Option<PreviewBound>,
}

impl OwnerCall for StartReplay {
    const NAME: &'static str = "queue/start-replay";
    const EFFECT: Effect = Effect::Write;

    type To = ToQueue<Managers>;
    type Output = ReplayStatus;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let it = self.clone();
        let queue = here.target.queue.clone();
        let end = here.call.deadline().instant();
        run_authorized(&here, async move {
            let id = it
                .id
                .unwrap_or_else(|| queue.default_replay_id(&it.selection));
            queue
                .start_replay(&id, &it.selection, it.bound.as_ref(), end)
                .await
        })
        .await
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct ListReplays;

impl OwnerCall for ListReplays {
    const NAME: &'static str = "queue/replays";
    const EFFECT: Effect = Effect::Read;

    type To = ToQueue<WorkersOrManagers>;
    type Output = Vec<ReplayStatus>;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { Ok(queue.replays()) }).await
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StopReplay(ReplayId);

impl OwnerCall for StopReplay {
    const NAME: &'static str = "queue/stop-replay";
    const EFFECT: Effect = Effect::Write;

    type To = ToQueue<Managers>;
    type Output = ReplayStatus;

    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem> {
        let Self(id) = self.clone();
        let queue = here.target.queue.clone();
        run_authorized(&here, async move { queue.stop_replay(&id).await }).await
    }
}
