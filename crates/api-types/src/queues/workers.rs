//! Defines the list of the workers of a queue.

use std::net::IpAddr;

use sluice_types::{NodeName, PrincipalName};

use crate::prelude::*;

/// The recent workers of a queue, sorted by name, principal and address.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"workers": [{"name": "resizer-2", "principal": "shop", "address": "10.0.3.7", "waiting": 2, "last_at": 1704537600000i64, "received": 120}], "silent_nodes": []}))]
pub struct WorkerList {
    pub workers: Vec<Worker>,
    /// The nodes that did not respond within 250 ms. The list does not include their requests.
    /// Empty on the client port.
    #[schema(value_type = Vec<String>)]
    pub silent_nodes: Vec<NodeName>,
}

/// What tells workers apart. Those without a name that have the rest in common count as one.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
pub struct WorkerId {
    /// The `worker` of its requests; `null` if they have none.
    #[schema(required)]
    pub name: Option<String>,
    /// `null` without access control.
    #[schema(value_type = Option<String>, required)]
    pub principal: Option<PrincipalName>,
    /// The client's IP address. Behind a load balancer, set `http.trusted_proxies`.
    #[schema(value_type = Option<String>, required)]
    pub address: Option<IpAddr>,
}

/// A worker of a queue, and its requests for messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Worker {
    #[serde(flatten)]
    #[schema(inline)]
    pub id: WorkerId,
    /// How many of its requests wait for messages now.
    pub waiting: usize,
    /// When its last request ended, in milliseconds since 1970-01-01 UTC.
    pub last_at: i64,
    /// How many messages it has received.
    pub received: usize,
}

impl Worker {
    /// Adds what the same worker has done at another node.
    pub fn add(&mut self, other: Self) {
        self.id = other.id;
        self.waiting += other.waiting;
        self.last_at = self.last_at.max(other.last_at);
        self.received += other.received;
    }
}
