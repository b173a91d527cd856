//! Reads and changes the registry for a node.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use sluice_types::{
    ConsumerId, GroupId, NodeId, NodeName, PrincipalName, QueueName, QueueSpec, Timestamp,
};

use crate::consensus::RegistryClient;
use crate::replica::Replica;
use crate::{
    ClusterId, Command, CommandOutcome, Consensus, Error, FormerSource, FormerSubscription,
    LostRights, Node, NodeRegistration, ProtocolVersion, QueueEntry, QueueStatus, RegistryWatch,
    RememberedGroup, SessionView, SessionWatch, placement,
};

/// A handle that reads and changes the session registry. Clones use the same registry.
#[derive(Clone, Debug)]
pub struct RegistryHandle {
    inner: Arc<RegistryHandleInner>,
}

#[derive(Debug)]
struct RegistryHandleInner {
    replica: Arc<Replica>,
    /// `None` if the registry exists only in this process.
    client: Option<RegistryClient>,
    /// The error that calls return instead of a result, set by tests.
    #[cfg(any(test, feature = "test-util"))]
    injected_error: parking_lot::Mutex<Option<Error>>,
}

impl RegistryHandle {
    /// Creates a registry that exists only in this process, with this node registered.
    pub fn in_memory_with(node: NodeRegistration) -> Self {
        let replica = Replica::new();
        // Nothing is known about earlier runs of this node.
        *replica.node_ended_at.lock() = Some(tokio::time::Instant::now());
        let to = node.protocol_version;
        replica.apply(Command::RegisterNode(node));
        replica.apply(Command::RaiseVersion { to });
        Self::new(Arc::new(replica), None)
    }

    /// Uses the registry of the cluster that this Raft member belongs to.
    pub fn replicated(consensus: &Consensus) -> Self {
        let client = consensus.registry_client.clone();
        Self::new(consensus.replica.clone(), Some(client))
    }

    fn new(replica: Arc<Replica>, client: Option<RegistryClient>) -> Self {
        Self {
            inner: Arc::new(RegistryHandleInner {
                replica,
                client,
                #[cfg(any(test, feature = "test-util"))]
                injected_error: parking_lot::Mutex::default(),
            }),
        }
    }

    /// Returns whether the content of the registry survives the end of this process.
    pub fn is_durable(&self) -> bool {
        self.inner.client.is_some()
    }

    /// Proposes a change of the registry and returns its outcome. The outcome is as durable as the
    /// registry.
    ///
    /// If the future is dropped, the command may still take effect.
    ///
    /// # Errors
    /// [`Error::NoQuorum`]: nothing has changed. [`Error::OutcomeUnknown`]: propose the command
    /// again to learn its outcome. A command takes effect only once.
    pub async fn propose(&self, command: Command) -> Result<CommandOutcome, Error> {
        #[cfg(any(test, feature = "test-util"))]
        self.check_injected_error()?;
        match &self.inner.client {
            Some(client) => client.propose(command).await,
            None => Ok(self.inner.replica.apply(command)),
        }
    }

    /// Waits until this node's replica has all commands for which [`propose`](Self::propose) has
    /// returned an outcome. A replica that lags does not have them by then. This sends no request,
    /// and has no time limit.
    pub async fn wait_for_own_commands(&self) {
        self.inner.replica.wait_proposed_applied().await;
    }

    /// Returns a session from this node's replica, which may be older than what other nodes return.
    pub fn lookup(&self, id: &ConsumerId) -> Option<SessionView> {
        self.inner.replica.lookup(id)
    }

    /// Waits until this node's replica has everything that the registry held at the time of the
    /// call.
    ///
    /// # Errors
    /// [`Error::NoQuorum`].
    pub async fn catch_up(&self) -> Result<(), Error> {
        #[cfg(any(test, feature = "test-util"))]
        self.check_injected_error()?;
        match &self.inner.client {
            Some(client) => client.catch_up().await,
            None => Ok(()),
        }
    }

    /// Returns a session as it is at some time between the call and the response.
    ///
    /// # Errors
    /// [`Error::NoQuorum`].
    pub async fn lookup_linearizable(&self, id: &ConsumerId) -> Result<Option<SessionView>, Error> {
        self.catch_up().await?;
        Ok(self.lookup(id))
    }

    /// Lists at most `limit` active sessions after the id `after`, sorted by id, from this node's
    /// replica. With `group`, only the sessions of that group are listed.
    pub fn list(
        &self,
        group: Option<&GroupId>,
        after: Option<&ConsumerId>,
        limit: usize,
    ) -> Vec<SessionView> {
        let is_listed = |session: &&SessionView| {
            session.is_active() && group.is_none_or(|group| session.spec.group_id == *group)
        };
        let registry = self.inner.replica.read();
        let sessions = registry.sessions_after(after).filter(is_listed);
        sessions.take(limit).cloned().collect()
    }

    /// Returns the sessions of a group by their `group.instance.id`, including those being deleted,
    /// from this node's replica.
    pub fn sessions_by_instance_id(&self, group: &GroupId) -> BTreeMap<String, ConsumerId> {
        let registry = self.inner.replica.read();
        registry
            .sessions_after(None)
            .filter(|session| session.spec.group_id == *group)
            .map(|session| (session.id.group_instance_id(), session.id.clone()))
            .collect()
    }

    /// Returns the sessions of a node, including those being deleted, from this node's replica.
    pub fn owned_by(&self, node: &NodeId) -> Vec<SessionView> {
        let registry = self.inner.replica.read();
        registry.owned_by(node).cloned().collect()
    }

    /// Returns how many active sessions a principal has in the whole cluster, from this node's
    /// replica.
    pub fn active_count(&self, principal: &PrincipalName) -> u32 {
        self.inner.replica.read().active_count(principal)
    }

    /// Returns the lost rights that ended the last session with this id, if that was less than 10
    /// minutes before `now`. Reads this node's replica.
    pub fn lost_rights(&self, id: &ConsumerId, now: Timestamp) -> Option<LostRights> {
        let registry = self.inner.replica.read();
        registry.lost_rights(id, now).cloned()
    }

    /// Returns the most records in the first response of a new session of this group, from this
    /// node's replica.
    pub fn response_limit(&self, group: &GroupId, now: Timestamp) -> Option<NonZeroU32> {
        self.inner.replica.read().response_limit(group, now)
    }

    /// Returns the [former subscriptions](crate::Registry::former_subscriptions) of a group, from this
    /// node's replica.
    pub fn former_subscriptions(
        &self,
        group: &GroupId,
        now: Timestamp,
    ) -> Vec<Arc<FormerSubscription>> {
        self.inner.replica.read().former_subscriptions(group, now)
    }

    /// Returns the [last pattern](crate::Registry::last_pattern) of a group, from this node's replica.
    pub fn last_pattern(&self, group: &GroupId) -> Option<String> {
        let registry = self.inner.replica.read();
        registry.last_pattern(group).map(str::to_owned)
    }

    /// Returns where a group has had commits, from this node's replica.
    pub fn remembered_group(&self, group: &GroupId) -> Option<RememberedGroup> {
        self.inner.replica.read().remembered_group(group).cloned()
    }

    /// Counts the sessions that other nodes own and whose handover they have not used yet, from
    /// this node's replica. This reads every session.
    pub fn count_pending_handovers(&self, node: &NodeId) -> usize {
        let registry = self.inner.replica.read();
        let is_pending =
            |session: &&SessionView| session.owner.name != node.name && session.handover.is_some();
        registry.sessions_after(None).filter(is_pending).count()
    }

    /// Returns the entry for a queue name from this node's replica, even if no such queue exists.
    pub fn queue(&self, name: &QueueName) -> QueueEntry {
        self.inner.replica.read().queue(name)
    }

    /// Returns whether this node's replica remembers that a queue was deleted.
    pub fn is_queue_deleted(&self, name: &QueueName) -> bool {
        self.inner.replica.read().is_queue_deleted(name)
    }

    /// Returns the queue that uses this Kafka group, if this node's replica has one.
    pub fn queue_of_group(&self, group: &GroupId) -> Option<QueueName> {
        QueueName::for_group(group)
            .filter(|name| matches!(self.queue(name).status, QueueStatus::Active(_)))
    }

    /// Returns whether this node's replica has capacity for a further queue, of this principal if there
    /// is one.
    pub fn has_capacity_for_queue(&self, creator: Option<&PrincipalName>) -> bool {
        self.inner.replica.read().has_capacity_for_queue(creator)
    }

    /// Returns the queues that exist for clients, sorted by name, from this node's replica.
    pub fn queues(&self) -> Vec<(QueueName, Arc<QueueSpec>)> {
        let registry = self.inner.replica.read();
        let active = registry
            .queues()
            .filter_map(|(name, entry)| match entry.status {
                QueueStatus::Active(spec) => Some((name.clone(), spec)),
                QueueStatus::Deleting(_) | QueueStatus::Missing => None,
            });
        active.collect()
    }

    /// Returns the topics that queues have read before they were changed or deleted, from this node's
    /// replica.
    pub fn former_sources(&self) -> Vec<FormerSource> {
        let registry = self.inner.replica.read();
        registry.former_sources().cloned().collect()
    }

    /// Returns the latest incarnation of the node with this name, from this node's replica.
    pub fn node(&self, name: &NodeName) -> Option<Node> {
        self.inner.replica.read().node(name).cloned()
    }

    /// Returns all nodes, sorted by name, from this node's replica.
    pub fn nodes(&self) -> Vec<Node> {
        self.inner.replica.read().nodes().cloned().collect()
    }

    /// Returns the protocol version that the cluster uses, from this node's replica.
    pub fn active_version(&self) -> ProtocolVersion {
        self.inner.replica.read().active_version()
    }

    /// Returns whether this node's replica has a node that does not support this version.
    pub fn has_node_before(&self, version: ProtocolVersion) -> bool {
        self.inner.replica.read().has_node_before(version)
    }

    /// Returns the owner of a queue, from this node's replica; `None` if there is no such queue, or no
    /// node can run it.
    pub fn queue_owner(&self, name: &QueueName) -> Option<Node> {
        self.inner.replica.read().queue_owner(name).cloned()
    }

    /// Returns whether a node may have ended within this time, without stopping in order. The time
    /// counts from when this node learned of it, so it depends on no wall clock.
    pub fn has_node_ended_within(&self, time: Duration) -> bool {
        let ended_at = *self.inner.replica.node_ended_at.lock();
        ended_at.is_some_and(|at| at.elapsed() < time)
    }

    /// Records that a node has stopped in order. Commits can arrive up to `late_commit_window` after
    /// an abrupt end.
    ///
    /// # Errors
    /// Those of [`propose`](Self::propose).
    pub async fn record_stop(
        &self,
        node: NodeId,
        late_commit_window: Duration,
    ) -> Result<(), Error> {
        let ends = self.inner.replica.read().abrupt_ends();
        let settled_ends = if self.has_node_ended_within(late_commit_window) {
            ends.settled
        } else {
            ends.count
        };
        let command = Command::StopNode { node, settled_ends };
        self.propose(command).await.map(drop)
    }

    /// Returns the random id of the cluster. It changes with a recovery and with an import. `None` if
    /// the registry exists only in this process, or the node has not joined yet.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.client.as_ref()?.cluster_id()
    }

    /// Chooses the node for a new session: `preferred`, which received the client's request, unless
    /// another node has clearly less load. `pending_owners` are the owners of sessions that are
    /// being created and are not in the registry yet.
    ///
    /// # Errors
    /// [`PlacementError::AllFull`](placement::PlacementError::AllFull) only if all nodes are full.
    pub fn choose_node<'a>(
        &self,
        preferred: &NodeName,
        is_ready: impl Fn(&NodeId) -> bool,
        pending_owners: impl IntoIterator<Item = &'a NodeId>,
    ) -> Result<NodeId, placement::PlacementError> {
        let registry = self.inner.replica.read();
        let mut loads = placement::ClusterLoad::of(&registry, is_ready);
        pending_owners
            .into_iter()
            .for_each(|node| loads.add_pending_session(node));
        loads.place_new(Some(preferred))
    }

    /// Returns how many sessions a node owns.
    pub fn owned_count(&self, node: &NodeId) -> usize {
        self.inner.replica.read().owned_count(node)
    }

    /// Returns how many more new sessions all nodes together accept.
    pub fn free_session_count(&self) -> u64 {
        placement::ClusterLoad::of(&self.inner.replica.read(), |_| true).free_count()
    }

    /// Watches a session. The session does not have to exist yet.
    pub fn watch(&self, id: &ConsumerId) -> SessionWatch {
        self.inner.replica.watch(id)
    }

    /// Watches the nodes. Changes of sessions and queues do not notify it.
    pub fn watch_nodes(&self) -> RegistryWatch {
        self.inner.replica.watch_nodes()
    }

    pub fn watch_queues(&self) -> RegistryWatch {
        self.inner.replica.watch_queues()
    }

    /// Watches all sessions and nodes.
    pub fn watch_all(&self) -> RegistryWatch {
        self.inner.replica.watch_all()
    }
}

#[cfg(any(test, feature = "test-util"))]
impl RegistryHandle {
    /// Makes calls behave as if the majority were lost, or were back. For tests.
    pub fn set_quorum_for_tests(&self, has_quorum: bool) {
        self.set_error_for_tests((!has_quorum).then_some(Error::NoQuorum));
    }

    /// Makes proposals and linearizable reads return this error and do nothing. For tests.
    pub fn set_error_for_tests(&self, error: Option<Error>) {
        *self.inner.injected_error.lock() = error;
    }

    fn check_injected_error(&self) -> Result<(), Error> {
        self.inner.injected_error.lock().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::NodeState;
    use crate::registry::tests::{
        change_node, claim, create, delete, id, node, register, registration, remove,
    };

    fn registry_of_a() -> RegistryHandle {
        RegistryHandle::in_memory_with(registration(node("a"), None))
    }

    async fn registry_after(commands: impl IntoIterator<Item = Command>) -> RegistryHandle {
        let registry = registry_of_a();
        for command in commands {
            registry.propose(command).await.unwrap();
        }
        registry
    }

    fn ids(sessions: &[SessionView]) -> Vec<&str> {
        sessions.iter().map(|session| session.id.as_str()).collect()
    }

    #[tokio::test]
    async fn what_is_proposed_is_found() {
        let registry = registry_after([create("c", 1)]).await;
        let found = registry.lookup(&id("c"));
        assert_eq!(
            found.as_ref().map(|session| session.claim()),
            Some(claim("c", 1))
        );
        assert_eq!(registry.lookup_linearizable(&id("c")).await, Ok(found));
        assert_eq!(registry.lookup_linearizable(&id("d")).await, Ok(None));
    }

    #[tokio::test]
    async fn only_a_node_that_has_registered_owns_sessions() {
        let registry = RegistryHandle::new(Arc::new(Replica::new()), None);
        let refused = registry.propose(create("c", 1)).await;
        assert_eq!(refused, Ok(CommandOutcome::NodeNotAlive));
        assert_eq!(registry.nodes(), []);
        registry.propose(register("a", 1)).await.unwrap();
        let created = registry.propose(create("c", 1)).await;
        assert!(
            matches!(created, Ok(CommandOutcome::SessionChanged(_))),
            "{created:?}"
        );
    }

    #[tokio::test]
    async fn without_a_quorum_nothing_changes_but_the_copy_here_responds() {
        let registry = registry_after([create("c", 1)]).await;
        registry.set_quorum_for_tests(false);
        assert_eq!(registry.propose(delete(1)).await, Err(Error::NoQuorum));
        assert_eq!(
            registry.lookup_linearizable(&id("c")).await,
            Err(Error::NoQuorum)
        );
        assert!(
            registry
                .lookup(&id("c"))
                .is_some_and(|session| session.is_active())
        );
        registry.set_quorum_for_tests(true);
        assert!(registry.propose(delete(1)).await.is_ok());
    }

    #[tokio::test]
    async fn living_sessions_are_listed_page_by_page() {
        let registry = registry_after([
            create("a", 1),
            create("b", 2),
            create("c", 3),
            create("d", 4),
            delete(1),
        ])
        .await;
        assert_eq!(ids(&registry.list(None, None, 2)), ["a", "b"]);
        assert_eq!(ids(&registry.list(None, Some(&id("b")), 2)), ["d"]);
        let group = "g".parse().unwrap();
        assert_eq!(ids(&registry.list(Some(&group), None, 1)), ["a"]);
        let other = "h".parse().unwrap();
        assert!(registry.list(Some(&other), None, 1).is_empty());
        assert_eq!(ids(&registry.owned_by(&node("a"))), ["a", "b", "c", "d"]);
    }

    #[tokio::test]
    async fn a_watch_reports_every_session_with_its_id_and_no_others() {
        let registry = registry_of_a();
        let mut watch = registry.watch(&id("c"));
        assert_eq!(watch.current(), None);
        registry.propose(create("d", 9)).await.unwrap();
        assert!(!has_changed(&mut watch).await, "woken by another session");
        for (command, is_there) in [
            (create("c", 1), true),
            (delete(1), true),
            (remove(2), false),
        ] {
            registry.propose(command).await.unwrap();
            assert!(has_changed(&mut watch).await, "not woken");
            assert_eq!(watch.current().is_some(), is_there);
        }
    }

    /// Whether the watch reports a change at once.
    async fn has_changed(watch: &mut SessionWatch) -> bool {
        tokio::select! {
            biased;
            () = watch.changed() => true,
            () = std::future::ready(()) => false,
        }
    }

    #[tokio::test]
    async fn a_watch_that_comes_later_sees_what_is_there() {
        let registry = registry_after([create("c", 1)]).await;
        let first = registry.watch(&id("c"));
        let owner = node("a");
        let claims = BTreeMap::from([(id("c"), claim("c", 1).epoch)]);
        registry
            .propose(Command::Reopen { owner, claims })
            .await
            .unwrap();
        let mut second = registry.watch(&id("c"));
        drop(first);
        let seen = second.current().map(|session| session.claim());
        assert_eq!(seen, Some(claim("c", 2)));
        registry.propose(delete(2)).await.unwrap();
        assert!(
            second
                .current()
                .is_some_and(|session| session.is_deleting())
        );
    }

    #[tokio::test]
    async fn a_node_change_wakes_watches_of_its_sessions_and_of_the_registry() {
        let registry = registry_after([register("b", 1), create("c", 1)]).await;
        let mut of_a = registry.watch(&id("c"));
        let mut changes = registry.watch_all();
        let about_a = [
            change_node(node("a"), 0, NodeState::Draining),
            change_node(node("a"), 1, NodeState::Dead),
            register("a", 2),
        ];
        for command in about_a {
            let before = of_a.current();
            let applied = registry.propose(command.clone()).await;
            assert_eq!(applied, Ok(CommandOutcome::ClusterChanged), "{command:?}");
            assert!(has_changed(&mut of_a).await, "not woken by {command:?}");
            assert_eq!(of_a.current(), before);
            assert!(any_change(&mut changes).await, "not woken by {command:?}");
        }
        let about_b = [
            change_node(node("b"), 0, NodeState::Dead),
            Command::RemoveNode {
                node: node("b"),
                at: Timestamp::from_millis(2),
            },
        ];
        for command in about_b {
            registry.propose(command.clone()).await.unwrap();
            assert!(!has_changed(&mut of_a).await, "woken by {command:?}");
            assert!(any_change(&mut changes).await, "not woken by {command:?}");
        }
    }

    /// Whether the watch reports a change at once.
    async fn any_change(changes: &mut RegistryWatch) -> bool {
        tokio::select! {
            biased;
            () = changes.changed() => true,
            () = std::future::ready(()) => false,
        }
    }

    #[tokio::test]
    async fn any_change_wakes_watches_of_the_registry() {
        let registry = registry_of_a();
        let mut changes = registry.watch_all();
        registry.propose(create("c", 1)).await.unwrap();
        changes.changed().await;
        let nothing_new = registry.propose(create("c", 2)).await.unwrap();
        assert!(matches!(nothing_new, CommandOutcome::AlreadyExists(_)));
        assert!(!any_change(&mut changes).await);
    }
}
