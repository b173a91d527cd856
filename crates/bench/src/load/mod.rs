//! Measures a cluster whose nodes are the bottleneck. See `docs/internals/benchmarks.md`.

mod client;
mod following;
pub(crate) mod overload;
mod received;
pub(crate) mod scaling;
mod window;
mod workload;

use sluice_tests::Error;
use sluice_tests::cpu_limit::CpuLimit;

use crate::common::DirectCluster;

/// Limits each node to this number of cores, until the result is dropped.
fn limit_nodes(cluster: &DirectCluster, cores: f64) -> Result<Vec<CpuLimit>, Error> {
    let nodes = cluster.nodes().iter();
    nodes
        .map(|node| CpuLimit::apply(node.pid(), cores))
        .collect()
}
