//! Records the requests of clients when they end: in the audit log, in the access log, in the
//! metrics of access control, and in the usage of their principals.

use std::cell::{OnceCell, RefCell};
use std::mem;
use std::net::IpAddr;
use std::rc::Rc;

use actix_http::{HttpMessage, Request};
use actix_web::http::StatusCode;
use actix_web::http::header::HeaderValue;
use sluice_access::DecisionMetrics;
use sluice_access::audit::{
    AuditedAction, AuditedOutcome, AuditedRequest, Counts, Operation, RequestedTopics,
};
use sluice_access::usage::{RecordCounts, Refusal};
use sluice_access_rules::{Caller, Decisions, RequiredRights};
use sluice_config::HttpSettings;
use sluice_runtime::telemetry::RecentLines;
use sluice_types::{ConsumerId, GroupId, NodeName, QueueName, TopicName};
use tokio::time::Instant;

use crate::reply::Reply;
use crate::reply::http_status;
use crate::request::client_address::TrustedProxies;
use crate::request::context::RequestContext;
use crate::route::table::PathRoutes;
use crate::state::AppState;
use sluice_calls::problem::Code;

/// A recorder of requests in the audit log, the access log and the metrics of access decisions. A
/// process has one.
pub(crate) struct RequestRecorder {
    /// Whether the node's log has a line for each request.
    has_access_log: bool,
    decisions: DecisionMetrics,
    pub(crate) trusted_proxies: TrustedProxies,
    /// The refusals of observed rules that the node's log has reported recently.
    observed_refusals: RecentLines,
}

impl RequestRecorder {
    pub(crate) fn new(settings: &HttpSettings, decisions: DecisionMetrics) -> Self {
        Self {
            has_access_log: settings.access_log,
            decisions,
            trusted_proxies: TrustedProxies::new(
                settings.trusted_proxies.clone(),
                settings.encrypted_networks.clone(),
            ),
            observed_refusals: RecentLines::default(),
        }
    }
}

/// Details of a request for the logs, such as its topics, group and session. Its parser and the
/// nodes that serve it add to this. It is `None` if there is no log to write this to. Clones share
/// it.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestDetails(Option<Rc<RefCell<KnownDetails>>>);

/// The details of a request that are known so far, for the logs.
#[derive(Debug, Default)]
pub(crate) struct KnownDetails {
    pub topics: RequestedTopics,
    pub group: Option<GroupId>,
    pub session: Option<ConsumerId>,
    pub target: Option<NodeName>,
    pub selection: Option<serde_json::Value>,
    pub resets: Option<serde_json::Value>,
    pub push: Option<serde_json::Value>,
    pub change: Option<serde_json::Value>,
    /// The size of the request's body.
    pub body_bytes: u64,
    /// The node that served the request, if it is not the one that got it.
    pub(crate) served_by: Option<NodeName>,
}

impl KnownDetails {
    /// Adds the topics and the group of the session, if they are missing. This node's copy of the
    /// registry may get a new session only during the request.
    pub(crate) fn look_up_session(&mut self, state: &AppState) {
        if self.group.is_some() {
            return;
        }
        let session = self.session.as_ref();
        if let Some((topics, group)) = session.and_then(|id| state.ownership.topics_of(id)) {
            self.note_session(&topics, group);
        }
    }

    pub(crate) fn note_session(&mut self, topics: &[TopicName], group: GroupId) {
        if self.topics.is_empty() {
            self.topics = topics.iter().collect();
        }
        self.group = Some(group);
    }
}

impl RequestDetails {
    /// Adds a detail of the request that has become known.
    pub(crate) fn add(&self, change: impl FnOnce(&mut KnownDetails)) {
        if let Some(details) = &self.0 {
            change(&mut details.borrow_mut());
        }
    }
}

impl RequestContext {
    /// Notes what the request is about, for the audit log. `required` are the rights that its input
    /// needs. The topics and the group of an existing session are in the registry.
    pub(crate) fn note_subject(&self, required: &RequiredRights<'_>) {
        let state = self.state();
        if !state.access.audit.is_on() {
            return;
        }
        let session = self.consumer_id();
        self.details.add(|details| {
            // A line has a limited number of topics, and must name the one for dead letters.
            details.topics = required
                .write
                .iter()
                .chain(&required.read)
                .chain(&required.manage_topic)
                .copied()
                .collect();
            details.group = required.group_or_queue().cloned();
            details.target = self.path_param("name").parse().ok();
            details.session = session;
            details.look_up_session(state);
        });
    }

    /// Notes for the audit log which messages of a queue the request is about.
    pub fn note_selection(&self, selection: impl FnOnce() -> serde_json::Value) {
        self.details
            .add(|details| details.selection = Some(selection()));
    }

    /// Notes for the audit log which queue the request moves, and to which node.
    pub fn note_queue_move(&self, queue: &QueueName, to: &NodeName) {
        self.details.add(|details| {
            details.group = Some(queue.group().clone());
            details.target = Some(to.clone());
        });
    }

    /// Notes for the audit log where a queue is to push, and with which secret.
    pub fn note_push(&self, push: &sluice_types::PushSpec) {
        let target = || serde_json::json!({"url": push.url, "secret": push.secret});
        self.details.add(|details| details.push = Some(target()));
    }

    /// Notes for the audit log which offsets the request resets. A later call replaces it.
    pub fn note_resets(&self, resets: impl FnOnce() -> serde_json::Value) {
        self.details.add(|details| details.resets = Some(resets()));
    }

    /// Notes for the audit log what the request changes in a topic, in a broker or in Kafka's ACLs.
    /// Of a long description, only the beginning is kept, as a text.
    pub fn note_change(&self, change: impl FnOnce() -> serde_json::Value) {
        const MAX_CHARS: usize = 16_384;
        self.details.add(|details| {
            let change = change();
            let text = change.to_string();
            details.change = Some(match text.char_indices().nth(MAX_CHARS) {
                Some((end, _)) => text[..end].into(),
                None => change,
            });
        });
    }

    /// Describes the end of the stream that this request opens, for the audit log.
    pub(crate) fn end_of_stream(&self) -> Operation {
        let caller = self.caller();
        let mut topics = RequestedTopics::default();
        let mut group = None;
        let copy = |known: &mut KnownDetails| {
            topics = known.topics.clone();
            group = known.group.clone();
        };
        self.details.add(copy);
        Operation {
            principal: caller.principal().map(|principal| principal.name.clone()),
            credential: caller.credential(),
            key_hash: caller.key_hash(),
            action: AuditedAction::EndStream,
            topics,
            group,
            outcome: AuditedOutcome::Ok,
            status: None,
            code: None,
            missing: Vec::new(),
            exceeded: Vec::new(),
        }
    }
}

/// A request that is being served, to record it when it ends. It is recorded when this is dropped.
/// If there was no response until then, the client has disconnected, and the request may have been
/// applied all the same.
pub(crate) struct RequestRecord<'a> {
    state: &'a AppState,
    request_id: &'a HeaderValue,
    started_at: Instant,
    action: AuditedAction,
    /// The path for the access log, without the query.
    path: Option<String>,
    address: Option<IpAddr>,
    caller: OnceCell<Caller>,
    details: RequestDetails,
    response: Option<ResponseSummary>,
}

/// The HTTP status, error code, record count and body size of a response, for the logs.
struct ResponseSummary {
    status: StatusCode,
    code: Option<Code>,
    records: Option<u64>,
    body_bytes: u64,
}

impl<'a> RequestRecord<'a> {
    /// Starts to track a request that has just arrived.
    pub(crate) fn start(
        state: &'a AppState,
        http: &Request,
        path: &PathRoutes,
        request_id: &'a HeaderValue,
        started_at: Instant,
    ) -> Self {
        let recorder = &state.recorder;
        let has_log = recorder.has_access_log || state.access.audit.is_on();
        let connected = http.peer_addr().filter(|_| has_log);
        let proxies = &recorder.trusted_proxies;
        Self {
            state,
            request_id,
            started_at,
            action: path
                .route(http.method())
                .map_or(AuditedAction::View, |route| route.audit),
            path: recorder.has_access_log.then(|| http.path().to_owned()),
            address: connected.map(|address| proxies.client_address(address, http.headers())),
            caller: OnceCell::new(),
            details: RequestDetails(has_log.then(Rc::default)),
            response: None,
        }
    }

    /// Returns the details of the request, to add to them.
    pub(crate) fn details(&self) -> RequestDetails {
        self.details.clone()
    }

    /// Notes who sends the request.
    pub(crate) fn set_caller(&self, caller: &Caller) {
        self.caller.get_or_init(|| caller.clone());
    }

    /// Records the request with its response.
    pub(crate) fn finish(mut self, reply: &Reply) {
        self.response = Some(ResponseSummary {
            // A stream can have an error, although its status is 200.
            status: match reply.code {
                Some(code) if reply.status().is_success() => http_status(code),
                _ => reply.status(),
            },
            code: reply.code,
            records: reply.record_count,
            body_bytes: reply.body_bytes(),
        });
    }

    fn outcome(&self, decisions: &Decisions) -> AuditedOutcome {
        let Some(response) = &self.response else {
            return AuditedOutcome::Aborted;
        };
        let is_allowed = decisions.allow_all();
        match response.status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS => {
                AuditedOutcome::Refused
            }
            _ if !is_allowed && self.caller.get().is_some_and(Caller::is_only_observed) => {
                AuditedOutcome::WouldRefuse
            }
            status if status.is_success() => AuditedOutcome::Ok,
            // The session of another principal is answered like one that does not exist.
            _ if !is_allowed => AuditedOutcome::Refused,
            _ => AuditedOutcome::Failed,
        }
    }

    /// Returns how much the request has read or written.
    fn counts(&self, details: &KnownDetails) -> Counts {
        let response = self.response.as_ref();
        let response = response.filter(|response| response.status.is_success());
        Counts {
            requests: 1,
            records: response.and_then(|response| response.records),
            bytes: response.and_then(|response| match self.action {
                AuditedAction::Produce | AuditedAction::Transaction => Some(details.body_bytes),
                AuditedAction::Consume | AuditedAction::Receive | AuditedAction::Messages => {
                    Some(response.body_bytes)
                }
                _ => None,
            }),
        }
    }

    /// Returns the records in the response. Those of a stream are counted when they are sent.
    fn read_records(&self) -> RecordCounts {
        let is_read = matches!(
            self.action,
            AuditedAction::Consume | AuditedAction::Receive | AuditedAction::Messages
        );
        match self.response {
            Some(ResponseSummary {
                records: Some(records @ 1..),
                body_bytes: bytes,
                ..
            }) if is_read => RecordCounts { records, bytes },
            _ => RecordCounts::default(),
        }
    }

    /// Counts the request for its principal. Those that need no credential, such as probes, have none.
    fn count_usage(&self, code: Option<Code>) {
        let usage = &self.state.usage;
        let refusal = code.map(refusal);
        match self.caller.get() {
            Some(caller) => usage.count_request(caller, refusal, self.read_records()),
            None if code == Some(Code::Unauthorized) => {
                usage.count_request(&Caller::UNRESTRICTED, refusal, RecordCounts::default());
            }
            None => {}
        }
    }

    fn write_audit_log(&self, mut details: KnownDetails, decisions: Decisions) {
        details.look_up_session(self.state);
        let caller = self.caller.get();
        let response = self.response.as_ref();
        let counts = self.counts(&details);
        let outcome = self.outcome(&decisions);
        let (missing, exceeded) = decisions.into_parts();
        let operation = Operation {
            principal: caller
                .and_then(Caller::principal)
                .map(|principal| principal.name.clone()),
            credential: caller.and_then(Caller::credential),
            key_hash: caller.and_then(Caller::key_hash),
            action: self.action,
            topics: details.topics,
            group: details.group,
            outcome,
            status: response.map(|response| response.status.as_u16()),
            code: response.and_then(|response| Some(response.code?.info().code)),
            missing,
            exceeded,
        };
        let request = AuditedRequest {
            request_id: self.request_id.to_str().unwrap_or_default(),
            address: self.address,
            operation,
            session: details.session,
            target: details.target,
            selection: details.selection,
            resets: details.resets,
            change: details.change,
            push: details.push,
        };
        self.state.access.audit.record(request, counts);
    }

    /// Writes a line to the node's log. The request id, the method and the session are in its span.
    fn write_access_log(&self, details: &KnownDetails) {
        let Some(path) = &self.path else { return };
        let principal = self.caller.get().and_then(Caller::principal);
        let response = self.response.as_ref();
        let served_by = details
            .served_by
            .as_ref()
            .unwrap_or(&self.state.config.cluster.node_name);
        tracing::info!(
            path,
            status = response.map(|response| response.status.as_u16()),
            code = response.and_then(|response| Some(response.code?.info().code)),
            duration_ms = self.started_at.elapsed().as_micros() as f64 / 1_000.0,
            request_bytes = details.body_bytes,
            response_bytes = response.map(|response| response.body_bytes),
            principal = principal.map(|principal| principal.name.as_str()),
            address = self.address.map(tracing::field::display),
            served_by = served_by.as_str(),
            "request ended"
        );
    }

    /// Logs what the rules would refuse, if they were enforced.
    fn log_observed_refusal(&self, caller: &Caller, decisions: &Decisions) {
        if !caller.is_only_observed() || decisions.allow_all() {
            return;
        }
        let principal = caller.principal().map(|principal| principal.name.as_str());
        let missing = decisions.missing();
        let exceeded = decisions.exceeded();
        let action = self.action;
        let log = &self.state.recorder.observed_refusals;
        if log.add(&(principal, action, missing, exceeded)) {
            tracing::warn!(
                principal,
                ?action,
                missing = decisions.missing_text(),
                "the access rules would refuse this request"
            );
        }
    }
}

fn refusal(code: Code) -> Refusal {
    let is_limit_of_role = matches!(code, Code::RateLimited | Code::SessionLimitReached);
    match http_status(code) {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Refusal::Denied,
        StatusCode::TOO_MANY_REQUESTS if is_limit_of_role => Refusal::Throttled,
        StatusCode::TOO_MANY_REQUESTS => Refusal::Busy,
        _ => Refusal::Other,
    }
}

impl Drop for RequestRecord<'_> {
    fn drop(&mut self) {
        let recorder = &self.state.recorder;
        let code = self.response.as_ref().and_then(|response| response.code);
        self.count_usage(code);
        let decisions = match self.caller.get() {
            Some(caller) => {
                let decisions = caller.take_decisions();
                recorder.decisions.count(caller, &decisions);
                self.log_observed_refusal(caller, &decisions);
                decisions
            }
            None => {
                if code == Some(Code::Unauthorized) {
                    recorder.decisions.count_refused_credential();
                }
                Decisions::default()
            }
        };
        let Some(details) = &self.details.0 else {
            return;
        };
        let details = mem::take(&mut *details.borrow_mut());
        self.write_access_log(&details);
        if self.state.access.audit.is_on() {
            self.write_audit_log(details, decisions);
        }
    }
}
