//! Starts a cluster for benchmarks, without proxies between the nodes.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use reqwest::Method;
use serde_json::Value;
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::ports::ReservedPort;
use sluice_tests::{ApiClient, Error, TestNode, TestNodeBuilder, eventually};
use tokio::time::Instant;

/// The longest time to wait for a node. A start takes far less, even on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The most CPU time that a node without requests uses, in milliseconds per second.
const IDLE_USAGE: f64 = 150.0;

/// Runs a cluster of nodes that are connected directly. The [`TestCluster`](sluice_tests::TestCluster) of
/// the tests has proxies between its nodes, which would add to the measured times.
#[derive(Debug)]
pub(crate) struct DirectCluster {
    nodes: Vec<TestNode>,
    clients: Vec<ApiClient>,
    _ports: Vec<ReservedPort>,
}

impl DirectCluster {
    /// Starts this number of nodes with the same settings. Returns when all nodes are ready and
    /// have a lease.
    ///
    /// # Errors
    /// If [`TestNodeBuilder::try_start`] returns an error.
    ///
    /// # Panics
    /// If a node does not become ready in time.
    pub(crate) async fn start(nodes: usize, settings: TestNodeBuilder) -> Result<Self, Error> {
        let ports: Vec<ReservedPort> = (0..nodes)
            .map(|_| ReservedPort::reserve())
            .collect::<Result<_, _>>()?;
        let addresses: Vec<String> = ports.iter().map(ReservedPort::address).collect();
        let nodes = addresses.iter().enumerate().map(|(number, address)| {
            settings
                .clone()
                .env("SLUICE_CLUSTER__NODE_NAME", node_name(number))
                .env("SLUICE_CLUSTER__BIND", address)
                .env("SLUICE_CLUSTER__PEERS", addresses.join(","))
                .env("SLUICE_CLUSTER__DATA_DIR", "registry")
                .env("SLUICE_CLUSTER__SECRET", "only-the-nodes-know")
                .try_start()
        });
        let nodes = try_join_all(nodes).await?;
        let cluster = Self {
            clients: nodes.iter().map(TestNode::client).collect(),
            nodes,
            _ports: ports,
        };
        cluster.wait_for_all_nodes().await;
        Ok(cluster)
    }

    /// Stops a node with SIGTERM, and starts it again. Returns when all nodes are ready and have a
    /// lease.
    ///
    /// # Errors
    /// If the node does not end, or does not start.
    pub(crate) async fn restart(&mut self, number: usize) -> Result<(), Error> {
        let node = &self.nodes[number];
        node.sigterm();
        node.wait_exit(START_TIMEOUT).await?;
        node.restart().await?;
        // It listens on a new port.
        self.clients[number] = node.client();
        self.wait_for_all_nodes().await;
        Ok(())
    }

    async fn wait_for_all_nodes(&self) {
        join_all(self.clients.iter().map(wait_until_ready)).await;
        eventually(START_TIMEOUT, "all nodes have a lease", async || {
            let status = self.cluster_status().await;
            let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
            let leased = nodes.iter().filter(|n| n["lease_ms"].as_u64() > Some(0));
            (leased.count() == self.nodes.len())
                .then_some(())
                .ok_or(status.clone())
        })
        .await;
    }

    pub(crate) fn nodes(&self) -> &[TestNode] {
        &self.nodes
    }

    /// Returns the HTTP clients of the nodes, by node number.
    pub(crate) fn clients(&self) -> &[ApiClient] {
        &self.clients
    }

    /// Returns the CPU time that all nodes together have used so far, in seconds.
    ///
    /// # Panics
    /// If a node has ended.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        let nodes = self.nodes.iter();
        nodes.map(|node| CpuTime::of(node.pid()).seconds()).sum()
    }

    /// Returns how many forwarded requests the sessions have got since their nodes started.
    pub(crate) async fn forwarded_session_requests(&self) -> f64 {
        const SERIES: &str = r#"sluice_session_requests_total{forwarded="true"} "#;
        let mut requests = 0.0;
        for node in &self.nodes {
            let metrics = node.admin().call(Method::GET, "/metrics", ()).await;
            let metrics = metrics.expect(200).text;
            let value = metrics.lines().find_map(|line| line.strip_prefix(SERIES));
            let value = value.and_then(|value| value.parse::<f64>().ok());
            requests += value.expect("a node counts forwarded requests");
        }
        requests
    }

    /// Waits until no node has used much CPU time for half a second, but no longer than `limit`.
    pub(crate) async fn wait_until_idle(&self, limit: Duration) {
        let began = Instant::now();
        while began.elapsed() < limit {
            let usage = |node: &TestNode| CpuTime::usage(node.pid(), Duration::from_millis(500));
            let usages = join_all(self.nodes.iter().map(usage)).await;
            if usages.iter().all(|usage| *usage < IDLE_USAGE) {
                return;
            }
        }
        eprintln!("the nodes are still busy after {limit:?}");
    }

    /// Returns the current Raft term.
    pub(crate) async fn term(&self) -> u64 {
        let status = self.cluster_status().await;
        status["term"].as_u64().expect("the status has a term")
    }

    async fn cluster_status(&self) -> Value {
        let admin = self.nodes[0].admin();
        let status = admin.call(Method::GET, "/api/cluster", ()).await;
        status.expect(200).json
    }

    /// Returns the number of the Raft leader.
    ///
    /// # Panics
    /// If there is no leader in time.
    pub(crate) async fn leader(&self) -> usize {
        eventually(START_TIMEOUT, "there is a leader", async || {
            let status = self.cluster_status().await;
            self.node_number(status["leader"].as_str()?)
        })
        .await
    }

    /// Returns the number of the node that owns a session.
    ///
    /// # Panics
    /// If the session does not exist.
    pub(crate) async fn owner(&self, session: &str) -> usize {
        let described = self.clients[0].describe(session).await.expect(200);
        let owner = self.node_number(described.str_field("owner"));
        owner.expect("the owner is a node of this cluster")
    }

    /// Returns the number of the node with this name.
    pub(crate) fn node_number(&self, node: &str) -> Option<usize> {
        (0..self.nodes.len()).find(|number| node_name(*number) == node)
    }
}

fn node_name(number: usize) -> String {
    format!("sluice-{number}")
}

async fn wait_until_ready(client: &ApiClient) {
    eventually(START_TIMEOUT, "a node is ready", async || {
        let ready = client.call(Method::GET, "/readyz", ()).await;
        ready.status() == Some(200)
    })
    .await;
}
