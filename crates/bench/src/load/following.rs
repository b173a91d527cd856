//! Connects clients to nodes that do not own their sessions, and watches the sessions follow them.

use std::time::Duration;

use sluice_tests::Error;
use tokio::time::Instant;

use super::client::{LoadClient, Route, run_without_pause};
use super::window::Window;
use crate::common::DirectCluster;

/// The time over which each rate is measured while sessions move.
const SAMPLE_TIME: Duration = Duration::from_secs(2);

/// The share of the final rate at which the rate counts as settled.
const SETTLED_SHARE: f64 = 0.9;

/// Connects each client to the node after the owner of its session.
pub(super) fn connect_to_other_nodes(cluster: &DirectCluster, clients: &mut [LoadClient]) {
    for client in clients {
        client.kept_node = (client.owner + 1) % cluster.nodes().len();
    }
}

/// Restarts the nodes in the order of a StatefulSet. The clients of a node that stops connect to
/// the others in turn, as through a load balancer of connections. So the last node has no clients.
pub(super) async fn restart_in_turn(
    cluster: &mut DirectCluster,
    clients: &mut [LoadClient],
) -> Result<(), Error> {
    let nodes = cluster.nodes().len();
    for stopping in (0..nodes).rev() {
        let others = (0..nodes).filter(|node| *node != stopping);
        let disconnected = clients.iter_mut().filter(|it| it.kept_node == stopping);
        for (client, node) in disconnected.zip(others.cycle()) {
            client.kept_node = node;
        }
        cluster.restart(stopping).await?;
    }
    Ok(())
}

/// The rates while sessions follow their clients.
#[derive(Debug)]
pub(super) struct Settling(Vec<Sample>);

#[derive(Debug)]
struct Sample {
    /// The time since the first request.
    ended_after: Duration,
    /// In records per second.
    rate: f64,
}

impl Settling {
    /// Lets the clients poll through their nodes for this time.
    pub(super) async fn watch(
        cluster: &DirectCluster,
        clients: &mut [LoadClient],
        time: Duration,
    ) -> Self {
        let began = Instant::now();
        let mut samples = Vec::new();
        while began.elapsed() < time {
            let forwarded_before = cluster.forwarded_session_requests().await;
            let window = Window::after(Duration::ZERO, SAMPLE_TIME);
            let counts = run_without_pause(cluster, clients, Route::KeptConnection, window).await;
            let ended_after = began.elapsed();
            let rate = window.rate(counts.records);
            let forwarded = cluster.forwarded_session_requests().await - forwarded_before;
            let percent = 100.0 * forwarded / counts.requests() as f64;
            eprintln!("{ended_after:4.0?}: {rate:6.0} records/s, about {percent:3.0} % forwarded");
            samples.push(Sample { ended_after, rate });
        }
        Self(samples)
    }

    /// Returns when the rate first came close to the final one, if it did.
    pub(super) fn time_to_reach(&self, final_rate: f64) -> Option<Duration> {
        let is_close = |sample: &&Sample| sample.rate >= SETTLED_SHARE * final_rate;
        Some(self.0.iter().find(is_close)?.ended_after)
    }
}
