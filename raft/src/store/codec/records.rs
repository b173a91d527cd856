//! Defines the types that a Raft member stores. Each converts to the type that it represents.
//!
//! openraft's own types are not stored, since openraft may change their fields.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use openraft::errors::NodeNotFound;
use serde::{Deserialize, Serialize};

use super::{BinaryFormat, FormatKind};
use crate::types::{
    CommandBatch, LeaderId, LogEntry, LogId, Membership, RaftMember, SnapshotMeta,
    StoredMembership, Vote,
};
use crate::{ClusterId, Command, RaftId, Registry};

/// The id of a Raft log entry in its encoded format.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EncodedLogId {
    term: u64,
    leader: u64,
    index: u64,
}

impl BinaryFormat for EncodedLogId {
    const KIND: FormatKind = FormatKind::LogId;
}

impl From<LogId> for EncodedLogId {
    fn from(id: LogId) -> Self {
        Self {
            term: id.leader_id.term,
            leader: id.leader_id.node_id.get(),
            index: id.index,
        }
    }
}

impl From<EncodedLogId> for LogId {
    fn from(id: EncodedLogId) -> Self {
        let leader_id = LeaderId {
            term: id.term,
            node_id: id.leader.into(),
        };
        Self::new(leader_id, id.index)
    }
}

/// A Raft vote in its encoded format: the term, the candidate, and whether it is committed.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EncodedVote {
    term: u64,
    candidate: u64,
    is_committed: bool,
}

impl BinaryFormat for EncodedVote {
    const KIND: FormatKind = FormatKind::Vote;
}

impl From<Vote> for EncodedVote {
    fn from(vote: Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            candidate: vote.leader_id.node_id.get(),
            is_committed: vote.committed,
        }
    }
}

impl From<EncodedVote> for Vote {
    fn from(vote: EncodedVote) -> Self {
        Self {
            leader_id: LeaderId {
                term: vote.term,
                node_id: vote.candidate.into(),
            },
            committed: vote.is_committed,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EncodedMember {
    name: String,
    address: String,
}

impl From<RaftMember> for EncodedMember {
    fn from(member: RaftMember) -> Self {
        Self {
            name: member.name,
            address: member.address,
        }
    }
}

impl From<EncodedMember> for RaftMember {
    fn from(member: EncodedMember) -> Self {
        Self {
            name: member.name,
            address: member.address,
        }
    }
}

/// The members of the Raft cluster. Bytes in which a voter has no address cannot be decoded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "MembershipFields", try_from = "MembershipFields")]
pub(crate) struct EncodedMembership(Membership);

/// The sets of voters, two of them during a change, and all addresses.
#[derive(Serialize, Deserialize)]
struct MembershipFields {
    voters: Vec<BTreeSet<u64>>,
    members: BTreeMap<u64, EncodedMember>,
}

impl From<EncodedMembership> for MembershipFields {
    fn from(EncodedMembership(membership): EncodedMembership) -> Self {
        let numbers = |set: &BTreeSet<RaftId>| set.iter().map(|id| id.get()).collect();
        let configs = membership.get_joint_config();
        let members = membership.nodes();
        Self {
            voters: configs.iter().map(numbers).collect(),
            members: members
                .map(|(id, member)| (id.get(), member.clone().into()))
                .collect(),
        }
    }
}

impl TryFrom<MembershipFields> for EncodedMembership {
    type Error = NodeNotFound<RaftId>;

    fn try_from(membership: MembershipFields) -> Result<Self, Self::Error> {
        let ids = |set: BTreeSet<u64>| set.into_iter().map(RaftId::from).collect();
        let members = membership.members.into_iter();
        let members: BTreeMap<RaftId, RaftMember> = members
            .map(|(id, member)| (id.into(), member.into()))
            .collect();
        let voters = membership.voters.into_iter().map(ids).collect();
        Membership::new(voters, members).map(Self)
    }
}

/// A Raft log entry in its encoded format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EncodedEntry {
    id: EncodedLogId,
    payload: EncodedPayload,
}

/// The content of a Raft log entry. Append-only.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum EncodedPayload {
    /// The first entry of a new leader.
    Blank,
    /// Changes of the registry, in this order.
    Commands(Vec<Command>),
    /// A change of the members.
    Membership(EncodedMembership),
}

impl BinaryFormat for EncodedEntry {
    const KIND: FormatKind = FormatKind::Entry;
}

impl From<LogEntry> for EncodedEntry {
    fn from(entry: LogEntry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => EncodedPayload::Blank,
            EntryPayload::Normal(batch) => EncodedPayload::Commands(batch.0),
            EntryPayload::Membership(membership) => {
                EncodedPayload::Membership(EncodedMembership(membership))
            }
        };
        let id = entry.log_id.into();
        Self { id, payload }
    }
}

impl From<EncodedEntry> for LogEntry {
    fn from(entry: EncodedEntry) -> Self {
        let payload = match entry.payload {
            EncodedPayload::Blank => EntryPayload::Blank,
            EncodedPayload::Commands(commands) => EntryPayload::Normal(CommandBatch(commands)),
            EncodedPayload::Membership(membership) => EntryPayload::Membership(membership.0),
        };
        let log_id = entry.id.into();
        Self { log_id, payload }
    }
}

/// The Raft member and the cluster that a volume belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct VolumeIdentity {
    pub(crate) raft_id: RaftId,
    /// `None` until the volume belongs to a cluster.
    pub(crate) cluster_id: Option<ClusterId>,
}

impl BinaryFormat for VolumeIdentity {
    const KIND: FormatKind = FormatKind::Identity;
}

/// The content of a Raft snapshot, except for the registry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EncodedSnapshotMeta {
    last_log_id: Option<EncodedLogId>,
    membership_log_id: Option<EncodedLogId>,
    membership: EncodedMembership,
}

impl From<&SnapshotMeta> for EncodedSnapshotMeta {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last_log_id: meta.last_log_id.map(Into::into),
            membership_log_id: meta.last_membership.log_id().map(Into::into),
            membership: EncodedMembership(meta.last_membership.membership().clone()),
        }
    }
}

impl From<EncodedSnapshotMeta> for SnapshotMeta {
    fn from(meta: EncodedSnapshotMeta) -> Self {
        let at = meta.membership_log_id.map(Into::into);
        Self {
            last_log_id: meta.last_log_id.map(Into::into),
            last_membership: StoredMembership::new(at, meta.membership.0),
        }
    }
}

/// A Raft snapshot: the state of the registry after a log entry.
///
/// The fields of [`Registry`] are part of the format.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EncodedSnapshot {
    pub(crate) meta: EncodedSnapshotMeta,
    pub(crate) registry: Registry,
}

impl BinaryFormat for EncodedSnapshot {
    const KIND: FormatKind = FormatKind::Snapshot;
}
