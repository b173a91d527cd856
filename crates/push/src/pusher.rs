//! Pushes the messages of one queue: receives as many as the endpoint can take, sends each in a task
//! of its own, and finishes it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use sluice_access::schema_rights;
use sluice_api_types::queues::{PushLimit, PushState};
use sluice_cluster::peers::{Peers, ask_living_nodes};
use sluice_cluster::queues::Finish;
use sluice_cluster::queues::{self, QueueResponse, Receive};
use sluice_config::LimitSettings;
use sluice_queues::{Action, Backpressure, Message, Received, Traffic};
use sluice_runtime::work::Allowance;
use sluice_runtime::{Budget, Capacity, Count, Deadline, Reservation, fair_share};
use sluice_types::{NodeName, PushSpec, QueueName, QueueSpec};
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinError, JoinSet, yield_now};
use tokio::time::{Instant, sleep_until};

use crate::endpoint::{Endpoint, Failure, SendError, new_client, unconverted_bytes};
use crate::event::message_id;
use crate::flow::{Attempt, Flow, Limits};
use crate::pushers::{Shared, StatusSlot};
use crate::rights::check_rights;
use crate::status::{FailedMessage, PushQuery, PushStatus, PushStatuses, RelayedPushQuery};
use crate::target::{Target, Tls};

/// How often the secret is read again, and how long a failed step is not repeated.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// How long the status has an error of the queue that is not repeated.
const ERROR_TTL: Duration = Duration::from_secs(10);
/// Memory, connections, the queue and the requests of other nodes change without a notification.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often other nodes are asked while one of them may have open requests.
const PEER_INTERVAL: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// A message that could not be sent within this time goes back to the queue.
const MAX_BUFFER_TIME: Duration = Duration::from_secs(1);
/// How many messages of a queue are converted at a time. A small record can become megabytes of JSON.
const MAX_CONVERSIONS: usize = 2;
/// How long Kafka has to store the result of a request. Afterwards the message may be sent again.
const FINISH_TIME: Duration = Duration::from_secs(60);

/// One message. If it is dropped, the message goes back to the queue, and no delivery counts.
struct Job {
    received: Received,
    received_at: Instant,
    memory: Reservation,
}

impl Job {
    fn message(&self) -> &Message {
        &self.received.messages()[0]
    }
}

struct EndedRequest {
    job: Job,
    attempt: Attempt,
    result: Result<(), SendError>,
}

struct ReceiveError {
    text: String,
    at: Instant,
}

type Receiving = BoxFuture<'static, Result<QueueResponse, queues::Error>>;

/// The time at which a pusher looks at its state again, even if nothing happens.
struct WakeUp(Instant);

impl WakeUp {
    fn no_later_than(&mut self, time: Instant) {
        self.0 = self.0.min(time);
    }
}

/// The configuration with which a pusher should send.
#[derive(Clone, PartialEq)]
pub(crate) struct Assignment {
    pub(crate) spec: Arc<QueueSpec>,
    pub(crate) push: PushSpec,
}

impl Assignment {
    fn limits(&self) -> Limits {
        Limits::of(&self.spec, &self.push)
    }
}

pub(crate) struct Pusher<P> {
    shared: Arc<Shared>,
    peers: P,
    queue: QueueName,
    status: StatusSlot,
    /// `None` while it only waits for its open requests.
    assignment: Option<Assignment>,
    /// The error says why nothing may be sent.
    endpoint: Result<Arc<Endpoint>, String>,
    flow: Flow,
    /// This queue's share of the memory for push, and what the last message has needed of it.
    memory: Budget,
    job_bytes: u64,
    /// What a conversion is expected to add to a message. It is a part of `job_bytes`.
    converted_bytes: u64,
    conversions: Arc<Semaphore>,
    /// The most messages of a receive. It starts low again when one was not converted in time, and grows
    /// by one with each that was.
    max_batch: usize,
    /// Its share of the connections.
    connections: Budget<Count>,
    /// Messages that are about to be sent.
    buffer: VecDeque<Job>,
    requests: JoinSet<EndedRequest>,
    /// The requests that the previous node has not ended yet; `None` while it may send more.
    open_elsewhere: Option<usize>,
    last_failure: Option<FailedMessage>,
    /// The last response that may have slowed push down.
    overload: String,
    receive_error: Option<ReceiveError>,
}

impl<P> Pusher<P> {
    fn set_backpressure(&self, backpressure: Backpressure) {
        if let Some(queue) = self.shared.parts.queues.opened(&self.queue) {
            queue.set_backpressure(backpressure);
        }
    }
}

impl<P> Drop for Pusher<P> {
    /// The queue may go on with workers.
    fn drop(&mut self) {
        self.set_backpressure(Backpressure::default());
    }
}

impl<P: Peers + Clone> Pusher<P> {
    pub(crate) fn new(
        shared: Arc<Shared>,
        peers: P,
        queue: QueueName,
        first: Assignment,
        status: StatusSlot,
    ) -> Self {
        Self {
            endpoint: Err("push is starting".to_owned()),
            flow: Flow::new(first.limits(), Instant::now()),
            memory: shared.memory.of_queue(&queue),
            connections: shared.connections.of_queue(&queue),
            job_bytes: LimitSettings::CONNECTION_BYTES,
            converted_bytes: 0,
            conversions: Arc::new(Semaphore::new(MAX_CONVERSIONS)),
            max_batch: usize::MAX,
            buffer: VecDeque::new(),
            requests: JoinSet::new(),
            open_elsewhere: None,
            last_failure: None,
            overload: String::new(),
            receive_error: None,
            assignment: Some(first),
            shared,
            peers,
            queue,
            status,
        }
    }

    /// Pushes until it has no assignment and all requests have ended. If the future is dropped, they
    /// are aborted.
    pub(crate) async fn run(mut self, mut assignments: watch::Receiver<Option<Assignment>>) {
        let mut access_rules = self.shared.parts.rules.clone();
        let mut refresh_at = Instant::now();
        let mut ask_at = Instant::now();
        let mut receiving = None;
        while self.assignment.is_some() || !self.requests.is_empty() {
            if refresh_at <= Instant::now() {
                self.endpoint = self.resolve_endpoint().await.map(Arc::new);
                refresh_at = Instant::now() + REFRESH_INTERVAL;
            }
            if self.waits_for_other_nodes() && ask_at <= Instant::now() {
                self.open_elsewhere = self.ask_other_nodes().await;
                ask_at = Instant::now() + PEER_INTERVAL;
            }
            self.end_requests(None);
            let now = Instant::now();
            let backpressure = self.backpressure(now);
            self.set_backpressure(backpressure);
            let mut wake_up = WakeUp(refresh_at);
            if let Ok(endpoint) = self.endpoint.clone()
                && let Some(elsewhere) = self.open_elsewhere
            {
                self.send_buffered(&endpoint, elsewhere, now, &mut wake_up);
                if receiving.is_none() {
                    receiving = self.receive(&endpoint, elsewhere, now, &mut wake_up);
                }
            } else {
                receiving = None;
                self.buffer.clear();
            }
            if self.waits_for_other_nodes() {
                wake_up.no_later_than(ask_at);
            }
            self.publish_status(now);
            tokio::select! {
                biased;
                Ok(()) = assignments.changed() => {
                    let next = assignments.borrow_and_update().clone();
                    self.set_assignment(next);
                    // These messages may be of a topic that the new URL must not get.
                    receiving = None;
                    self.buffer.clear();
                    refresh_at = now;
                }
                Ok(()) = access_rules.changed() => refresh_at = now,
                Some(received) = OptionFuture::from(receiving.as_mut()) => {
                    receiving = None;
                    self.buffer(received);
                }
                Some(first) = self.requests.join_next() => {
                    // The other requests whose responses have arrived can then share this round.
                    yield_now().await;
                    self.end_requests(Some(first));
                }
                () = sleep_until(wake_up.0) => {}
            }
        }
    }

    fn set_assignment(&mut self, next: Option<Assignment>) {
        let last_url = self.assignment.as_ref().map(|it| &it.push.url);
        match &next {
            Some(next) if last_url == Some(&next.push.url) => self.flow.set_limits(next.limits()),
            Some(next) => self.flow = Flow::new(next.limits(), Instant::now()),
            None => self.open_elsewhere = None,
        }
        self.assignment = next;
    }

    fn backpressure(&mut self, now: Instant) -> Backpressure {
        if self.assignment.is_none() {
            return Backpressure::default();
        }
        let affordable = self.requests.len() + self.buffer.len() + self.headroom();
        let mut backpressure = self.flow.backpressure(affordable, now);
        // There is no other tenant to keep room for, and new messages must get past retries that hang.
        if !self.has_tenants() && !self.flow.is_down() {
            backpressure.failing_tenants.clear();
        }
        backpressure
    }

    fn has_tenants(&self) -> bool {
        let assignment = self.assignment.as_ref();
        assignment.is_some_and(|assignment| assignment.spec.tenant_header.is_some())
    }

    fn waits_for_other_nodes(&self) -> bool {
        self.assignment.is_some() && self.open_elsewhere != Some(0)
    }

    /// Returns how many requests other nodes have open, or `None` if one may send more. They see this
    /// pusher before it asks them, so two cannot miss each other.
    async fn ask_other_nodes(&self) -> Option<usize> {
        let parts = &self.shared.parts;
        // Otherwise, a node that has just joined would not be asked.
        parts.registry.catch_up().await.ok()?;
        let nodes = parts.registry.nodes();
        let query = PushQuery(Some(self.queue.clone()));
        let asking = ask_living_nodes(
            &self.peers,
            &parts.identity,
            &nodes,
            &query,
            PushStatuses::new,
            Instant::now() + PEER_TIMEOUT,
        );
        let mut open = 0;
        for (node, statuses) in asking.await {
            let statuses = match statuses {
                Some(statuses) => statuses,
                None => self.ask_through_others(node).await?,
            };
            for status in statuses.into_values() {
                if !status.is_stopping {
                    return None;
                }
                open += status.in_flight;
            }
        }
        Some(open)
    }

    /// Asks a node through the other ones, because only the link to it may be broken.
    async fn ask_through_others(&self, to: NodeName) -> Option<PushStatuses> {
        let parts = &self.shared.parts;
        let mut others = parts.registry.nodes();
        others.retain(|node| node.id.name != to);
        let query = RelayedPushQuery {
            to,
            query: PushQuery(Some(self.queue.clone())),
        };
        let deadline = Instant::now() + PEER_TIMEOUT;
        let asking = ask_living_nodes(
            &self.peers,
            &parts.identity,
            &others,
            &query,
            || None,
            deadline,
        );
        asking.await.into_iter().find_map(|(_, relayed)| relayed?)
    }

    async fn resolve_endpoint(&self) -> Result<Endpoint, String> {
        let parts = &self.shared.parts;
        let assignment = self.assignment.as_ref().ok_or("push is stopping")?;
        let push = &assignment.push;
        let rules = parts.rules.borrow().clone();
        let caller = check_rights(rules.as_deref(), &self.queue, assignment, parts.clock.now())?;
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
        let tls = &target.credentials.tls;
        let last = self.endpoint.as_ref().ok();
        let client = match last {
            _ if *tls == Tls::default() => self.shared.client()?,
            Some(last) if *tls == last.target.credentials.tls => last.client.clone(),
            _ => new_client(&parts.settings, tls)?,
        };
        let principal = caller.sharing_principal();
        let encoder = parts
            .encoder
            .for_reader(schema_rights(&caller, &parts.kafka));
        Ok(Endpoint {
            closes_next: last.map_or_else(Arc::default, |it| Arc::clone(&it.closes_next)),
            push: push.clone(),
            target,
            client,
            encoder: encoder.with_inline_allowance(Allowance::BRIEF),
            clock: Arc::clone(&parts.clock),
            usage: Arc::clone(&parts.usage),
            memory: parts.response_budget.of(principal),
            conversions: Arc::clone(&self.conversions),
            conversion_memory: parts.response_budget.waiting_share(principal),
            caller,
        })
    }

    /// Begins to receive what the endpoint can take soon, if that is anything.
    fn receive(
        &mut self,
        endpoint: &Arc<Endpoint>,
        elsewhere: usize,
        now: Instant,
        wake_up: &mut WakeUp,
    ) -> Option<Receiving> {
        if let Some(error) = &self.receive_error
            && now < error.at + REFRESH_INTERVAL
        {
            wake_up.no_later_than(error.at + REFRESH_INTERVAL);
            return None;
        }
        let queues = self.shared.parts.queues.clone();
        let Some(Ok(queue)) = queues.local(&self.queue) else {
            wake_up.no_later_than(now + CHECK_INTERVAL);
            return None;
        };
        if self.last_failure.is_some() && queue.is_empty() {
            self.flow.forget_failures();
            self.last_failure = None;
        }
        let receive_at = self.flow.receive_at(now);
        if now < receive_at {
            wake_up.no_later_than(receive_at);
            return None;
        }
        let wanted = self.flow.wanted(self.requests.len() + elsewhere, now);
        let wanted = wanted.saturating_sub(self.buffer.len());
        let max_messages = wanted.min(self.headroom()).min(self.max_batch);
        // Receiving and giving back what cannot be converted would take the time of all queues.
        if max_messages == 0 || self.conversions.available_permits() == 0 {
            // Headroom and a lowered concurrency can change although no request ends.
            if wanted > 0 || self.flow.lowered().is_some() || self.flow.is_down() {
                wake_up.no_later_than(now + CHECK_INTERVAL);
            }
            return None;
        }
        // After the loss of this node, a request may go on at the endpoint for as long.
        let visibility = Duration::from_millis(endpoint.push.timeout_ms.into()) + MAX_BUFFER_TIME;
        let receive = Receive {
            max_messages,
            worker: Some("push".into()),
            visibility,
        };
        let wait_until = now + REFRESH_INTERVAL;
        let name = self.queue.clone();
        let caller = endpoint.caller.clone();
        Some(Box::pin(async move {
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
            Err(error) => {
                self.receive_error = Some(ReceiveError {
                    text: error.to_string(),
                    at: received_at,
                });
                return;
            }
        };
        self.receive_error = None;
        for received in received.split() {
            self.job_bytes = unconverted_bytes(&received.messages()[0]) + self.converted_bytes;
            if self.headroom() == 0 {
                // The messages are larger than expected. The rest goes back to the queue.
                break;
            }
            let memory = self.memory.clone().force_reserve(self.job_bytes);
            self.buffer.push_back(Job {
                received,
                received_at,
                memory,
            });
        }
    }

    /// Sends what the flow control allows.
    fn send_buffered(
        &mut self,
        endpoint: &Arc<Endpoint>,
        elsewhere: usize,
        now: Instant,
        wake_up: &mut WakeUp,
    ) {
        while let Some(mut job) = self.buffer.pop_front() {
            let send_at = self.flow.send_at();
            let end = job.received_at + MAX_BUFFER_TIME;
            // After a freeze, another node may have taken over. After a purge, the message is gone.
            let has_lease = !self.shared.parts.identity.remaining_lease().is_zero();
            if !has_lease || !job.received.is_held() || send_at.max(now) >= end {
                continue;
            }
            if send_at > now || self.requests.len() + elsewhere >= self.flow.max_open(now) {
                self.buffer.push_front(job);
                wake_up.no_later_than(if send_at > now { send_at } else { end });
                return;
            }
            job.received.set_may_arrive(true);
            let attempt = Attempt {
                id: message_id(&self.queue, job.message()),
                traffic: Traffic::of(job.message().tenant, job.message().failures),
                sent_at: now,
            };
            self.flow.sent(attempt);
            let connection = [&self.connections, Capacity::of_process().open_files()]
                .map(|budget| budget.clone().force_reserve(1));
            let endpoint = Arc::clone(endpoint);
            self.requests.spawn(async move {
                let message = &job.received.messages()[0];
                let result = endpoint.send(message, attempt.id, &mut job.memory).await;
                drop(connection);
                EndedRequest {
                    job,
                    attempt,
                    result,
                }
            });
        }
    }

    /// Finishes the messages of all requests that have ended, and acknowledges them together.
    fn end_requests(&mut self, mut first: Option<Result<EndedRequest, JoinError>>) {
        let mut acknowledged = Vec::new();
        while let Some(ended) = first.take().or_else(|| self.requests.try_join_next()) {
            // After a panic, the message is back in the queue.
            match ended.ok().and_then(|ended| self.end_request(ended)) {
                Some((received, Action::Acknowledge)) => acknowledged.push(received),
                Some((received, action)) => self.finish(vec![received], action),
                None => {}
            }
        }
        if !acknowledged.is_empty() {
            self.finish(acknowledged, Action::Acknowledge);
        }
    }

    /// Returns the message with its action, unless it goes back to the queue.
    fn end_request(&mut self, ended: EndedRequest) -> Option<(Received, Action)> {
        let EndedRequest {
            mut job,
            attempt,
            result,
        } = ended;
        job.received.set_may_arrive(false);
        self.flow.ended(attempt);
        let message = job.message();
        let action = match result {
            // The message goes back to the queue, and is received again when this much is free.
            Err(SendError::NoMemory(bytes)) => {
                self.expect_size(message, bytes);
                return None;
            }
            // It goes back too, and neither it nor the endpoint has failed.
            Err(SendError::Busy) => {
                self.max_batch = MAX_CONVERSIONS;
                return None;
            }
            Ok(()) => {
                self.shared.count_attempt("success");
                self.flow.succeeded(attempt, Instant::now());
                self.last_failure.take_if(|it| {
                    it.at == message.topic_partition() && it.offset == message.offset
                });
                Action::Acknowledge
            }
            Err(SendError::Rejected(reason)) => {
                self.shared.count_attempt("rejected");
                self.flow.succeeded(attempt, Instant::now());
                Action::Reject(Some(reason.into()))
            }
            Err(SendError::Invalid(reason)) => {
                self.shared.count_attempt("invalid");
                Action::Reject(Some(reason.into()))
            }
            Err(SendError::Failed(failure)) => {
                self.shared.count_attempt("failure");
                self.after_failure(message, attempt, failure)
            }
        };
        self.max_batch = self.max_batch.saturating_add(1);
        self.expect_size(message, job.memory.amount());
        let Job { mut received, .. } = job;
        received.drop_records();
        Some((received, action))
    }

    /// Stores an action in the background. The messages stay with this node until then.
    fn finish(&self, received: Vec<Received>, action: Action) {
        let queues = self.shared.parts.queues.clone();
        let name = self.queue.clone();
        let peers = self.peers.clone();
        let messages = received.iter().flat_map(Received::messages);
        let finish = Finish(messages.map(|it| it.receipt).collect(), action.into());
        self.shared.spawn(async move {
            queues
                .finish_own(&name, finish, &peers, Deadline::after(FINISH_TIME))
                .await;
            drop(received);
        });
    }

    /// Learns from the bytes that a request has needed. The estimate falls slowly, so that small messages
    /// do not keep taking the memory for which a large one waits.
    fn expect_size(&mut self, message: &Message, bytes: u64) {
        let unconverted = unconverted_bytes(message);
        self.converted_bytes = (bytes - unconverted).max(self.converted_bytes / 8 * 7);
        self.job_bytes = unconverted + self.converted_bytes;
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

    /// Returns why nothing can be sent: the endpoint cannot be used, or the queue fails.
    fn blocking_error(&self, now: Instant) -> Option<&String> {
        let receive_error = self.receive_error.as_ref();
        let recent = receive_error.filter(|it| now < it.at + ERROR_TTL);
        self.endpoint.as_ref().err().or(recent.map(|it| &it.text))
    }

    fn state(&self, now: Instant) -> PushState {
        if self.assignment.is_none() || self.open_elsewhere.is_none() {
            PushState::Starting
        } else if self.blocking_error(now).is_some() {
            PushState::Blocked
        } else if self.shared.parts.queues.opened(&self.queue).is_none() {
            PushState::Starting
        } else if self.flow.is_down() {
            PushState::Down
        } else {
            PushState::Active
        }
    }

    fn publish_status(&self, now: Instant) {
        let state = self.state(now);
        let error = match state {
            PushState::Blocked => self.blocking_error(now),
            PushState::Down => self.last_failure.as_ref().map(|it| &it.error),
            PushState::Starting | PushState::Active | PushState::Paused => None,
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
            is_stopping: self.assignment.is_none(),
            slowed: self.flow.lowered().map(|limits| PushLimit {
                concurrency: limits.concurrency,
                rate_per_second: limits.rate,
                reason: self.overload.clone(),
            }),
            slowed_tenants: if self.has_tenants() {
                self.flow.slowed_tenants()
            } else {
                0
            },
            last_failure: self.last_failure.clone(),
        };
    }
}
