//! Defines the commands that change the registry.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_types::{
    Claim, ConsumerId, CreationStamp, Epoch, GroupId, Handover, Incarnation, KnownTopics,
    NewSubscription, NodeId, PartitionMap, Partitions, PrincipalName, QueueName, QueueSpec, Right,
    SeekSeq, SessionSpec, StartOverride, Timestamp, TopicName,
};

use crate::{NodeAddress, RaftId};

/// A change of the registry that is proposed to Raft.
///
/// Append-only: a released variant keeps its meaning forever. A command contains all times that it
/// needs, so applying it reads no clock.
///
/// A command about an existing session takes effect only if the epoch in its claim is still the
/// session's epoch. A command about a node takes effect only on the node's current incarnation, and
/// one about a queue only on the revision on which it was decided. So a command that arrives late
/// or twice changes nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "few commands exist at a time")]
pub enum Command {
    Create(NewSession),
    /// Gives an owner a new epoch for each of its sessions, so that it can open them again.
    ///
    /// An epoch allows the owner to open one Kafka consumer. So the owner needs this command before
    /// it opens another one.
    Reopen {
        /// The owner. Sessions of other nodes are not changed.
        owner: NodeId,
        /// The sessions, each with the epoch that the owner knows. The map names each session only
        /// once: otherwise a command could open a session twice, or again when the command is
        /// repeated.
        claims: BTreeMap<ConsumerId, Epoch>,
    },
    /// Changes the start positions of a session's partitions.
    Seek {
        /// The session, with the epoch that the proposer knows.
        claim: Claim,
        /// The number of this seek. It is larger than the numbers of all earlier seeks.
        seq: SeekSeq,
        /// The new start positions. The overrides of other partitions are kept.
        start_overrides: PartitionMap<StartOverride>,
    },
    /// Assigns partitions manually to a session.
    Assign {
        /// The session, with the epoch that the proposer knows.
        claim: Claim,
        /// The partitions that the session reads from now on.
        partitions: Partitions,
        /// The number of this assignment. It is larger than the numbers of all earlier ones.
        revision: u32,
        /// The start positions of these partitions. All earlier overrides are removed.
        start_overrides: PartitionMap<StartOverride>,
    },
    /// Gives a session another specification, and a new epoch. If the topics change, its member must
    /// have left the group. A manually assigned session becomes a subscribed one.
    Resubscribe {
        /// The session, with the epoch that its owner knows.
        claim: Claim,
        /// The principal and the group stay as they are.
        subscription: NewSubscription,
        /// The positions of the session, of which those in the new topics are kept.
        handover: Option<Handover>,
    },
    /// Adds partition counts and ids of topics to those that a session knows.
    RecordTopics {
        /// The session, with the epoch that the proposer knows.
        claim: Claim,
        /// A partition count that is smaller than the recorded one is ignored.
        topics: KnownTopics,
    },
    /// Starts the deletion of a session. For clients, the session no longer exists, but its owner
    /// must still leave the consumer group. The new epoch allows the owner to open one Kafka
    /// consumer, with which it can take over a group member that cannot be reached, and leave the
    /// group.
    Delete {
        /// The session, with the epoch that the proposer knows.
        claim: Claim,
        /// When the deletion started.
        at: Timestamp,
        /// The rights that the session needs and that its principal has lost, if it ends for that
        /// reason; otherwise empty.
        lost_rights: Vec<Right>,
    },
    /// Removes a session that is being deleted. Its id can then be used again.
    Remove {
        /// The session, with the epoch that [`Delete`](Self::Delete) created.
        claim: Claim,
        /// When the session was removed.
        at: Timestamp,
    },
    /// Moves sessions to new owners. Each session gets a new epoch, which allows its owner to open
    /// one Kafka consumer.
    ///
    /// The new owner must [accept work](crate::Node::accepts_work). There is one exception: an owner
    /// may move a session to itself to store a handover, which the next owner then uses. A session
    /// that is being deleted is moved too: its new owner leaves the group.
    Move {
        /// The sessions and their new owners.
        moves: BTreeMap<ConsumerId, Move>,
    },
    /// Marks the handover of the previous owner as used. A handover is valid only for the first
    /// partition assignment of this epoch.
    ///
    /// The owner proposes this after its consumer has joined the group, and waits for it before it
    /// takes the partitions. So no later opening can mistake a used handover for an unused one.
    /// Like a linearizable read, the command also confirms that the claim is still valid.
    HandoverUsed {
        /// The session, with the epoch that its owner knows.
        claim: Claim,
    },
    /// Registers a process as a node. This ends the node's earlier incarnation, whose sessions then
    /// have no owner.
    RegisterNode(NodeRegistration),
    ChangeNode {
        node: NodeId,
        /// The node's revision (the number of its state changes) that the proposer knows.
        revision: u32,
        /// The new state. [`NodeState::Dead`] is final. With [`NodeState::Draining`], the node
        /// [is stopping](crate::Node::is_stopping).
        to: NodeState,
        /// When the state changed.
        at: Timestamp,
    },
    /// Removes a dead node from the registry.
    RemoveNode {
        node: NodeId,
        /// When the node was removed.
        at: Timestamp,
    },
    /// Activates a later version of commands and formats. Every node must support it.
    RaiseVersion {
        to: ProtocolVersion,
    },
    /// Starts a new generation of the cluster from the data of one node, after a majority was lost.
    /// Every ownership ends and every node is removed, so the claims of the former members are no
    /// longer valid.
    Recover {
        /// The new generation. It is larger than all earlier ones.
        generation: u32,
        /// When the cluster was recovered.
        at: Timestamp,
    },
    /// Creates a queue, or changes its configuration.
    PutQueue {
        name: QueueName,
        /// The revision of the queue with this name that the proposer knows.
        revision: QueueRevision,
        spec: Arc<QueueSpec>,
        /// The principal that has sent the request. It becomes the creator of a new queue.
        principal: Option<PrincipalName>,
    },
    /// Starts the deletion of a queue. For clients, it no longer exists, but its delivery log must
    /// still be deleted in Kafka.
    DeleteQueue {
        name: QueueName,
        /// The revision of the queue with this name that the proposer knows.
        revision: QueueRevision,
    },
    /// Removes a queue that is being deleted. Its name can then be used again.
    RemoveQueue {
        name: QueueName,
        /// The revision that [`DeleteQueue`](Self::DeleteQueue) created.
        revision: QueueRevision,
    },
    /// Excludes a node that does not reach Kafka while others do, or ends its exclusion.
    ExcludeNode {
        node: NodeId,
        /// The node's revision that the proposer knows.
        revision: u32,
        is_excluded: bool,
        /// When the exclusion began or ended.
        at: Timestamp,
    },
    /// Records that a node has stopped in order, so that its end does not count as abrupt.
    StopNode {
        node: NodeId,
        /// How many abrupt ends of nodes were so long ago that their commits can no longer arrive.
        /// The node's next process could not tell that without a wall clock.
        settled_ends: u64,
    },
    /// Gives a queue to a node that [accepts work](crate::Node::accepts_work).
    MoveQueue {
        name: QueueName,
        /// The placement that ends. If the queue has another one by now, nothing changes.
        replaces: PlacementNumber,
        to: NodeId,
        /// Whether rebalancing leaves the queue on that node.
        is_pinned: bool,
    },
    /// Gives a subscribed session other topics and options under the same epoch, because its Kafka
    /// consumer changes its subscription.
    ChangeTopics {
        /// The session, with the epoch that its owner knows.
        claim: Claim,
        /// The change is numbered like a seek, so that a late copy cannot undo a later change.
        seq: SeekSeq,
        subscription: NewSubscription,
    },
    /// Sets or lifts the limit on the responses with which the next sessions of a group begin.
    LimitResponses {
        /// A session of the group that is ending, with the epoch that its owner knows.
        claim: Claim,
        max_records: Option<NonZeroU32>,
        /// When the session began to end.
        at: Timestamp,
    },
    /// Drains a node that keeps running, and so [keeps its vote](crate::Node::keeps_vote). Changes
    /// nothing unless another node accepts work.
    #[serde(serialize_with = "sluice_types::Since::<2>::variant")]
    DrainNode(NodeDrain),
    /// Adds to the partitions in which a group is known to have had commits.
    RememberGroup {
        /// An active session of the group, with the epoch that its owner knows.
        #[serde(serialize_with = "sluice_types::Since::<2>::variant")]
        claim: Claim,
        partitions: Partitions,
        at: Timestamp,
    },
    /// Makes a group new again, because it was deleted. A group with active sessions is not changed.
    ForgetGroup {
        #[serde(serialize_with = "sluice_types::Since::<2>::variant")]
        group: GroupId,
    },
    /// Stands for a command that a later release adds.
    #[cfg(test)]
    #[serde(serialize_with = "sluice_types::Since::<2>::unit")]
    OfVersion2,
}

/// The drain of a node that keeps running.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeDrain {
    pub node: NodeId,
    /// The node's revision that the proposer knows.
    pub revision: u32,
    /// When the drain began.
    pub at: Timestamp,
}

/// A session that the registry should create.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewSession {
    pub id: ConsumerId,
    /// The value that distinguishes this session from earlier and later ones with the same id.
    pub creation_stamp: CreationStamp,
    /// The session's configuration, as the client requested it.
    pub spec: SessionSpec,
    /// The most active sessions that its principal can have, this one included. It is part of the
    /// command, because the nodes may have different access rules, but must all decide the same.
    pub session_limit: Option<u32>,
    /// The node that will run it.
    pub owner: NodeId,
    /// When the client requested it.
    pub created_at: Timestamp,
    /// Its topics as they are now.
    pub known_topics: KnownTopics,
    /// The [initial partition counts](crate::Session::initial_partition_counts) of the topics that have
    /// appeared or grown since its group began to read.
    pub group_partition_counts: BTreeMap<TopicName, i32>,
}

/// The move of one session to a new owner.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Move {
    /// The epoch of the ownership that ends.
    pub epoch: Epoch,
    /// The session's [`assignment_revision`](crate::Session::assignment_revision) when the move was
    /// planned. After another manual assignment, the move has no effect.
    pub assignment_revision: u32,
    pub to: NodeId,
    /// The positions that the old owner hands over in a planned move, otherwise `None`.
    pub handover: Option<Handover>,
}

/// A process that registers as a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeRegistration {
    pub id: NodeId,
    /// The incarnation that the registry has under this name, or `None` for a new node. If it is
    /// not the current one, the registration is refused: a late registration must not end a newer
    /// incarnation.
    pub replaces: Option<Incarnation>,
    /// The address of its internal port.
    pub address: NodeAddress,
    /// Its id as a Raft member. The id is stored on the node's volume: a new volume has a new id.
    pub raft_id: RaftId,
    /// The highest version of commands and formats that it supports.
    pub protocol_version: ProtocolVersion,
    /// The release that it runs, for display only.
    pub release: String,
    /// How many sessions it accepts.
    pub capacity: u32,
    /// Whether it begins as [excluded](crate::Node::is_excluded).
    pub is_excluded: bool,
    /// When it registered.
    pub at: Timestamp,
}

/// The number of changes of a queue. A later queue with the same name continues the count.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct QueueRevision(u64);

impl QueueRevision {
    pub fn get(self) -> u64 {
        self.0
    }

    /// Returns the revision that the queue has after its next change.
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The position of a queue's placement among those of all queues. A later one has a larger number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PlacementNumber(u64);

impl PlacementNumber {
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Whether a node can own sessions and accept more.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeState {
    /// It owns sessions and accepts more.
    Alive,
    /// It hands its sessions over and accepts no more.
    Draining,
    /// It was declared dead. This is final for its incarnation, even if its process still runs.
    Dead,
}

/// A version of the commands and formats that nodes exchange and store. The first version is 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ProtocolVersion(u32);

impl ProtocolVersion {
    /// The first protocol version, which every node supports.
    pub const FIRST: Self = Self(1);

    /// The highest version that this build supports.
    pub const LATEST: Self = Self(4);

    /// Creates the version of the protocol between nodes from its number. 0 is treated as 1.
    pub fn from_number(number: u32) -> Self {
        Self(number.max(1))
    }

    /// Returns the version of the protocol between nodes as a number.
    pub fn get(self) -> u32 {
        self.0
    }
}

impl Default for ProtocolVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
