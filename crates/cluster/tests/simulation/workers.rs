//! Workers that receive from one queue through the real HTTP handler, and check its promises.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use actix_http::body::to_bytes;
use actix_http::test::TestRequest;
use actix_http::{Method, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use sluice_http::route::PortKind;
use sluice_http::service::PortHandler;
use sluice_kafka::NewRecord;
use sluice_queues::Outcome;
use sluice_queues::simulated_kafka::{DEAD_LETTERS, TOPIC, partition};
use sluice_types::{QueueName, QueueOrder, QueueSpec, Timestamp};

use crate::cluster::Cluster;
use crate::network::number_at;
use crate::ports::{self, BROKER};
use crate::{ms, queues};

/// Longer than any scenario, so that a message which waits for its timeout never arrives.
const VISIBILITY_MS: u64 = 600_000;

/// The offsets of the messages that no worker has got yet, by their key.
static MISSING: Mutex<BTreeMap<String, VecDeque<i64>>> = Mutex::new(BTreeMap::new());

fn queue_name() -> QueueName {
    "jobs".parse().unwrap()
}

/// Creates the queue, which is ordered by key, and waits until it runs. The ports must be open.
pub(crate) fn create_queue(cluster: &mut Cluster) {
    let topics = [TOPIC.parse().unwrap()].into();
    let spec = QueueSpec {
        order: QueueOrder::Key,
        ..QueueSpec::new(topics, DEAD_LETTERS.parse().unwrap())
    };
    queues::put(cluster, queue_name(), spec);
    let size = cluster.size();
    cluster.run_until(ms(10_000), || {
        let is_known = |number| ports::state(number).queues.lookup(&queue_name()).is_some();
        let opened = ports::state(queue_owner()).queues.opened(&queue_name());
        if (0..size).all(is_known) && opened.is_some() {
            Ok(())
        } else {
            Err("the queue does not run".to_owned())
        }
    });
}

pub(crate) fn queue_owner() -> usize {
    let owner = ports::state(0).queues.owner_name(&queue_name());
    number_at(owner.unwrap().as_str())
}

pub(crate) fn produce(key: u8, value_bytes: usize) {
    let record = NewRecord {
        to: partition(TOPIC, i32::from(key % 2)),
        key: Some(key.to_string().into()),
        value: Some(vec![b'x'; value_bytes].into()),
        headers: Default::default(),
    };
    let offset = BROKER.append_at(record, Timestamp::from_millis(0));
    let mut missing = MISSING.lock();
    missing
        .entry(key.to_string())
        .or_default()
        .push_back(offset);
}

pub(crate) fn all_messages_arrived() -> Result<(), String> {
    match MISSING.lock().values().map(VecDeque::len).sum() {
        0_usize => Ok(()),
        count => Err(format!("{count} messages have reached no worker")),
    }
}

#[derive(Deserialize)]
struct ReceiveResponse {
    messages: Vec<Message>,
    #[serde(default)]
    ack_results: Vec<Outcome>,
}

#[derive(Debug, Deserialize)]
struct Message {
    receipt: String,
    key: String,
    offset: i64,
    delivery_count: u32,
}

impl Message {
    /// No worker fails, so each message arrives once, in the order of its key.
    fn check(&self) {
        let next = MISSING.lock().get_mut(&self.key).unwrap().pop_front();
        assert_eq!(next, Some(self.offset), "{self:?} is out of order");
        assert_eq!(self.delivery_count, 1, "{self:?} has lost a delivery");
    }
}

/// The size of a response to a receive.
#[derive(Debug)]
pub(crate) struct ResponseSize {
    pub(crate) messages: usize,
    pub(crate) bytes: u64,
}

/// A response with the status 429.
#[derive(Debug)]
pub(crate) struct Refused;

/// A worker with a connection to one node. It must run on that node: see [`Cluster::spawn_local`].
#[derive(Clone)]
pub(crate) struct Worker {
    port: PortHandler,
    unacknowledged: Vec<String>,
}

impl Worker {
    pub(crate) fn new(entry: usize) -> Self {
        Self {
            port: sluice_api::port_handler(PortKind::Client, &ports::state(entry)),
            unacknowledged: Vec::new(),
        }
    }

    /// Acknowledges its earlier messages, and waits for as many others as the node will send.
    pub(crate) async fn receive(&mut self, wait: Duration) -> Result<ResponseSize, Refused> {
        let options = json!({
            "max_records": 1_000,
            "timeout_ms": wait.as_millis(),
            "visibility_ms": VISIBILITY_MS,
            "ack": self.unacknowledged,
        });
        let options = options.to_string();
        let request = TestRequest::default()
            .method(Method::POST)
            .uri(&format!("/api/queues/{}/receive", queue_name()))
            .insert_header(("content-type", "application/json"))
            .insert_header(("content-length", options.len()))
            .set_payload(options)
            .finish();
        let response = (self.port)(request).await;
        let status = response.status();
        let body = to_bytes(response.into_body()).await.unwrap();
        if status == StatusCode::TOO_MANY_REQUESTS {
            return Err(Refused);
        }
        assert_eq!(status, StatusCode::OK, "{body:?}");
        let response: ReceiveResponse = serde_json::from_slice(&body).unwrap();
        if !response.ack_results.contains(&Outcome::NotConfirmed) {
            self.unacknowledged.clear();
        }
        for message in &response.messages {
            message.check();
            self.unacknowledged.push(message.receipt.clone());
        }
        Ok(ResponseSize {
            messages: response.messages.len(),
            bytes: body.len() as u64,
        })
    }

    /// Keeps receiving. No request may be refused.
    pub(crate) async fn run(mut self) {
        loop {
            self.receive(ms(fastrand::u64(100..10_000))).await.unwrap();
        }
    }
}
