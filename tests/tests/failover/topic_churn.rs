//! A group reads by pattern while topics, partitions and members come and go, and nodes are killed.
//! Each record of a topic that still exists must be received and committed, and none may come again after
//! its commit was confirmed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    ApiClient, ApiResponse, ApiResult, SeededRng, TestCluster, TestKafka, eventually, unique,
};
use tokio::time::{Instant, sleep};

use crate::failover::{fault_duration, start_three};

const MEMBERS: usize = 3;
const MAX_TOPICS: usize = 8;
const RECORDS_PER_WRITE: usize = 5;
/// A new topic is found within 15 s, and a killed node may delay that.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a member waits after an error.
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Partition {
    topic: String,
    number: i32,
}

/// What was written to each partition, and what the members have done with it.
#[derive(Default)]
struct Ledger {
    written: BTreeMap<Partition, BTreeSet<i64>>,
    received: BTreeMap<Partition, BTreeSet<i64>>,
    /// The highest commits that were confirmed.
    committed: BTreeMap<Partition, i64>,
    repeats: usize,
}

impl Ledger {
    /// `committed` are the commits that were confirmed before the poll was sent.
    fn note_records(&mut self, records: &[Value], committed: &BTreeMap<Partition, i64>) {
        for record in records {
            let partition = Partition {
                topic: record["topic"].as_str().unwrap().to_owned(),
                number: record["partition"].as_i64().unwrap().try_into().unwrap(),
            };
            let offset = record["offset"].as_i64().unwrap();
            let is_committed = committed.get(&partition).is_some_and(|end| offset < *end);
            assert!(!is_committed, "{record} came after its commit");
            let is_new = self.received.entry(partition).or_default().insert(offset);
            self.repeats += usize::from(!is_new);
        }
    }

    fn note_commit(&mut self, offsets: &Value) {
        for (topic, offsets) in offsets.as_object().unwrap() {
            for (number, offset) in offsets.as_object().unwrap() {
                let partition = Partition {
                    topic: topic.clone(),
                    number: number.parse().unwrap(),
                };
                let end = self.committed.entry(partition).or_default();
                *end = offset.as_i64().unwrap().max(*end);
            }
        }
    }

    /// Returns the partitions with a record that was not received, or not committed.
    fn unfinished(&self) -> Vec<Partition> {
        let is_finished = |partition: &Partition, written: &BTreeSet<i64>| {
            let received = self.received.get(partition);
            received.is_some_and(|received| received.is_superset(written))
                && self.committed.get(partition) > written.last()
        };
        let unfinished = self
            .written
            .iter()
            .filter(|(at, written)| !is_finished(at, written));
        unfinished.map(|(partition, _)| partition.clone()).collect()
    }
}

/// What the test asks a member's program to do next.
#[derive(Clone, Copy, Default, PartialEq)]
enum Order {
    #[default]
    Read,
    /// Delete the session, and begin with a new one.
    Leave,
    /// Forget the cursor, and subscribe the same session again.
    Crash,
    Stop,
}

struct Churn {
    kafka: &'static TestKafka,
    cluster: TestCluster,
    group: String,
    ledger: RefCell<Ledger>,
    orders: [Cell<Order>; MEMBERS],
}

impl Churn {
    fn client(&self) -> &ApiClient {
        self.cluster.entry_nodes().next_client().1
    }

    async fn subscribe(&self, id: &str) -> Value {
        let pattern = format!(r"{}\..*", self.group);
        let body = json!({"consumer_id": id, "group_id": self.group, "topic_pattern": pattern,
                          "session_timeout_ms": 300_000});
        loop {
            let result = self.client().subscribe(&body).await;
            // A topic may be deleted between its selection and its description.
            if let Some(subscribed) = success(result, &["topic_not_found"]).await {
                return subscribed["cursor"].clone();
            }
        }
    }

    /// Runs the loop of the guide until the member must stop.
    async fn run_member(&self, id: &str, order: &Cell<Order>) {
        let mut cursor = self.subscribe(id).await;
        loop {
            match order.take() {
                Order::Read => {}
                Order::Leave => {
                    while self.client().delete(id).await.status() != Some(404) {
                        sleep(RETRY_DELAY).await;
                    }
                    cursor = self.subscribe(id).await;
                }
                Order::Crash => cursor = self.subscribe(id).await,
                Order::Stop => return,
            }
            let committed = self.ledger.borrow().committed.clone();
            let poll = json!({"after": cursor, "timeout_ms": 1_000});
            // A subscribe whose response was lost may arrive late.
            let Some(polled) =
                success(self.client().consume(id, poll).await, &["superseded"]).await
            else {
                continue;
            };
            self.ledger
                .borrow_mut()
                .note_records(polled.records(), &committed);
            cursor = polled["cursor"].clone();
            let result = self.client().commit(id, json!({"cursor": cursor})).await;
            if let Some(commit) = success(result, &["partition_not_assigned"]).await {
                self.ledger.borrow_mut().note_commit(&commit["offsets"]);
            }
        }
    }

    async fn write_to_all(&self, topics: &BTreeMap<String, i32>) {
        // The shared producer would not know the new partitions yet.
        let producer = TestKafka::connect(self.kafka.bootstrap()).await.unwrap();
        for (topic, count) in topics {
            let numbers = (0..*count).flat_map(|number| [number; RECORDS_PER_WRITE]);
            let records = numbers.map(|number| TestRecord::value("x").partition(number));
            let written = producer.produce(topic, records).await.unwrap();
            let mut ledger = self.ledger.borrow_mut();
            for (number, offset) in written {
                let topic = topic.clone();
                ledger
                    .written
                    .entry(Partition { topic, number })
                    .or_default()
                    .insert(offset);
            }
        }
    }

    async fn wait_until_finished(&self) {
        eventually(
            CATCH_UP_TIMEOUT,
            "each record is received and committed",
            async || {
                let unfinished = self.ledger.borrow().unfinished();
                unfinished.is_empty().then_some(()).ok_or(unfinished)
            },
        )
        .await;
    }

    /// Changes the topics, restarts a member and kills a node, in a random order.
    async fn run_round(
        &self,
        round: usize,
        topics: &mut BTreeMap<String, i32>,
        rng: &mut SeededRng,
    ) {
        for step in rng.shuffled(&[
            Step::Create,
            Step::Grow,
            Step::Delete,
            Step::Restart,
            Step::Kill,
        ]) {
            let topic = rng.choose(&Vec::from_iter(topics.keys().cloned())).clone();
            match step {
                Step::Create if topics.len() < MAX_TOPICS => {
                    // A random name, so that it may sort before the others.
                    let topic = format!("{}.{}-{round}", self.group, rng.below(100));
                    self.kafka.create_topic(&topic, 2).await.unwrap();
                    topics.insert(topic, 2);
                }
                Step::Grow => {
                    let count = topics[&topic] + 1;
                    self.kafka.add_partitions(&topic, count).await.unwrap();
                    topics.insert(topic, count);
                }
                Step::Delete if topics.len() > 2 && rng.below(3) > 0 => {
                    self.kafka.delete_topic(&topic).await.unwrap();
                    topics.remove(&topic);
                    self.ledger
                        .borrow_mut()
                        .written
                        .retain(|at, _| at.topic != topic);
                }
                Step::Create | Step::Delete => {}
                Step::Restart => rng
                    .choose(&self.orders)
                    .set(*rng.choose(&[Order::Leave, Order::Crash])),
                Step::Kill => {
                    let node = *rng.choose(&[0, 1, 2]);
                    self.cluster.kill(node).await;
                    self.write_to_all(topics).await;
                    self.cluster.restart(node).await;
                }
            }
            self.write_to_all(topics).await;
        }
    }
}

#[derive(Clone, Copy)]
enum Step {
    Create,
    Grow,
    Delete,
    Restart,
    Kill,
}

/// Returns a successful response. Pauses after an error that is temporary or `allowed`, and panics after
/// any other.
async fn success(result: ApiResult, allowed: &[&str]) -> Option<ApiResponse> {
    let is_temporary = result
        .status()
        .is_none_or(|status| status == 429 || status > 500);
    if is_temporary || result.code().is_some_and(|code| allowed.contains(&code)) {
        sleep(RETRY_DELAY).await;
        return None;
    }
    Some(result.expect(200))
}

#[tokio::test]
#[ignore = "runs for 10 minutes: make soak-failover"]
async fn every_record_is_accounted_for_while_topics_members_and_nodes_come_and_go() {
    let kafka = TestKafka::shared().await;
    let churn = Churn {
        kafka,
        cluster: start_three(kafka).await,
        group: unique("churn"),
        ledger: RefCell::default(),
        orders: Default::default(),
    };
    let first_topic = format!("{}.first", churn.group);
    kafka.create_topic(&first_topic, 4).await.unwrap();
    let ids = [(); MEMBERS].map(|()| unique("member"));
    // The group begins to read now, with the policy `latest`.
    churn.subscribe(&ids[0]).await;
    eventually(CATCH_UP_TIMEOUT, "all starts are committed", async || {
        kafka
            .committed(&churn.group, &first_topic)
            .await
            .unwrap()
            .len()
            == 4
    })
    .await;

    let members = ids.iter().zip(&churn.orders);
    let reading = join_all(members.map(|(id, order)| churn.run_member(id, order)));
    let changing = async {
        let mut rng = SeededRng::from_env();
        let mut topics = BTreeMap::from([(first_topic.clone(), 4)]);
        let end = Instant::now() + fault_duration(10.0);
        let mut rounds = 0;
        while Instant::now() < end {
            churn.run_round(rounds, &mut topics, &mut rng).await;
            rounds += 1;
            // In the other rounds, the next changes come while the group is still catching up.
            if rng.below(2) == 0 {
                churn.wait_until_finished().await;
            }
        }
        churn.wait_until_finished().await;
        churn.orders.iter().for_each(|order| order.set(Order::Stop));
        rounds
    };
    let (_, rounds) = join(reading, changing).await;
    let ledger = churn.ledger.borrow();
    let records: usize = ledger.received.values().map(BTreeSet::len).sum();
    println!(
        "{rounds} rounds, {records} records, {} repeated before their commit",
        ledger.repeats
    );
}
