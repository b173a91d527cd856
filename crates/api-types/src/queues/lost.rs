//! Defines the list of queues that only their delivery logs remember.

use std::collections::BTreeSet;

use sluice_types::QueueName;

use super::ApiQueueOrder;
use crate::prelude::*;

/// The queues that have a delivery log, but are not in the cluster's registry.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"queues": [{"queue": "emails", "topics": ["orders"], "order": "key", "paused": false, "push_url": null}], "unreadable": []}))]
pub struct LostQueues {
    pub queues: Vec<LostQueue>,
    /// The queues whose logs cannot be read, for example because a broker is down. They may belong to
    /// another cluster.
    #[schema(value_type = Vec<String>)]
    pub unreadable: Vec<QueueName>,
}

/// A queue as its delivery log describes it.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LostQueue {
    pub queue: ApiQueueName,
    #[schema(value_type = Vec<String>)]
    pub topics: BTreeSet<TopicName>,
    pub order: ApiQueueOrder,
    pub paused: bool,
    /// `null` if workers receive its messages.
    #[schema(required)]
    pub push_url: Option<String>,
}
