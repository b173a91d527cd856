//! Handles `GET /api/topics/{topic}/stream`.

use bytes::Bytes;
use futures::{Stream, stream};
use sluice_api_types::streams::TopicStreamQuery;
use sluice_streams::{EventWriter, Notice};

use super::query::StreamRequest;
use crate::prelude::*;

operation! {
    /// Sends the records of topics as they are written, until the client closes the stream.
    ///
    /// It needs no group and no session. `Accept` selects Server-Sent Events (the default) or NDJSON.
    /// Each record is one event, and its id is a cursor: with it, any node continues exactly after
    /// that record. A cursor is valid for the same topics and `partitions`, with any filter. Records
    /// of open or aborted transactions are left out.
    ///
    /// Every 15 s, a stream sends a comment, or in NDJSON a space. Reconnect if it is silent for longer.
    ///
    /// Other events have a name: `position` (only the cursor is new), `gap` (Kafka no longer has
    /// some records), `recreated` (the topic was created again), `end` and `problem`. With
    /// Server-Sent Events, an error that is worth a retry has status 200 and the event `problem`.
    /// With NDJSON and `until=end`, a response that cannot be completed is aborted after its last event.
    STREAM: GET "/api/topics/{topic}/stream" => serve_stream(open),
    access: PrincipalsOrTicket,
    effect: Read,
    audit: Stream,
    when_busy: Refuse(Stream),
    response_type: Stream,
    errors: &[STREAM_ERRORS, KAFKA_ERRORS, &[
        TopicNotFound, PartitionNotFound, OffsetOutOfRange, PartitionUnavailable,
        UnsupportedByDevBroker, SchemaRegistryNotConfigured, SchemaRegistryUnavailable,
    ]],
    query: TopicStreamQuery,
    openapi: {
        operation_id = "stream_topic",
        params(
            ("topic" = String, Path, description = "The topic, or several with commas", example = "orders"),
            FilterParameters,
        ),
        responses((status = 200, description = "Server-Sent Events, or NDJSON with one record a line", content(
            ("text/event-stream"), ("application/x-ndjson"),
        ))),
    }
}

async fn open(
    request: RequestContext,
    input: StreamRequest,
) -> Result<impl Stream<Item = Result<Events, Problem>>, Problem> {
    let streams = request.topic_streams(&input.required_rights())?;
    let framing = request.framing();
    let spec = input.0;
    let is_file = framing == Framing::Ndjson && spec.stops_at_end;
    let opened = streams.open(spec, request.times().work_deadline).await?;
    Ok(stream::try_unfold(
        Box::new(opened),
        move |mut opened| async move {
            let events = Events::new(framing);
            let mut writer = Writer { events, is_file };
            let has_events = opened.next(&mut writer).await?;
            Ok(has_events.then_some((writer.events, opened)))
        },
    ))
}

struct Writer {
    events: Events,
    /// Whether the response has only records if nothing goes wrong.
    is_file: bool,
}

impl EventWriter for Writer {
    fn record(&mut self, cursor: &[u8], json: &Bytes) {
        self.events.push_line(None, Some(cursor), json);
        self.events.count_records(1);
    }

    fn notice(&mut self, cursor: &[u8], notice: Notice) {
        let (name, data) = match notice {
            Notice::Position | Notice::End if self.is_file => return,
            Notice::Position => ("position", json!({})),
            Notice::End => ("end", json!({"reason": "complete"})),
            Notice::Recreated(topic) => ("recreated", json!({"topic": topic})),
            Notice::Gap {
                topic,
                partition,
                from,
                to,
            } => (
                "gap",
                json!({"topic": topic, "partition": partition, "from": from, "to": to}),
            ),
        };
        let data = data.to_string().into();
        self.events.push_line(Some(name), Some(cursor), &data);
    }
}
