//! Observes Raft terms, leaders and leases while a cluster works.

use std::pin::pin;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use crate::common::DirectCluster;

/// The time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Counts new Raft terms and leaders, and holds the shortest remaining lease, as one node reports
/// them.
pub(crate) struct ElectionStats {
    new_terms: i64,
    new_leaders: usize,
    min_lease_ms: i64,
}

impl ElectionStats {
    /// Lists the headings of the [`cells`](Self::cells) for Raft terms, leaders and leases.
    pub(crate) const COLUMNS: [&str; 3] = ["new terms", "new leaders", "min lease left, ms"];

    /// Runs `work` and observes these nodes until it is complete.
    pub(crate) async fn observe_during<T>(
        cluster: &DirectCluster,
        nodes: &[usize],
        work: impl Future<Output = T>,
    ) -> (T, Self) {
        let mut work = pin!(work);
        let first = cluster.cluster_status(nodes[0]).await;
        let mut stats = Self {
            new_terms: 0,
            new_leaders: 0,
            min_lease_ms: min_lease(&first, nodes),
        };
        let mut leader = first["leader"].clone();
        let done = loop {
            tokio::select! {
                done = &mut work => break done,
                () = sleep(CHECK_INTERVAL) => {}
            }
            let status = cluster.cluster_status(nodes[0]).await;
            stats.new_terms = term(&status) - term(&first);
            stats.min_lease_ms = stats.min_lease_ms.min(min_lease(&status, nodes));
            if status["leader"].is_string() && status["leader"] != leader {
                stats.new_leaders += 1;
                leader = status["leader"].clone();
            }
        };
        (done, stats)
    }

    /// Returns the number of new terms and new leaders, and the shortest remaining lease, as table
    /// cells.
    pub(crate) fn cells(&self) -> [String; 3] {
        [
            self.new_terms.to_string(),
            self.new_leaders.to_string(),
            self.min_lease_ms.to_string(),
        ]
    }
}

fn term(status: &Value) -> i64 {
    status["term"].as_i64().expect("a cluster has a term")
}

/// Returns the shortest remaining lease of these nodes. A node without a known lease counts as 0.
fn min_lease(status: &Value, nodes: &[usize]) -> i64 {
    let leases = nodes.iter().map(|number| {
        let lease = status["nodes"][number]["lease_ms"].as_i64();
        lease.unwrap_or(0)
    });
    leases.min().unwrap_or(0)
}
