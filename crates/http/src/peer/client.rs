//! Sends forwarded requests and typed calls to other nodes.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use actix_http::RequestHead;
use actix_web::http::header::{CONTENT_LENGTH, HOST, HeaderMap, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sluice_cluster::operations::{
    Attempt, Call, CodedError, PeerCall, PeerError, PeerResponse, PeerResult, Peers,
};
use sluice_cluster::ownership::Owner;
use sluice_raft::{Node, NodeAddress};
use sluice_runtime::telemetry::traces::TraceSpan;
use sluice_runtime::{HeldBytes, ResponseBudget, StreamedResponse};
use sluice_types::{Epoch, NodeId};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::acks::{AckSender, RemoteDeliveryAck, ResponsesInProgress};
use super::connection::IncomingBody;
use super::pool::ConnectionPool;
use super::shared_client::{new_http_client, with_headers};
use super::{
    ACKS, Body, CLIENT_ADDRESS, ELAPSED_MS, ERROR_CODE, ForwardMetrics, MAX_RESPONSE_BYTES,
    OWNER_EPOCH, PRINCIPAL, PeerAuth, RESPONSE_ID, SERVED_MICROS, json_header,
};
use crate::error::Code;
use crate::reply::{JSON, Reply};
use crate::request::context::{REQUEST_ID, TRACEPARENT};
use crate::request::times::TIMEOUT;
use crate::tls::PeerConnector;

/// How long a response waits at its owner if this node has no memory for it. It must be shorter
/// than [`ACK_TIMEOUT`](super::ACK_TIMEOUT), after which the owner treats the response as lost.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node is probed while a response is awaited, and how long it has for each probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node counts as silent after a probe has failed.
const SILENT_DURATION: Duration = Duration::from_secs(30);

/// A client that forwards requests to other nodes. Use it on the worker threads of the HTTP server:
/// each of them has its own connections.
#[derive(Clone)]
pub struct PeerClient {
    http: reqwest::Client,
    pub(super) connector: PeerConnector,
    peer_auth: PeerAuth,
    response_budget: ResponseBudget,
    acks: AckSender,
    responses_in_progress: ResponsesInProgress,
    silent_since: Arc<Mutex<HashMap<NodeId, Instant>>>,
    metrics: ForwardMetrics,
}

/// A request that is forwarded to another node.
#[derive(Debug)]
pub(crate) struct ForwardedRequest<'a> {
    pub method: Method,
    pub path: &'a str,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// Whether the request ends if the node does not respond to probes.
    pub(crate) probes_node: bool,
}

/// A request to a node for the fingerprint of its access rules. It also serves as a probe.
#[derive(Serialize, Deserialize)]
pub struct AccessRulesQuery;

impl PeerCall for AccessRulesQuery {
    const PATH: &'static str = "/calls/access-rules";

    type Response = String;
}

impl PeerClient {
    /// Creates a client that authenticates with `peer_auth`. The memory of received responses
    /// counts towards `response_budget`. Call it within a tokio runtime.
    ///
    /// # Errors
    /// If the HTTP client cannot be created.
    pub fn new(
        peer_auth: PeerAuth,
        connector: PeerConnector,
        response_budget: ResponseBudget,
        metrics: ForwardMetrics,
    ) -> Result<Self, reqwest::Error> {
        let http = new_http_client(&connector)?;
        let acks = AckSender::new(http.clone(), connector.clone(), peer_auth.clone());
        Ok(Self {
            http,
            connector,
            peer_auth,
            response_budget,
            responses_in_progress: ResponsesInProgress::new(&acks),
            acks,
            silent_since: Arc::default(),
            metrics,
        })
    }

    /// Forwards a request and receives the complete response. If the future is dropped, the
    /// connection is closed, and the other node drops the request.
    pub(crate) async fn send(
        &self,
        call: &Call<'_>,
        request: ForwardedRequest<'_>,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<Reply>, PeerError> {
        let owner = attempt.owner;
        let probes_node = request.probes_node;
        let sending = async {
            let head = self.request_head(call, &request, owner)?;
            self.exchange(call, owner, head, request.body, attempt.wants_one_record)
                .await
        };
        let responded = tokio::select! {
            biased;
            error = self.wait_until_silent(owner), if probes_node => Err(error),
            responded = timeout_at(call.times.remote_deadline, sending) => {
                responded.unwrap_or(Err(PeerError::TimedOut))
            }
            error = attempt.give_up => Err(error),
        };
        self.metrics.count(&responded);
        responded
    }

    /// Waits until a node does not respond to a probe, and returns the error for a request that waits
    /// for it. If that has happened recently, it returns at once. The registry cannot tell, because
    /// only the link between two nodes may be broken.
    async fn wait_until_silent(&self, owner: &Owner) -> PeerError {
        let Owner { node, address, .. } = owner;
        let reason = "it does not respond to probes";
        {
            let mut silent = self.silent_since.lock();
            silent.retain(|_, since| since.elapsed() < SILENT_DURATION);
            if silent.contains_key(node) {
                return PeerError::Unreachable(reason.to_owned());
            }
        }
        loop {
            sleep(PROBE_INTERVAL).await;
            let until = Instant::now() + PROBE_TIMEOUT;
            let probing = self.ask_at(node, address, &AccessRulesQuery, until);
            if Box::pin(probing).await.is_none() {
                self.silent_since
                    .lock()
                    .insert(node.clone(), Instant::now());
                return PeerError::ConnectionLost(reason.to_owned());
            }
        }
    }

    async fn ask_at<C: PeerCall>(
        &self,
        node: &NodeId,
        address: &NodeAddress,
        arguments: &C,
        deadline: Instant,
    ) -> Option<C::Response> {
        let url = self.connector.url(address.as_str(), C::PATH);
        let request = with_headers(self.http.post(url), &self.peer_auth.headers_for(node));
        let responding = async {
            let response = request.json(arguments).send().await?;
            response.error_for_status()?.bytes().await
        };
        let body = timeout_at(deadline, responding).await.ok()?.ok()?;
        Some(Reply::new(JSON, body).into_returned().ok()?.value)
    }

    async fn exchange(
        &self,
        call: &Call<'_>,
        owner: &Owner,
        mut head: RequestHead,
        body: Bytes,
        wants_one_record: bool,
    ) -> Result<PeerResponse<Reply>, PeerError> {
        let sent_at = Instant::now();
        let budget = self.response_budget.of(call.caller().sharing_principal());
        let max_bytes = if wants_one_record {
            NonZeroU64::MIN
        } else {
            budget.max_response_bytes()
        };
        head.headers
            .insert(MAX_RESPONSE_BYTES, max_bytes.get().into());
        let piggybacked = self.acks.piggyback(owner);
        if let Some(acks) = piggybacked.header().and_then(|acks| acks.try_into().ok()) {
            head.headers.insert(ACKS, acks);
        }
        let pool = ConnectionPool::of_thread();
        let responding = async {
            let connection = pool.take(&owner.address, &self.connector).await?;
            connection.send(head, body).await
        };
        let (status, headers, mut incoming) = piggybacked.until_response(responding).await?;
        // From here on, the owner gets reports that its response is still being received.
        let mut ack = self.delivery_ack(owner, &headers);
        let body = match &mut ack {
            Some(ack) => {
                let length = parse_header(&headers, CONTENT_LENGTH);
                let (body, held) =
                    Self::receive_body(&budget, &mut incoming, length, max_bytes).await?;
                ack.hold(held);
                body
            }
            None => incoming.read_to_end().await?,
        };
        if let Some(connection) = incoming.into_connection() {
            pool.put(&owner.address, connection);
        }
        match status {
            StatusCode::MISDIRECTED_REQUEST => {
                let epoch = parse_header(&headers, OWNER_EPOCH).and_then(Epoch::from_number);
                Ok(PeerResponse::Misdirected(epoch))
            }
            // With a code, it is the response to the client, because this node has no access rules
            // and the other one has.
            StatusCode::UNAUTHORIZED if !headers.contains_key(ERROR_CODE) => {
                Err(PeerError::Rejected)
            }
            _ => {
                // It is missing if the owner sent the headers while it still wrote the response.
                if let Some(served) = parse_header(&headers, SERVED_MICROS) {
                    let served = Duration::from_micros(served);
                    let added = sent_at.elapsed().saturating_sub(served);
                    self.metrics.observe_added_time(added);
                }
                let reply = Reply::from_peer(status, &headers, body, ack);
                let applied = reply.code.map(Code::applied);
                Ok(PeerResponse::Responded(reply, applied))
            }
        }
    }

    /// Returns the head of a request, with the headers that authenticate this node and describe the
    /// call.
    fn request_head(
        &self,
        call: &Call<'_>,
        request: &ForwardedRequest<'_>,
        owner: &Owner,
    ) -> Result<RequestHead, PeerError> {
        let invalid = || PeerError::Unreachable("the URL is invalid".to_owned());
        let mut head = RequestHead::default();
        head.method = request.method.clone();
        head.uri = request.path.parse().map_err(|_| invalid())?;
        let host = HeaderValue::from_str(owner.address.as_str()).map_err(|_| invalid())?;
        head.headers.insert(HOST, host);
        let auth_headers = self.peer_auth.headers_for(&owner.node);
        for (name, value) in auth_headers.iter().chain(&request.headers) {
            head.headers.insert(name.clone(), value.clone());
        }
        let text = |text: &str| HeaderValue::from_str(text).ok();
        let millis = |time: Duration| u64::try_from(time.as_millis()).ok().map(HeaderValue::from);
        let own_span = TraceSpan::current().context().map(|it| it.to_string());
        let parent = own_span.as_deref().or(call.traceparent);
        let address = call.client_address.map(|it| it.to_string());
        for (name, value) in [
            (REQUEST_ID, call.request_id.and_then(text)),
            (TRACEPARENT, parent.and_then(text)),
            (CLIENT_ADDRESS, address.as_deref().and_then(text)),
            (
                PRINCIPAL,
                call.caller().sender().and_then(|it| json_header(&it)),
            ),
            (TIMEOUT, call.times.requested.and_then(millis)),
            (ELAPSED_MS, millis(call.times.received_at.elapsed())),
        ] {
            if let Some(value) = value {
                head.headers.insert(name, value);
            }
        }
        Ok(head)
    }

    /// Waits until all pending delivery acknowledgements have been sent.
    pub async fn flushed(&self) {
        self.acks.flushed().await;
    }

    /// Receives a response with records and reserves memory for it: all at once, or for each part
    /// if the owner is still writing the response.
    ///
    /// If the response is larger than the free memory, it waits at its owner. A single record never
    /// waits, because otherwise a session with large records could not continue.
    async fn receive_body(
        budget: &ResponseBudget,
        incoming: &mut IncomingBody,
        length: Option<u64>,
        max_bytes: NonZeroU64,
    ) -> Result<(Body, HeldBytes), PeerError> {
        let wants_one_record = max_bytes == NonZeroU64::MIN;
        let held = match length {
            Some(length) if !wants_one_record => {
                within_budget_timeout(budget.hold_when_free(length)).await?
            }
            length => budget.hold(length.unwrap_or(0)),
        };
        let mut held = StreamedResponse::from(held);
        let mut body = Body::default();
        while let Some(part) = incoming.next_part().await? {
            body.push(part);
            if wants_one_record {
                held.hold(body.len() as u64)
            } else {
                within_budget_timeout(held.hold_when_free(body.len() as u64)).await?
            }
        }
        Ok((body, held.finish()))
    }

    fn delivery_ack(&self, owner: &Owner, headers: &HeaderMap) -> Option<Box<RemoteDeliveryAck>> {
        let response_id = headers.get(RESPONSE_ID)?.to_str().ok()?.parse().ok()?;
        let ack = self.responses_in_progress.add(response_id, owner.clone());
        Some(Box::new(ack))
    }
}

/// Waits for free memory, but at most for `BUDGET_TIMEOUT`.
async fn within_budget_timeout<T>(admitting: impl Future<Output = T>) -> Result<T, PeerError> {
    let admitted = timeout(BUDGET_TIMEOUT, admitting).await;
    admitted.map_err(|_| PeerError::NoResponseBudget)
}

fn parse_header(headers: &HeaderMap, name: HeaderName) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

impl Peers for PeerClient {
    async fn ask<C: PeerCall>(
        &self,
        node: &Node,
        arguments: &C,
        deadline: Instant,
    ) -> Option<C::Response> {
        self.ask_at(&node.id, &node.address, arguments, deadline)
            .await
    }

    async fn forward<C: PeerCall>(
        &self,
        call: &Call<'_>,
        arguments: &C,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<PeerResult<C>>, PeerError> {
        let body = serde_json::to_vec(arguments);
        let body = body.map_err(|error| PeerError::Unreachable(error.to_string()))?;
        let request = ForwardedRequest {
            method: Method::POST,
            path: C::PATH,
            headers: HeaderMap::new(),
            body: body.into(),
            probes_node: false,
        };
        let responded = self.send(call, request, attempt).await?;
        Ok(responded.map(|reply| reply.into_returned().map_err(CodedError::from)))
    }
}
