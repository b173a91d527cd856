//! Lists what has happened in the cluster, and sends it as a stream.

use std::collections::HashSet;
use std::sync::Arc;

use futures::{Stream, stream};
use sluice_access_rules::Rules;
use sluice_api_types::admin::{Event, EventKind, EventList, EventQuery};
use sluice_monitor::Monitor;
use tokio::sync::watch;

use super::scope::{Scope, serve_scoped};
use super::{Query, is_selected};
use crate::prelude::*;

/// For how many milliseconds before its last event a resumed stream repeats the events. Those of
/// different nodes do not arrive in the order of their times.
const OVERLAP_MS: i64 = 5_000;

operation! {
    /// Lists what has happened to the sessions, queues and nodes of the cluster, the newest first.
    ///
    /// Each node keeps the last 20,000 events of all nodes in memory. Those of other nodes arrive
    /// within about two seconds. The client port lists only those of your sessions, groups and queues.
    LIST: GET "/api/events" => serve_scoped(list),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS],
    query: EventQuery,
    openapi: {
        operation_id = "listEvents",
        responses((status = 200, description = "The events", body = EventList)),
    }
}

/// A query that is cheap to apply, because that is done while the log is locked.
struct EventFilter {
    query: EventQuery,
    kinds: Option<HashSet<EventKind>>,
}

impl EventFilter {
    fn new(query: EventQuery) -> Self {
        let parse_kind = |name: &str| serde_json::from_value(json!(name)).ok();
        let names = query.kind.as_ref().map(|Text(names)| names.split(','));
        let kinds = names.map(|names| names.filter_map(parse_kind).collect());
        Self { query, kinds }
    }

    fn selects(&self, event: &Event) -> bool {
        let Self { query, kinds } = self;
        let has_session = |Text(text): &Text<2_000>| {
            let session = event.consumer_id.as_ref();
            session.is_some_and(|id| id.is_named(text))
        };
        let group = event.group_id.as_ref();
        let since = query.since.as_ref().map_or(0, |since| since.0.get());
        usize::try_from(event.at).is_ok_and(|at| at >= since)
            && query.consumer_id.as_ref().is_none_or(has_session)
            && is_selected(query.group_id.as_ref(), group.map(|id| id.as_str()))
            && is_selected(
                query.queue.as_ref(),
                event.queue.as_ref().map(QueueName::as_str),
            )
            && is_selected(query.node.as_ref(), Some(event.node.as_str()))
            && kinds
                .as_ref()
                .is_none_or(|kinds| kinds.contains(&event.kind))
    }
}

async fn list(
    _: &RequestContext,
    scope: &Scope,
    Query(query): Query<EventQuery>,
) -> Result<EventList, Problem> {
    let limit = query.limit.get();
    let filter = EventFilter::new(query);
    let selects = |event: &Event| filter.selects(event);
    let (mut events, _) = scope.events(0, limit, selects).await?;
    events.reverse();
    Ok(EventList { events })
}

operation! {
    /// Sends the last events of the cluster, the oldest first, and then new ones as they happen.
    ///
    /// `Accept` selects Server-Sent Events (the default) or NDJSON. With `Last-Event-ID`, any node
    /// continues the stream. It repeats the events of a few seconds then: recognise them by `id`.
    STREAM: GET "/api/events/stream" => serve_stream(open),
    access: AdminOrPrincipals(Read),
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
    let follower = Follower {
        monitor: request.state().monitor.clone(),
        scope: Scope::of(&request)?,
        rules: request.state().access.watch_rules(),
        framing: request.framing(),
        since: resumed_at.map_or(0, |at| at.saturating_sub(OVERLAP_MS)),
        limit: resumed_at.map_or(query.limit.get(), |_| usize::MAX),
        after: 0,
        filter: EventFilter::new(query),
    };
    Ok(stream::unfold(follower, |mut follower| async move {
        let events = follower.next_events().await;
        Some((events, follower))
    }))
}

/// The state of a stream of events.
struct Follower {
    monitor: Arc<Monitor>,
    scope: Scope,
    rules: watch::Receiver<Option<Arc<Rules>>>,
    filter: EventFilter,
    framing: Framing,
    /// The time before which events are left out.
    since: i64,
    /// The most events in the next batch. Only the first one is limited.
    limit: usize,
    /// The number of the last event that was considered.
    after: u64,
}

impl Follower {
    async fn next_events(&mut self) -> Result<Events, Problem> {
        let mut events = Events::new(self.framing);
        while events.size() == 0 {
            tokio::select! {
                () = self.monitor.events().wait(self.after) => {}
                Ok(()) = self.rules.changed() => {}
            }
            self.scope.renew()?;
            let selects = |event: &Event| event.at >= self.since && self.filter.selects(event);
            let (new, last) = self.scope.events(self.after, self.limit, selects).await?;
            for event in self.scope.redact(new) {
                let json = serde_json::to_vec(&event).unwrap_or_default();
                events.push(None, Some(&event.at.to_string()), &json);
            }
            self.after = last;
            self.limit = usize::MAX;
        }
        Ok(events)
    }
}
