//! Gives all nodes the same time, even if the clock of one of them is wrong.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sluice_queues::SharedClock;
use sluice_raft::{NodeState, RegistryHandle};
use sluice_types::{Clock, NodeName, SystemClock, Timestamp};
use tokio::time::{Instant, timeout};

use crate::NodeIdentity;
use crate::peers::{PeerCall, Peers};

const INTERVAL: Duration = Duration::from_secs(10);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

static START: LazyLock<Instant> = LazyLock::new(Instant::now);
static PEERS: Mutex<BTreeMap<NodeName, PeerClock>> = Mutex::new(BTreeMap::new());

/// A request to a node for the time of its machine.
#[derive(Serialize, Deserialize)]
pub struct ClockQuery;

impl ClockQuery {
    pub fn respond() -> Timestamp {
        SystemClock.now()
    }
}

impl PeerCall for ClockQuery {
    const NAME: &'static str = "clock";

    type Response = Timestamp;
}

struct PeerClock {
    /// The least and the most by which it is ahead of [`monotonic`].
    ahead: [i64; 2],
    asked_at: Instant,
}

fn monotonic() -> i64 {
    START.elapsed().as_millis() as i64
}

/// The median of the clocks of all nodes, including dead ones. With an even number of nodes, the
/// interval reaches from one middle clock to the other.
#[derive(Clone, Copy)]
pub struct ClusterClock;

impl ClusterClock {
    fn interval(own: i64, now: i64, peers: &BTreeMap<NodeName, PeerClock>) -> [i64; 2] {
        [0, 1].map(|end| {
            let mut all = Vec::from_iter(peers.values().map(|peer| now + peer.ahead[end]));
            all.push(own + end as i64);
            all.sort_unstable();
            all[(all.len() - 1 + end) / 2]
        })
    }

    fn read(end: usize) -> Timestamp {
        let interval = Self::interval(SystemClock.now().as_millis(), monotonic(), &PEERS.lock());
        Timestamp::from_millis(interval[end])
    }

    /// Reads the clocks of the nodes that were not asked recently.
    pub(crate) async fn measure(
        registry: &RegistryHandle,
        identity: &NodeIdentity,
        peers: &impl Peers,
    ) {
        let mut nodes = registry.nodes();
        {
            let mut known = PEERS.lock();
            known.retain(|name, _| nodes.iter().any(|node| node.id.name == *name));
            nodes.retain(|node| {
                let is_recent = known
                    .get(&node.id.name)
                    .is_some_and(|it| it.asked_at.elapsed() < INTERVAL);
                !is_recent && node.state != NodeState::Dead && node.id.name != identity.name()
            });
        }
        let asking = nodes.iter().map(async |node| {
            let asked_at = Instant::now();
            let before = monotonic();
            let time = peers
                .ask(node, &ClockQuery, asked_at + PEER_TIMEOUT)
                .await?
                .as_millis();
            // All readings are rounded down.
            let mut ahead = [time - monotonic() - 1, time - before + 2];
            let mut known = PEERS.lock();
            if let Some(last) = known.get(&node.id.name) {
                let both = [ahead[0].max(last.ahead[0]), ahead[1].min(last.ahead[1])];
                ahead = if both[0] < both[1] { both } else { ahead };
            }
            known.insert(node.id.name.clone(), PeerClock { ahead, asked_at })
        });
        join_all(asking).await;
    }

    /// Keeps the clock up to date. Never returns.
    pub async fn run(registry: RegistryHandle, identity: NodeIdentity, peers: impl Peers) {
        let mut changes = registry.watch_all();
        loop {
            Self::measure(&registry, &identity, &peers).await;
            let _ = timeout(PEER_TIMEOUT, changes.changed()).await;
        }
    }
}

/// The time of this machine, unless it is outside the interval.
impl Clock for ClusterClock {
    fn now(&self) -> Timestamp {
        let own = SystemClock.now().as_millis();
        let [earliest, latest] = Self::interval(own, monotonic(), &PEERS.lock());
        Timestamp::from_millis(own.max(earliest).min(latest))
    }
}

impl SharedClock for ClusterClock {
    fn earliest(&self) -> Timestamp {
        Self::read(0)
    }

    fn latest(&self) -> Timestamp {
        Self::read(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_node_takes_the_time_of_the_others() {
        let right = SystemClock.now().as_millis() + 300_000;
        for name in ["a", "b"] {
            let ahead = [right - monotonic(); 2];
            let asked_at = Instant::now();
            let peer = PeerClock { ahead, asked_at };
            PEERS.lock().insert(name.parse().unwrap(), peer);
        }
        assert!(ClusterClock.now().as_millis() >= right);
    }

    #[test]
    fn the_interval_has_the_true_time_if_one_clock_is_wrong() {
        const WRONG: i64 = 300_000;
        for (own, others, expected) in [
            (0, &[][..], [0, 1]),
            (WRONG, &[0, 0], [-2, 2]),
            (-WRONG, &[0, 0], [-2, 2]),
            (0, &[WRONG, 0], [0, 2]),
            (WRONG, &[0], [-2, WRONG + 1]),
            (0, &[-WRONG], [-WRONG - 2, 1]),
        ] {
            let peers = others.iter().enumerate().map(|(index, ahead)| {
                let ahead = [ahead - 2, ahead + 2];
                let asked_at = Instant::now();
                (
                    format!("n{index}").parse().unwrap(),
                    PeerClock { ahead, asked_at },
                )
            });
            assert_eq!(
                ClusterClock::interval(own, 0, &peers.collect()),
                expected,
                "{own} {others:?}"
            );
        }
    }
}
