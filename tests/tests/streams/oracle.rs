//! Checks that each of hundreds of clients gets exactly its records, in order in each partition.
//! The clients are cut off at random bytes, some are slow, and nodes are killed, frozen and drained.

use std::cell::{Cell, OnceCell};
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::json;
use sluice_tests::kafka::{ApiKey, NetworkFault, TestRecord};
use sluice_tests::{
    ApiClient, SeededRng, TestCluster, TestClusterBuilder, TestKafka, TestServer, eventually,
    unique,
};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{DEADLINE, export, request};

const CLIENTS: u64 = 200;
const PARTITIONS: usize = 4;
const KEYS: u64 = 20;
/// A client reconnects after this long without a byte.
const SILENCE: Duration = Duration::from_secs(3);

/// The numbers of records, for each partition.
type Numbers = [Vec<u64>; PARTITIONS];

fn count(numbers: &Numbers) -> usize {
    numbers.iter().map(Vec::len).sum()
}

fn record(n: u64) -> TestRecord {
    // With these, the buffer of a node overflows several times.
    let padding = "x".repeat(if n.is_multiple_of(97) { 40_000 } else { 0 });
    let record = TestRecord::value(json!({"n": n, "odd": n % 2 == 1, "z": padding}).to_string());
    let record = record.key(format!("k{}", n % KEYS));
    let record = record.header("tenth", (n % 10).to_string());
    record.partition(partition_of(n) as i32)
}

fn partition_of(n: u64) -> usize {
    (n / 7) as usize % PARTITIONS
}

struct Client {
    query: String,
    wants: Box<dyn Fn(u64) -> bool>,
    is_ndjson: bool,
    is_slow: bool,
    rng: SeededRng,
    cursor: Option<String>,
    received: Numbers,
}

impl Client {
    fn new(index: u64, rng: SeededRng) -> Self {
        let key = index % KEYS;
        let tenth = index / 8 % 10;
        let (query, wants): (_, Box<dyn Fn(u64) -> bool>) = match index % 8 {
            0 => (String::new(), Box::new(|_| true)),
            1 => (
                "partitions=1,3".to_owned(),
                Box::new(|n| partition_of(n) % 2 == 1),
            ),
            2 => (
                format!("header=tenth={tenth}"),
                Box::new(move |n| n % 10 == tenth),
            ),
            3 => (
                "key_prefix=k1&value=/odd=true".to_owned(),
                Box::new(|n| n % 2 == 1 && (n % KEYS == 1 || n % KEYS >= 10)),
            ),
            4 => (
                format!("key=k{key}&key=k7"),
                Box::new(move |n| [key, 7].contains(&(n % KEYS))),
            ),
            _ => (format!("key=k{key}"), Box::new(move |n| n % KEYS == key)),
        };
        Self {
            query,
            wants,
            is_ndjson: index.is_multiple_of(3),
            is_slow: index.is_multiple_of(7),
            rng,
            cursor: None,
            received: Numbers::default(),
        }
    }

    fn expected(&self, total: u64) -> Numbers {
        let of = |partition| (0..total).filter(move |n| partition_of(*n) == partition);
        std::array::from_fn(|partition| of(partition).filter(|n| (self.wants)(*n)).collect())
    }

    /// Reads one connection up to a random byte, or until the client has `total` records' share.
    async fn read(
        &mut self,
        node: &ApiClient,
        topic: &str,
        is_done: &mut impl FnMut(&Self) -> bool,
    ) {
        let mut request = request(node, topic, &format!("from=earliest&{}", self.query));
        if let Some(cursor) = &self.cursor {
            request = request.header("last-event-id", cursor);
        }
        if self.is_ndjson {
            request = request.header("accept", "application/x-ndjson");
        }
        let Ok(Ok(mut response)) = timeout(3 * SILENCE, request.send()).await else {
            return;
        };
        // A node that was frozen finds that the time for the head of the request is over.
        if response.status().is_server_error() || response.status() == 408 {
            return;
        }
        assert_eq!(response.status(), 200, "{:?}", response.text().await);
        let most = *self.rng.choose(&[300, 10_000, 100_000, 2_000_000]);
        let mut left = self.rng.below(most) as usize;
        let mut unread = String::new();
        while left > 0
            && !is_done(self)
            && let Ok(Ok(Some(chunk))) = timeout(SILENCE, response.chunk()).await
        {
            let taken = left.min(chunk.len());
            left -= taken;
            unread.push_str(std::str::from_utf8(&chunk[..taken]).unwrap());
            let separator = if self.is_ndjson { "\n" } else { "\n\n" };
            let whole = unread
                .rfind(separator)
                .map_or(0, |end| end + separator.len());
            for event in unread[..whole].split_terminator(separator) {
                self.take(event);
            }
            unread.drain(..whole);
            if self.is_slow {
                sleep(Duration::from_millis(self.rng.below(400))).await;
            }
        }
    }

    /// Searches the text, because parsing it would take most of the test's time.
    fn take(&mut self, event: &str) {
        let after = |start: &str, end: char| event.rsplit_once(start)?.1.split(end).next();
        let (name, id) = if self.is_ndjson {
            (after("\"event\":\"", '"'), after("\"cursor\":\"", '"'))
        } else {
            (after("event: ", '\n'), after("id: ", '\n'))
        };
        match name {
            None => {
                let n = after("\"n\":", ',').unwrap().parse().unwrap();
                self.received[partition_of(n)].push(n);
                assert!(id.is_some(), "{event}");
            }
            Some("position" | "end" | "problem") => {}
            Some(_) => panic!("{event}"),
        }
        self.cursor = id.map(str::to_owned).or(self.cursor.take());
    }
}

/// The progress of a client after the last record was written.
///
/// On a busy machine, the clients need minutes to catch up. A deadline for the next record tells
/// a client that is stuck from one that is slow.
struct CatchUp {
    expected: usize,
    received: usize,
    received_at: Instant,
}

impl CatchUp {
    fn new(client: &Client, total: u64) -> Self {
        Self {
            expected: count(&client.expected(total)),
            received: count(&client.received),
            received_at: Instant::now(),
        }
    }

    /// Panics if the client lacks records, and gets no more.
    fn is_done(&mut self, client: &Client) -> bool {
        let received = count(&client.received);
        if received > self.received {
            self.received = received;
            self.received_at = Instant::now();
        }
        if received >= self.expected {
            return true;
        }
        assert!(
            self.received_at.elapsed() < 2 * DEADLINE,
            "the client with the query {:?} is stuck at {received} of {} records, at the cursor {:?}",
            client.query,
            self.expected,
            client.cursor,
        );
        false
    }
}

/// Counts the records that are written while the faults last.
#[derive(Default)]
struct Written {
    count: Cell<u64>,
    /// Nothing is written while a test holds this lock.
    pause: Mutex<()>,
}

impl Written {
    async fn wait_for_more(&self) {
        let goal = self.count.get() + 250;
        eventually(DEADLINE, "records are written", async || {
            self.count.get() >= goal
        })
        .await;
    }
}

async fn break_nodes(cluster: &TestCluster, written: &Written) {
    cluster.kill(0).await;
    written.wait_for_more().await;
    cluster.restart(0).await;
    cluster.freeze(1);
    written.wait_for_more().await;
    written.wait_for_more().await;
    cluster.unfreeze(1);
    written.wait_for_more().await;
    cluster.terminate(2);
    assert_eq!(cluster.wait_for_exit(2, DEADLINE).await, Some(0));
    cluster.restart(2).await;
}

async fn check_oracle(
    kafka: &TestKafka,
    cluster: &TestCluster,
    entries: &[ApiClient],
    inject_faults: impl AsyncFnOnce(&TestCluster, &Written),
) {
    let topic = &unique("oracle");
    kafka.create_topic(topic, PARTITIONS as i32).await.unwrap();
    let written = Written::default();
    let total = OnceCell::new();
    let has_faults = Cell::new(true);
    let writing = async {
        while has_faults.get() {
            let turn = written.pause.lock().await;
            let first = written.count.get();
            let records = (first..first + 25).map(record);
            kafka.produce(topic, records).await.unwrap();
            written.count.set(first + 25);
            if first % 500 == 250 {
                let records = (1_000_000..1_000_030).map(record);
                let aborted = kafka.produce_in_transaction(topic, records, false);
                aborted.await.unwrap();
            }
            drop(turn);
            sleep(Duration::from_millis(150)).await;
        }
        total.set(written.count.get()).unwrap();
    };
    let breaking = async {
        written.wait_for_more().await;
        inject_faults(cluster, &written).await;
        written.wait_for_more().await;
        has_faults.set(false);
    };
    let mut rng = SeededRng::from_env();
    let clients = (0..CLIENTS).map(|index| Client::new(index, rng.fork()));
    let total = &total;
    let reading = join_all(clients.map(|mut client| async move {
        let mut catch_up = None;
        let mut is_done = |client: &Client| {
            total.get().is_some_and(|total| {
                let catch_up = catch_up.get_or_insert_with(|| CatchUp::new(client, *total));
                catch_up.is_done(client)
            })
        };
        while !is_done(&client) {
            let entry = client.rng.choose(entries);
            client.read(entry, topic, &mut is_done).await;
            sleep(Duration::from_millis(client.rng.below(300))).await;
        }
        client
    }));
    let faults = async {
        let ended = timeout(4 * DEADLINE, join(writing, breaking)).await;
        ended.expect("the faults end");
    };
    let ((), clients) = join(faults, timeout(10 * DEADLINE, reading)).await;
    let clients = clients.expect("the clients catch up");
    let total = *total.get().unwrap();
    for client in &clients {
        assert_eq!(client.received, client.expected(total), "{}", client.query);
    }
    for client in &clients[..16] {
        let rest = format!("{}&after={}", client.query, client.cursor.as_ref().unwrap());
        assert!(export(&cluster.client(0), topic, &rest).await.is_empty());
    }
    println!("{CLIENTS} clients have exactly their share of {total} records");
}

async fn start_cluster(cluster: TestClusterBuilder) -> TestCluster {
    let cluster = cluster.env("SLUICE_LIMITS__STREAM_BUFFER_BYTES", "1MiB");
    cluster.env("SLUICE_DRAIN__LINGER", "2s").start().await
}

#[tokio::test]
async fn each_client_gets_exactly_its_records() {
    let kafka = TestKafka::shared().await;
    let cluster = start_cluster(TestCluster::builder(kafka.bootstrap())).await;
    let entries = [0, 1, 2].map(|node| cluster.client(node));
    check_oracle(kafka, &cluster, &entries, break_nodes).await;
}

#[tokio::test]
#[ignore = "takes minutes: make soak"]
async fn each_client_gets_exactly_its_records_despite_late_requests_and_outdated_brokers() {
    let kafka = TestKafka::start_for_network_faults().await;
    let cluster = start_cluster(kafka.cluster_for_network_faults()).await;
    let entries = [0, 1, 2].map(|node| cluster.client(node));
    check_oracle(&kafka, &cluster, &entries, async |cluster, written| {
        for fault in [NetworkFault::Hold, NetworkFault::HoldAndReset] {
            let work = async || written.wait_for_more().await;
            kafka.inject(fault(ApiKey::Fetch), work).await;
        }
        let stale = &kafka.brokers()[1];
        kafka.move_leaders(stale, |_| true).await;
        written.wait_for_more().await;
        // Only node 0 finds the new leader. Its clients take their cursors to the other nodes.
        let path_to_new_leader = kafka.brokers()[0].proxy().unwrap();
        path_to_new_leader.refuse_connections().await;
        // The writer must know whether each record was written.
        let pause = written.pause.lock().await;
        kafka.cut_off(stale).await;
        drop(pause);
        cluster.kill(0).await;
        cluster.restart(0).await;
        for _ in 0..10 {
            written.wait_for_more().await;
        }
        path_to_new_leader.heal().await;
        kafka.reconnect(stale).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs haproxy: make soak"]
async fn each_client_gets_exactly_its_records_behind_haproxy() {
    let kafka = TestKafka::shared().await;
    let cluster = start_cluster(TestCluster::builder(kafka.bootstrap())).await;
    let config = include_str!("../../../deploy/balancers/haproxy.cfg");
    let mut config = config.replace("bind :8080", "bind {address}");
    for (number, node) in cluster.nodes().iter().enumerate() {
        let address = node.url().replace("http://", "");
        config = config.replace(&format!("sluice-{number}:8080"), &address);
    }
    let haproxy = TestServer::start("haproxy", &["-db", "-f"], &config).await;
    check_oracle(
        kafka,
        &cluster,
        &[ApiClient::new(haproxy.url())],
        break_nodes,
    )
    .await;
}
