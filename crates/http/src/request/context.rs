//! Gives parsers and handlers access to one request: its raw input, its time limits, and where it
//! was sent already.

use std::cell::OnceCell;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};

use actix_http::{HttpMessage, Request};
use actix_web::dev::Payload;
use actix_web::http::Method;
use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use serde_json::Value;
use sluice_access::schema_rights;
use sluice_access_rules::{AccessDenied, Caller, RequiredRights};
use sluice_api_types::fields::NoFields;
use sluice_calls::{AttachedRecords, Call, RequestTimes, TimeLimit};
use sluice_cluster::sessions::{self, RoutedRequest};
use sluice_formats::{CachedSchemaRegistry, SchemaRights};
use sluice_runtime::{BlockingError, Reservation, work};
use sluice_types::{ConsumerId, ConsumerName, Limit, TopicName};
use tokio::time::{Instant, timeout_at};
use tracing::Span;

use crate::api_definition::Dialect;
use crate::connection::SendState;
use crate::connection::usage::RequestPermit;
use crate::input::body::{
    DecodedBody, check_content_type, declared_length, json_text, read_body_reserving,
};
use crate::input::charset::Charset;
use crate::input::decompress::BodyCodec;
use crate::input::{FieldErrors, Fields, json, parse_path_topic};
use crate::request::record::RequestDetails;
use crate::request::times::{
    TIMEOUT_HEADER, limit_after_parsing, requested_time, times_before_parsing,
};
use crate::route::table::parameter;
use crate::route::{Effect, Entrance, PortKind, Route};
use crate::state::AppState;
use sluice_calls::memory::{BodyReservation, MAX_CONTROL_BODY_BYTES};
use sluice_calls::overload::Gate;
use sluice_calls::problem::{Code, Problem, body_too_large, timed_out};

/// The header with the id of a request. The id stays the same when the request is forwarded.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The header with the client's trace context.
pub(crate) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The input, the time limits and the routing state of one request.
pub struct RequestContext {
    state: Arc<AppState>,
    pub(crate) route: &'static Route,
    pub(crate) dialect: &'static Dialect,
    /// The port on which the request arrived, by default the one for clients.
    pub(crate) port: PortKind,
    http: Request,
    /// The path without percent-encoding, if it has any.
    decoded_path: Option<String>,
    pub(crate) request_id: HeaderValue,
    pub(crate) times: RequestTimes,
    pub(crate) routed: RoutedRequest,
    pub(crate) details: RequestDetails,
    /// The memory of the body, which stands for that of the parsed input.
    body_memory: BodyReservation,
    attached_records: Option<AttachedRecords>,
    consumer_id: OnceCell<ConsumerId>,
    pub(crate) gate: Gate,
    pub(crate) connection: Option<SendState>,
    pub(crate) permit: Option<Rc<RequestPermit>>,
}

impl RequestContext {
    /// Creates the context of a request that has just arrived. `decoded_path` is its path without
    /// percent-encoding, if it has any. `received_at` is when it reached its entry node.
    pub fn new(
        state: Arc<AppState>,
        route: &'static Route,
        http: Request,
        decoded_path: Option<String>,
        request_id: HeaderValue,
        received_at: Instant,
        routed: RoutedRequest,
    ) -> Self {
        let times = times_before_parsing(received_at, http.headers());
        Self {
            state,
            route,
            dialect: &Dialect::SLUICE,
            port: PortKind::Client,
            http,
            decoded_path,
            request_id,
            times,
            routed,
            details: RequestDetails::default(),
            body_memory: BodyReservation::default(),
            attached_records: None,
            consumer_id: OnceCell::new(),
            gate: Gate::new(route.when_busy),
            connection: None,
            permit: None,
        }
    }

    /// Returns the caller and the time limits of the request, for a typed call.
    pub fn call(&self) -> Call<'_> {
        let traceparent = self.headers().get(TRACEPARENT);
        Call {
            routed: self.routed.clone(),
            times: self.times,
            request_id: self.request_id.to_str().ok(),
            traceparent: traceparent.and_then(|value| value.to_str().ok()),
            client_address: self.client_address(),
            max_response_bytes: NonZeroU64::MAX,
            attached: self.attached_records.as_ref(),
            queueing_delay: OnceLock::new(),
            deleted: None,
        }
    }

    /// Returns the state that all request handlers share.
    pub fn state(&self) -> &Arc<AppState> {
        &self.state
    }

    /// Returns what the request changes.
    pub fn effect(&self) -> Effect {
        self.route.effect
    }

    /// Returns the time limits of the request.
    pub fn times(&self) -> &RequestTimes {
        &self.times
    }

    /// Sets the time limits of the request, which its input determines.
    pub(crate) fn set_time_limit(&mut self, limit: TimeLimit) {
        limit_after_parsing(&mut self.times, limit, self.http.headers());
    }

    /// Returns the error for the client when the time of the request is over.
    pub(crate) fn timeout_problem(&self) -> Problem {
        timed_out(self.effect())
    }

    /// Returns who has sent the request.
    pub fn caller(&self) -> &Caller {
        self.routed.caller()
    }

    /// Returns the schema registry, if one is configured. Its work counts in the caller's share.
    pub fn schemas(&self) -> Option<CachedSchemaRegistry> {
        let registry = self.state().kafka.schemas.as_ref()?;
        Some(registry.of(self.caller().sharing_principal()))
    }

    /// Returns the schemas with which the caller's records may be decoded.
    pub fn schema_rights(&self) -> SchemaRights {
        schema_rights(self.caller(), &self.state().kafka)
    }

    /// Checks that the caller has the rights that the request needs, and notes for the audit log
    /// which topics and which group these are. It can be called again when more rights are known.
    ///
    /// # Errors
    /// If the caller lacks one of the rights.
    pub fn check_rights(&self, required: &RequiredRights<'_>) -> Result<(), AccessDenied> {
        self.note_subject(required);
        self.caller().check(required)
    }

    /// Returns the caller of a request that has waited, with the rights that it has now: the access
    /// rules may have changed meanwhile. If the caller is then refused, the response counts as
    /// lost, and the next request gets its records.
    ///
    /// # Errors
    /// If the access rules no longer accept the caller.
    pub fn caller_after_wait(&self) -> Result<Caller, Problem> {
        Ok(self.state.access.update_rights(self.caller())?)
    }

    /// Returns what is known of the request while it is routed.
    pub fn routed(&self) -> &RoutedRequest {
        &self.routed
    }

    /// Returns the full id of the caller's session that the path names.
    ///
    /// # Errors
    /// 404 if the id is not valid, because no session can have it. The same for the id of a shared
    /// session: a client must not change what the other callers of `POST /consume` read.
    pub fn path_consumer_id(&self) -> Result<ConsumerId, Problem> {
        let name = self.path_param("id").parse::<ConsumerName>().ok();
        let id = name.map(ConsumerId::from).filter(|id| !id.is_shared());
        let id = id.ok_or(sessions::Error::ConsumerNotFound)?;
        Ok(self.own_session(id))
    }

    /// Returns the full id of the caller's session that has this id without a principal, and notes
    /// it as the session of the request.
    pub fn own_session(&self, id: ConsumerId) -> ConsumerId {
        let id = self.state.ownership.full_id(id, self.caller());
        self.set_consumer_id(&id);
        id
    }

    /// Notes the session of the request, for logs and limits. A request has only one.
    pub fn set_consumer_id(&self, id: &ConsumerId) {
        if self.consumer_id.set(id.clone()).is_ok() {
            Span::current().record("consumer_id", id.as_str());
        }
    }

    /// Returns the URL by which the client has reached its entry node, such as
    /// `https://gateway.example/kafka`.
    pub fn client_base_url(&self) -> String {
        let proxies = &self.state.recorder.trusted_proxies;
        proxies.base_url(
            self.http.peer_addr(),
            self.http.headers(),
            self.state.config.tls.client.is_some(),
        )
    }

    /// Returns the full id of the request's session, if it is known.
    pub fn consumer_id(&self) -> Option<ConsumerId> {
        self.consumer_id.get().cloned()
    }

    /// Returns the topic in the path.
    ///
    /// # Errors
    /// 404 if the name is not valid, because no topic can have it.
    pub fn path_topic(&self) -> Result<TopicName, Problem> {
        parse_path_topic(self.path_param("topic"))
    }

    /// Returns a parameter of the request's path; empty if there is none with this name.
    pub fn path_param(&self, name: &str) -> &str {
        let path = self.decoded_path.as_deref().unwrap_or(self.http.path());
        parameter(self.route.path, path, name).unwrap_or_default()
    }

    /// Returns the IP address of the client.
    pub fn client_address(&self) -> Option<IpAddr> {
        let proxies = &self.state.recorder.trusted_proxies;
        let connected = self.http.peer_addr();
        connected.map(|address| proxies.client_address(address, self.headers()))
    }

    /// Returns the port on which the request arrived.
    pub fn port(&self) -> PortKind {
        self.port
    }

    pub fn entrance(&self) -> Entrance {
        Entrance::of(self.port, self.headers(), &self.state)
    }

    /// Returns the query of the request, and the errors of its headers.
    pub fn query(&self) -> (&str, FieldErrors) {
        let mut errors = FieldErrors::default();
        if requested_time(self.http.headers()).is_err() {
            errors.add(
                TIMEOUT_HEADER,
                "must be a positive integer, in milliseconds",
            );
        }
        (self.http.uri().query().unwrap_or_default(), errors)
    }

    /// Returns an error for each query parameter, for a request that has none. The parser of the
    /// body adds its own errors to them.
    pub fn query_errors(&self) -> FieldErrors {
        match self.query() {
            ("", errors) => errors,
            (query, errors) => {
                Fields::<NoFields>::from_query(query, errors)
                    .parse_and_continue()
                    .1
            }
        }
    }

    /// Refuses query parameters, for a request without parameters and without a body.
    ///
    /// # Errors
    /// 422 if the request has a query parameter.
    pub fn check_no_query(&self) -> Result<(), Problem> {
        Ok(self.query_errors().into_result(Some(()))?)
    }

    /// Reads the body and parses it. Returns `None` if there is none.
    ///
    /// # Errors
    /// If the body is not JSON, is incomplete, or exceeds a limit.
    pub async fn read_json(&mut self) -> Result<Option<Value>, Problem> {
        let payload = self.http.take_payload();
        let limit = MAX_CONTROL_BODY_BYTES.min(self.state.config.limits.body_bytes);
        let mut reservation = BodyReservation::default();
        let memory = &self.state.request_memory;
        let principal = self.caller().sharing_principal();
        let is_acknowledgement = self.route.is_acknowledgement();
        let max_bytes = declared_length(self.headers()).unwrap_or(limit);
        let reserve = async |bytes: usize| {
            if is_acknowledgement {
                let waiting = reservation.grow_acknowledgement(memory, principal, bytes, max_bytes);
                waiting.await;
                Ok(())
            } else {
                reservation.grow(memory, principal, bytes)
            }
        };
        let body = self.receive_body(payload, limit, reserve).await?;
        if body.is_empty() {
            return Ok(None);
        }
        let text = json_text(&body, self.http.headers(), self.dialect)?;
        if text.len() > limit {
            return Err(body_too_large(limit));
        }
        reservation.grow_for_tree(memory, principal, is_acknowledgement, &text)?;
        self.body_memory = reservation;
        json::parse(&text).map(Some)
    }

    /// Reads the body like [`read_json`](Self::read_json), but a missing body is an error.
    ///
    /// # Errors
    /// Those of [`read_json`](Self::read_json), and 400 if there is no body.
    pub async fn read_required_json(&mut self) -> Result<Option<Value>, Problem> {
        match self.read_json().await? {
            Some(body) => Ok(Some(body)),
            None => json::parse(b"").map(Some),
        }
    }

    /// Reads the body of a produce request, and returns its JSON in UTF-8. That counts in the
    /// producers' budget until the returned [`Reservation`] is dropped.
    ///
    /// # Errors
    /// Those of [`read_any_body`](Self::read_any_body), and if the body is not declared as JSON.
    pub async fn read_records(&mut self) -> Result<(Bytes, Reservation), Problem> {
        let charset = Charset::declared(self.http.headers())?;
        let mut body = self.read_any_body(Some(charset)).await?;
        if !body.bytes.is_empty() {
            check_content_type(self.http.headers(), self.dialect)?;
        }
        if charset.converts(&body.bytes) {
            body.buffered_bytes.shrink_to(body.text.len() as u64);
        }
        Ok((body.text, body.buffered_bytes))
    }

    /// Reads a body of any type and decompresses it. With a `charset`, it also decodes its text. All
    /// limits count the decoded bytes. If the caller has used up its limit, nothing is read.
    ///
    /// # Errors
    /// If the body is incomplete, cannot be decoded, or exceeds a limit.
    pub async fn read_any_body(
        &mut self,
        charset: Option<Charset>,
    ) -> Result<DecodedBody, Problem> {
        let codec = BodyCodec::of(self.http.headers())?;
        let counter = self.state.limits.begin_records(self.routed.caller())?;
        let payload = self.http.take_payload();
        let budget = self.state.guarded.produce_budget();
        let principal = self.routed.caller().sharing_principal();
        let mut buffered_bytes = budget.of(principal).begin();
        let reserve = async |bytes: usize| {
            buffered_bytes.try_grow(bytes as u64).map_err(|_| {
                // The rest of the body is read and discarded. Meanwhile, other requests can use its
                // memory.
                buffered_bytes = budget.of(principal).begin();
                Limit::ProduceBufferBytes
            })?;
            counter.iter().for_each(|counter| counter.add(bytes));
            Ok::<_, Problem>(())
        };
        let limit = self.state().max_records_bytes(self.caller());
        let mut bytes = self.receive_body(payload, limit, reserve).await?;
        if let Some(open) = &mut self.gate.open {
            open.begin_work();
        }
        let principal = buffered_bytes.principal().cloned();
        let internal = |error: BlockingError| Problem::internal(error.to_string());
        let count_growth = |before: usize, after: usize| {
            let added = after.saturating_sub(before);
            counter.iter().for_each(|counter| counter.add(added));
        };
        if let Some(codec) = codec {
            let sent_bytes = bytes.len();
            let decompressing = work::on_pool(principal.as_ref(), move || {
                let mut charge = buffered_bytes.begin_more();
                (codec.decompress(&bytes, limit, &mut charge), charge)
            });
            let (plain, charge) = decompressing.await.map_err(internal)?;
            // Also if it has failed: the work is done.
            count_growth(sent_bytes, charge.amount() as usize);
            bytes = plain?;
            buffered_bytes = charge;
        }
        let text = match charset {
            Some(charset) if charset.converts(&bytes) => {
                let encoded = bytes.clone();
                let decode = move || charset.decode(&encoded);
                let decoding = work::by_size(principal.as_ref(), bytes.len(), decode);
                let text = decoding.await.map_err(internal)??;
                count_growth(bytes.len(), text.len());
                if text.len() > limit {
                    return Err(body_too_large(limit));
                }
                let reserved = buffered_bytes.try_grow(text.len() as u64);
                reserved.map_err(|_| Limit::ProduceBufferBytes)?;
                text
            }
            Some(charset) => charset.decode(&bytes)?,
            None => bytes.clone(),
        };
        Ok(DecodedBody {
            bytes,
            text,
            buffered_bytes,
        })
    }

    /// Reads the body like [`read_records`](Self::read_records), and keeps it for another node.
    ///
    /// # Errors
    /// Those of [`read_records`](Self::read_records).
    pub async fn attach_records(&mut self) -> Result<(), Problem> {
        let (json, buffered_bytes) = self.read_records().await?;
        self.attach(AttachedRecords {
            json,
            buffered_bytes,
        });
        Ok(())
    }

    /// Keeps these records for another node, in place of any earlier ones.
    pub fn attach(&mut self, records: AttachedRecords) {
        self.attached_records = Some(records);
    }

    /// Frees what a request has used to write its records, so that it can wait without limiting other
    /// writes: their memory, and its place in the window of its flow.
    pub fn end_writing(&mut self) {
        self.attached_records = None;
        self.gate.leave_window(None);
    }

    /// Returns the records that are [attached](Self::attach_records) to the request.
    ///
    /// # Errors
    /// 500 if there are none.
    pub fn attached_records(&self) -> Result<&AttachedRecords, Problem> {
        let attached = self.attached_records.as_ref();
        attached.ok_or_else(|| Problem::internal("a request has no attached records"))
    }

    /// Reads the body until the deadline of the client. `reserve` is called with the size of each
    /// part.
    async fn receive_body(
        &self,
        mut payload: Payload,
        limit: usize,
        reserve: impl AsyncFnMut(usize) -> Result<(), Problem>,
    ) -> Result<Bytes, Problem> {
        let reading = read_body_reserving(&mut payload, self.headers(), limit, reserve);
        let body = timeout_at(self.times.client_deadline, reading)
            .await
            .unwrap_or_else(|_| Err(request_timeout()))?;
        self.details
            .add(|details| details.body_bytes = body.len() as u64);
        Ok(body)
    }

    pub(crate) fn take_payload(&mut self) -> Payload {
        self.http.take_payload()
    }

    /// Lets the next part of a long request have the time of a whole one.
    pub(crate) fn restart_times(&mut self) {
        self.times = times_before_parsing(Instant::now(), self.http.headers());
    }

    pub fn headers(&self) -> &HeaderMap {
        self.http.headers()
    }

    pub fn method(&self) -> Method {
        self.http.method().clone()
    }
}

pub(crate) fn request_timeout() -> Problem {
    Problem::new(
        Code::RequestTimeout,
        "The body did not arrive completely before the request's deadline: send it again.",
    )
}
