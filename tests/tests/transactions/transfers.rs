//! Moves money between accounts while nodes, brokers and the network fail.
//!
//! ```text
//!   writers ──▶ transfers, journal        sessions: transfers ──▶ debits, credits
//! ```
//! Two clients believe that they are the same consumer, and a third one keeps joining and leaving
//! their group. In the end, each of the four topics must have each transfer once, and those of
//! a key in order.
//! `SLUICE_FAULT_MINUTES` and `SLUICE_TEST_SEED` work as for the other tests with random faults.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::{ApiKey, KafkaLoss, OFFSETS_TOPIC};
use sluice_tests::{ApiClient, ApiResponse, SeededRng, TestCluster, TestKafka, eventually};
use tokio::time::{Instant, sleep, timeout};

use crate::failover::fault_duration;

const TOPICS: [&str; 4] = ["transfers", "journal", "debits", "credits"];
const WRITERS: usize = 4;
/// How long the clients may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
/// The pause between two transfers of a writer, and before a retry.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq)]
enum Faults {
    /// One node loses Kafka.
    NodeWithoutKafka,
    /// Nodes and brokers are killed and frozen.
    Processes,
    /// Requests reach Kafka late, and brokers are cut off from the controller.
    Network,
    /// The group's requests reach Kafka after their repetition, while clients subscribe again.
    LateGroupRequests,
}

/// How the transfers are spread over the partitions of each topic.
#[derive(Clone, Copy)]
struct Spread {
    partitions: i32,
    /// The transfers of a writer get these keys in turn.
    keys_per_writer: u64,
}

impl Spread {
    /// A transaction of a session has several batches for a partition.
    const NARROW: Self = Self {
        partitions: 3,
        keys_per_writer: 1,
    };
    /// Its produce requests carry the batches of many partitions.
    const WIDE: Self = Self {
        partitions: 24,
        keys_per_writer: 16,
    };

    fn record(self, topic: &str, transfer: &Value) -> Value {
        let number = transfer["number"].as_u64().unwrap();
        let key = json!([transfer["writer"], number % self.keys_per_writer]);
        json!({"topic": topic, "key": key, "value": transfer})
    }
}

struct Bank<'a> {
    spread: Spread,
    cluster: &'a TestCluster,
    clients: [ApiClient; 3],
    rng: RefCell<SeededRng>,
    is_closing: Cell<bool>,
    /// Gets no new requests, as behind a load balancer. Each would wait for its timeout.
    frozen_node: Cell<Option<usize>>,
    /// How often each outcome was answered to writers and to sessions.
    outcomes: RefCell<BTreeMap<String, u64>>,
}

/// Returns a transfer. All its fields follow from its writer and number.
fn transfer(writer: usize, number: u64) -> Value {
    json!({"writer": writer, "number": number, "from": number % 7, "to": number % 5, "cents": number * 3})
}

impl Bank<'_> {
    fn random(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// Sends a request to any node until it gets 200 or 404. Some attempts are
    /// abandoned while they run, and some responses are ignored.
    async fn insist(&self, method: Method, path: &str, body: &Value) -> ApiResponse {
        loop {
            let node = self.random(3) as usize;
            if self.frozen_node.get() == Some(node) {
                continue;
            }
            let client = &self.clients[node];
            let patience = match self.random(6) {
                0 => self.random(30),
                _ => 8000,
            };
            let sending = timeout(
                Duration::from_millis(patience),
                client.call(method.clone(), path, body),
            );
            match sending.await.map(|sent| sent.into_result()) {
                Ok(Ok(response)) if matches!(response.status, 200 | 204 | 404) => {
                    if self.random(8) != 0 {
                        return response;
                    }
                }
                Ok(Ok(response)) => {
                    let is_temporary =
                        matches!(response.status, 503 | 504) || response["code"] == "superseded";
                    assert!(is_temporary, "{path}: {}", response.text);
                    sleep(PAUSE).await;
                }
                Ok(Err(_)) => sleep(PAUSE).await,
                Err(_) => {}
            }
        }
    }

    fn count(&self, client: &str, response: &ApiResponse) {
        let outcome = format!("{client} {}", response.str_field("outcome"));
        *self.outcomes.borrow_mut().entry(outcome).or_default() += 1;
    }

    fn outcome_count(&self, outcome: &str) -> u64 {
        self.outcomes.borrow().get(outcome).copied().unwrap_or(0)
    }

    /// Orders transfers until the bank closes. Returns their number.
    async fn order_transfers(&self, writer: usize) -> u64 {
        let mut number = 0;
        while !self.is_closing.get() {
            number += 1;
            let records = ["transfers", "journal"]
                .map(|topic| self.spread.record(topic, &transfer(writer, number)));
            let body =
                json!({"writer": format!("w{writer}"), "sequence": number, "records": records});
            self.count(
                "writer",
                &self.insist(Method::POST, "/api/transactions", &body).await,
            );
            if self.random(10) == 0 {
                let path = format!("/api/writers/w{writer}");
                let described = self.insist(Method::GET, &path, &Value::Null).await;
                assert_eq!(described["sequence"], number, "{path}");
            }
            sleep(PAUSE).await;
        }
        number
    }

    /// Books transfers forever. After `polls` responses it deletes its session and begins again.
    async fn book_transfers(&self, id: &str, polls: usize, faults: Faults) {
        let path = format!("/api/consumers/{id}");
        let spec = json!({"consumer_id": id, "group_id": "bank", "topics": ["transfers"], "value_format": "json",
                          "auto_offset_reset": "earliest", "session_timeout_ms": 120_000});
        loop {
            let mut last = self
                .insist(Method::POST, "/api/consumers/subscribe", &spec)
                .await;
            for _ in 0..polls {
                let poll = json!({"after": last["cursor"], "timeout_ms": 300, "max_records": 1 + self.random(40)});
                let polled = self
                    .insist(Method::POST, &format!("{path}/consume"), &poll)
                    .await;
                let restarts = faults == Faults::LateGroupRequests && self.random(8) == 0;
                if polled.status == 404 || restarts {
                    break;
                }
                let book = |it: &Value| {
                    ["debits", "credits"].map(|topic| self.spread.record(topic, &it["value"]))
                };
                let records: Vec<_> = polled.records().iter().flat_map(book).collect();
                let body = json!({"cursor": polled["cursor"], "records": records});
                last = self
                    .insist(Method::POST, &format!("{path}/transaction"), &body)
                    .await;
                if last.status == 404 {
                    break;
                }
                if !records.is_empty() {
                    self.count("session", &last);
                }
                sleep(PAUSE / 2).await;
            }
            if polls != usize::MAX {
                self.insist(Method::DELETE, &path, &Value::Null).await;
            }
        }
    }

    /// Waits until writers and sessions have both written again.
    async fn wait_for_progress(&self) {
        let counts = || ["writer written", "session written"].map(|it| self.outcome_count(it));
        let before = counts();
        eventually(STALL_TIMEOUT, "the clients make progress", async || {
            counts()
                .iter()
                .zip(before)
                .all(|(now, before)| *now >= before + 10)
        })
        .await;
    }

    async fn cut_first_node(&self, kafka: &TestKafka) {
        for loss in KafkaLoss::ALL {
            self.wait_for_progress().await;
            kafka.cut_first_node(self.cluster, loss).await;
            self.wait_for_progress().await;
            kafka.reconnect_first_node(self.cluster).await;
        }
        self.wait_for_progress().await;
    }

    async fn inject(&self, faults: Faults, kafka: &TestKafka) {
        match faults {
            Faults::NodeWithoutKafka => self.cut_first_node(kafka).await,
            Faults::Processes => self.stop_processes(kafka).await,
            Faults::Network => self.break_network(kafka).await,
            Faults::LateGroupRequests => {
                let requests = [
                    ApiKey::JoinGroup,
                    ApiKey::SyncGroup,
                    ApiKey::LeaveGroup,
                    ApiKey::OffsetFetch,
                    ApiKey::TxnOffsetCommit,
                ];
                let rng = self.rng.borrow_mut().fork();
                kafka.delay_requests(&requests, rng).await;
                self.wait_for_progress().await;
            }
        }
    }

    /// Refuses batches, and delivers requests of writers and sessions in the middle of a later
    /// transaction. Then cuts the coordinator of all groups off from the controller.
    async fn break_network(&self, kafka: &TestKafka) {
        // At the start, most of them are the first ones of their producer and partition.
        for _ in 0..30 {
            let batch = kafka.hold_request(ApiKey::Produce, "debits");
            batch.refuse().await;
        }
        self.wait_for_progress().await;
        for (late, later) in super::LATE_REQUESTS[1..].repeat(3) {
            // The first one is that of the writer `w0`.
            for transactional_id in [":writers::2", ":node:"] {
                let late = kafka.hold_request(late, transactional_id);
                late.reset_client();
                late.wait_until_held().await;
                let later = kafka.hold_request(later, transactional_id);
                later.wait_until_held().await;
                sleep(Duration::from_millis(self.random(100))).await;
                late.deliver().await;
                later.deliver().await;
            }
        }

        let stale = &kafka.brokers()[1 + self.random(2) as usize];
        (kafka.move_leaders(stale, |topic| topic == OFFSETS_TOPIC)).await;
        self.wait_for_progress().await;
        // The producers of this node miss the change of the coordinator, and some transfers.
        let absent = self.random(3) as usize;
        self.frozen_node.set(Some(absent));
        self.cluster.freeze(absent);
        kafka.cut_off(stale).await;
        self.wait_for_progress().await;
        self.cluster.unfreeze(absent);
        self.cluster.wait_until_all_ready().await;
        self.frozen_node.set(None);
        self.wait_for_progress().await;
        // New Kafka clients ask any broker, also the stale one.
        let node = self.random(3) as usize;
        self.cluster.kill(node).await;
        self.cluster.restart(node).await;
        self.wait_for_progress().await;
        kafka.reconnect(stale).await;
    }

    /// Kills and freezes the owner of the shared session and the coordinator of the group, which
    /// also coordinates some of the transactions.
    async fn stop_processes(&self, kafka: &TestKafka) {
        let cluster = self.cluster;
        let owner = async || {
            eventually(STALL_TIMEOUT, "the session has an owner", async || {
                cluster.owner("twins").await
            })
            .await
        };
        let coordinator = async || {
            eventually(STALL_TIMEOUT, "the group has a coordinator", async || {
                kafka.coordinator("bank").await
            })
            .await
        };
        self.wait_for_progress().await;
        let node = owner().await;
        cluster.kill(node).await;
        self.wait_for_progress().await;
        cluster.restart(node).await;

        let node = owner().await;
        let broker = coordinator().await;
        cluster.freeze(node);
        broker.freeze();
        cluster.wait_until_moved("twins", node).await;
        self.frozen_node.set(Some(node));
        broker.unfreeze();
        self.wait_for_progress().await;
        cluster.unfreeze(node);
        self.frozen_node.set(None);

        let broker = coordinator().await;
        broker.kill();
        self.wait_for_progress().await;
        broker.restart().await.unwrap();
        kafka.wait_until_serving().await.unwrap();

        join_all((0..3).map(|node| cluster.kill(node))).await;
        join_all((0..3).map(|node| cluster.restart(node))).await;
        self.wait_for_progress().await;
    }
}

/// Returns whether the topic has all transfers. Panics if one is repeated or changed, or if its
/// predecessor with the same key is not before it.
async fn is_complete(kafka: &TestKafka, topic: &str, spread: Spread, ordered: &[u64]) -> bool {
    let keys = spread.keys_per_writer;
    let mut found = [0; WRITERS];
    let mut last_numbers = BTreeMap::new();
    for record in kafka.read_all(topic).await.unwrap() {
        let stored: Value = serde_json::from_str(record.text()).unwrap();
        let writer = stored["writer"].as_u64().unwrap() as usize;
        let number = stored["number"].as_u64().unwrap();
        found[writer] += 1;
        let place = format!("in {topic}/{} at {}", record.partition, record.offset);
        assert_eq!(stored, transfer(writer, number), "{place}");
        let before = last_numbers.insert(record.key, number).unwrap_or(0);
        assert_eq!(before, number.saturating_sub(keys), "{place}");
    }
    found == ordered
}

async fn run_bank(faults: Faults, spread: Spread, duration: Duration) {
    let kafka = TestKafka::builder().brokers(3);
    let kafka = match faults {
        Faults::NodeWithoutKafka => kafka.separate_controller().through_proxy().start().await,
        Faults::Processes => kafka.separate_controller().start().await,
        Faults::Network => kafka.single_controller().through_proxy().start().await,
        Faults::LateGroupRequests => kafka.brokers(1).through_proxy().start().await,
    };
    let cluster = match faults {
        Faults::NodeWithoutKafka => kafka.cluster_with_proxied_first_node(),
        Faults::Processes => TestCluster::builder(kafka.bootstrap()),
        Faults::Network | Faults::LateGroupRequests => {
            TestCluster::builder(&kafka.proxied_bootstrap())
        }
    };
    for topic in TOPICS {
        kafka.create_topic(topic, spread.partitions).await.unwrap();
    }
    // A transaction then has several batches for a partition.
    let cluster = cluster.env("SLUICE_KAFKA__PRODUCER__BATCH_NUM_MESSAGES", 2);
    let cluster = cluster.start().await;
    let bank = Bank {
        spread,
        cluster: &cluster,
        clients: [0, 1, 2].map(|node| cluster.client(node)),
        rng: RefCell::new(SeededRng::from_env()),
        is_closing: Cell::new(false),
        frozen_node: Cell::new(None),
        outcomes: RefCell::default(),
    };
    let sessions = [
        ("twins", usize::MAX),
        ("twins", usize::MAX),
        ("visitor", 30),
    ];
    let booking = join_all(sessions.map(|(id, polls)| bank.book_transfers(id, polls, faults)));
    let breaking = async {
        let end = Instant::now() + duration;
        bank.inject(faults, &kafka).await;
        while Instant::now() < end {
            bank.inject(faults, &kafka).await;
        }
        bank.is_closing.set(true);
    };
    let checking = async {
        let ordering = join_all((0..WRITERS).map(|writer| bank.order_transfers(writer)));
        let (ordered, ()) = tokio::join!(ordering, breaking);
        for topic in TOPICS {
            let what = format!("{topic} has {ordered:?} transfers");
            eventually(STALL_TIMEOUT, &what, async || {
                is_complete(&kafka, topic, spread, &ordered).await
            })
            .await;
        }
        println!(
            "transfers: {ordered:?}, outcomes: {:?}",
            bank.outcomes.borrow()
        );
    };
    tokio::select! {
        () = checking => {}
        _ = booking => unreachable!(),
    }
    for outcome in ["writer repeated", "session repeated", "session superseded"] {
        assert!(bank.outcome_count(outcome) > 0, "no response was {outcome}");
    }
}

#[tokio::test]
#[ignore = "takes three minutes: make soak"]
async fn soak_each_transfer_is_booked_once_while_a_node_loses_kafka() {
    run_bank(
        Faults::NodeWithoutKafka,
        Spread::NARROW,
        fault_duration(3.0),
    )
    .await;
}

#[tokio::test]
#[ignore = "takes more than a minute of CPU time: make soak"]
async fn each_transfer_is_booked_once_and_in_order() {
    run_bank(Faults::Processes, Spread::NARROW, fault_duration(0.0)).await;
}

#[tokio::test]
#[ignore = "takes ten minutes: make soak"]
async fn soak_each_transfer_is_booked_once_and_in_order() {
    run_bank(Faults::Processes, Spread::WIDE, fault_duration(10.0)).await;
}

#[tokio::test]
#[ignore = "takes ten minutes: make soak"]
async fn soak_each_transfer_is_booked_once_while_the_network_around_kafka_fails() {
    run_bank(Faults::Network, Spread::WIDE, fault_duration(10.0)).await;
}

#[tokio::test]
#[ignore = "takes ten minutes: make soak"]
async fn soak_each_transfer_is_booked_once_while_requests_of_the_group_arrive_late() {
    run_bank(
        Faults::LateGroupRequests,
        Spread::NARROW,
        fault_duration(10.0),
    )
    .await;
}
