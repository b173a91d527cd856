//! Runs a queue worker that sometimes fails.

use std::mem;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::recorder::QueueRecorder;
use crate::checker::ObservedRequest;
use crate::observed_request::{self, SimulatedRequest};
use crate::queue::{ReceiptOutcome, ReceivedMessage, TestQueue};
use crate::queue_checker::{ObservedDelivery, WorkerActionKind};
use crate::{ApiAnswer, EntryNodes, SeededRng};

/// How long workers have a message, in milliseconds.
const VISIBILITIES_MS: [u64; 3] = [1_000, 2_000, 4_000];

/// Gives the longest time for which a worker asks to hold a message: the maximum of
/// `VISIBILITIES_MS`.
pub(super) const MAX_VISIBILITY: Duration = Duration::from_secs(4);

/// How long workers wait for messages, in milliseconds.
const WAITS_MS: [u64; 3] = [0, 500, 2_000];

/// For how long nobody gets a message that was released, in milliseconds.
const DELAYS_MS: [u64; 3] = [0, 300, 2_000];

/// The most messages of one answer.
const MAX_MESSAGES: u64 = 10;

/// How much longer than its wait a request may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

/// The pause after a receive request that failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

/// Selects how the workers of a test handle the messages of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerMode {
    /// Finish most messages, and fail in every possible way with others.
    Mixed,
    /// Finish each message.
    Reliable,
    /// Send no further requests.
    Stopped,
}

/// Receives the messages of a queue and acts on them, as a simulated worker. It sends each request
/// to the next node of the rotation.
#[derive(Debug)]
pub(super) struct QueueWorker {
    name: String,
    queue_path: String,
    entry_nodes: EntryNodes,
    recorder: QueueRecorder,
    rng: SeededRng,
    /// The receipts that the next receive request acknowledges.
    done: Vec<String>,
}

impl QueueWorker {
    /// Creates a worker of this queue that sends its requests to these nodes.
    pub(super) fn new(
        name: String,
        queue: &TestQueue,
        entry_nodes: &EntryNodes,
        recorder: &QueueRecorder,
        rng: SeededRng,
    ) -> Self {
        Self {
            name,
            queue_path: queue.path(),
            entry_nodes: entry_nodes.clone(),
            recorder: recorder.clone(),
            rng,
            done: Vec::new(),
        }
    }

    /// Receives messages and acts on them until the mode is `Stopped`.
    pub(super) async fn run(mut self, mode: watch::Receiver<WorkerMode>) {
        loop {
            let current_mode = *mode.borrow();
            match current_mode {
                WorkerMode::Mixed => self.work_and_fail().await,
                WorkerMode::Reliable => {
                    let receipts = self.receive(MAX_VISIBILITY).await;
                    self.act(WorkerActionKind::Ack, &receipts).await;
                }
                WorkerMode::Stopped => return,
            }
        }
    }

    /// Receives messages once, and does something random with them.
    async fn work_and_fail(&mut self) {
        if self.rng.below(25) == 0 {
            return self.abandon_receive().await;
        }
        let visibility = Duration::from_millis(*self.rng.choose(&VISIBILITIES_MS));
        let receipts = self.receive(visibility).await;
        if receipts.is_empty() {
            return;
        }
        match self.rng.below(30) {
            // The worker dies, and another one takes its place.
            0 => return,
            // It is too late.
            1 => sleep(visibility + Duration::from_millis(200)).await,
            _ => sleep(Duration::from_millis(self.rng.below(30))).await,
        }
        let [mut finished, mut extended, mut released, mut rejected] = [const { Vec::new() }; 4];
        for receipt in receipts {
            let chosen = match self.rng.below(20) {
                0 | 1 => &mut released,
                2 => &mut rejected,
                3 | 4 => &mut extended,
                5..=8 => &mut self.done,
                _ => &mut finished,
            };
            chosen.push(receipt);
        }
        let delay = Duration::from_millis(*self.rng.choose(&DELAYS_MS));
        self.act(WorkerActionKind::Release(delay), &released).await;
        self.act(WorkerActionKind::Reject, &rejected).await;
        self.act(WorkerActionKind::Extend(MAX_VISIBILITY), &extended)
            .await;
        self.act(WorkerActionKind::Ack, &finished).await;
        self.act(WorkerActionKind::Ack, &extended).await;
    }

    /// Sends a receive request, and closes the connection before the answer or in the middle of it.
    async fn abandon_receive(&mut self) {
        let (_, client) = self.entry_nodes.next_client();
        let body = json!({"max_messages": MAX_MESSAGES, "visibility_ms": VISIBILITIES_MS[0]});
        let path = format!("{}/receive", self.queue_path);
        let request = client.request(Method::POST, &path).json(&body);
        let patience = Duration::from_millis(self.rng.below(1_000));
        // This ends at the latest when the head of the answer has arrived. The body is not read.
        let _ = timeout(patience, request.send()).await;
    }

    /// Receives messages, and returns their receipts. The request acknowledges earlier messages.
    async fn receive(&mut self, visibility: Duration) -> Vec<String> {
        let done = mem::take(&mut self.done);
        let wait_ms = *self.rng.choose(&WAITS_MS);
        let body = json!({
            "max_messages": 1 + self.rng.below(MAX_MESSAGES),
            "wait_ms": wait_ms,
            "visibility_ms": millis(visibility),
            "ack": done,
        });
        let deadline = Duration::from_millis(wait_ms) + ANSWER_TIMEOUT;
        let (answer, request) = self.send("receive", body, deadline).await;
        let results = answer.as_ref().and_then(ReceiptOutcome::acks_of);
        let results = results.as_deref();
        self.recorder
            .record_actions(WorkerActionKind::Ack, &request, &done, results);
        let Some(answer) = answer.filter(|answer| answer.status == 200) else {
            sleep(FAILURE_PAUSE).await;
            return Vec::new();
        };
        let messages = ReceivedMessage::all_of(&answer).into_iter();
        let receipts = messages.map(|message| {
            let receipt = message.receipt.clone();
            self.recorder.record_delivery(ObservedDelivery {
                node: node_of(&receipt),
                message,
                began: request.began,
                ended: request.ended,
                visibility,
                actions: Vec::new(),
            });
            receipt
        });
        receipts.collect()
    }

    async fn act(&mut self, kind: WorkerActionKind, receipts: &[String]) {
        if receipts.is_empty() {
            return;
        }
        let (action, mut body) = match kind {
            WorkerActionKind::Ack => ("ack", json!({})),
            WorkerActionKind::Release(delay) => ("release", json!({"delay_ms": millis(delay)})),
            WorkerActionKind::Reject => ("reject", json!({})),
            WorkerActionKind::Extend(time) => ("extend", json!({"visibility_ms": millis(time)})),
        };
        body["receipts"] = json!(receipts);
        let (answer, request) = self.send(action, body, ANSWER_TIMEOUT).await;
        let results = answer.as_ref().and_then(ReceiptOutcome::all_of);
        self.recorder
            .record_actions(kind, &request, receipts, results.as_deref());
    }

    async fn send(
        &self,
        operation: &'static str,
        body: Value,
        deadline: Duration,
    ) -> (Option<ApiAnswer>, ObservedRequest) {
        let request = SimulatedRequest {
            client: &self.name,
            operation,
            method: Method::POST,
            path: &format!("{}/{operation}", self.queue_path),
            body,
            deadline,
        };
        let (answer, observed) = request
            .send(&self.entry_nodes, || self.recorder.now())
            .await;
        self.recorder.record_request(observed.clone());
        observed_request::pause_after(answer.as_ref()).await;
        (answer, observed)
    }
}

/// Returns the number of the node that holds a message. A receipt ends with the name of its node,
/// for example `sluice-0`.
fn node_of(receipt: &str) -> usize {
    let number = receipt.rsplit_once('-');
    let number = number.and_then(|(_, number)| number.parse().ok());
    number.expect("a receipt ends with the name of its node")
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("times of tests are short")
}
