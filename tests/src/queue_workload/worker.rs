//! Runs a queue worker that sometimes fails.

use std::mem;
use std::time::Duration;

use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::sleep;

use super::aborted_request::post_and_abort;
use super::recorder::QueueRecorder;
use crate::checker::ObservedRequest;
use crate::observed_request::{self, SimulatedRequest};
use crate::queue::{ReceiptOutcome, ReceivedMessage, TestQueue};
use crate::queue_checker::{LONG_DELAY, ObservedDelivery, WorkerActionKind};
use crate::{ApiResponse, EntryNodes, SeededRng};

/// How long workers have a message, in milliseconds.
const VISIBILITIES_MS: [u64; 3] = [1_000, 2_000, 4_000];

/// The maximum of `VISIBILITIES_MS`.
pub(super) const MAX_VISIBILITY: Duration = Duration::from_secs(4);

/// How long a long job takes. Its record is copied long before the end.
const LONG_JOB: Duration = Duration::from_secs(10);

/// How long workers wait for messages, in milliseconds.
const WAITS_MS: [u64; 3] = [0, 500, 2_000];

/// For how long nobody gets a message that was released, in milliseconds.
const DELAYS_MS: [u64; 5] = [0, 300, 2_000, 8_000, LONG_DELAY.as_secs() * 1_000];

/// The most messages of one response.
const MAX_MESSAGES: u64 = 10;

/// How much longer than its wait a request may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a worker repeats an acknowledgement until the test fails.
const REPEAT_TIME: Duration = Duration::from_secs(55);

/// The pause after a request that failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

/// Selects how the workers of a test handle the messages of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerMode {
    /// Finish most messages, and fail in every possible way with others.
    Mixed,
    /// The same, and repeat each acknowledgement until its result is known.
    Persistent,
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
    key: String,
    queue_path: String,
    entry_nodes: EntryNodes,
    recorder: QueueRecorder,
    rng: SeededRng,
    /// The receipts that the next receive request acknowledges.
    done: Vec<String>,
    repeats_acks: bool,
}

impl QueueWorker {
    /// Creates a worker of this queue that sends its requests to these nodes, with this API key.
    pub(super) fn new(
        name: String,
        key: &str,
        queue: &TestQueue,
        entry_nodes: &EntryNodes,
        recorder: &QueueRecorder,
        rng: SeededRng,
    ) -> Self {
        Self {
            name,
            key: key.to_owned(),
            queue_path: queue.path(),
            entry_nodes: entry_nodes.with_key(key),
            recorder: recorder.clone(),
            rng,
            done: Vec::new(),
            repeats_acks: false,
        }
    }

    /// Receives messages and acts on them until the mode is `Stopped`.
    pub(super) async fn run(mut self, mode: watch::Receiver<WorkerMode>) {
        loop {
            let current_mode = *mode.borrow();
            self.repeats_acks |= current_mode == WorkerMode::Persistent;
            match current_mode {
                WorkerMode::Mixed | WorkerMode::Persistent => self.work_and_fail().await,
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
        match self.rng.below(60) {
            0..6 => return self.abort_receive().await,
            6 => return self.work_long().await,
            _ => {}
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
        let [
            mut finished,
            mut extended,
            mut failed,
            mut released,
            mut rejected,
        ] = [const { Vec::new() }; 5];
        for receipt in receipts {
            let chosen = match self.rng.below(20) {
                0 => &mut released,
                1 | 2 => &mut failed,
                3 => &mut rejected,
                4 | 5 => &mut extended,
                6..=9 => &mut self.done,
                _ => &mut finished,
            };
            chosen.push(receipt);
        }
        let delay = Duration::from_millis(*self.rng.choose(&DELAYS_MS));
        // Otherwise the other messages of the key would not come before the end.
        let stops_key = |it: &mut String| delay == LONG_DELAY && self.recorder.has_shared_key(it);
        finished.extend(released.extract_if(.., stops_key));
        self.act(WorkerActionKind::Release(delay), &released).await;
        self.act(WorkerActionKind::Fail, &failed).await;
        self.act(WorkerActionKind::Reject, &rejected).await;
        self.act(WorkerActionKind::Extend(MAX_VISIBILITY), &extended)
            .await;
        self.act(WorkerActionKind::Ack, &finished).await;
        self.act(WorkerActionKind::Ack, &extended).await;
    }

    async fn work_long(&mut self) {
        let receipts = self.receive(LONG_JOB + MAX_VISIBILITY).await;
        if !receipts.is_empty() {
            sleep(LONG_JOB).await;
            self.act(WorkerActionKind::Ack, &receipts).await;
        }
    }

    /// Sends a receive request, and closes the connection before the response or in the middle of
    /// it. If the node is faster, this is a worker that dies with its messages.
    async fn abort_receive(&mut self) {
        let visibility = Duration::from_millis(VISIBILITIES_MS[0]);
        let body = self.receive_body(visibility);
        let path = format!("{}/receive", self.queue_path);
        let (node, client) = self.entry_nodes.next_client();
        let patience = Duration::from_millis(self.rng.below(50));
        let began = self.recorder.now();
        if let Some(response) = post_and_abort(client, &self.key, &path, &body, patience).await {
            self.record_deliveries(&response, node, (began, self.recorder.now()), None);
        }
    }

    fn receive_body(&mut self, visibility: Duration) -> Value {
        json!({
            "max_records": 1 + self.rng.below(MAX_MESSAGES),
            "visibility_ms": millis(visibility),
            "key_format": "avro",
        })
    }

    /// Records the messages of a response, if it has any, and returns their receipts.
    fn record_deliveries(
        &self,
        response: &Value,
        node: usize,
        (began, ended): (Duration, Duration),
        visibility: Option<Duration>,
    ) -> Vec<String> {
        let messages = response["messages"].as_array().into_iter().flatten();
        let receipts = messages.map(|message| {
            let message = ReceivedMessage::deserialize(message).expect("it is a message");
            let receipt = message.receipt.clone();
            self.recorder.record_delivery(ObservedDelivery {
                message,
                node,
                began,
                ended,
                visibility,
                actions: Vec::new(),
            });
            receipt
        });
        receipts.collect()
    }

    /// Receives messages, and returns their receipts. The request acknowledges earlier messages.
    async fn receive(&mut self, visibility: Duration) -> Vec<String> {
        let done = mem::take(&mut self.done);
        let wait_ms = *self.rng.choose(&WAITS_MS);
        let mut body = self.receive_body(visibility);
        body["timeout_ms"] = json!(wait_ms);
        body["ack"] = json!(done);
        let deadline = Duration::from_millis(wait_ms) + RESPONSE_TIMEOUT;
        let (response, request) = self.send("receive", body, deadline).await;
        let results = response.as_ref().and_then(ReceiptOutcome::acks_of);
        let results = results.as_deref();
        self.recorder
            .record_actions(WorkerActionKind::Ack, &request, &done, results);
        let Some(response) = response.filter(|response| response.status == 200) else {
            sleep(FAILURE_PAUSE).await;
            return Vec::new();
        };
        let times = (request.began, request.ended);
        self.record_deliveries(&response.json, request.node, times, Some(visibility))
    }

    async fn act(&mut self, kind: WorkerActionKind, receipts: &[String]) {
        if receipts.is_empty() {
            return;
        }
        let (action, mut body) = match kind {
            WorkerActionKind::Ack => ("ack", json!({})),
            WorkerActionKind::Release(delay) => ("release", json!({"delay_ms": millis(delay)})),
            WorkerActionKind::Fail => ("release", json!({})),
            WorkerActionKind::Reject => ("reject", json!({})),
            WorkerActionKind::Extend(time) => ("extend", json!({"visibility_ms": millis(time)})),
        };
        body["receipts"] = json!(receipts);
        let began = self.recorder.now();
        loop {
            let (response, request) = self.send(action, body.clone(), RESPONSE_TIMEOUT).await;
            let results = response.as_ref().and_then(ReceiptOutcome::all_of);
            let is_known = |results: &Vec<_>| !results.contains(&ReceiptOutcome::NotConfirmed);
            let repeats = self.repeats_acks && kind == WorkerActionKind::Ack;
            if !repeats || results.as_ref().is_some_and(is_known) {
                // Only the last results count, so the checker sees an `expired` that is not true.
                let request = ObservedRequest { began, ..request };
                let results = results.as_deref();
                return self
                    .recorder
                    .record_actions(kind, &request, receipts, results);
            }
            let is_stuck = request.ended > began + REPEAT_TIME;
            assert!(!is_stuck, "an acknowledgement stays not confirmed");
            sleep(FAILURE_PAUSE).await;
        }
    }

    async fn send(
        &self,
        operation: &'static str,
        body: Value,
        deadline: Duration,
    ) -> (Option<ApiResponse>, ObservedRequest) {
        let request = SimulatedRequest {
            client: &self.name,
            operation,
            method: Method::POST,
            path: &format!("{}/{operation}", self.queue_path),
            body,
            deadline,
        };
        let (response, observed) = request
            .send(&self.entry_nodes, || self.recorder.now())
            .await;
        self.recorder.record_request(observed.clone());
        observed_request::pause_after(response.as_ref()).await;
        (response, observed)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).expect("times of tests are short")
}
