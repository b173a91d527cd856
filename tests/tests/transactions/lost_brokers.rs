//! Tests that writers continue while one of three brokers is away.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::{Broker, OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use sluice_tests::{ApiClient, TestCluster, TestKafka, eventually, unique};
use tokio::time::{Instant, sleep};

use super::{expect_values, insist, transaction};

const WRITERS: usize = 9;
/// The longest time in which a writer may get no result.
const MAX_WAIT: Duration = Duration::from_secs(45);
/// The pause between two rounds of a writer.
const PAUSE: Duration = Duration::from_millis(50);

/// The topics whose partitions the lost broker leads: it coordinates the groups of all writers,
/// their transactions, or both.
const ROLES: [&[&str]; 3] = [
    &[OFFSETS_TOPIC],
    &[TRANSACTIONS_TOPIC],
    &[OFFSETS_TOPIC, TRANSACTIONS_TOPIC],
];

#[derive(Clone, Copy, Debug)]
enum Outage {
    Shutdown,
    Kill,
    Freeze,
}

impl Outage {
    async fn begin(self, broker: &Broker) {
        match self {
            Self::Shutdown => broker.stop().await.unwrap(),
            Self::Kill => broker.kill(),
            Self::Freeze => broker.freeze(),
        }
    }

    async fn end(self, broker: &Broker) {
        match self {
            Self::Shutdown | Self::Kill => broker.restart().await.unwrap(),
            Self::Freeze => broker.unfreeze(),
        }
    }
}

struct Writer {
    name: String,
    topic: String,
    client: ApiClient,
    /// How often it has read its number and repeated its transaction.
    rounds: Cell<u64>,
}

impl Writer {
    /// Sends the writer's only transaction, and returns the outcome.
    async fn write(&self) -> String {
        let records = json!([{"topic": self.topic, "value": 1}]);
        let body = json!({"writer": self.name, "sequence": 1, "records": records});
        let response = insist(async || transaction(&self.client, body.clone()).await).await;
        response.str_field("outcome").to_owned()
    }

    async fn repeat_forever(&self) {
        let path = format!("/api/writers/{}", self.name);
        loop {
            let described = insist(async || self.client.call(Method::GET, &path, ()).await).await;
            assert_eq!(described["sequence"], 1);
            assert_eq!(self.write().await, "repeated");
            self.rounds.set(self.rounds.get() + 1);
            sleep(PAUSE).await;
        }
    }

    /// Waits for a round that begins after this call.
    async fn wait_for_round(&self) -> Duration {
        let began = Instant::now();
        let expected = self.rounds.get() + 2;
        let what = format!("{} gets results", self.name);
        eventually(MAX_WAIT, &what, async || self.rounds.get() >= expected).await;
        began.elapsed()
    }
}

async fn lose_each_coordinator(outage: Outage) {
    let kafka = TestKafka::builder().brokers(3).separate_controller();
    let kafka = kafka.property("auto.leader.rebalance.enable", false);
    let kafka = kafka.start().await;
    let topic = unique("orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap()).start().await;
    let writers = Vec::from_iter((0..WRITERS).map(|number| Writer {
        name: unique("writer"),
        topic: topic.clone(),
        client: cluster.client(number % 3),
        rounds: Cell::new(0),
    }));
    join_all(writers.iter().map(Writer::write)).await;

    let wait_for_all = || join_all(writers.iter().map(Writer::wait_for_round));
    let brokers = kafka.brokers();
    let losing = async {
        for (index, role) in ROLES.into_iter().enumerate() {
            let lost = &brokers[index];
            let other = &brokers[(index + 1) % 3];
            kafka.move_leaders(other, |it| !role.contains(&it)).await;
            kafka.move_leaders(lost, |it| role.contains(&it)).await;
            wait_for_all().await;
            outage.begin(lost).await;
            let waits = wait_for_all().await;
            println!("{outage:?} of the leader of {role:?}: results after {waits:.1?}");
            outage.end(lost).await;
            kafka.wait_until_serving().await.unwrap();
        }
    };
    tokio::select! {
        () = losing => {}
        _ = join_all(writers.iter().map(Writer::repeat_forever)) => unreachable!(),
    }
    expect_values(&kafka, &topic, &["1"; WRITERS]).await;
}

#[tokio::test]
#[ignore = "starts three brokers: make soak"]
async fn writers_get_results_while_a_broker_is_shut_down() {
    lose_each_coordinator(Outage::Shutdown).await;
}

#[tokio::test]
#[ignore = "starts three brokers: make soak"]
async fn writers_get_results_while_a_broker_is_dead() {
    lose_each_coordinator(Outage::Kill).await;
}

#[tokio::test]
#[ignore = "starts three brokers: make soak"]
async fn writers_get_results_while_a_broker_is_frozen() {
    lose_each_coordinator(Outage::Freeze).await;
}
