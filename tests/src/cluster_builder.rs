//! Configures and starts a cluster of nodes for a test.

use std::collections::BTreeMap;
use std::fs;

use futures::future::{join_all, try_join_all};

use crate::ports::ReservedPort;
use crate::{AccessFile, Error, TestCluster, TestNetwork, TestNodeBuilder, load};

/// Names the folder in which a node stores the registry, inside the node's own folder.
pub(crate) const REGISTRY_DIR: &str = "registry";

/// Configures a cluster before its start. Created by [`TestCluster::builder`].
#[derive(Debug, Clone)]
#[must_use = "no node is started before start()"]
pub struct TestClusterBuilder {
    nodes: usize,
    initial_nodes: usize,
    has_same_peers: bool,
    bootstrap_per_node: Vec<String>,
    environment: BTreeMap<String, String>,
    environment_per_node: BTreeMap<(usize, String), String>,
    setup: Option<String>,
}

impl TestClusterBuilder {
    /// Creates a builder for three nodes that use the Kafka at this address.
    pub(crate) fn new(bootstrap: &str) -> Self {
        Self {
            nodes: 3,
            initial_nodes: usize::MAX,
            has_same_peers: false,
            bootstrap_per_node: vec![bootstrap.to_owned()],
            environment: BTreeMap::new(),
            environment_per_node: BTreeMap::new(),
            setup: None,
        }
    }

    /// Sets the number of nodes. The default is 3.
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Sets how many of the nodes form the cluster. The other nodes have never run, and their only
    /// configured peer is the first node. [`restart`](TestCluster::restart) starts them.
    pub fn initial_nodes(mut self, initial_nodes: usize) -> Self {
        self.initial_nodes = initial_nodes;
        self
    }

    /// Configures the initial nodes as the peers of the later nodes too, as in a StatefulSet.
    pub fn same_peers(mut self) -> Self {
        self.has_same_peers = true;
        self
    }

    /// Sets a Kafka address for each node, in order. The last address is used for all further
    /// nodes.
    pub fn bootstrap_per_node(mut self, bootstrap_per_node: Vec<String>) -> Self {
        self.bootstrap_per_node = bootstrap_per_node;
        self
    }

    /// Sets an environment variable of all nodes. It replaces the value that the harness sets.
    pub fn env(mut self, key: &str, value: impl ToString) -> Self {
        self.environment.insert(key.to_owned(), value.to_string());
        self
    }

    /// Sets an environment variable of one node. It replaces the value of [`env`](Self::env).
    pub fn node_env(mut self, number: usize, key: &str, value: impl ToString) -> Self {
        let key = (number, key.to_owned());
        self.environment_per_node.insert(key, value.to_string());
        self
    }

    /// Keeps a slow node from losing its lease or being declared dead, for tests that a failover would spoil.
    pub fn long_leases(self) -> Self {
        self.env("SLUICE_CLUSTER__LEASE", "30s")
            .env("SLUICE_CLUSTER__DEATH_AFTER", "60s")
    }

    /// Sets the access file of all nodes.
    pub fn access(self, file: &AccessFile) -> Self {
        self.env("SLUICE_ACCESS__FILE", file.path().display())
    }

    /// Runs a shell command in the process of each node before the node, as
    /// [`TestNodeBuilder::setup`] does.
    pub fn setup(mut self, command: &str) -> Self {
        self.setup = Some(command.to_owned());
        self
    }

    /// Starts the nodes and returns once all are ready.
    ///
    /// # Panics
    /// If a node does not become ready in time.
    pub async fn start(self) -> TestCluster {
        match self.try_start().await {
            Ok(cluster) => cluster,
            Err(error) => panic!("{error}"),
        }
    }

    async fn try_start(self) -> Result<TestCluster, Error> {
        let reservation = load::reserve_nodes(self.nodes).await;
        let ports = (0..self.nodes * 2).map(|_| ReservedPort::reserve());
        let ports: Vec<ReservedPort> = ports.collect::<Result<_, _>>()?;
        let (internal, http) = ports.split_at(self.nodes);
        let names_and_addresses: Vec<(String, String)> = (0..self.nodes)
            .map(|number| (node_name(number), internal[number].address()))
            .collect();
        let network = TestNetwork::between(&names_and_addresses).await?;
        let addresses: Vec<String> = (0..self.nodes).map(|n| network.address(n)).collect();
        let initial_nodes = self.initial_nodes.min(self.nodes);
        let nodes = names_and_addresses
            .iter()
            .enumerate()
            .map(|(number, (name, listens))| {
                let last = self.bootstrap_per_node.len().saturating_sub(1);
                let peers = if number < initial_nodes || self.has_same_peers {
                    addresses[..initial_nodes].join(",")
                } else {
                    format!("{},{}", addresses[0], addresses[number])
                };
                let builder = TestNodeBuilder::new()
                    .bootstrap(&self.bootstrap_per_node[number.min(last)])
                    .env("SLUICE_HTTP__BIND", http[number].address())
                    .env("SLUICE_CLUSTER__NODE_NAME", name)
                    .env("SLUICE_CLUSTER__BIND", listens)
                    .env("SLUICE_CLUSTER__ADVERTISE", &addresses[number])
                    .env("SLUICE_CLUSTER__PEERS", &peers)
                    .env("SLUICE_CLUSTER__DATA_DIR", REGISTRY_DIR)
                    .env("SLUICE_CLUSTER__SECRET", "only-the-nodes-know")
                    .env("SLUICE_LOG", LOG_FILTER);
                let builder = match &self.setup {
                    Some(command) => builder.setup(command),
                    None => builder,
                };
                let set = |builder: TestNodeBuilder, (key, value): (&String, &String)| {
                    builder.env(key, value)
                };
                let builder = self.environment.iter().fold(builder, set);
                let of_node = self.environment_per_node.iter();
                let of_node = of_node.filter(|((owner, _), _)| *owner == number);
                of_node
                    .map(|((_, key), value)| (key, value))
                    .fold(builder, set)
                    .try_start()
            });
        let mut starting: Vec<_> = nodes.collect();
        // Only a start creates a [`TestNode`]. So the later nodes are started, killed, and their
        // registry is deleted.
        let later_nodes = try_join_all(starting.split_off(initial_nodes)).await?;
        for node in &later_nodes {
            node.kill();
            fs::remove_dir_all(node.folder().join(REGISTRY_DIR))
                .map_err(Error::io("remove a volume"))?;
        }
        let mut nodes = try_join_all(starting).await?;
        nodes.extend(later_nodes);
        let cluster = TestCluster::new(nodes, network, ports, reservation);
        for number in initial_nodes..self.nodes {
            cluster.entry_nodes().remove(number);
            cluster.network().refuse_connections(number).await;
        }
        join_all((0..initial_nodes).map(|number| cluster.wait_until_ready(number))).await;
        Ok(cluster)
    }
}

/// The log levels of the nodes: detailed enough to explain a failed test.
const LOG_FILTER: &str = "info,sluice_node=debug,sluice_api=debug,sluice_http=debug,sluice_calls=debug,sluice_transport=debug,sluice_cluster=debug,sluice_raft=debug,openraft=off";

/// Returns the name of the node with this number, such as `sluice-0`.
pub(crate) fn node_name(number: usize) -> String {
    format!("sluice-{number}")
}
