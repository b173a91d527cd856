//! Tells the members of share groups which queues exist.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sluice_queues::{Queue, QueueRegistry};
use sluice_raft::{QueueStatus, RegistryHandle};
use sluice_types::{GroupId, PrincipalName, QueueSpec};
use tokio::time::timeout;

/// How long a new member waits for the latest changes. Without a majority, it then uses what this
/// node knows.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Looks up queues in the registry of the cluster, for the members of share groups.
pub(super) struct ClusterQueueRegistry(pub(super) RegistryHandle);

#[async_trait]
impl QueueRegistry for ClusterQueueRegistry {
    async fn has_queue(&self, queue: &Queue) -> bool {
        // Known queues must work without a majority.
        let _ = timeout(CATCH_UP_TIMEOUT, self.0.catch_up()).await;
        let spec = self.spec(&queue.name);
        spec.is_some_and(|spec| spec.topics == queue.spec.topics)
    }

    fn spec(&self, queue: &GroupId) -> Option<Arc<QueueSpec>> {
        match self.0.queue(queue).status {
            QueueStatus::Active(spec) => Some(spec),
            QueueStatus::Deleting(_) | QueueStatus::Missing => None,
        }
    }

    fn creator(&self, queue: &GroupId) -> Option<PrincipalName> {
        self.0.queue(queue).creator
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use sluice_access::Caller;

    use super::*;
    use crate::queues::ClusterQueues;
    use crate::queues::cluster_queues::as_node;

    #[tokio::test]
    async fn a_member_learns_that_its_queue_is_deleted_and_needs_no_majority() {
        let (queues, name) = ClusterQueues::for_tests().await;
        let spec = queues.lookup(&name).unwrap().spec;
        let mut queue = as_node(&name, &spec);
        let registry = ClusterQueueRegistry(queues.registry.clone());
        assert!(registry.has_queue(&queue).await);
        // The member has an earlier configuration.
        Arc::make_mut(&mut queue.spec).max_deliveries = NonZeroU16::MIN;
        assert!(registry.has_queue(&queue).await);
        queues.registry.set_quorum_for_tests(false);
        assert!(registry.has_queue(&queue).await);
        queues.registry.set_quorum_for_tests(true);
        let deadline = sluice_runtime::Deadline::after(CATCH_UP_TIMEOUT);
        queues
            .delete(&name, &Caller::UNRESTRICTED, deadline)
            .await
            .unwrap();
        assert!(!registry.has_queue(&queue).await);
    }
}
