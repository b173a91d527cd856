//! Lists what has happened in the cluster, and sends it as a stream.

use std::sync::Arc;

use futures::{Stream, stream};
use sluice_monitor::Event;

use super::{ListLimit, Query, is_selected};
use crate::prelude::*;

/// For how many milliseconds before its last event a resumed stream repeats the events. Those of
/// different nodes do not arrive in the order of their times.
const OVERLAP_MS: i64 = 5_000;

operation! {
    /// Lists what has happened to the sessions, queues and nodes of the cluster, the newest first.
    ///
    /// Each node keeps the last 20,000 events of all nodes in memory. Those of other nodes arrive
    /// within about two seconds.
    LIST: GET "/api/events" => serve_here(list),
    access: Admin(Read),
    errors: &[],
    query: EventQuery,
    openapi: {
        operation_id = "listEvents",
        responses((status = 200, description = "The events", body = EventList)),
    }
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct EventQuery {
    /// Only events of this session
    consumer_id: Option<Text<255>>,
    /// Only events of the sessions of this group
    group_id: Option<Text<255>>,
    /// Only events of this queue
    queue: Option<Text<255>>,
    /// Only events of this node, its sessions and its queues
    node: Option<Text<255>>,
    /// Only these kinds of events, with commas, such as `expired,ended`
    kind: Option<Text<1_000>>,
    /// Only events at or after this time, in milliseconds since 1970-01-01 UTC
    since: Option<Limit<253_402_300_799_000>>,
    /// The most past events, {min} to {max}; by default {default}
    limit: ListLimit,
}

impl EventQuery {
    fn selects(&self, event: &Event) -> bool {
        let has_kind = |Text(kinds): &Text<1_000>| {
            let kind: Value = json!(event.kind);
            kinds.split(',').any(|it| kind == it)
        };
        let consumer = event.consumer_id.as_ref();
        let group = event.group_id.as_ref();
        let since = self.since.as_ref().map_or(0, |since| since.0.get());
        usize::try_from(event.at).is_ok_and(|at| at >= since)
            && is_selected(self.consumer_id.as_ref(), consumer.map(|id| id.as_str()))
            && is_selected(self.group_id.as_ref(), group.map(|id| id.as_str()))
            && is_selected(
                self.queue.as_ref(),
                event.queue.as_ref().map(QueueName::as_str),
            )
            && is_selected(self.node.as_ref(), Some(event.node.as_str()))
            && self.kind.as_ref().is_none_or(has_kind)
    }
}

/// A list of events.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"events": [{"id": "5f0c9e2a41d37b86-7", "at": 1704537600000i64, "kind": "taken_over", "reason": "owner_lost", "detail": "Taken over from sluice-2, which was lost.", "node": "sluice-0", "consumer_id": "demo-1", "group_id": "demo", "queue": null, "principal": null}]}))]
pub struct EventList {
    #[schema(value_type = Vec<Event>)]
    pub events: Vec<Arc<Event>>,
}

async fn list(request: &RequestContext, Query(query): Query<EventQuery>) -> Result<Reply, Problem> {
    let log = request.state().monitor.events();
    let events = log.select(0, |it| query.selects(it)).0.into_iter().rev();
    let events = events.take(query.limit.get()).collect();
    Reply::json(&EventList { events })
}

operation! {
    /// Sends the last events of the cluster, the oldest first, and then new ones as they happen.
    ///
    /// `Accept` selects Server-Sent Events (the default) or NDJSON. With `Last-Event-ID`, any node
    /// continues the stream. It repeats the events of a few seconds then: recognise them by `id`.
    STREAM: GET "/api/events/stream" => serve_stream(open),
    access: Admin(Read),
    effect: Read,
    audit: Stream,
    response_type: Stream,
    errors: &[STREAM_ERRORS],
    query: EventQuery,
    openapi: {
        operation_id = "streamEvents",
        responses((status = 200, description = "Server-Sent Events, or NDJSON with one event a line", content(
            ("text/event-stream"), ("application/x-ndjson"),
        ))),
    }
}

async fn open(
    request: RequestContext,
    Query(query): Query<EventQuery>,
) -> Result<impl Stream<Item = Result<Events, Problem>>, Problem> {
    let resumed_at = request
        .last_event_id()
        .and_then(|id| id.parse::<i64>().ok());
    let since = resumed_at.map_or(0, |at| at.saturating_sub(OVERLAP_MS));
    let limit = resumed_at.map_or(query.limit.get(), |_| usize::MAX);
    let monitor = request.state().monitor.clone();
    let framing = request.framing();
    let start = (monitor, query, 0, limit);
    Ok(stream::unfold(
        start,
        move |(monitor, query, mut after, mut limit)| async move {
            let mut events = Events::new(framing);
            while events.size() == 0 {
                monitor.events().wait(after).await;
                let selects = |event: &Event| event.at >= since && query.selects(event);
                let (new, last) = monitor.events().select(after, selects);
                for event in &new[new.len().saturating_sub(limit)..] {
                    let json = serde_json::to_vec(event).unwrap_or_default();
                    events.push(None, Some(&event.at.to_string()), &json);
                }
                after = last;
                limit = usize::MAX;
            }
            Some((Ok(events), (monitor, query, after, limit)))
        },
    ))
}
