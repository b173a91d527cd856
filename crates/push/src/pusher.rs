//! Pushes the messages of one queue: receives as many as the endpoint can take, sends each in a task
//! of its own, and finishes it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use sluice_access_rules::{Caller, CredentialKind, IdentifiedSender, Mode};
use sluice_cluster::operations::{Finish, Peers, ask_living_nodes};
use sluice_cluster::queues::{self, QueueResponse, Receive, push_rights};
use sluice_config::LimitSettings;
use sluice_queues::{Action, Message, Received};
use sluice_runtime::{Budget, Capacity, Count, Deadline, Reservation, fair_share};
use sluice_types::{GroupId, PushSpec, QueueSpec, TokenClaims};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

use crate::endpoint::{Endpoint, Failure, SendError, new_client};
use crate::event::message_id;
use crate::flow::{Attempt, Flow, Limits};
use crate::pushers::{
    FailedMessage, PushQuery, PushState, PushStatus, PushStatuses, Shared, Slowed, StatusSlot,
};
use crate::target::{Target, Tls};

/// How often the secret is read again, and how long a failed step is not repeated.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// How long the status has an error of the queue that is not repeated.
const ERROR_TTL: Duration = Duration::from_secs(10);
/// Memory, connections, the queue and the requests of other nodes change without a notification.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// A message that could not be sent within this time goes back to the queue.
const MAX_BUFFER_TIME: Duration = Duration::from_secs(1);
/// How long Kafka has to store the result of a request. Afterwards the message may be sent again.
const FINISH_TIME: Duration = Duration::from_secs(60);

/// One message. If it is dropped, the message goes back to the queue, and no delivery counts.
struct Job {
    received: Received,
    received_at: Instant,
    _memory: Reservation,
}

impl Job {
    fn message(&self) -> &Message {
        &self.received.messages()[0]
    }
}

type Ended = (Job, Attempt, Result<(), SendError>);

/// The configuration with which a pusher should send, or `None` if it should not.
pub(crate) type Wanted = Option<(Arc<QueueSpec>, PushSpec)>;

pub(crate) struct Pusher<P> {
    shared: Arc<Shared>,
    peers: P,
    queue: GroupId,
    status: StatusSlot,
    wanted: Wanted,
    /// The error says why nothing may be sent.
    endpoint: Result<Arc<Endpoint>, String>,
    flow: Flow,
    /// This queue's share of the memory for push, and what the last message has needed of it.
    memory: Budget,
    job_bytes: u64,
    /// Its share of the connections.
    connections: Budget<Count>,
    /// Messages that are about to be sent.
    buffer: VecDeque<Job>,
    requests: JoinSet<Ended>,
    /// The requests that the previous node has not ended yet; `None` while it may send more.
    open_elsewhere: Option<usize>,
    last_failure: Option<FailedMessage>,
    overload: String,
    receive_error: Option<(String, Instant)>,
}

impl<P: Peers + Clone> Pusher<P> {
    pub(crate) fn new(
        shared: Arc<Shared>,
        peers: P,
        queue: GroupId,
        first: (Arc<QueueSpec>, PushSpec),
        status: StatusSlot,
    ) -> Self {
        // A budget has a share for each name.
        let name = queue.as_str().parse().ok();
        Self {
            endpoint: Err(String::new()),
            flow: Flow::new(Limits::of(&first.1), Instant::now()),
            memory: shared.memory.of(name.as_ref()),
            connections: shared.connections.of(name.as_ref()),
            job_bytes: LimitSettings::CONNECTION_BYTES,
            buffer: VecDeque::new(),
            requests: JoinSet::new(),
            open_elsewhere: None,
            last_failure: None,
            overload: String::new(),
            receive_error: None,
            wanted: Some(first),
            shared,
            peers,
            queue,
            status,
        }
    }

    /// Pushes until that is no longer wanted and all requests have ended. If the future is dropped,
    /// they are aborted.
    pub(crate) async fn run(mut self, mut wanted: watch::Receiver<Wanted>) {
        let (mut access_rules, mut refresh_at) = (self.shared.parts.rules.clone(), Instant::now());
        let (mut receiving, mut ask_at) = (None, Instant::now());
        while self.wanted.is_some() || !self.requests.is_empty() {
            if refresh_at <= Instant::now() {
                self.endpoint = self.resolve_endpoint().await.map(Arc::new);
                refresh_at = Instant::now() + REFRESH_INTERVAL;
            }
            if self.wanted.is_some() && self.open_elsewhere != Some(0) && ask_at <= Instant::now() {
                self.open_elsewhere = self.ask_other_nodes().await;
                ask_at = Instant::now() + 4 * CHECK_INTERVAL;
            }
            while let Some(ended) = self.requests.try_join_next() {
                self.end_request(ended);
            }
            let (now, mut wake_at) = (Instant::now(), refresh_at);
            let mut wake = |at: Instant| wake_at = wake_at.min(at);
            match self.endpoint.clone().ok().zip(self.open_elsewhere) {
                Some((endpoint, elsewhere)) => {
                    self.send_buffered(&endpoint, elsewhere, now)
                        .inspect(|at| wake(*at));
                    if receiving.is_none() {
                        receiving = self
                            .receive(&endpoint, elsewhere, now)
                            .map_err(|at| at.map(&mut wake))
                            .ok();
                    }
                }
                None => (receiving, self.buffer) = (None, VecDeque::new()),
            }
            if self.wanted.is_some() && self.open_elsewhere != Some(0) {
                wake(ask_at);
            }
            self.publish_status(now);
            tokio::select! {
                biased;
                Ok(()) = wanted.changed() => {
                    let next = wanted.borrow_and_update().clone();
                    if let Some((_, push)) = &next {
                        if self.wanted.as_ref().is_some_and(|it| it.1.url == push.url) {
                            self.flow.set_limits(Limits::of(push));
                        } else {
                            self.flow = Flow::new(Limits::of(push), Instant::now());
                        }
                    }
                    self.open_elsewhere = self.open_elsewhere.filter(|_| next.is_some());
                    (self.wanted, refresh_at) = (next, now);
                }
                Ok(()) = access_rules.changed() => refresh_at = now,
                Some(received) = OptionFuture::from(receiving.as_mut()) => {
                    receiving = None;
                    self.buffer(received);
                }
                Some(ended) = self.requests.join_next() => self.end_request(ended),
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// Other nodes see this pusher before it asks them, so two cannot miss each other.
    async fn ask_other_nodes(&self) -> Option<usize> {
        let (parts, query) = (&self.shared.parts, PushQuery(Some(self.queue.clone())));
        // Otherwise, a node that has just joined would not be asked.
        parts.registry.catch_up().await.ok()?;
        let (nodes, deadline) = (parts.registry.nodes(), Instant::now() + PEER_TIMEOUT);
        let asking = ask_living_nodes(
            &self.peers,
            &parts.identity,
            &nodes,
            &query,
            PushStatuses::new,
            deadline,
        );
        let open = |statuses: PushStatuses| {
            statuses
                .into_values()
                .map(|it| it.is_stopping.then_some(it.in_flight))
                .sum::<Option<usize>>()
        };
        asking
            .await
            .into_iter()
            .map(|(_, statuses)| open(statuses?))
            .sum()
    }

    async fn resolve_endpoint(&self) -> Result<Endpoint, String> {
        let (parts, (spec, push)) = (
            &self.shared.parts,
            self.wanted.as_ref().ok_or_else(String::new)?,
        );
        let rules = parts.rules.borrow().clone();
        let caller = self.check_rights(rules.as_deref(), spec, push)?;
        if let Some(known) = parts.queues.lookup(&self.queue) {
            let asking = parts.queues.authorize_worker(
                &self.queue,
                &known,
                &caller,
                Deadline::after(ERROR_TTL),
            );
            asking.await.map_err(|error| error.to_string())?;
        }
        let target = Target::resolve(&parts.settings, rules.as_deref(), push).await;
        let target = target.map_err(|it| format!("{} {}", it.field, it.message))?;
        let client = match (&self.endpoint, &target.credentials.tls) {
            (_, tls) if *tls == Tls::default() => self.shared.client()?,
            (Ok(last), tls) if *tls == last.target.credentials.tls => last.client.clone(),
            (_, tls) => new_client(&parts.settings, tls)?,
        };
        let principal = caller.sharing_principal();
        Ok(Endpoint {
            closes_next: (self.endpoint.as_ref())
                .map_or_else(|_| Arc::default(), |last| Arc::clone(&last.closes_next)),
            push: push.clone(),
            target,
            client,
            encoder: parts.encoder.clone(),
            clock: Arc::clone(&parts.clock),
            memory: parts.response_budget.of(principal),
            conversion_memory: parts.response_budget.waiting_share(principal),
            caller,
        })
    }

    /// Returns the principal that has configured the push, with the rights that it has now.
    fn check_rights(
        &self,
        rules: Option<&sluice_access_rules::Rules>,
        spec: &QueueSpec,
        push: &PushSpec,
    ) -> Result<Caller, String> {
        let sender = push.principal.clone().map(|principal| IdentifiedSender {
            principal,
            // Rights do not depend on the credential.
            credential: CredentialKind::Anonymous,
            claims: TokenClaims::new(),
        });
        if let (Some(rules), Some(principal)) = (rules, &push.principal)
            && rules.mode() == Mode::Enforce
            && !rules.can_authenticate(&principal.name, self.shared.parts.clock.now())
        {
            let name = &principal.name;
            return Err(format!("{name} has no key, issuer or certificate rule"));
        }
        let caller = Caller::of_sender(rules, sender).ok_or(
            "it was configured without access rules: send the PUT again with a credential",
        )?;
        match caller.check(&push_rights(&self.queue, &spec.topics)) {
            Ok(()) => Ok(caller),
            Err(denied) => {
                let missing = Vec::from_iter(denied.missing.iter().map(ToString::to_string));
                Err(format!(
                    "{} may not {}",
                    denied.principal,
                    missing.join(", ")
                ))
            }
        }
    }

    /// Begins to receive what the endpoint can take soon. Otherwise returns when to try again, even
    /// if no request ends.
    fn receive(
        &mut self,
        endpoint: &Arc<Endpoint>,
        elsewhere: usize,
        now: Instant,
    ) -> Result<BoxFuture<'static, Result<QueueResponse, queues::Error>>, Option<Instant>> {
        if let Some((_, at)) = self
            .receive_error
            .as_ref()
            .filter(|it| now < it.1 + REFRESH_INTERVAL)
        {
            return Err(Some(*at + REFRESH_INTERVAL));
        }
        let (queues, later) = (self.shared.parts.queues.clone(), Some(now + CHECK_INTERVAL));
        let queue = queues
            .local(&self.queue)
            .and_then(Result::ok)
            .ok_or(later)?;
        if self.last_failure.is_some() && queue.is_empty() {
            self.flow.forget_failures();
            self.last_failure = None;
        }
        let wanted = self
            .flow
            .wanted(self.requests.len() + elsewhere, now)?
            .saturating_sub(self.buffer.len());
        let max_messages = match wanted.min(self.headroom()) {
            0 => return Err(later.filter(|_| wanted > 0 || self.flow.lowered().is_some())),
            count => count,
        };
        // After the loss of this node, a request may go on at the endpoint for as long.
        let visibility = Duration::from_millis(endpoint.push.timeout_ms.into()) + MAX_BUFFER_TIME;
        let receive = Receive {
            max_messages,
            worker: Some("push".into()),
            visibility,
        };
        let wait_until = now + REFRESH_INTERVAL;
        let (name, caller) = (self.queue.clone(), endpoint.caller.clone());
        Ok(Box::pin(async move {
            queues
                .receive((&name, &queue), &caller, receive, wait_until)
                .await
        }))
    }

    /// Returns for how many more messages there are memory and connections. A queue can always have
    /// one.
    fn headroom(&self) -> usize {
        fn headroom<U>(budget: &Budget<U>, each: u64) -> usize {
            let own = budget.used_in_share().unwrap_or(0);
            let headroom = fair_share(own, budget.free()).saturating_sub(own);
            ((headroom / each) as usize).max((own == 0).into())
        }
        let open_files = Capacity::of_process().free_files(None) as usize;
        let connections =
            headroom(&self.connections, 1).min(open_files.max(self.requests.is_empty().into()));
        headroom(&self.memory, self.job_bytes).min(connections.saturating_sub(self.buffer.len()))
    }

    fn buffer(&mut self, received: Result<QueueResponse, queues::Error>) {
        let received_at = Instant::now();
        let received = match received {
            Ok(response) => response.received,
            Err(queues::Error::Queue(sluice_queues::Error::Closed)) => return,
            Err(error) => return self.receive_error = Some((error.to_string(), received_at)),
        };
        self.receive_error = None;
        for received in received.split() {
            self.job_bytes = LimitSettings::CONNECTION_BYTES + received.messages()[0].size();
            if self.headroom() == 0 {
                // The messages are larger than expected. The rest goes back to the queue.
                break;
            }
            let _memory = self.memory.clone().force_reserve(self.job_bytes);
            self.buffer.push_back(Job {
                received,
                received_at,
                _memory,
            });
        }
    }

    /// Sends what the flow control allows. Returns when to look at the buffer again.
    fn send_buffered(
        &mut self,
        endpoint: &Arc<Endpoint>,
        elsewhere: usize,
        now: Instant,
    ) -> Option<Instant> {
        loop {
            let mut job = self.buffer.pop_front()?;
            let send_at = self.flow.send_at();
            let end = job.received_at + MAX_BUFFER_TIME;
            // After a freeze, another node may have taken over. After a purge, the message is gone.
            let has_lease = !self.shared.parts.identity.remaining_lease().is_zero();
            if !has_lease || !job.received.is_held() || send_at.max(now) >= end {
                continue;
            }
            if send_at > now || self.requests.len() + elsewhere >= self.flow.max_open(now) {
                self.buffer.push_front(job);
                return Some(if send_at > now { send_at } else { end });
            }
            self.flow.sent(now);
            job.received.set_may_arrive(true);
            let attempt = Attempt {
                id: message_id(&self.queue, job.message()),
                sent_at: now,
            };
            let connection = [&self.connections, Capacity::of_process().open_files()]
                .map(|budget| budget.clone().force_reserve(1));
            let endpoint = Arc::clone(endpoint);
            self.requests.spawn(async move {
                let result = endpoint.send(job.message(), attempt.id).await;
                drop(connection);
                (job, attempt, result)
            });
        }
    }

    fn end_request(&mut self, ended: Result<Ended, JoinError>) {
        // After a panic, the message is back in the queue.
        let Ok((mut job, attempt, result)) = ended else {
            return;
        };
        job.received.set_may_arrive(false);
        let (label, action) = match result {
            Ok(()) => {
                self.flow.succeeded(attempt, Instant::now());
                let (at, offset) = (job.message().topic_partition(), job.message().offset);
                self.last_failure
                    .take_if(|it| it.at == at && it.offset == offset);
                ("success", Action::Acknowledge)
            }
            Err(SendError::Rejected(reason)) => {
                self.flow.succeeded(attempt, Instant::now());
                ("rejected", Action::Reject(Some(reason.into())))
            }
            Err(SendError::Invalid(reason)) => ("invalid", Action::Reject(Some(reason.into()))),
            Err(SendError::Failed(failure)) => (
                "failure",
                self.after_failure(job.message(), attempt, failure),
            ),
        };
        self.shared.count_attempt(label);
        let queues = self.shared.parts.queues.clone();
        let name = self.queue.clone();
        let peers = self.peers.clone();
        let Job { mut received, .. } = job;
        let finish = Finish(vec![received.messages()[0].receipt], action);
        received.drop_records();
        tokio::spawn(async move {
            queues
                .finish_own(&name, finish, &peers, Deadline::after(FINISH_TIME))
                .await;
            drop(received);
        });
    }

    fn after_failure(&mut self, message: &Message, attempt: Attempt, failure: Failure) -> Action {
        let kind = failure.kind;
        let min_delay = failure.retry_after;
        let reason = Some(failure.reason().into());
        self.flow.failed(attempt, kind, Instant::now());
        if kind.may_be_overload() {
            self.overload.clone_from(&failure.summary);
        }
        self.last_failure = Some(FailedMessage {
            at: message.topic_partition(),
            offset: message.offset,
            error: failure.summary,
            response: failure.excerpt,
        });
        if kind.uses_delivery() {
            Action::Fail { min_delay, reason }
        } else {
            Action::Unavailable { min_delay, reason }
        }
    }

    fn publish_status(&self, now: Instant) {
        let receive_error = self
            .receive_error
            .as_ref()
            .filter(|(_, at)| now < *at + ERROR_TTL);
        let (state, error) = match (&self.endpoint, receive_error) {
            _ if self.wanted.is_none() || self.open_elsewhere.is_none() => {
                (PushState::Starting, None)
            }
            (Err(error), _) | (_, Some((error, _))) => (PushState::Blocked, Some(error)),
            _ if !matches!(self.shared.parts.queues.local(&self.queue), Some(Ok(_))) => {
                (PushState::Starting, None)
            }
            _ if self.flow.is_down() => (
                PushState::Down,
                self.last_failure.as_ref().map(|it| &it.error),
            ),
            _ => (PushState::Active, None),
        };
        let mut status = self.status.lock();
        match error {
            _ if status.state == state || state == PushState::Starting => {}
            Some(error) => tracing::warn!(queue = %self.queue, ?state, error, "push is failing"),
            None => tracing::info!(queue = %self.queue, "push is active"),
        }
        *status = PushStatus {
            state,
            error: error.cloned(),
            in_flight: self.requests.len(),
            is_stopping: self.wanted.is_none(),
            slowed: self.flow.lowered().map(|limits| Slowed {
                concurrency: limits.concurrency,
                rate_per_second: limits.rate,
                reason: self.overload.clone(),
            }),
            last_failure: self.last_failure.clone(),
        };
    }
}
