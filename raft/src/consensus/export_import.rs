//! Exports the sessions and queues from a member's volume, and imports them into a new cluster.
//!
//! ```text
//!   a stopped member's volume ──▶ export ──▶ ExportedRegistry ──▶ … ──▶ import ──▶ an empty volume
//! ```
//!
//! An import first writes where the log begins, then the identity of the member, and the snapshot
//! last. If it is interrupted, the volume is still empty, or is refused because its snapshot is
//! missing. A cluster never starts with only some of them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use openraft::storage::RaftLogStorage;

use super::recovery::{
    RestoredCluster, apply_whole_log, initial_snapshot_meta, write_identity, write_snapshot,
    write_vote,
};
use super::{ConsensusError, open_volume};
use crate::replica::Replica;
use crate::store::Volume;
use crate::types::{LeaderId, LogId, RaftMember};
use crate::{
    ClusterId, ExportedQueue, QueueStatus, RaftId, Registry, Session, SessionView, VolumeError,
};

/// The directory that many file systems create in a new volume.
const LOST_AND_FOUND: &str = "lost+found";

/// The sessions, the queues and the cluster of a member's volume.
#[derive(Debug, Clone, PartialEq)]
pub struct ExportedRegistry {
    /// The cluster that the member belongs to, if any.
    pub cluster_id: Option<ClusterId>,
    /// How many times that cluster has been recovered after it lost its majority.
    pub generation: u32,
    /// All sessions, sorted by id, including those that are being deleted.
    pub sessions: Vec<SessionView>,
    /// All queues with their configurations, sorted by name, except those that are being deleted.
    pub queues: Vec<ExportedQueue>,
}

/// Reads the sessions and queues from the volume of a stopped member. Does not change the volume.
///
/// The whole log counts, including entries that may not have been committed: one volume alone does
/// not show which entries were.
///
/// # Errors
/// [`ConsensusError`]: [`ConsensusError::NoRegistry`] if it is not the volume of a member.
pub fn export(data_dir: PathBuf) -> BoxFuture<'static, Result<ExportedRegistry, ConsensusError>> {
    Box::pin(read_volume(data_dir))
}

async fn read_volume(data_dir: PathBuf) -> Result<ExportedRegistry, ConsensusError> {
    // `open_volume` would create a volume here.
    if !Volume::exists(&data_dir) {
        return Err(ConsensusError::NoRegistry(data_dir));
    }
    let replica = Arc::new(Replica::new());
    let (volume, mut machine) = open_volume(data_dir.clone(), replica.clone()).await?;
    let mut log = volume.log;
    let last = apply_whole_log(&mut log, &mut machine).await?;
    let cluster_id = log.identity()?.and_then(|identity| identity.cluster_id);
    let exported = {
        let registry = replica.read();
        let active = registry
            .queues()
            .filter_map(|(name, entry)| match entry.status {
                QueueStatus::Active(spec) => Some(ExportedQueue {
                    name: name.clone(),
                    creator: entry.creator,
                    spec,
                }),
                QueueStatus::Deleting(_) | QueueStatus::Missing => None,
            });
        ExportedRegistry {
            cluster_id,
            generation: registry.generation(),
            queues: active.collect(),
            sessions: registry.sessions_after(None).cloned().collect(),
        }
    };
    drop((log, machine, volume.snapshots));
    volume.closed.wait().await;
    match last {
        Some(_) => Ok(exported),
        None => Err(ConsensusError::NoRegistry(data_dir)),
    }
}

/// Creates a new cluster with one member, these sessions and these queues, on an empty volume.
///
/// Each session gets the epoch after its old one, so that the claims of its former owners are
/// invalid.
///
/// # Errors
/// [`ConsensusError`]: [`ConsensusError::NotEmpty`] if the volume holds anything; it stays
/// unchanged. After any other error the volume must be emptied before it is used.
pub fn import(
    data_dir: PathBuf,
    member: RaftMember,
    sessions: Vec<Session>,
    queues: Vec<ExportedQueue>,
) -> BoxFuture<'static, Result<RestoredCluster, ConsensusError>> {
    Box::pin(write_volume(data_dir, member, sessions, queues))
}

async fn write_volume(
    data_dir: PathBuf,
    member: RaftMember,
    sessions: Vec<Session>,
    queues: Vec<ExportedQueue>,
) -> Result<RestoredCluster, ConsensusError> {
    if !is_empty_dir(&data_dir)? {
        return Err(ConsensusError::NotEmpty(data_dir));
    }
    let sessions = sessions
        .into_iter()
        .map(|session| (session.id.clone(), session))
        .collect::<BTreeMap<_, _>>();
    let registry = Registry::imported(sessions.into_values(), queues);
    let imported = RestoredCluster {
        cluster_id: ClusterId::random(),
        raft_id: RaftId::random(),
        generation: registry.generation(),
        session_count: registry.session_count(),
    };
    let (volume, machine) = open_volume(data_dir, Arc::new(Replica::new())).await?;
    let mut log = volume.log;
    let leader_id = LeaderId {
        term: 1,
        node_id: imported.raft_id,
    };
    let begin = LogId::new(leader_id, 1);
    let purged = log.purge(begin).await;
    purged.map_err(|error| ConsensusError::Stopped(error.to_string()))?;
    write_identity(&log, &imported).await?;
    write_vote(&mut log, begin, imported.raft_id).await?;
    let meta = initial_snapshot_meta(begin, imported.raft_id, member);
    write_snapshot(&volume.snapshots, meta, registry).await?;
    drop((log, machine, volume.snapshots));
    volume.closed.wait().await;
    Ok(imported)
}

/// Returns whether the directory is missing, or empty except for `lost+found`.
fn is_empty_dir(dir: &Path) -> Result<bool, VolumeError> {
    let unreadable = |source| VolumeError::Io {
        path: dir.to_owned(),
        source,
    };
    match fs::read_dir(dir) {
        Ok(mut content) => {
            let something = |entry: &io::Result<fs::DirEntry>| !matches!(entry, Ok(e) if e.file_name() == LOST_AND_FOUND);
            match content.find(something) {
                None => Ok(true),
                Some(Ok(_)) => Ok(false),
                Some(Err(error)) => Err(unreadable(error)),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(unreadable(error)),
    }
}
