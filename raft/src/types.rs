//! Defines the types with which the openraft library runs this Raft cluster.

use std::fmt;

use openraft::type_config::alias::{
    EntryOf, LeaderIdOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use serde::{Deserialize, Serialize};

use crate::store::StateMachine;
use crate::{Command, CommandOutcome, RaftId};

openraft::declare_raft_types!(
    /// The configuration of openraft for the registry.
    pub(crate) TypeConfig:
        D = CommandBatch,
        R = Vec<CommandOutcome>,
        NodeId = RaftId,
        Node = RaftMember,
);

/// One entry of the Raft log, with commands for the registry or a new membership.
pub(crate) type LogEntry = EntryOf<TypeConfig>;
/// A term and its leader.
pub(crate) type LeaderId = LeaderIdOf<TypeConfig>;
/// The id of a Raft log entry: its leader's term and its index.
pub(crate) type LogId = LogIdOf<TypeConfig>;
/// A Raft vote: the term, the candidate, and whether it is committed.
pub(crate) type Vote = VoteOf<TypeConfig>;
/// The voters and learners of the Raft cluster.
pub(crate) type Membership = openraft::Membership<RaftId, RaftMember>;
/// A Raft membership with the id of the log entry that set it.
pub(crate) type StoredMembership = StoredMembershipOf<TypeConfig>;
/// The last log entry and the membership of a Raft snapshot.
pub(crate) type SnapshotMeta = SnapshotMetaOf<TypeConfig>;
/// A Raft snapshot: its metadata, and the bytes of its file.
pub(crate) type Snapshot = SnapshotOf<TypeConfig, Vec<u8>>;
/// The state of this Raft member, as openraft reports it.
pub(crate) type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
/// The openraft instance that runs this Raft member.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The commands of one log entry, in the order in which they are applied.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CommandBatch(pub(crate) Vec<Command>);

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.0.len())
    }
}

/// The name and address of a member of the Raft cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMember {
    /// The name of its node, for display only. Members are identified by their [`RaftId`].
    pub name: String,
    /// The address that the [`Transport`](crate::Transport) connects to.
    pub address: String,
}
