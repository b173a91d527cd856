//! Shows whether the node's cost grows faster than the number of partitions. librdkafka searches its
//! lists of partitions from the beginning, so a harmless call can take quadratic time.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::cpu_time::ThreadTimes;
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiClient, ApiResponse, Error, TestKafka, TestNode, TestQueue, unique};
use tokio::time::{Instant, sleep};

use crate::common::{Summary, Table, millis};

/// Measures the CPU time of a node for the same requests with few and with many partitions
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Another build of the program, with which this one is compared
    #[arg(long)]
    base: Option<PathBuf>,
    /// Runs only the cases whose names contain this text
    #[arg(long, default_value = "")]
    only: String,
    /// The partitions of the smaller topic
    #[arg(long, default_value_t = 500)]
    few: i32,
    /// The partitions of the larger topic
    #[arg(long, default_value_t = 5_000)]
    many: i32,
    /// How often each case is measured. Those with one record are measured ten times as often
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: usize,
}

const RECORDS_PER_ROUND: usize = 10;
const POLL_TIMEOUT_MS: u64 = 60_000;
/// A node is idle if it has used less than a tenth of a core for this long.
const IDLE_TIME: Duration = Duration::from_millis(200);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Kafka names the leaders of a topic before it has created all logs, and a write waits only so long.
const PARTITIONS_PER_WRITE: usize = 250;

#[derive(Clone, Copy)]
enum Case {
    Subscribe,
    Assign,
    Seek,
    RecordWithCursor,
    RecordWithoutCursor,
    RecordOfQueue,
    Group,
    GroupWithLag,
}

const CASES: [(&str, Case); 8] = [
    ("subscribe", Case::Subscribe),
    ("assign all partitions", Case::Assign),
    ("seek in all partitions", Case::Seek),
    ("write, read and commit one record", Case::RecordWithCursor),
    ("one record without a cursor", Case::RecordWithoutCursor),
    ("one record through a queue", Case::RecordOfQueue),
    ("GET /api/groups/{group}", Case::Group),
    ("a group with lag in all partitions", Case::GroupWithLag),
];

/// One node, and the topic on which it is measured.
struct Subject<'a> {
    node: &'a TestNode,
    client: ApiClient,
    topic: &'a str,
    partitions: i32,
    rounds: usize,
}

impl Subject<'_> {
    /// Returns the median CPU time of the case, in milliseconds.
    async fn measure(&self, case: Case) -> f64 {
        let costs = match case {
            Case::Subscribe => self.subscribes().await,
            Case::Assign => self.assignments().await,
            Case::Seek => self.seeks().await,
            Case::RecordWithCursor => self.records(true).await,
            Case::RecordWithoutCursor => self.records(false).await,
            Case::RecordOfQueue => self.messages().await,
            Case::Group => self.descriptions("latest").await,
            Case::GroupWithLag => self.descriptions("earliest").await,
        };
        Summary::of(costs.into_iter().map(millis)).median
    }

    async fn cost(&self, work: impl Future<Output = ()>) -> Duration {
        let before = ThreadTimes::of(self.node.pid());
        work.await;
        ThreadTimes::of(self.node.pid()).since(&before)
    }

    /// librdkafka's threads go on working after an assignment or a seek has had its response.
    async fn wait_until_idle(&self) {
        let began = Instant::now();
        while began.elapsed() < IDLE_TIMEOUT {
            if self.cost(sleep(IDLE_TIME)).await < IDLE_TIME / 10 {
                return;
            }
        }
        eprintln!("the node is still busy after {IDLE_TIMEOUT:?}");
    }

    /// Returns the id of a new session, which is also the name of its new group.
    async fn subscribe(&self, start: &str) -> String {
        let id = unique("bench");
        let body = json!({
            "consumer_id": id, "group_id": id, "topics": [self.topic], "auto_offset_reset": start,
            "session_timeout_ms": 600_000,
        });
        let subscribed = self.client.subscribe(body).await.expect(200);
        let assigned = subscribed["assignment"][self.topic]
            .as_array()
            .map(Vec::len);
        assert_eq!(assigned, usize::try_from(self.partitions).ok());
        self.wait_until_idle().await;
        id
    }

    async fn delete(&self, id: &str) {
        self.client.delete(id).await.expect(204);
        self.wait_until_idle().await;
    }

    async fn write(&self) {
        let partition = fastrand::i32(0..self.partitions);
        let body = json!({"records": [{"value": "x", "partition": partition}]});
        self.client.produce(self.topic, &[], body).await.expect(200);
    }

    async fn read_one(&self, id: &str, after: Option<&Value>) -> ApiResponse {
        let mut body = json!({"timeout_ms": POLL_TIMEOUT_MS});
        if let Some(cursor) = after {
            body["after"] = cursor.clone();
        }
        let response = self.client.consume(id, body).await.expect(200);
        assert_eq!(response.records().len(), 1, "the written record must come");
        response
    }

    async fn subscribes(&self) -> Vec<Duration> {
        let mut costs = Vec::new();
        for _ in 0..self.rounds {
            let mut id = String::new();
            let subscribe = async { id = self.subscribe("latest").await };
            costs.push(self.cost(subscribe).await);
            self.delete(&id).await;
        }
        costs
    }

    async fn assignments(&self) -> Vec<Duration> {
        let body = json!({"topics": {self.topic: Vec::from_iter(0..self.partitions)}});
        let mut costs = Vec::new();
        for _ in 0..self.rounds {
            let id = self.subscribe("latest").await;
            let assign = async {
                self.client.assign(&id, &body).await.expect(200);
                self.wait_until_idle().await;
            };
            costs.push(self.cost(assign).await);
            self.delete(&id).await;
        }
        costs
    }

    async fn seeks(&self) -> Vec<Duration> {
        let id = self.subscribe("latest").await;
        let mut costs = Vec::new();
        for _ in 0..self.rounds {
            let seek = async {
                let body = json!({"topic": self.topic, "offset": "latest"});
                self.client.seek(&id, body).await.expect(200);
                self.wait_until_idle().await;
            };
            costs.push(self.cost(seek).await);
        }
        self.delete(&id).await;
        costs
    }

    async fn records(&self, uses_cursors: bool) -> Vec<Duration> {
        let id = self.subscribe("latest").await;
        let mut cursor = None;
        let mut costs = Vec::new();
        for _ in 0..self.rounds * RECORDS_PER_ROUND {
            let pass_record = async {
                self.write().await;
                let response = self.read_one(&id, cursor.as_ref()).await;
                cursor = uses_cursors.then(|| response["cursor"].clone());
                let committed = match &cursor {
                    Some(cursor) => self.client.commit(&id, json!({"cursor": cursor})).await,
                    None => self.client.commit(&id, ()).await,
                };
                committed.expect(200);
            };
            costs.push(self.cost(pass_record).await);
        }
        self.delete(&id).await;
        costs
    }

    async fn messages(&self) -> Vec<Duration> {
        let queue = TestQueue::new(&self.client, &[self.topic]);
        queue
            .configure(json!({"start": "latest"}))
            .await
            .expect(200);
        self.wait_until_idle().await;
        let mut costs = Vec::new();
        for _ in 0..self.rounds * RECORDS_PER_ROUND {
            let pass_message = async {
                self.write().await;
                queue.ack(&queue.receive_count(1, json!({})).await).await;
            };
            costs.push(self.cost(pass_message).await);
        }
        queue.delete().await.expect(204);
        costs
    }

    async fn descriptions(&self, start: &str) -> Vec<Duration> {
        let id = self.subscribe(start).await;
        let admin = self.node.admin();
        let path = format!("/api/groups/{id}");
        let mut costs = Vec::new();
        for _ in 0..self.rounds {
            let describe = async { drop(admin.call(Method::GET, &path, ()).await.expect(200)) };
            costs.push(self.cost(describe).await);
        }
        self.delete(&id).await;
        costs
    }
}

/// Returns a topic with a record in each partition. Its creation takes longer than the benchmark, so it
/// is kept for the next run on the same Kafka.
async fn topic_with(kafka: &TestKafka, partitions: i32) -> Result<String, Error> {
    let topic = format!("sluice-bench-{partitions}-partitions");
    if kafka.partition_count(&topic).await? != partitions {
        kafka.create_topic(&topic, partitions).await?;
        let record = |number: &i32| TestRecord::value("x").partition(*number);
        for numbers in Vec::from_iter(0..partitions).chunks(PARTITIONS_PER_WRITE) {
            kafka.produce(&topic, numbers.iter().map(record)).await?;
        }
    }
    Ok(topic)
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let mut topics = Vec::new();
    for partitions in [options.few, options.many] {
        topics.push((topic_with(kafka, partitions).await?, partitions));
    }
    // The node's own measurement of all groups would add to some cases.
    let own = TestNode::builder().kafka(kafka);
    let own = own.env("SLUICE_METRICS__LAG_INTERVAL", "10min");
    let mut builds = vec![("CPU time of the node", own.clone())];
    builds.extend((options.base).map(|base| ("CPU time of the base", own.binary(base))));
    let few = format!("{} partitions, ms", options.few);
    let many = format!("{}, ms", options.many);
    for (title, build) in builds {
        let mut table = Table::new([title, few.as_str(), many.as_str(), "ratio"]);
        for (name, case) in CASES
            .iter()
            .filter(|(name, _)| name.contains(&options.only))
        {
            let mut costs = Vec::new();
            for (topic, partitions) in &topics {
                // A new node has no clients that know the other topic, and none that are being closed.
                let node = build.clone().try_start().await?;
                let subject = Subject {
                    node: &node,
                    client: node.client(),
                    topic,
                    partitions: *partitions,
                    rounds: options.rounds,
                };
                costs.push(subject.measure(*case).await);
            }
            let figures = [costs[0], costs[1], costs[1] / costs[0]].map(|it| format!("{it:.1}"));
            table.row([(*name).to_owned()].into_iter().chain(figures));
        }
        println!("{table}");
    }
    Ok(())
}
