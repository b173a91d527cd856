//! Stores the sessions, queues and nodes of the cluster, and applies commands to them. The same
//! commands lead to the same state on every node, since applying a command reads no clock and does
//! no I/O.
//!
//! ```text
//!            Create                 Delete                 Remove
//!   (free) ---------> Active e ---------------> Deleting -------> (free; the tombstone keeps the
//!                      |    ^                   e+1 |  ^           last epoch and the stamp)
//!                      +----+                       +--+
//!     Reopen, Move: e+1                             Move: +1
//!     Seek, Assign, ChangeTopics, RecordTopics, HandoverUsed: e stays
//!
//!         RegisterNode            ChangeNode             RemoveNode
//!   (free) ---------> Alive <---> Draining ---> Dead ---------------> (free; the incarnation is
//!               ^      |                         ^ |                   remembered for 10 minutes)
//!               |      +-------------------------+ |
//!               +----------------------------------+  by a new incarnation, from each state
//!
//!            PutQueue             DeleteQueue               RemoveQueue
//!   (free) -----------> Active ---------------> Deleting ----------------> (free)
//!                       |    ^  PutQueue, MoveQueue
//!                       +----+
//! ```

mod bounded_map;
mod former_sources;
mod former_subscriptions;
mod node;
mod nodes;
mod partition_counts;
pub mod placement;
mod queues;
mod remembered_groups;
mod response_limits;
mod session;
mod session_commands;
mod sessions;
mod tombstones;

use std::num::NonZeroU32;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_types::{
    Claim, ConsumerId, GroupId, NodeId, NodeName, PrincipalName, QueueName, Since, Timestamp,
};

use crate::{Command, NodeRegistration, NodeState, ProtocolVersion};
use bounded_map::BoundedMap;
pub use former_sources::FormerSource;
use former_sources::FormerSources;
pub use former_subscriptions::FormerSubscription;
use former_subscriptions::FormerSubscriptions;
pub use node::Node;
pub(crate) use nodes::AbruptEnds;
use nodes::{NodeOutcome, NodeTable};
pub use partition_counts::PartitionCounts;
pub use queues::{ExportedQueue, QueueEntry, QueuePlacement, QueueStatus};
use queues::{QueueOutcome, QueueTable};
pub use remembered_groups::RememberedGroup;
use remembered_groups::RememberedGroups;
use response_limits::ResponseLimits;
pub use session::{Session, SessionState, SessionView};
use sessions::SessionTable;
pub use tombstones::LostRights;
use tombstones::Tombstones;

/// The outcome of applying a command from the Raft log to the registry. Append-only, like
/// [`Command`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The session is as requested, because of this command or already before. Contains the session
    /// as it is now, or after [`Command::Remove`] as it was last.
    SessionChanged(SessionView),
    /// [`Command::Reopen`], [`Command::Move`]: the sessions that got a new epoch. The other
    /// sessions are unchanged.
    NewEpochs(Vec<SessionView>),
    /// [`Command::Create`]: there is a session with this id. If it has the creation stamp of the
    /// command, the command had already taken effect.
    AlreadyExists(SessionView),
    /// The claim is not valid, or the registry has a newer state than the command expects. Nothing
    /// changed.
    Stale,
    /// The command names a node whose incarnation has ended (as a new owner, as the current owner
    /// or in a registration), or gives work to a draining node. Nothing changed.
    NodeNotAlive,
    /// The nodes or the protocol version are as requested, because of this command or already
    /// before.
    ClusterChanged,
    /// The command needs a protocol version that not all nodes support. Or, for
    /// [`Command::RegisterNode`], the node does not support the active version. Nothing changed.
    UnsupportedVersion,
    /// [`Command::Create`]: the node has as many sessions as it accepts. Nothing changed.
    NodeFull,
    /// [`Command::Create`]: the principal has as many sessions as the command allows. Nothing
    /// changed.
    SessionLimitReached,
    /// The queue is as requested, because of this command or already before.
    QueueChanged(QueueEntry),
    /// [`Command::PutQueue`]: the cluster has as many queues as it can have, or the principal as
    /// many as its share. Nothing changed.
    QueueLimitReached,
    /// [`Command::ForgetGroup`]: the registry knows nothing of the group any more.
    #[serde(serialize_with = "sluice_types::Since::<2>::unit")]
    GroupForgotten,
}

impl From<NodeOutcome> for CommandOutcome {
    fn from(change: NodeOutcome) -> Self {
        match change {
            NodeOutcome::Changed => Self::ClusterChanged,
            NodeOutcome::Stale => Self::Stale,
            NodeOutcome::IncarnationEnded => Self::NodeNotAlive,
            NodeOutcome::UnsupportedVersion => Self::UnsupportedVersion,
        }
    }
}

impl From<QueueOutcome> for CommandOutcome {
    fn from(change: QueueOutcome) -> Self {
        match change {
            QueueOutcome::Changed(entry) => Self::QueueChanged(entry),
            QueueOutcome::Stale => Self::Stale,
            QueueOutcome::LimitReached => Self::QueueLimitReached,
        }
    }
}

/// All sessions, queues and nodes of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Registry {
    sessions: SessionTable,
    tombstones: Tombstones,
    nodes: NodeTable,
    generation: u32,
    queues: QueueTable,
    response_limits: ResponseLimits,
    former_subscriptions: FormerSubscriptions,
    #[serde(default, with = "Since::<2>")]
    remembered_groups: RememberedGroups,
    #[serde(default, with = "Since::<3>")]
    former_sources: FormerSources,
    #[serde(default, with = "Since::<4>")]
    deleted_queues: BoundedMap<QueueName, ()>,
    /// Apart from `former_subscriptions`, which decide where `latest` starts and must not be pushed out.
    #[serde(default, with = "Since::<4>")]
    last_patterns: BoundedMap<GroupId, String>,
}

impl Registry {
    /// Creates the registry of a new cluster from the sessions and queues of another cluster. It
    /// has no nodes, so no session has an owner, and the claims of earlier owners are no longer
    /// valid.
    pub(crate) fn imported(
        sessions: impl IntoIterator<Item = Session>,
        queues: impl IntoIterator<Item = ExportedQueue>,
    ) -> Self {
        let mut registry = Self::default();
        registry.nodes.count_abrupt_end();
        for mut session in sessions {
            session.end_ownership();
            registry.sessions.insert(Arc::new(session));
        }
        for queue in queues {
            registry.queues.insert(queue);
        }
        registry
    }

    /// Applies a command to the registry, unless the command is outdated.
    pub fn apply(&mut self, command: Command) -> CommandOutcome {
        let outcome = self.dispatch(command);
        if matches!(outcome, CommandOutcome::ClusterChanged) {
            self.queues.assign_owners(&self.nodes);
        }
        outcome
    }

    fn dispatch(&mut self, command: Command) -> CommandOutcome {
        match command {
            Command::Create(new_session) => self.create(new_session),
            Command::Reopen { owner, claims } => self.reopen(&owner, claims),
            Command::Seek {
                claim,
                seq,
                start_overrides: points,
            } => self.change_session(&claim, |session| session.seek(seq, points)),
            Command::Assign {
                claim,
                partitions,
                revision,
                start_overrides: points,
            } => self.assign(&claim, |session| {
                session.assign(partitions, revision, points)
            }),
            Command::Resubscribe {
                claim,
                subscription,
                handover,
            } => self.assign(&claim, |session| {
                session.resubscribe(subscription, handover)
            }),
            Command::ChangeTopics {
                claim,
                seq,
                subscription,
            } => {
                self.change_subscription(&claim, |session| session.change_topics(seq, subscription))
            }
            Command::LimitResponses {
                claim,
                max_records,
                at,
            } => self.limit_responses(&claim, max_records, at),
            Command::RememberGroup {
                claim,
                partitions,
                at,
            } => self.remember_group(&claim, partitions, at),
            Command::ForgetGroup { group } => self.forget_group(&group),
            Command::RecordTopics { claim, topics } => {
                self.change_session(&claim, |session| session.record_topics(topics))
            }
            Command::Delete {
                claim,
                at,
                lost_rights,
            } => self.delete(&claim, at, lost_rights),
            Command::Remove { claim, at } => self.remove(&claim, at),
            Command::Move { moves } => self.move_sessions(moves),
            Command::HandoverUsed { claim } => self.change_session(&claim, Session::use_handover),
            Command::RegisterNode(registration) => self.register_node(registration),
            Command::ChangeNode {
                node,
                revision,
                to,
                at,
            } => {
                let change = |node: &mut Node| node.change_state(revision, to, at);
                self.nodes.change(&node, change).into()
            }
            Command::ExcludeNode {
                node,
                revision,
                is_excluded,
                at,
            } => {
                let change = |node: &mut Node| node.set_excluded(revision, is_excluded, at);
                self.nodes.change(&node, change).into()
            }
            Command::DrainNode(drain) => self.nodes.drain(&drain).into(),
            Command::StopNode { node, settled_ends } => self.nodes.stop(&node, settled_ends).into(),
            Command::RemoveNode { node, at } => self.nodes.remove(&node, at).into(),
            Command::RaiseVersion { to } => self.nodes.raise_version(to).into(),
            Command::Recover { generation, at } => self.recover(generation, at),
            Command::PutQueue {
                name,
                revision,
                spec,
                principal,
            } => self.change_queue(&name, |queues, nodes| {
                queues.put(name.clone(), revision, spec, principal, nodes)
            }),
            Command::MoveQueue { to, .. } if !self.accepts_work(&to) => {
                CommandOutcome::NodeNotAlive
            }
            Command::MoveQueue {
                name,
                replaces,
                to,
                is_pinned,
            } => self
                .queues
                .move_to(&name, replaces, to.name, is_pinned)
                .into(),
            Command::DeleteQueue { name, revision } => {
                self.change_queue(&name, |queues, _| queues.delete(name.clone(), revision))
            }
            Command::RemoveQueue { name, revision } => self.queues.remove(&name, revision).into(),
            #[cfg(test)]
            Command::OfVersion2 => CommandOutcome::ClusterChanged,
        }
    }

    /// Changes or deletes a queue, and remembers its deletion and the topics that it no longer reads.
    fn change_queue(
        &mut self,
        name: &QueueName,
        change: impl FnOnce(&mut QueueTable, &NodeTable) -> QueueOutcome,
    ) -> CommandOutcome {
        let before = self.queues.get(name);
        let outcome = change(&mut self.queues, &self.nodes);
        // A node of an earlier protocol version could not read them in a snapshot.
        if let QueueStatus::Active(old) = &before.status
            && self.active_version().get() >= 3
        {
            let after = self.queues.get(name);
            let new = match &after.status {
                QueueStatus::Active(new) => Some(new.as_ref()),
                QueueStatus::Deleting(_) | QueueStatus::Missing => None,
            };
            let creator = before.creator.as_ref();
            self.former_sources.note_change(creator, old, new);
        }
        if let QueueOutcome::Changed(after) = &outcome
            && self.active_version().get() >= 4
        {
            if matches!(after.status, QueueStatus::Deleting(_)) {
                let creator = after.creator.clone();
                self.deleted_queues.insert(name.clone(), (), creator);
            } else {
                self.deleted_queues.remove(name);
            }
        }
        outcome.into()
    }

    /// Returns whether a node with another name accepts work.
    pub(crate) fn has_other_worker(&self, name: &NodeName) -> bool {
        self.nodes.has_other_worker(name)
    }

    fn register_node(&mut self, registration: NodeRegistration) -> CommandOutcome {
        let at = registration.at;
        let is_repeated = self.nodes.state(&registration.id) != NodeState::Dead;
        let outcome = self.nodes.register(registration);
        if outcome == NodeOutcome::Changed && !is_repeated {
            self.queues.note_registration(&self.nodes, at);
        }
        outcome.into()
    }

    fn recover(&mut self, generation: u32, at: Timestamp) -> CommandOutcome {
        if generation <= self.generation {
            return if generation == self.generation {
                CommandOutcome::ClusterChanged
            } else {
                CommandOutcome::Stale
            };
        }
        self.generation = generation;
        self.nodes.clear(at);
        let claims: Vec<Claim> = self.sessions.after(None).map(|s| s.claim()).collect();
        for claim in claims {
            self.sessions.change(&claim, Session::end_ownership);
        }
        CommandOutcome::ClusterChanged
    }

    /// Returns the session with this id, even if it is being deleted.
    pub fn session(&self, id: &ConsumerId) -> Option<&SessionView> {
        self.sessions.get(id)
    }

    /// Returns the sessions after the id `after`, sorted by id.
    pub fn sessions_after(&self, after: Option<&ConsumerId>) -> impl Iterator<Item = &SessionView> {
        self.sessions.after(after)
    }

    /// Returns the sessions of a node, sorted by id, including those being deleted. The cost
    /// depends only on how many sessions the node owns.
    pub fn owned_by(&self, owner: &NodeId) -> impl Iterator<Item = &SessionView> {
        self.sessions.owned_by(owner)
    }

    /// Returns how many sessions a node owns, including those being deleted.
    pub fn owned_count(&self, owner: &NodeId) -> usize {
        self.sessions.owned_count(owner)
    }

    pub fn active_count(&self, principal: &PrincipalName) -> u32 {
        self.sessions.active_count(principal)
    }

    /// Returns the lost rights that ended the last session with this id, if that was less than 10
    /// minutes before `now`.
    pub fn lost_rights(&self, id: &ConsumerId, now: Timestamp) -> Option<&LostRights> {
        self.tombstones.lost_rights(id, now)
    }

    /// Returns the most records in the first response of a new session of this group, if an earlier
    /// session has left a limit.
    pub fn response_limit(&self, group: &GroupId, now: Timestamp) -> Option<NonZeroU32> {
        self.response_limits.get(group, now)
    }

    /// Returns the selectors by which sessions of this group have waited for topics, until they ended
    /// or changed their subscription. Each is kept for seven days after its session has ended.
    pub fn former_subscriptions(
        &self,
        group: &GroupId,
        now: Timestamp,
    ) -> Vec<Arc<FormerSubscription>> {
        self.former_subscriptions.of_group(group, now)
    }

    /// Returns the pattern that a session of this group has given up last, whatever its reset policy
    /// was, unless a session that named its topics has ended since.
    pub fn last_pattern(&self, group: &GroupId) -> Option<&str> {
        self.last_patterns.get(group).map(String::as_str)
    }

    /// Returns where a group has had commits, unless it was deleted or had to make room for others.
    pub fn remembered_group(&self, group: &GroupId) -> Option<&RememberedGroup> {
        self.remembered_groups.get(group)
    }

    /// Returns how many sessions there are, including those being deleted.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// Returns all nodes that own sessions, including those that have ended.
    pub fn owners(&self) -> impl Iterator<Item = &NodeId> {
        self.sessions.owners()
    }

    /// Returns the owners that have ended: dead, removed, or replaced by a new incarnation.
    pub fn dead_owners(&self) -> impl Iterator<Item = &NodeId> {
        self.owners()
            .filter(|owner| self.nodes.state(owner) == NodeState::Dead)
    }

    pub(crate) fn abrupt_ends(&self) -> AbruptEnds {
        self.nodes.abrupt_ends()
    }

    /// Returns the entry for a queue name, even if no such queue exists.
    pub fn queue(&self, name: &QueueName) -> QueueEntry {
        self.queues.get(name)
    }

    /// Returns whether a queue was deleted and has not been created again, unless its name had to make
    /// room for others.
    pub fn is_queue_deleted(&self, name: &QueueName) -> bool {
        self.deleted_queues.get(name).is_some()
    }

    /// Returns all queues, sorted by name, including those being deleted.
    pub fn queues(&self) -> impl Iterator<Item = (&QueueName, QueueEntry)> {
        self.queues.iter()
    }

    /// Returns the topics that queues have read before they were changed or deleted.
    pub fn former_sources(&self) -> impl Iterator<Item = &FormerSource> {
        self.former_sources.iter()
    }

    /// Returns the owner of a queue; `None` if there is no such queue, or no node can run it.
    pub fn queue_owner(&self, name: &QueueName) -> Option<&Node> {
        self.queues.owner(name, &self.nodes)
    }

    /// Returns the queues of a node, sorted by name. This reads every queue.
    pub(crate) fn queues_on(
        &self,
        node: &NodeName,
    ) -> impl Iterator<Item = (&QueueName, &QueuePlacement)> {
        self.queues.placed_on(node)
    }

    /// Returns whether a further queue can be created, by this principal if there is one.
    pub fn has_capacity_for_queue(&self, creator: Option<&PrincipalName>) -> bool {
        self.queues.has_capacity(creator)
    }

    /// Returns the latest incarnation of the node with this name.
    pub fn node(&self, name: &NodeName) -> Option<&Node> {
        self.nodes.get(name)
    }

    /// Returns all nodes, sorted by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter()
    }

    /// Returns the state of an incarnation. One that is not in the registry is dead.
    pub fn node_state(&self, node: &NodeId) -> NodeState {
        self.nodes.state(node)
    }

    /// Returns whether this incarnation of a node [accepts work](Node::accepts_work).
    pub fn accepts_work(&self, id: &NodeId) -> bool {
        let node = self.node(&id.name);
        node.is_some_and(|node| node.id == *id && node.accepts_work())
    }

    /// Returns how often the cluster was recovered after the loss of a majority.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// Returns the version of commands and formats that the cluster uses.
    pub fn active_version(&self) -> ProtocolVersion {
        self.nodes.active_version()
    }

    /// Returns whether a node is registered that does not support this version, even a dead one. Unlike
    /// a lower [active version](Self::active_version), that never applies to a cluster of new nodes.
    pub fn has_node_before(&self, version: ProtocolVersion) -> bool {
        let common = self.nodes.common_version();
        common.is_some_and(|common| common < version)
    }

    /// Returns the version to which [`Command::RaiseVersion`] can raise the active one: the highest
    /// that every node supports. `None` if that is not later than the active version.
    pub fn next_version(&self) -> Option<ProtocolVersion> {
        self.nodes
            .common_version()
            .filter(|common| *common > self.nodes.active_version())
    }
}

#[cfg(test)]
pub(crate) mod tests;
