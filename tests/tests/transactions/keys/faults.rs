//! Many clients with random timeouts repeat each request at random nodes, while nodes, brokers and
//! links fail. They use a Kafka login. `SLUICE_FAULT_MINUTES` and `SLUICE_TEST_SEED` work as for the
//! other tests with random faults, and even the shortest run has each fault once.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use sluice_tests::kafka::AclOperation::{Read, Write};
use sluice_tests::kafka::Resource;
use sluice_tests::{SeededRng, TestCluster, TestKafka, eventually};
use tokio::time::{Instant, sleep, timeout};

use super::{key_bytes, write};
use crate::access::kafka_acls::kafka_with_scram;
use crate::access::kafka_acls::logins::{add_user, cluster_builder, login};
use crate::failover::fault_duration;

const TOPIC: &str = "orders";
const USER: &str = "shop";
const CLIENTS: usize = 30;
/// How long the clients may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_millis(100);

struct Shop<'a> {
    cluster: &'a TestCluster,
    rng: RefCell<SeededRng>,
    next_number: Cell<u64>,
    /// The position that each order was confirmed with.
    confirmed: RefCell<BTreeMap<u64, Value>>,
    is_closing: Cell<bool>,
}

impl Shop<'_> {
    fn random(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().below(bound)
    }

    /// Sends new orders, and now and then one that has been confirmed.
    async fn run_client(&self) {
        let clients = [0, 1, 2].map(|node| login(&self.cluster.client(node), USER));
        while !self.is_closing.get() {
            let next = self.next_number.get();
            let number = match self.random(5) {
                0 if next > 0 => self.random(next),
                _ => self.next_number.replace(next + 1),
            };
            let position = loop {
                sleep(PAUSE).await;
                let patience = Duration::from_millis(10 << self.random(10));
                let sending = write(&clients[self.random(3) as usize], TOPIC, number);
                let Ok(result) = timeout(patience, sending).await else {
                    continue;
                };
                if !matches!(result.status(), None | Some(429 | 503 | 504)) {
                    break result.expect(200)["offsets"][0].clone();
                }
            };
            let earlier = self.confirmed.borrow_mut().insert(number, position.clone());
            assert!(earlier.is_none_or(|it| it == position), "order {number}");
        }
    }

    async fn wait_for_progress(&self) {
        let goal = self.confirmed.borrow().len() + 2 * CLIENTS;
        eventually(STALL_TIMEOUT, "orders are confirmed", async || {
            self.confirmed.borrow().len() >= goal
        })
        .await;
    }

    /// Returns the node with the most keys, which serves the lane.
    async fn owner(&self) -> usize {
        self.cluster.wait_until_all_ready().await;
        self.wait_for_progress().await;
        let used = join_all(self.cluster.nodes().iter().map(key_bytes)).await;
        (0..3).max_by_key(|node| used[*node]).unwrap()
    }

    async fn inject_faults(&self, kafka: &TestKafka) {
        let cluster = self.cluster;
        let node = self.owner().await;
        cluster.kill(node).await;
        self.wait_for_progress().await;
        cluster.restart(node).await;

        let node = self.owner().await;
        cluster.freeze(node);
        self.wait_for_progress().await;
        cluster.unfreeze(node);

        // Two nodes then serve the lane.
        let node = self.owner().await;
        cluster.network().split(&[node], &[(node + 1) % 3]);
        self.wait_for_progress().await;
        cluster.network().heal();

        // The owner still reaches Kafka and its clients.
        let node = self.owner().await;
        cluster.network().isolate(node);
        self.wait_for_progress().await;
        cluster.network().heal();

        let broker = &kafka.brokers()[self.random(3) as usize];
        broker.freeze();
        self.wait_for_progress().await;
        broker.unfreeze();
        kafka.wait_until_serving().await.unwrap();
        // Otherwise the next fault could leave a partition with too few replicas.
        kafka.wait_until_in_sync(broker).await;

        let broker = &kafka.brokers()[self.random(3) as usize];
        broker.kill();
        self.wait_for_progress().await;
        broker.restart().await.unwrap();
        kafka.wait_until_serving().await.unwrap();
        kafka.wait_until_in_sync(broker).await;

        join_all((0..3).map(|node| cluster.kill(node))).await;
        join_all((0..3).map(|node| cluster.restart(node))).await;
        self.wait_for_progress().await;
    }
}

/// Creates the clients' Kafka user, with only the ACLs that a writer needs.
async fn add_shop_user(kafka: &TestKafka) {
    add_user(kafka, USER).await;
    for (operation, resource) in [
        (Write, Resource::Topic(TOPIC)),
        (Write, Resource::TransactionalIdsWithPrefix("sluice")),
        (Read, Resource::GroupsWithPrefix("sluice:writer:")),
        (Read, Resource::Topic("__sluice-writers")),
    ] {
        kafka.allow(USER, &[operation], resource).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "takes five minutes: make soak"]
async fn soak_each_key_is_stored_once_where_its_responses_say() {
    let kafka = kafka_with_scram().brokers(3).separate_controller();
    let kafka = kafka.start().await;
    kafka.create_topic(TOPIC, 6).await.unwrap();
    add_shop_user(&kafka).await;
    let cluster = cluster_builder(&kafka).await.start().await;
    let shop = Shop {
        cluster: &cluster,
        rng: RefCell::new(SeededRng::from_env()),
        next_number: Cell::new(0),
        confirmed: RefCell::default(),
        is_closing: Cell::new(false),
    };
    let breaking = async {
        let end = Instant::now() + fault_duration(5.0);
        shop.inject_faults(&kafka).await;
        while Instant::now() < end {
            shop.inject_faults(&kafka).await;
        }
        shop.is_closing.set(true);
    };
    tokio::join!(join_all((0..CLIENTS).map(|_| shop.run_client())), breaking);

    let confirmed = shop.confirmed.take();
    let stored = eventually(STALL_TIMEOUT, "all orders can be read", async || {
        let stored = kafka.read_all(TOPIC).await.unwrap();
        (stored.len() >= confirmed.len()).then_some(stored)
    })
    .await;
    assert_eq!(stored.len(), confirmed.len());
    for record in stored {
        let position = &confirmed[&record.text().parse::<u64>().unwrap()];
        assert_eq!(position["partition"], record.partition);
        assert_eq!(position["offset"], record.offset);
    }
    println!("{} orders are stored once", confirmed.len());
}
