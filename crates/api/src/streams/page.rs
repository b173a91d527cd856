//! Handles `GET /api/topics/{topic}/records`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryFutureExt;
use sluice_api_types::pages::{RecordPage, RecordsQuery};
use sluice_formats::write_string;
use sluice_http::routing::serve_waiting;
use sluice_kafka::TimeRange;
use sluice_streams::{Cursor, Page, PageSpec, Selection, Start, StreamSpec};

use super::spec::{formats_of, stream_spec};
use crate::gaps::write_gaps;
use crate::prelude::*;

operation! {
    /// Returns a page of the records of a topic, from an offset or a time.
    ///
    /// It needs no group and no session. The page has the earliest records of all partitions, the same on
    /// every call. Those of one partition are in the order of their offsets, even if their timestamps are
    /// not. Records of open or aborted transactions are left out.
    ///
    /// A page ends early at 16 MiB, at less if the node is short of memory, or after a search of 5 s.
    /// Repeat the request with its `cursor` as `after` while `has_more` is `true`. With `until`, that
    /// lasts until the rest of the log has been searched.
    ///
    /// With `timeout_ms`, the request waits until a record passes its filter. It then counts as an open
    /// stream. If the time is over or the node stops, the page is empty: continue with its `cursor`.
    PAGE: GET "/api/topics/{topic}/records" => serve_waiting(read_page),
    effect: Read,
    audit: Messages,
    errors: &[STREAM_ERRORS, KAFKA_ERRORS, &[
        TopicNotFound, PartitionNotFound, OffsetOutOfRange, PartitionUnavailable,
        SchemaRegistryNotConfigured, SchemaRegistryUnavailable,
    ]],
    query: RecordsQuery,
    openapi: {
        operation_id = "read_records",
        params(("topic" = ApiTopicName, Path, description = "The topic"), FilterParameters),
        responses((status = 200, description = "The page", body = RecordPage)),
    }
}

struct ReadPage {
    topic: TopicName,
    spec: PageSpec,
}

impl Input for ReadPage {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let (query, errors) = request.query();
        let (mut fields, filter) = Fields::<RecordsQuery>::from_query_with_filter(query, errors);
        if fields.has("offset") && !fields.has("partition") {
            fields.add_error("partition", "is required together with offset");
        }
        let query = fields.parse()?;
        let from = query.from.map_or(LogTime::Earliest, |from| from.0);
        let times = TimeRange {
            from: match from {
                LogTime::At(time) => Some(time),
                LogTime::Earliest | LogTime::Latest => None,
            },
            until: query.until.and_then(|until| until.0),
        };
        if let (Some(from), Some(until)) = (times.from, times.until)
            && until < from
        {
            return Err(invalid_field("until", "must not be before from"));
        }
        let partition = query.partition.map(|it| it.0.get() as usize);
        let offset = query.offset.map(|it| it.0);
        let selection = Selection {
            topics: BTreeSet::from([topic.clone()]),
            partitions: partition.map(|it| BTreeSet::from([it])),
        };
        // The embedded broker cannot look a time up. The page skips its earlier records.
        let has_index = !request.state().kafka.config.has_embedded_broker;
        let start = match (query.after, from) {
            (Some(after), _) => {
                Start::After(Cursor::parse(&after.0, &selection).ok_or_else(bad_cursor)?)
            }
            (None, LogTime::At(time)) if has_index => Start::Time(time),
            (None, LogTime::Latest) => Start::End,
            (None, _) => Start::Beginning,
        };
        let stream = StreamSpec {
            offsets: partition.zip(offset).into_iter().collect(),
            ..stream_spec(request, selection, start, filter, formats_of!(query))
        };
        let spec = PageSpec {
            stream,
            times,
            max_records: query.max_records.0.0,
            wait: query.timeout_ms.map_or(Duration::ZERO, |wait| wait.0),
        };
        Ok(Self { topic, spec })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::reading([&self.topic], &self.spec.stream.filter)
    }

    fn time_limit(&self) -> TimeLimit {
        let wait = self.spec.wait;
        if wait.is_zero() {
            return TimeLimit::Default;
        }
        let join = Duration::ZERO;
        TimeLimit::Poll { wait, join }
    }
}

fn bad_cursor() -> Problem {
    let message = "has a cursor that is damaged, or is not from the same topic and partition";
    invalid_field("after", message)
}

async fn read_page(request: &mut RequestContext, mut input: ReadPage) -> Result<Reply, Problem> {
    let deadline = request.times().work_deadline;
    let waits = !input.spec.wait.is_zero();
    // The client or a proxy can allow less time.
    input.spec.wait = request.times().remaining_wait();
    let required = input.required_rights();
    let streams = request.topic_streams(&required)?.clone();
    let page = if waits {
        let waiting = request.wait_like_stream(&required, |stop| {
            let reading = streams.read_page_until(&input.spec, deadline, stop);
            reading.map_err(Problem::from)
        });
        waiting.await?
    } else {
        streams.read_page(&input.spec, deadline).await?
    };
    let end = end_of(&page);
    Ok(Reply::from_tail_records(page.records).within("{\"records\":", end))
}

/// Returns what follows the records in the response.
fn end_of(page: &Page) -> Vec<u8> {
    let mut end = Vec::from(b",\"cursor\":");
    write_string(&mut end, &page.cursor);
    end.extend_from_slice(format!(",\"has_more\":{}", page.has_more).as_bytes());
    write_gaps(&mut end, &page.gaps);
    end.push(b'}');
    end
}
