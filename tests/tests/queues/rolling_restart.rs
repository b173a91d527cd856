//! Restarts the brokers one after the other, while workers and a session read the same topic.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use serde_json::{Value, json};
use sluice_tests::queue::{ReceiptOutcome, ReceivedMessage};
use sluice_tests::{ApiClient, TestCluster, TestKafka, TestQueue, eventually, unique};
use tokio::time::{Instant, sleep};

use super::DEADLINE;

const NODES: usize = 3;
const WORKERS: usize = 6;
const JOB_TIME: Duration = Duration::from_millis(500);
const RECORD_INTERVAL: Duration = Duration::from_millis(22);

/// Notes when records arrive. The value of each is the time at which it was sent.
struct Arrivals {
    start: Instant,
    /// The keys are partition and offset.
    by_position: RefCell<BTreeMap<(i64, i64), Arrival>>,
}

/// When a record was sent, how long it took, and how often it came.
type Arrival = (Duration, Duration, u32);

impl Arrivals {
    fn add(&self, position: (i64, i64), value: &str) {
        let sent = Duration::from_millis(value.parse().unwrap());
        let first = (sent, self.start.elapsed() - sent, 0);
        self.by_position
            .borrow_mut()
            .entry(position)
            .or_insert(first)
            .2 += 1;
    }

    fn count(&self) -> usize {
        self.by_position.borrow().len()
    }

    /// Returns the longest wait of the records that were sent in this time.
    fn longest_wait(&self, from: Duration, to: Duration) -> Duration {
        let all = self.by_position.borrow();
        let selected = all.values().filter(|(sent, ..)| (from..to).contains(sent));
        selected.map(|(_, wait, _)| *wait).max().unwrap_or_default()
    }
}

/// Receives even while it has jobs, so that no message waits for a busy worker.
async fn work(queue: TestQueue, arrivals: &Arrivals) {
    let batches = stream::repeat(()).then(async |()| {
        let response = queue.post("receive", json!({"max_records": 20})).await;
        match response.status() {
            Some(200) => ReceivedMessage::all_of(&response.response()),
            _ => Vec::new(),
        }
    });
    let process = async |messages: Vec<ReceivedMessage>| {
        for message in &messages {
            let position = (message.partition.into(), message.offset);
            arrivals.add(position, message.value.as_deref().unwrap());
        }
        sleep(JOB_TIME).await;
        while !messages.is_empty() {
            let results = queue.finish("ack", &messages, json!({})).await;
            if !results.contains(&ReceiptOutcome::NotConfirmed) {
                break;
            }
        }
    };
    batches.for_each_concurrent(None, process).await;
}

async fn read(client: &ApiClient, topic: &str, arrivals: &Arrivals) {
    let body = json!({"topics": [topic], "group_id": unique("group"), "auto_offset_reset": "earliest", "value_format": "string"});
    let session = client.subscribe(body).await.expect(200);
    loop {
        let polled = client.consume(
            session.str_field("consumer_id"),
            json!({"timeout_ms": 5_000}),
        );
        for record in polled.await.expect(200).records() {
            let number = |name: &str| record[name].as_i64().unwrap();
            let position = (number("partition"), number("offset"));
            arrivals.add(position, record["value"].as_str().unwrap());
        }
    }
}

async fn write(client: &ApiClient, topic: &str, start: Instant) {
    let bodies = stream::repeat(()).then(async |()| -> Value {
        sleep(RECORD_INTERVAL).await;
        json!({"records": [{"value": start.elapsed().as_millis() as u64}]})
    });
    let send = async |body: Value| drop(client.produce(topic, &[], body).await);
    bodies.for_each_concurrent(None, send).await;
}

#[tokio::test]
#[ignore = "takes three minutes: make soak"]
async fn a_rolling_restart_of_the_brokers_repeats_no_job() {
    let kafka = TestKafka::start_cluster(3).await;
    let topic = unique("jobs");
    kafka.create_topic(&topic, 6).await.unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap()).nodes(NODES);
    let cluster = cluster.start().await;
    let client = cluster.client(0);
    let queue = TestQueue::new(&client, &[&topic]);
    queue.configure(json!({})).await.expect(200);

    let start = Instant::now();
    let [jobs, records] = [(); 2].map(|()| Arrivals {
        start,
        by_position: RefCell::default(),
    });
    let catch_up = async || {
        let end = start.elapsed() + Duration::from_secs(5);
        let written = async || Some(kafka.end_offsets(&topic).await.ok()?.values().sum::<i64>());
        eventually(DEADLINE, "the traffic goes on", async || {
            start.elapsed() > end
        })
        .await;
        let written = eventually(DEADLINE, "kafka responds", written).await as usize;
        eventually(DEADLINE, "the readers catch up", async || {
            jobs.count().min(records.count()) >= written
        })
        .await;
    };
    let restarting = async {
        catch_up().await;
        for broker in kafka.brokers() {
            let from = start.elapsed();
            broker.stop().await.unwrap();
            broker.restart().await.unwrap();
            kafka.wait_until_in_sync(broker).await;
            let to = start.elapsed();
            catch_up().await;
            let [job, record] = [&jobs, &records].map(|it| it.longest_wait(from, to));
            let id = broker.id();
            eprintln!(
                "broker {id}: the longest wait is {job:.1?} in the queue, {record:.1?} in the session"
            );
        }
    };
    let workers =
        (0..WORKERS).map(|number| work(queue.through(&cluster.client(number % NODES)), &jobs));
    tokio::select! {
        () = restarting => {}
        _ = join_all(workers) => {}
        () = read(&client, &topic, &records) => {}
        () = write(&client, &topic, start) => {}
    }
    let mut repeated = jobs.by_position.take();
    eprintln!("{} jobs", repeated.len());
    repeated.retain(|_, (.., count)| *count > 1);
    assert!(repeated.is_empty(), "{repeated:?}");
}
