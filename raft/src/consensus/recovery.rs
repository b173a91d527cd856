//! Recovers a cluster from the volume of one member, after a majority was lost.
//!
//! ```text
//!   the snapshot and the whole log   committed or not: one volume cannot tell
//!     ──▶ Command::Recover           the claims of former members become invalid
//!     ──▶ new Raft and cluster ids   former members are refused
//!     ──▶ a snapshot one entry on, in which this member is the only voter
//!     ──▶ the log is purged
//! ```
//!
//! The new identity is written first. If the recovery is then interrupted, the former cluster
//! refuses the member, and the recovery can be repeated. With the old identity, the member could
//! return to the former cluster with different data, and nobody would notice.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use sluice_types::Timestamp;
use tokio::task;

use super::{ConsensusError, open_volume};
use crate::replica::Replica;
use crate::store::codec::records::VolumeIdentity;
use crate::store::{LogStore, SnapshotStore, StateMachine, StoreFailure, next_index, snapshot};
use crate::types::{LogId, Membership, RaftMember, SnapshotMeta, StoredMembership, Vote};
use crate::{ClusterId, Command, RaftId, Registry};

/// The cluster that a recovery or an import has created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredCluster {
    pub cluster_id: ClusterId,
    /// The Raft id of its only member.
    pub raft_id: RaftId,
    /// How many times the cluster has been recovered.
    pub generation: u32,
    pub session_count: usize,
}

/// Creates a cluster of one from the volume of a stopped member.
///
/// This is for a cluster that has lost the majority of its volumes for good. What only the other
/// volumes held is lost. If their members come back, they are refused.
///
/// # Errors
/// [`ConsensusError`]. The volume then still belongs to the former cluster, or is in no usable
/// cluster. In both cases the recovery can be repeated.
pub fn recover(
    data_dir: PathBuf,
    member: RaftMember,
    at: Timestamp,
) -> BoxFuture<'static, Result<RestoredCluster, ConsensusError>> {
    Box::pin(recover_volume(data_dir, member, at))
}

async fn recover_volume(
    data_dir: PathBuf,
    member: RaftMember,
    at: Timestamp,
) -> Result<RestoredCluster, ConsensusError> {
    let replica = Arc::new(Replica::new());
    let (volume, mut machine) = open_volume(data_dir, replica.clone()).await?;
    let stopped = |error: &dyn std::fmt::Display| ConsensusError::Stopped(error.to_string());

    let mut log = volume.log;
    let last = apply_whole_log(&mut log, &mut machine).await?;
    let last = last.ok_or_else(|| stopped(&"the volume holds no log and no snapshot"))?;

    let generation = replica.read().generation() + 1;
    replica.apply(Command::Recover { generation, at });
    let registry = replica.read().clone();
    let recovered = RestoredCluster {
        cluster_id: ClusterId::random(),
        raft_id: RaftId::random(),
        generation,
        session_count: registry.sessions_after(None).count(),
    };
    let begin = LogId::new(last.leader_id, last.index + 1);
    let meta = initial_snapshot_meta(begin, recovered.raft_id, member);
    write_identity(&log, &recovered).await?;
    write_vote(&mut log, begin, recovered.raft_id).await?;
    write_snapshot(&volume.snapshots, meta, registry).await?;
    log.purge(begin).await.map_err(|e| stopped(&e))?;
    drop((log, machine, volume.snapshots));
    volume.closed.wait().await;
    tracing::info!(cluster = %recovered.cluster_id, generation, "cluster recovered");
    Ok(recovered)
}

/// Applies the whole log, and returns the last entry, if the volume has any.
pub(super) async fn apply_whole_log(
    log: &mut LogStore,
    machine: &mut StateMachine,
) -> Result<Option<LogId>, ConsensusError> {
    let stopped = |error: io::Error| ConsensusError::Stopped(error.to_string());
    let (applied, _) = machine.applied_state().await.map_err(stopped)?;
    let entries = log.try_get_log_entries(next_index(applied)..).await;
    for entry in entries.map_err(stopped)? {
        machine.apply_entry(entry);
    }
    let (last, _) = machine.applied_state().await.map_err(stopped)?;
    Ok(last)
}

/// Returns the metadata of a snapshot up to `begin`, in a cluster with this member as the only
/// voter.
pub(super) fn initial_snapshot_meta(
    begin: LogId,
    raft_id: RaftId,
    member: RaftMember,
) -> SnapshotMeta {
    let membership = Membership::from(BTreeMap::from([(raft_id, member)]));
    SnapshotMeta {
        last_log_id: Some(begin),
        last_membership: StoredMembership::new(Some(begin), membership),
    }
}

/// Encodes the registry as a Raft snapshot, and stores it on the volume.
pub(super) async fn write_snapshot(
    snapshots: &SnapshotStore,
    meta: SnapshotMeta,
    registry: Registry,
) -> Result<(), ConsensusError> {
    let snapshots = snapshots.clone();
    let written = task::spawn_blocking(move || -> Result<(), ConsensusError> {
        let bytes = snapshot::to_bytes(&meta, registry);
        let bytes = bytes.map_err(|error| ConsensusError::Stopped(error.to_string()))?;
        Ok(snapshots.write(&meta, &bytes)?)
    });
    match written.await {
        Ok(kept) => kept,
        Err(error) => Err(ConsensusError::Stopped(error.to_string())),
    }
}

/// Stores the Raft id and the cluster id of a restored cluster on the volume.
pub(super) async fn write_identity(
    log: &LogStore,
    recovered: &RestoredCluster,
) -> Result<(), StoreFailure> {
    log.set_identity(VolumeIdentity {
        raft_id: recovered.raft_id,
        cluster_id: Some(recovered.cluster_id),
    })
    .await
}

/// Lets the only voter vote for itself, in a term after that of `begin`. With its own vote, it
/// starts an election at once.
pub(super) async fn write_vote(
    log: &mut LogStore,
    begin: LogId,
    raft_id: RaftId,
) -> Result<(), ConsensusError> {
    let vote = Vote::new(begin.leader_id.term + 1, raft_id);
    let saved = log.save_vote(&vote).await;
    saved.map_err(|error| ConsensusError::Stopped(error.to_string()))
}
