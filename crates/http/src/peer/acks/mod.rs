//! Sends delivery acknowledgements to the owners of the responses.
//!
//! ```text
//!   enqueue ──▶ queue ──┬── sent in a header of the next request to the same node
//!                 ▲     └── or in a request of their own, one at a time for each node
//!                 └── not received ──┘
//! ```
//! A client that reads continuously sends its next request at once. So most acknowledgements need
//! no request of their own, and no other thread is woken for them.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, mem};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use sluice_runtime::HeldBytes;
use sluice_types::NodeId;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use uuid::Uuid;

use sluice_cluster::operations::AckOnDelivery;
use sluice_cluster::ownership::Owner;

use super::shared_client::{send_request, with_headers};
use super::timer_table::{AfterTimeout, TimerTable};
use super::{ACK_TIMEOUT, ACKS_PATH, PROGRESS_INTERVAL, PeerAuth};
use crate::tls::PeerConnector;

/// The time limit of a request with acknowledgements. It is much shorter than [`ACK_TIMEOUT`], so
/// that they can be sent again in time if a connection breaks.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// The time before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The maximum number of acknowledgements in a request of their own.
const MAX_PER_REQUEST: usize = 4_096;
/// How long acknowledgements wait for another request to the same node.
const LINGER: Duration = Duration::from_millis(1);
/// The maximum number of acknowledgements in a header of another request.
const MAX_PIGGYBACKED: usize = 32;

/// How far a response was delivered, as the entry node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum AckStatus {
    /// The client is still receiving the response.
    Progress,
    /// The client's connection has taken the whole response.
    Delivered,
    /// The response did not reach the client.
    Lost,
}

/// The delivery status of one response. Receiving it twice has no further effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AckUpdate {
    /// The id under which the owner keeps the pending acknowledgement.
    pub(crate) response_id: Uuid,
    pub status: AckStatus,
}

/// The sender of acknowledgements to other nodes. Clones share the same queues.
#[derive(Clone)]
pub(super) struct AckSender(Arc<AckSenderInner>);

struct AckSenderInner {
    http: reqwest::Client,
    connector: PeerConnector,
    peer_auth: PeerAuth,
    /// A runtime that continues to run when the thread that queued an acknowledgement ends.
    runtime: Handle,
    /// The queue of each node to which acknowledgements are being sent. It is short: there are a
    /// few reports for each response, and only nodes that run send responses.
    queues: Mutex<HashMap<NodeId, Vec<QueuedAck>>>,
    /// Notified when all queues are empty.
    all_sent: Notify,
}

/// A report, and the time when the owner treats the response as lost without it.
struct QueuedAck {
    update: AckUpdate,
    expires_at: Instant,
}

impl AckSender {
    /// Creates the sender of delivery acknowledgements. Call it within a tokio runtime, which is
    /// used for sending.
    pub(super) fn new(
        http: reqwest::Client,
        connector: PeerConnector,
        peer_auth: PeerAuth,
    ) -> Self {
        Self(Arc::new(AckSenderInner {
            http,
            connector,
            peer_auth,
            runtime: Handle::current(),
            queues: Mutex::default(),
            all_sent: Notify::new(),
        }))
    }

    /// Queues a report for the owner of a response. Reports arrive in order.
    pub(super) fn enqueue(&self, owner: &Owner, update: AckUpdate) {
        let expires_at = Instant::now() + ACK_TIMEOUT;
        self.enqueue_all(owner, vec![QueuedAck { update, expires_at }]);
    }

    fn enqueue_all(&self, owner: &Owner, mut acks: Vec<QueuedAck>) {
        match self.lock().entry(owner.node.clone()) {
            Entry::Occupied(mut present) => {
                present.get_mut().append(&mut acks);
                return;
            }
            Entry::Vacant(absent) => absent.insert(acks),
        };
        let lingering = LingeringAcks {
            sender: self.clone(),
            owner: owner.clone(),
        };
        // A thread that is ending has no runtime, or one that drops new tasks.
        let here = Handle::try_current().unwrap_or_else(|_| self.0.runtime.clone());
        here.spawn(lingering.wait());
    }

    /// Takes the acknowledgements that the next request to this node carries.
    pub(super) fn piggyback<'a>(&'a self, owner: &'a Owner) -> PiggybackedAcks<'a> {
        let mut all = self.lock();
        let queue = all.get_mut(&owner.node);
        let acks = queue.map(|acks| acks.drain(..acks.len().min(MAX_PIGGYBACKED)).collect());
        PiggybackedAcks {
            acks: acks.unwrap_or_default(),
            owner,
            sender: self,
        }
    }

    /// Waits until all acknowledgements have been sent or have expired.
    pub(super) async fn flushed(&self) {
        let mut all_sent = pin!(self.0.all_sent.notified());
        loop {
            all_sent.as_mut().enable();
            if self.lock().is_empty() {
                return;
            }
            all_sent.as_mut().await;
            all_sent.set(self.0.all_sent.notified());
        }
    }

    /// Waits until the queue of this node is empty, or its first entry has waited for `LINGER`.
    async fn linger(&self, receiver: &NodeId) {
        let oldest = || Some(self.lock().get(receiver)?.first()?.expires_at);
        while let Some(expires_at) = oldest() {
            let lingered = expires_at - ACK_TIMEOUT + LINGER;
            if lingered <= Instant::now() {
                return;
            }
            sleep_until(lingered).await;
        }
    }

    async fn send_all(self, owner: Owner) {
        loop {
            self.linger(&owner.node).await;
            let Some(acks) = self.next_batch(&owner.node) else {
                return;
            };
            if !self.send(&owner, &acks).await {
                sleep(RETRY_DELAY).await;
                self.requeue(&owner.node, acks);
            }
        }
    }

    /// Takes the next batch. Returns `None` if there is none; then the next acknowledgement starts
    /// a new task.
    fn next_batch(&self, receiver: &NodeId) -> Option<Vec<QueuedAck>> {
        let mut all = self.lock();
        if self.drop_expired(&mut all, receiver) {
            return None;
        }
        let queue = all.get_mut(receiver)?;
        let later = queue.split_off(queue.len().min(MAX_PER_REQUEST));
        Some(mem::replace(queue, later))
    }

    /// Removes expired acknowledgements. Returns true if the queue of this node is empty; then the
    /// next acknowledgement starts a new task.
    fn drop_expired(&self, all: &mut HashMap<NodeId, Vec<QueuedAck>>, receiver: &NodeId) -> bool {
        let now = Instant::now();
        if let Some(waiting) = all.get_mut(receiver) {
            waiting.retain(|ack| ack.expires_at > now);
            if !waiting.is_empty() {
                return false;
            }
            all.remove(receiver);
        }
        if all.is_empty() {
            self.0.all_sent.notify_waiters();
        }
        true
    }

    fn requeue(&self, receiver: &NodeId, mut acks: Vec<QueuedAck>) {
        if let Some(waiting) = self.lock().get_mut(receiver) {
            acks.append(waiting);
            *waiting = acks;
        }
    }

    /// Sends acknowledgements. Returns whether the node has received them, even if it refused them
    /// because it has another incarnation now.
    async fn send(&self, owner: &Owner, acks: &[QueuedAck]) -> bool {
        let url = self.0.connector.url(&owner.address, ACKS_PATH);
        let builder = self.0.http.post(url).timeout(SEND_TIMEOUT);
        let builder = with_headers(builder, &self.0.peer_auth.headers_for(&owner.node));
        send_request(builder.json(&updates(acks))).await.is_ok()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<NodeId, Vec<QueuedAck>>> {
        let queues = &self.0.queues;
        queues.lock()
    }
}

/// Acknowledgements that wait for another request, on the thread that queued them. When this is
/// dropped, for example because the thread ends, they are sent in a request of their own.
struct LingeringAcks {
    sender: AckSender,
    owner: Owner,
}

impl LingeringAcks {
    async fn wait(self) {
        self.sender.linger(&self.owner.node).await;
    }
}

impl Drop for LingeringAcks {
    fn drop(&mut self) {
        let is_empty = self
            .sender
            .drop_expired(&mut self.sender.lock(), &self.owner.node);
        if !is_empty {
            let sending = self.sender.clone().send_all(self.owner.clone());
            self.sender.0.runtime.spawn(sending);
        }
    }
}

/// Converts queued acknowledgements to the format of the request.
fn updates(acks: &[QueuedAck]) -> Vec<AckUpdate> {
    acks.iter().map(|ack| ack.update).collect()
}

/// Delivery acknowledgements that another request carries. If this is dropped before they are
/// received, they are queued again.
pub(super) struct PiggybackedAcks<'a> {
    acks: Vec<QueuedAck>,
    owner: &'a Owner,
    sender: &'a AckSender,
}

impl PiggybackedAcks<'_> {
    /// Returns the value of the header; `None` if there are no acknowledgements.
    pub(super) fn header(&self) -> Option<String> {
        if self.acks.is_empty() {
            return None;
        }
        serde_json::to_string(&updates(&self.acks)).ok()
    }

    /// Waits for the response to the request. If this takes longer than `SEND_TIMEOUT`, the
    /// acknowledgements are sent separately: the request may be a poll that waits for records, or
    /// it may be lost.
    pub(super) async fn until_response<T, E>(
        self,
        responding: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut responding = pin!(responding);
        match timeout(SEND_TIMEOUT, &mut responding).await {
            Ok(responded) => {
                if responded.is_ok() {
                    self.mark_delivered();
                }
                responded
            }
            Err(_) => {
                drop(self);
                responding.await
            }
        }
    }

    fn mark_delivered(mut self) {
        self.acks.clear();
    }
}

impl Drop for PiggybackedAcks<'_> {
    fn drop(&mut self) {
        if !self.acks.is_empty() {
            self.sender
                .enqueue_all(self.owner, mem::take(&mut self.acks));
        }
    }
}

/// Tracks the responses of other nodes that clients are still receiving. At intervals, their owners
/// get reports about the progress. Clones share the responses.
#[derive(Clone)]
pub(in crate::peer) struct ResponsesInProgress {
    acks: AckSender,
    owners: TimerTable<Owner>,
}

impl ResponsesInProgress {
    /// Creates an empty table of responses that clients are receiving. Call this within a tokio
    /// runtime.
    pub(in crate::peer) fn new(acks: &AckSender) -> Self {
        let progress_acks = acks.clone();
        let owners = TimerTable::new(PROGRESS_INTERVAL, move |response_id, owner| {
            let status = AckStatus::Progress;
            progress_acks.enqueue(
                owner,
                AckUpdate {
                    response_id,
                    status,
                },
            );
            AfterTimeout::Restart
        });
        Self {
            acks: acks.clone(),
            owners,
        }
    }

    pub(in crate::peer) fn add(&self, response_id: Uuid, owner: Owner) -> RemoteDeliveryAck {
        self.owners.insert(response_id, owner);
        RemoteDeliveryAck {
            responses: self.clone(),
            response_id,
            status: AckStatus::Lost,
            held: None,
        }
    }
}

/// A handle that sends the delivery acknowledgement for a response from another node. If it is
/// dropped without [`ack`](AckOnDelivery::ack), the response is reported as lost.
pub(crate) struct RemoteDeliveryAck {
    responses: ResponsesInProgress,
    response_id: Uuid,
    status: AckStatus,
    /// The memory of the response, which counts towards the budget.
    held: Option<HeldBytes>,
}

impl RemoteDeliveryAck {
    /// Keeps the memory of the response reserved until the result is known.
    pub(in crate::peer) fn hold(&mut self, held: HeldBytes) {
        self.held = Some(held);
    }
}

impl AckOnDelivery for RemoteDeliveryAck {
    fn ack(mut self: Box<Self>) {
        self.status = AckStatus::Delivered;
    }
}

impl Drop for RemoteDeliveryAck {
    fn drop(&mut self) {
        let response_id = self.response_id;
        let status = self.status;
        if let Some(owner) = self.responses.owners.remove(&response_id) {
            let update = AckUpdate {
                response_id,
                status,
            };
            self.responses.acks.enqueue(&owner, update);
        }
    }
}

impl fmt::Debug for RemoteDeliveryAck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteDeliveryAck")
            .field("response_id", &self.response_id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
