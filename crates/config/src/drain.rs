//! Defines `[drain]`: how a node shuts down.

use std::time::Duration;

use crate::section::section;
use crate::value::duration;

section! {
    /// After SIGTERM or SIGINT, a node hands its sessions over to other nodes, finishes the writes
    /// that it has accepted, and exits with status 0.
    ["drain"]
    pub struct DrainSettings {
        /// How long the node keeps serving requests, so that load balancers notice that it is not
        /// ready. At most 70% of `timeout`. A node does not wait if no other one can take over.
        pub linger: Duration = duration("0s"..="10min").default("10s"),
        /// The time limit for the whole shutdown. Keep it below the platform's grace period, which
        /// is 30 s in Kubernetes.
        pub timeout: Duration = duration("1s"..="10min").default("25s"),
    }
}
