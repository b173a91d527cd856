//! The status of a push, and the query with which other nodes ask for it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sluice_api_types::queues::{PushLimit, PushState};
use sluice_cluster::peers::PeerCall;
use sluice_types::{NodeName, Offset, QueueName, TopicPartition};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PushStatus {
    pub state: PushState,
    /// Why it is down or blocked.
    pub error: Option<String>,
    pub in_flight: usize,
    /// Whether it only waits for its open requests.
    pub is_stopping: bool,
    /// `None` if only the configuration limits the requests.
    pub slowed: Option<PushLimit>,
    /// How many tenants are held back, because their requests are refused or keep failing.
    pub slowed_tenants: usize,
    /// The last failure, until its message succeeds or the queue is empty.
    pub last_failure: Option<FailedMessage>,
}

/// A message whose request has failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailedMessage {
    pub at: TopicPartition,
    pub offset: Offset,
    /// The status, or why there is none.
    pub error: String,
    /// The start of the response's body, which may repeat the message.
    pub response: String,
}

pub type PushStatuses = BTreeMap<QueueName, PushStatus>;

/// A query to a node about its pusher for this queue, or about all.
#[derive(Serialize, Deserialize)]
pub struct PushQuery(pub Option<QueueName>);

impl PeerCall for PushQuery {
    const NAME: &'static str = "push-status";

    type Response = PushStatuses;
}

/// A query to a node to pass a [`PushQuery`] on to one that the sender cannot reach.
#[derive(Serialize, Deserialize)]
pub struct RelayedPushQuery {
    pub to: NodeName,
    pub query: PushQuery,
}

impl PeerCall for RelayedPushQuery {
    const NAME: &'static str = "relayed-push-status";

    /// `None` if that node does not respond either.
    type Response = Option<PushStatuses>;
}
