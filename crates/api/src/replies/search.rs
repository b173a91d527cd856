//! Searches the reply topic for the record with a correlation id, and responds with what it has found.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderValue, LOCATION};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use sluice_api_types::replies::{PendingReply, RequestPosition};
use sluice_formats::write_string;
use sluice_kafka::{Error as KafkaError, TailRecords, TimeRange};
use sluice_runtime::Deadline;
use sluice_streams::{Cursor, Error, Page, PageSpec, Selection, Start, StreamSpec};
use sluice_types::FilterField;

use crate::prelude::*;
use crate::streams::spec::{QueryFormats, stream_spec};

/// The parameters that the URL of a 202 takes over from its request.
const KEPT_PARAMETERS: [&str; 7] = [
    "correlation_header",
    "key_format",
    "value_format",
    "protobuf_names",
    "protobuf_defaults",
    "as_text",
    "headers_format",
];

/// The longest cursor with which a search begins. nginx allows 8 KiB for a URL, and offsets grow.
const MAX_START_BYTES: usize = 6_000;
/// nginx responds with 502 if the headers of a response exceed 4 KiB.
const MAX_LOCATION_BYTES: usize = 3_000;

/// Where a reply is expected, and how it is returned.
pub(super) struct ReplySource {
    pub(super) topic: TopicName,
    pub(super) correlation_header: String,
    pub(super) formats: QueryFormats,
}

/// The search for the reply to one request.
pub(super) struct ReplySearch {
    pub(super) source: ReplySource,
    pub(super) correlation_id: String,
    /// The reply is not among the records before this cursor that Kafka still has.
    pub(super) after: String,
    /// Whether records after the request were deleted before they were searched.
    pub(super) has_gap: bool,
}

/// The result of a search.
pub(super) enum Outcome {
    /// One record.
    Found(TailRecords),
    Pending,
    /// All records were searched, and the reply may have been in a gap.
    Lost,
}

impl ReplySource {
    fn selection(&self) -> Selection {
        Selection {
            topics: BTreeSet::from([self.topic.clone()]),
            partitions: None,
        }
    }

    /// Returns the filter for the records that the caller may read.
    pub(super) fn allowed(&self, request: &RequestContext) -> ReadFilter {
        let topics = std::slice::from_ref(&self.topic);
        request.caller().read_filter(Filter::default(), topics)
    }

    fn stream(&self, request: &RequestContext, start: Start, requested: Filter) -> StreamSpec {
        stream_spec(request, self.selection(), start, requested, self.formats)
    }

    /// Returns a cursor that precedes all records that are written later.
    ///
    /// # Errors
    /// If the caller could not read a reply, for example because the topic does not exist or is
    /// compacted.
    pub(super) async fn end_cursor(&self, request: &RequestContext) -> Result<String, Problem> {
        let stream = self.stream(request, Start::End, Filter::default());
        let required = RequiredRights::reading([&self.topic], &stream.filter);
        let streams = request.topic_streams(&required)?;
        let deadline = request.times().work_deadline;
        let too_many_partitions = || {
            let message = "must have fewer partitions: a position in it would not fit into a URL";
            invalid_field("reply_topic", message)
        };
        let mut cursor = match streams.end_cursor(&stream, deadline).await {
            Err(Error::TooManyPartitions) => return Err(too_many_partitions()),
            result => result?,
        };
        if streams.has_compacted_topic(&stream).await? {
            let message = "must not be compacted: Kafka could remove a reply before it is read";
            return Err(invalid_field("reply_topic", message));
        }
        let text = cursor.text();
        if text.len() > MAX_START_BYTES {
            return Err(too_many_partitions());
        }
        Ok(String::from_utf8_lossy(text).into_owned())
    }
}

impl ReplySearch {
    /// Searches until the reply is found, `wait_end` has come or the node stops, and at least once.
    ///
    /// # Errors
    /// Those of a page. The search can then be continued.
    pub(super) async fn run(
        &mut self,
        request: &mut RequestContext,
        wait_end: Deadline,
        deadline: Deadline,
    ) -> Result<Outcome, Problem> {
        let cursor = Cursor::parse(&self.after, &self.source.selection()).ok_or_else(|| {
            invalid_field(
                "after",
                "is damaged, or is not from a request with this reply topic",
            )
        })?;
        let mut start = Start::After(cursor);
        let page = loop {
            let reading = self.read_page(request, start, wait_end.remaining(), deadline);
            if let Some(page) = reading.await? {
                break page;
            }
            // The reply can still be among the new records, at any offset.
            self.has_gap = true;
            start = Start::Beginning;
        };
        if !page.is_empty() {
            return Ok(Outcome::Found(page.records));
        }
        self.has_gap |= !page.gaps.is_empty();
        self.after = page.cursor;
        Ok(if self.has_gap && !page.has_more {
            Outcome::Lost
        } else {
            Outcome::Pending
        })
    }

    /// Returns `None` if the topic was created again, or a partition has lost its end.
    async fn read_page(
        &self,
        request: &mut RequestContext,
        start: Start,
        wait: Duration,
        deadline: Deadline,
    ) -> Result<Option<Page>, Problem> {
        let source = &self.source;
        let mut requested = Filter::default();
        let header = FilterField::Header(source.correlation_header.clone());
        requested.add(header, &self.correlation_id);
        let spec = PageSpec {
            stream: source.stream(request, start, requested),
            times: TimeRange::default(),
            max_records: NonZeroUsize::MIN,
            wait,
        };
        let required = RequiredRights::reading([&source.topic], &spec.stream.filter);
        let streams = request.topic_streams(&required)?.clone();
        if wait.is_zero() {
            return unless_replaced(Box::pin(streams.read_page(&spec, deadline)).await);
        }
        let waiting = |stop: LocalBoxFuture<'static, ()>| {
            let reading = streams.read_page_until(&spec, deadline, stop);
            reading.map(unless_replaced)
        };
        request.wait_like_stream(&required, waiting).await
    }

    /// Returns the response. `position` is that of the request's record, if it is known.
    ///
    /// # Errors
    /// 410 if the reply may be lost.
    pub(super) fn respond(
        self,
        request: &RequestContext,
        position: Option<RequestPosition>,
        outcome: Outcome,
    ) -> Result<Reply, Problem> {
        match outcome {
            Outcome::Found(records) => self.received(position, records),
            Outcome::Pending => self.pending(request, position),
            Outcome::Lost => Err(self.lost(position)),
        }
    }

    fn received(
        &self,
        position: Option<RequestPosition>,
        mut records: TailRecords,
    ) -> Result<Reply, Problem> {
        let mut start = Vec::from(b"{\"correlation_id\":");
        write_string(&mut start, &self.correlation_id);
        if let Some(position) = position {
            start.extend_from_slice(b",\"request\":");
            let written = serde_json::to_writer(&mut start, &position);
            written.map_err(|error| Problem::internal(error.to_string()))?;
        }
        start.extend_from_slice(b",\"reply\":");
        let within_brackets = 1..records.body.len() - 1;
        records.body = records.body.slice(within_brackets);
        Ok(Reply::from_tail_records(records).within(start, "}"))
    }

    fn pending(
        self,
        request: &RequestContext,
        position: Option<RequestPosition>,
    ) -> Result<Reply, Problem> {
        let url = self.url(request);
        let location = HeaderValue::from_str(&url).ok();
        let response = Reply::json(&PendingReply {
            correlation_id: self.correlation_id,
            request: position,
            url,
        })?;
        let response = response.with_status(StatusCode::ACCEPTED);
        Ok(match location.filter(|it| it.len() <= MAX_LOCATION_BYTES) {
            Some(location) => response.header(LOCATION, location),
            None => response,
        })
    }

    fn url(&self, request: &RequestContext) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("correlation_id", &self.correlation_id);
        query.append_pair("after", &self.after);
        if self.has_gap {
            query.append_pair("has_gap", "true");
        }
        let sent = form_urlencoded::parse(request.query().0.as_bytes());
        query.extend_pairs(sent.filter(|(name, _)| KEPT_PARAMETERS.contains(&&**name)));
        format!("/api/topics/{}/reply?{}", self.source.topic, query.finish())
    }

    fn lost(self, position: Option<RequestPosition>) -> Problem {
        let detail = format!(
            "The request is stored, but its reply may have been among records of {} that Kafka has deleted: ask the backend for the outcome.",
            self.source.topic
        );
        let problem = Problem::new(Code::ReplyLost, detail);
        let problem = problem.with("correlation_id", self.correlation_id);
        match position {
            Some(position) => problem.with("request", json!(position)),
            None => problem,
        }
    }
}

/// Returns `None` if the page has failed because its position is no longer in the log.
fn unless_replaced(result: Result<Page, Error>) -> Result<Option<Page>, Problem> {
    match result {
        Ok(page) => Ok(Some(page)),
        Err(Error::TopicRecreated | Error::Kafka(KafkaError::OffsetOutOfRange { .. })) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
