//! Overloads a cluster for minutes, with clients that give up and try again.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::queue::{ReceivedMessage, receipts};
use sluice_tests::{ApiClient, TestCluster, TestKafka, TestQueue, eventually, unique};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{USE_ONE_PROCESSOR, metric_sum};
use crate::failover::{DEADLINE, fault_duration, wait_for_voters};

/// The number of writers, and that of workers.
const CLIENTS: usize = 750;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
const RECORDS_PER_WRITE: usize = 5;
const VISIBILITY_MS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteOutcome {
    Confirmed,
    Refused,
    Unknown,
}

/// What the clients have seen. A record is known by its value.
#[derive(Default)]
struct History {
    writes: HashMap<u64, WriteOutcome>,
    received: HashSet<u64>,
    polled: HashSet<u64>,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    writes: u64,
    jobs: u64,
    polls: u64,
    refusals: u64,
}

impl History {
    fn add_received(&mut self, messages: &[ReceivedMessage]) {
        for message in messages {
            let value = message.value.as_ref().unwrap();
            self.received.insert(value.parse().unwrap());
            self.progress.jobs += 1;
        }
    }
}

/// A client that stays with one node.
#[derive(Clone)]
struct LoadClient {
    api: ApiClient,
    /// The wait after a failure.
    pause: Duration,
    history: Arc<Mutex<History>>,
}

impl LoadClient {
    async fn write(self, topic: String) {
        loop {
            let values = self.begin_write();
            let records = Vec::from_iter(values.iter().map(|value| json!({"value": value})));
            let body = json!({"records": records});
            let outcome = match self.api.produce(&topic, &[], body).await.into_result() {
                Ok(response) if response.status == 429 => WriteOutcome::Refused,
                Ok(response) if response.status == 200 && response.json["failed"].is_null() => {
                    WriteOutcome::Confirmed
                }
                _ => WriteOutcome::Unknown,
            };
            self.end_write(&values, outcome);
            if outcome != WriteOutcome::Confirmed {
                sleep(self.pause).await;
            }
        }
    }

    /// Returns values that no other write has.
    fn begin_write(&self) -> Vec<u64> {
        let writes = &mut self.history.lock().unwrap().writes;
        let values = Vec::from_iter((writes.len() as u64..).take(RECORDS_PER_WRITE));
        writes.extend(values.iter().map(|&value| (value, WriteOutcome::Unknown)));
        values
    }

    fn end_write(&self, values: &[u64], outcome: WriteOutcome) {
        let mut history = self.history.lock().unwrap();
        for &value in values {
            history.writes.insert(value, outcome);
        }
        history.progress.writes += u64::from(outcome == WriteOutcome::Confirmed);
        history.progress.refusals += u64::from(outcome == WriteOutcome::Refused);
    }

    async fn work(self, queue: TestQueue) {
        let mut done = Vec::new();
        loop {
            let body = json!({"ack": receipts(&done), "max_records": RECORDS_PER_WRITE,
                              "timeout_ms": 1_000, "visibility_ms": VISIBILITY_MS});
            match queue.post("receive", body).await.into_result() {
                Ok(response) if response.status == 200 => {
                    done = ReceivedMessage::all_of(&response);
                    self.history.lock().unwrap().add_received(&done);
                }
                Ok(response) if response.json["ack_results"].is_array() => {
                    done.clear();
                    sleep(self.pause).await;
                }
                _ => sleep(self.pause).await,
            }
        }
    }

    async fn poll(self, session: String, mut cursor: String) {
        loop {
            let body = json!({"after": cursor, "commit": true, "timeout_ms": 1_000});
            let polled = self.api.consume(&session, body).await;
            if polled.status() != Some(200) {
                sleep(self.pause).await;
                continue;
            }
            let response = polled.expect(200);
            response.str_field("cursor").clone_into(&mut cursor);
            let mut history = self.history.lock().unwrap();
            history.progress.polls += 1;
            for record in response.records() {
                history.polled.insert(record["value"].as_u64().unwrap());
            }
        }
    }
}

/// Waits until the nodes have served each kind of client, and have refused some.
async fn wait_for_progress(history: &Mutex<History>) {
    let before = history.lock().unwrap().progress;
    eventually(DEADLINE, "the overloaded nodes work", async || {
        let now = history.lock().unwrap().progress;
        let has_progress = now.writes > before.writes + 100
            && now.jobs > before.jobs + 100
            && now.polls > before.polls
            && now.refusals > before.refusals;
        if has_progress {
            Ok(())
        } else {
            Err([before, now])
        }
    })
    .await;
}

/// The counters that an election, a death, an exclusion or the move of a session changes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Changes {
    term: u64,
    deaths: u64,
    moved_sessions: u64,
    excluded_nodes: u64,
}

async fn changes(cluster: &TestCluster) -> Changes {
    let mut changes = Changes::default();
    for node in cluster.nodes() {
        changes.term = changes.term.max(metric_sum(node, "sluice_raft_term").await);
        changes.deaths += metric_sum(node, "sluice_cluster_deaths_total").await;
        changes.moved_sessions += metric_sum(node, "sluice_cluster_sessions_moved_total").await;
        changes.excluded_nodes +=
            metric_sum(node, r#"sluice_cluster_nodes{state="excluded"}"#).await;
    }
    changes
}

/// Checks the topic against the responses to the writes, and returns its values.
async fn check_writes(kafka: &TestKafka, topic: &str, history: &Mutex<History>) -> HashSet<u64> {
    let mut stored = HashSet::new();
    for record in kafka.read_all(topic).await.unwrap() {
        let value: u64 = record.text().parse().unwrap();
        assert!(stored.insert(value), "{value} is stored twice");
    }
    let history = history.lock().unwrap();
    for (value, outcome) in &history.writes {
        match outcome {
            WriteOutcome::Confirmed => assert!(stored.contains(value), "{value} is lost"),
            WriteOutcome::Refused => assert!(!stored.contains(value), "{value} was refused"),
            WriteOutcome::Unknown => {}
        }
    }
    println!("{} records stored; {:?}", stored.len(), history.progress);
    stored
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes more than five minutes: make soak"]
async fn an_overloaded_cluster_moves_nothing_and_loses_no_record_when_a_node_is_killed() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).setup(USE_ONE_PROCESSOR);
    let cluster = cluster.start().await;
    wait_for_voters(&cluster, 3).await;
    let topic = unique("jobs");
    kafka.create_topic(&topic, 6).await.unwrap();
    let queue = TestQueue::new(&cluster.client(0), &[&topic]);
    queue.configure(json!({})).await.expect(200);
    let owner = queue.owner().await;
    let killed = cluster.node_number(&owner).unwrap();
    let survivor = cluster.client((killed + 1) % 3);
    let queue = queue.through(&survivor);
    let body = json!({"group_id": unique("group"), "topics": [topic], "value_format": "json",
                      "auto_offset_reset": "earliest"});
    let session = cluster.client(killed).subscribe(body).await.expect(200);
    let before = changes(&cluster).await;

    let history = Arc::<Mutex<History>>::default();
    let reader = LoadClient {
        api: survivor,
        pause: Duration::from_secs(1),
        history: Arc::clone(&history),
    };
    let id = session.str_field("consumer_id").to_owned();
    let reading = tokio::spawn(reader.poll(id, session.str_field("cursor").to_owned()));
    let mut load = JoinSet::new();
    for number in 0..CLIENTS {
        let client = LoadClient {
            api: ApiClient::with_timeout(cluster.node(number % 3).url(), CLIENT_TIMEOUT),
            pause: Duration::from_secs_f64(0.5 + number as f64 / CLIENTS as f64),
            history: Arc::clone(&history),
        };
        load.spawn(client.clone().work(queue.through(&client.api)));
        load.spawn(client.write(topic.clone()));
    }
    let end = Instant::now() + fault_duration(5.0);
    while Instant::now() < end {
        wait_for_progress(&history).await;
        for node in cluster.nodes() {
            let ready = node.client().call(Method::GET, "/readyz", ()).await;
            ready.expect(200);
        }
        assert_eq!(changes(&cluster).await, before);
        assert_eq!(queue.owner().await, owner);
    }

    cluster.kill(killed).await;
    eventually(DEADLINE, "the queue has moved", async || {
        queue.owner().await != owner
    })
    .await;
    wait_for_progress(&history).await;
    assert!(load.try_join_next().is_none(), "a client has panicked");
    load.shutdown().await;

    let stored = check_writes(kafka, &topic, &history).await;
    let options = json!({"max_records": 1_000, "timeout_ms": 1_000});
    eventually(10 * DEADLINE, "the workers have every record", async || {
        let messages = queue.receive(options.clone()).await;
        if !messages.is_empty() {
            queue.ack(&messages).await;
        }
        let mut history = history.lock().unwrap();
        history.add_received(&messages);
        stored.is_subset(&history.received)
    })
    .await;
    eventually(10 * DEADLINE, "the session has every record", async || {
        stored.is_subset(&history.lock().unwrap().polled)
    })
    .await;
    reading.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs many sessions: make soak"]
async fn a_thousand_consumers_can_subscribe_at_once() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).start().await;
    wait_for_voters(&cluster, 3).await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 1, 0).await.unwrap();
    let before = changes(&cluster).await;

    let clients = [0, 1, 2].map(|number| cluster.client(number));
    let errors = Mutex::new(BTreeSet::new());
    let consume = async |number: usize| {
        let client = &clients[number % 3];
        let id = unique("session");
        let body = json!({"consumer_id": id, "group_id": unique("group"), "topics": [topic],
                          "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        eventually(5 * DEADLINE, "the session is created", async || {
            let subscribed = client.subscribe(&body).await;
            if let Some(429 | 503 | 504) = subscribed.status() {
                let code = subscribed.code().map(str::to_owned);
                errors.lock().unwrap().extend(code);
                return Err(subscribed);
            }
            Ok(subscribed.expect(200))
        })
        .await;
        eventually(5 * DEADLINE, "the session has the record", async || {
            let polled = client.consume(&id, json!({})).await.response();
            polled.json["records"][0]["offset"] == 0
        })
        .await;
    };
    let started_at = Instant::now();
    // With the cooperative budget of a single task, the requests would be sent over many seconds.
    tokio::task::unconstrained(join_all((0..1_000).map(consume))).await;
    let errors = errors.into_inner().unwrap();
    println!(
        "took {:?}, with retries after {errors:?}",
        started_at.elapsed()
    );
    assert_eq!(changes(&cluster).await, before);
    for node in cluster.nodes() {
        let sessions = metric_sum(node, "sluice_sessions ").await;
        // Within a tenth of the even share, nothing moves later either.
        assert!((300..=366).contains(&sessions), "{sessions} sessions");
    }
}
