//! Defines what members of share groups ask their node: whether their queue still exists, and
//! whether the other nodes reach this one.

use async_trait::async_trait;

use crate::Queue;

/// Tells a member of a share group whether its queue still exists in the cluster. The node
/// implements it.
#[async_trait]
pub trait QueueRegistry: Send + Sync + 'static {
    /// Whether the queue exists and reads these topics. The rest of its configuration may have
    /// changed.
    ///
    /// A member asks this when it has joined the share group, and fetches messages only after
    /// `true`. From then on, the group cannot be deleted before the member has left it. So the
    /// answer must include all changes that were complete before the call. Otherwise the first
    /// fetch could decide where a later queue with the same name starts.
    async fn has_queue(&self, queue: &Queue) -> bool;

    /// Whether this node is cut off from its cluster, as far as it knows. Then clients of other
    /// nodes cannot finish the messages that it holds, and have not failed if they do not. It is
    /// asked several times a second.
    ///
    /// The default is that of a node without a cluster.
    fn is_cut_off(&self) -> bool {
        false
    }
}
