//! Cuts the first node of a cluster off from Kafka. It alone reaches the brokers through their
//! proxies.

use std::time::Duration;

use reqwest::Method;

use super::kafka::TestKafka;
use crate::fault_proxy::Direction;
use crate::{TestCluster, TestClusterBuilder, eventually};

/// How a node loses Kafka.
#[derive(Clone, Copy, Debug)]
pub enum KafkaLoss {
    DroppedPackets,
    RefusedConnections,
    /// Open connections keep working, as with a stateful firewall.
    NoNewConnections,
}

impl KafkaLoss {
    pub const ALL: [Self; 3] = [
        Self::DroppedPackets,
        Self::RefusedConnections,
        Self::NoNewConnections,
    ];
}

impl TestKafka {
    /// Returns a cluster for [`cut_first_node`](Self::cut_first_node). This Kafka must have
    /// [proxies](Self::proxied_bootstrap).
    pub fn cluster_with_proxied_first_node(&self) -> TestClusterBuilder {
        let per_node = vec![self.proxied_bootstrap(), self.bootstrap().to_owned()];
        TestCluster::builder(self.bootstrap()).bootstrap_per_node(per_node)
    }

    /// Cuts the first node off, and waits until it is excluded. Clients then avoid it, as behind a
    /// load balancer.
    ///
    /// # Panics
    /// If the node stays ready.
    pub async fn cut_first_node(&self, cluster: &TestCluster, loss: KafkaLoss) {
        for proxy in self.fault_proxies() {
            match loss {
                KafkaLoss::DroppedPackets => proxy.drop_traffic(Direction::Both),
                KafkaLoss::RefusedConnections => proxy.refuse_connections().await,
                KafkaLoss::NoNewConnections => proxy.cut_client("no client has this id").await,
            }
        }
        let client = cluster.client(0);
        eventually(
            Duration::from_secs(60),
            "the node is excluded",
            async || client.call(Method::GET, "/readyz", ()).await.code() == Some("node_excluded"),
        )
        .await;
        cluster.entry_nodes().remove(0);
    }

    /// Ends the cut, and waits until the first node is ready.
    ///
    /// # Panics
    /// If it does not become ready in time.
    pub async fn reconnect_first_node(&self, cluster: &TestCluster) {
        for proxy in self.fault_proxies() {
            proxy.heal().await;
        }
        cluster.wait_until_ready(0).await;
        cluster.entry_nodes().add(0);
    }
}
