//! Defines the type parameters of openraft.

use std::io::Cursor;

use serde::{Deserialize, Serialize};

use crate::{Command, CommandOutcome, RaftId};

openraft::declare_raft_types!(
    /// The configuration of openraft for the registry.
    pub(crate) TypeConfig:
        D = Vec<Command>,
        R = Vec<CommandOutcome>,
        NodeId = RaftId,
        Node = RaftMember,
);

pub(crate) type LogEntry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<RaftId>;
pub(crate) type Vote = openraft::Vote<RaftId>;
pub(crate) type Membership = openraft::Membership<RaftId, RaftMember>;
pub(crate) type StoredMembership = openraft::StoredMembership<RaftId, RaftMember>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<RaftId, RaftMember>;
pub(crate) type StorageError = openraft::StorageError<RaftId>;
pub(crate) type Raft = openraft::Raft<TypeConfig>;

/// A member of the Raft cluster: its name and address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftMember {
    /// The name of its node, for display only. Members are identified by their [`RaftId`].
    pub name: String,
    /// The address that the [`Transport`](crate::Transport) connects to.
    pub address: String,
}
