//! Prepares the response of a handler for the connection.

pub(crate) mod alertmanager;
mod body;
mod compress;
pub(crate) mod content_negotiation;
pub mod reset_notice;
pub mod tracked_body;

use std::mem;
use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::body::BoxBody;
use actix_web::http::StatusCode;
use actix_web::http::header::{
    ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER,
    VARY,
};
use bytes::Bytes;
use serde::Serialize;
use sluice_actors::ResponseId;
use sluice_calls::{AckOnDelivery, Payload};
use sluice_kafka::TailRecords;
use sluice_runtime::HeldBytes;
use sluice_types::PrincipalName;
use tokio::sync::mpsc::Receiver;

use super::api_definition::Dialect;
use super::connection::{OnReset, SendState};
use crate::event_stream::EventBody;
use sluice_calls::problem::{Code, Problem, owner_unavailable};

pub use body::Body;
use compress::{MAX_UNCOMPRESSED_BYTES, compress};
use content_negotiation::ContentEncoding;
use tracked_body::{TrackedBody, check_connections};

/// The header with which nginx is told not to hold the parts of a response back.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The header that says that older records were not compared with the filter.
const PARTIAL_SEARCH: HeaderName = HeaderName::from_static("x-partial-search");

/// The media type of JSON responses.
pub const JSON: &str = "application/json";

/// A response with its status, headers and body.
#[derive(Debug, Default)]
pub struct Reply {
    status: StatusCode,
    headers: Vec<(HeaderName, HeaderValue)>,
    body: Body,
    ack: Option<ReplyAck>,
    /// Set if a session must learn of a reset after the delivery.
    pub(crate) response_id: Option<ResponseId>,
    /// The events of a stream, instead of the body.
    events: Option<Box<EventBody>>,
    /// The parts of a body that is sent while the request still arrives, instead of the body.
    parts: Option<Receiver<Bytes>>,
    is_encoded: bool,
    /// The error code, if the response is an error.
    pub code: Option<Code>,
    /// How many records the request has read or written, if that is known.
    pub record_count: Option<u64>,
}

/// The delivery acknowledgement to send when the HTTP connection has taken the whole
/// response.
#[derive(Debug)]
enum ReplyAck {
    Tracked(Box<dyn AckOnDelivery>),
    /// Nothing. The bytes of the response count in the budgets until this is dropped.
    NoAck([HeldBytes; 2]),
}

impl ReplyAck {
    fn ack(self) {
        match self {
            Self::Tracked(ack) => ack.ack(),
            Self::NoAck(held) => drop(held),
        }
    }
}

pub fn http_status(code: Code) -> StatusCode {
    StatusCode::from_u16(code.info().status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Writes a document on the owner of a call, for its client.
///
/// # Errors
/// 500 if the document cannot be serialized.
pub fn json_payload(document: &impl Serialize) -> Result<Payload, Problem> {
    let json = serde_json::to_vec(document)
        .map_err(|error| Problem::internal(format!("cannot encode a response: {error}")))?;
    Ok(Payload::new(json))
}

impl From<Payload> for Reply {
    fn from(payload: Payload) -> Self {
        Self {
            body: payload.json.into_iter().collect(),
            record_count: payload.record_count.map(|count| count as u64),
            ack: payload.ack.map(ReplyAck::Tracked),
            response_id: payload.response_id,
            ..Self::new(JSON, Bytes::new())
        }
    }
}

impl Reply {
    /// Creates a response with status 200.
    pub fn new(content_type: &str, body: impl Into<Bytes>) -> Self {
        let content_type = match content_type {
            // The usual type is not copied.
            JSON => HeaderValue::from_static(JSON),
            other => HeaderValue::from_str(other)
                .unwrap_or_else(|_| HeaderValue::from_static("application/octet-stream")),
        };
        Self {
            headers: vec![(CONTENT_TYPE, content_type)],
            body: Body::from(body.into()),
            ..Self::default()
        }
    }

    /// Sets how many records the request has read or written.
    pub fn with_record_count(mut self, records: usize) -> Self {
        self.record_count = Some(records as u64);
        self
    }

    /// Makes the response a stream that proxies pass on as it comes.
    pub(crate) fn with_events(mut self, events: EventBody) -> Self {
        self.events = Some(Box::new(events));
        let no_transform = HeaderValue::from_static("no-store, no-transform");
        self.header(CACHE_CONTROL, no_transform)
            .header(ACCEL_BUFFERING, HeaderValue::from_static("no"))
    }

    /// Makes the body consist of these parts, each of which is sent at once.
    pub fn with_parts(mut self, parts: Receiver<Bytes>) -> Self {
        self.parts = Some(parts);
        self.header(ACCEL_BUFFERING, HeaderValue::from_static("no"))
    }

    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Replaces the media type of a response that has one.
    pub(crate) fn with_content_type(mut self, content_type: &'static str) -> Self {
        for (_, value) in self
            .headers
            .iter_mut()
            .filter(|(name, _)| name == CONTENT_TYPE)
        {
            *value = HeaderValue::from_static(content_type);
        }
        self
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.events.is_some()
    }

    /// Creates a response with status 200 and a JSON document.
    ///
    /// # Errors
    /// 500 if the document cannot be serialized.
    pub fn json(document: &impl Serialize) -> Result<Self, Problem> {
        json_payload(document).map(Self::from)
    }

    /// Changes the status to 503. The body stays as it is, and is not a problem document.
    pub fn unavailable(mut self) -> Self {
        self.status = StatusCode::SERVICE_UNAVAILABLE;
        if let Some(after) = Code::KafkaUnavailable.info().retry_after {
            self.set_retry_after(after);
        }
        self
    }

    /// Creates the response with the records that a search has found.
    pub fn from_tail_records(listing: TailRecords) -> Self {
        let reply = Self {
            ack: Some(ReplyAck::NoAck(listing.held)),
            record_count: Some(listing.record_count as u64),
            ..Self::new(JSON, listing.body)
        };
        if listing.is_partial {
            reply.header(PARTIAL_SEARCH, HeaderValue::from_static("true"))
        } else {
            reply
        }
    }

    /// Puts the body between the start and the end of a document, without copying it.
    pub fn within(mut self, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        let parts = [start.into(), self.body.into_bytes(), end.into()];
        self.body = parts.into_iter().collect();
        self
    }

    /// Creates a response with status 204.
    pub fn no_content() -> Self {
        Self::default().with_status(StatusCode::NO_CONTENT)
    }

    /// Creates an error response.
    pub fn problem(problem: &Problem, dialect: &Dialect) -> Self {
        let info = problem.code.info();
        let mut reply = Self::new(
            dialect.error_type,
            (dialect.error_body)(problem).to_string(),
        );
        reply.status = (dialect.error_status)(problem);
        reply.code = Some(problem.code);
        if let Some(after) = problem.retry_after.or(info.retry_after) {
            reply.set_retry_after(after);
        }
        reply
    }

    /// Returns the body, and what to call when the client's connection has taken it. `None` if
    /// another node owns the session by now.
    pub async fn into_delivery(self) -> Option<(Bytes, impl FnOnce())> {
        let may_send = self.check_before_sending().await;
        let on_delivered = move || self.ack.into_iter().for_each(ReplyAck::ack);
        may_send.then(|| (self.body.into_bytes(), on_delivered))
    }

    /// Adds the header `Retry-After`.
    fn set_retry_after(&mut self, after: Duration) {
        self.headers
            .push((RETRY_AFTER, HeaderValue::from(after.as_secs())));
    }

    /// Adds the header `Allow` with these methods.
    pub fn allow(mut self, methods: &str) -> Self {
        if let Ok(methods) = HeaderValue::from_str(methods) {
            self.headers.push((ALLOW, methods));
        }
        self
    }

    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.is_encoded |= name == CONTENT_ENCODING;
        self.headers.push((name, value));
        self
    }

    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// Returns the size of the body in bytes, before it is compressed.
    pub fn body_bytes(&self) -> u64 {
        self.body.len() as u64
    }

    /// Lets the runtime check the connection, if the delivery of the response matters. Returns
    /// whether the response can still be sent, like [`may_send`](Self::may_send).
    pub(crate) async fn check_before_sending(&self) -> bool {
        if self.ack.is_some() {
            check_connections().await;
        }
        self.may_send()
    }

    /// Returns whether the first byte of the response can be sent. It cannot if another node owns
    /// the session by now. Must be called immediately before the response is sent.
    pub(crate) fn may_send(&self) -> bool {
        match &self.ack {
            Some(ReplyAck::Tracked(ack)) => ack.may_send(),
            Some(ReplyAck::NoAck(_)) | None => true,
        }
    }

    /// Creates the response for the client, whose connection has this state. `on_reset` is called if
    /// the client resets the connection after the delivery.
    pub(crate) async fn into_client_response(
        mut self,
        dialect: &Dialect,
        encoding: ContentEncoding,
        principal: Option<&PrincipalName>,
        sending: Option<SendState>,
        on_reset: Option<OnReset>,
    ) -> HttpResponse<BoxBody> {
        for (name, value) in &mut self.headers {
            if dialect.media_type != JSON
                && self.code.is_none()
                && *name == CONTENT_TYPE
                && *value == JSON
            {
                *value = HeaderValue::from_static(dialect.media_type);
            }
        }
        self.add_line_break();
        self.compress(encoding, principal).await;
        if !self.check_before_sending().await {
            // The session has moved to another node in the meantime.
            self = Self::problem(&owner_unavailable(), dialect);
            self.add_line_break();
        }
        let mut response = HttpResponse::build(self.status);
        for (name, value) in self.headers {
            response.append_header((name, value));
        }
        if let Some(mut events) = self.events {
            events.set_connection(sending);
            return response.body(*events);
        }
        if let Some(mut parts) = self.parts {
            let parts = futures::stream::poll_fn(move |cx| parts.poll_recv(cx));
            return response.streaming(futures::StreamExt::map(
                parts,
                Ok::<_, std::convert::Infallible>,
            ));
        }
        match self.ack {
            Some(ack) => {
                let watched = on_reset.and_then(|on_reset| Some((sending.clone()?, on_reset)));
                let on_delivered = move || {
                    ack.ack();
                    if let Some((connection, on_reset)) = watched {
                        connection.watch_for_reset(on_reset);
                    }
                };
                response.body(TrackedBody::new(self.body, sending, on_delivered))
            }
            None => response.body(self.body.into_bytes()),
        }
    }

    /// Ends a JSON document with a line break, so that a terminal shows its prompt on a new line.
    fn add_line_break(&mut self) {
        let is_json = |(name, value): &(HeaderName, HeaderValue)| {
            *name == CONTENT_TYPE && value.as_bytes().ends_with(b"json")
        };
        if !self.is_encoded && !self.is_stream() && self.headers.iter().any(is_json) {
            self.body.push(Bytes::from_static(b"\n"));
        }
    }

    async fn compress(&mut self, encoding: ContentEncoding, principal: Option<&PrincipalName>) {
        if self.body.len() <= MAX_UNCOMPRESSED_BYTES || self.is_encoded {
            return;
        }
        self.headers
            .push((VARY, HeaderValue::from_static("accept-encoding")));
        let Some(name) = encoding.name() else { return };
        let whole = mem::take(&mut self.body).into_bytes();
        self.body = match compress(&whole, encoding, principal).await {
            Some(compressed) => {
                self.headers
                    .push((CONTENT_ENCODING, HeaderValue::from_static(name)));
                Body::from(compressed)
            }
            None => Body::from(whole),
        };
    }
}
