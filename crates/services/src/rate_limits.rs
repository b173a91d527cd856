//! Lets the rate limits of a node follow what the other nodes use of them.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_access::{RateUsage, RequestLimits};
use sluice_cluster::ClusterMember;
use sluice_cluster::peers::{PeerCall, Peers, ask_living_nodes};
use tokio::time::{Instant, sleep_until};

/// The length of a round, which is also the time in which another node must respond.
const ROUND: Duration = Duration::from_secs(1);

/// A request to a node for what principals have recently used of their rate limits there.
#[derive(Serialize, Deserialize)]
pub struct RateUsageQuery;

impl PeerCall for RateUsageQuery {
    const NAME: &'static str = "rate-usage";

    type Response = Arc<RateUsage>;
}

/// Returns a task that runs the rounds of the limits, and never ends.
pub(crate) fn exchange_usage<P: Peers>(
    limits: Arc<RequestLimits>,
    member: &ClusterMember,
    peers: P,
) -> impl Future<Output = ()> + use<P> {
    let registry = member.registry();
    let identity = member.identity();
    async move {
        loop {
            let end = Instant::now() + ROUND;
            let mut others = registry.nodes();
            others.retain(|node| node.id.name != identity.name());
            let own = || limits.usage();
            let asking = ask_living_nodes(&peers, &identity, &others, &RateUsageQuery, own, end);
            let responses = asking.await.into_iter().map(|(_, usage)| usage);
            limits.set_usage_of_others(responses.collect());
            sleep_until(end).await;
            limits.end_round();
        }
    }
}
