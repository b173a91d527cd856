//! Notices the nodes that this one cannot reach. The registry cannot tell, because only the link
//! between two nodes may be broken.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::NodeId;
use tokio::time::Instant;

/// The failing links of a node. Its monitor calls every other node every two seconds, so they are
/// known without requests of clients.
pub struct Links {
    /// How long calls must keep failing.
    broken_after: Duration,
    failing: Mutex<HashMap<NodeId, Failures>>,
}

/// The failed calls to a node since its last response.
struct Failures {
    first_at: Instant,
    last_at: Instant,
}

impl Links {
    /// `death_after` is the silence after which the leader declares a node dead.
    pub fn new(death_after: Duration) -> Self {
        Self {
            // If the lost node was the leader, its successor begins to count again.
            broken_after: 2 * death_after,
            failing: Mutex::default(),
        }
    }

    /// Records that a node has responded to a call.
    pub fn note_response(&self, node: &NodeId) {
        self.failing.lock().remove(node);
    }

    /// Records that a call to a node has ended without a response.
    pub fn note_failure(&self, node: &NodeId) {
        let now = Instant::now();
        let mut failing = self.failing.lock();
        // Nobody calls a node that has ended.
        failing.retain(|_, failures| now - failures.last_at < self.broken_after);
        let failures = failing.entry(node.clone()).or_insert(Failures {
            first_at: now,
            last_at: now,
        });
        failures.last_at = now;
    }

    /// Returns whether all calls to a node have failed for twice `death_after`.
    pub fn is_broken(&self, node: &NodeId) -> bool {
        let failing = self.failing.lock();
        let failures = failing.get(node);
        failures.is_some_and(|it| it.last_at - it.first_at >= self.broken_after)
    }
}
