//! Runs this process's Raft member, which replicates the session registry.
//!
//! ```text
//!    RegistryHandle                       Transport        another member's request
//!    propose, lookup_linearizable              ▲                   │
//!           │                                  │ net               │
//!           ▼                                  │                   ▼
//!   RegistryClient ── not the leader ─────▶ RaftClient        RaftServer
//!           │ the leader                                           │
//!           ▼                                                      │
//!   LeaderHandle  ◀────────────────────────────────────────────────┘
//!           │ read_index.rs: a majority confirms the leader, then
//!           │ proposal_queue.rs: all queued proposals go into one log entry
//!           ▼
//!        openraft ──▶ store ──▶ Replica ──▶ lookup, watch, changes, list
//! ```
//!
//! A cluster of one works in the same way, without other members.
//!
//! `leader_contact.rs` records when the leader was last heard, so that an election can start early
//! if the leader is certainly gone.
//!
//! `membership_loop.rs` checks the membership at intervals. A member that is in no cluster follows
//! `bootstrap.rs`, the leader follows `membership.rs`. Both are pure.

mod bootstrap;
mod duplicate_volume;
mod export_import;
mod leader_contact;
mod leader_handle;
mod membership;
mod membership_loop;
mod options;
mod proposal_queue;
mod read_index;
mod recovery;
mod registry_client;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use tokio::sync::Mutex;
use tokio::task;
use tokio::time::{Instant, sleep};

pub use export_import::{ExportedRegistry, export, import};
pub(crate) use leader_contact::{LastLeaderContact, LeaderStatus};
pub(crate) use leader_handle::{LeaderHandle, not_leader_response};
pub use options::{ConsensusTiming, Options};
pub(crate) use proposal_queue::ProposalResult;
pub(crate) use read_index::ReadIndex;
pub use recovery::{RestoredCluster, recover};
pub(crate) use registry_client::RegistryClient;

use crate::metrics::Counters;
use crate::net::RaftClient;
use crate::replica::Replica;
use crate::store::{CloseSignal, RaftIdentity, StateMachine, Volume, WriteTimer, release_file};
use crate::types::{Raft, RaftMember};
use crate::{DiskSpace, FailureWatch, RaftId, StoreFailure, VolumeError};

/// How long a starting member waits for a volume that is locked. After a forced delete of a pod, its
/// process can outlive the start of its successor by a few seconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(15);
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The reason why a Raft member cannot start, or a cluster cannot be formed.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// The volume cannot be opened.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The volume cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreFailure),
    /// The timeouts and intervals do not fit together.
    #[error("the timeouts and intervals do not fit together: {0}")]
    InvalidTiming(String),
    /// Raft cannot start, or has stopped.
    #[error("the consensus is not running: {0}")]
    Stopped(String),
    #[error("this member is already in a cluster")]
    AlreadyInCluster,
    /// The directory is not the volume of a member, or its member was never in a cluster.
    #[error("{} holds no registry", .0.display())]
    NoRegistry(PathBuf),
    /// The directory must be empty, but is not.
    #[error("{} is not empty", .0.display())]
    NotEmpty(PathBuf),
    /// The volume is a copy of one that is in use: the member would vote twice.
    #[error(
        "this volume is a copy of the volume of the running node at {0}: give this node an empty volume"
    )]
    DuplicateVolume(String),
    #[error("a metric cannot be created")]
    Metrics(#[from] prometheus::Error),
}

/// The state of the Raft cluster, as far as this member knows. It may be outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsensusStatus {
    pub raft_id: RaftId,
    /// The leader, if one is known.
    pub leader: Option<RaftId>,
    /// Whether this member considers itself the leader.
    pub is_leader: bool,
    pub term: u64,
    /// How many log entries this member has applied.
    pub applied: u64,
    /// The index of the last log entry in this member's snapshot, if it has one.
    pub snapshot_index: Option<u64>,
    /// All members: voters and learners.
    pub members: BTreeMap<RaftId, RaftMember>,
    /// The members that vote.
    pub voters: Vec<RaftId>,
}

/// The Raft member of this process.
pub struct Consensus {
    raft: Raft,
    pub(crate) identity: Arc<RaftIdentity>,
    pub(crate) leader_handle: LeaderHandle,
    pub(crate) raft_client: RaftClient,
    pub(crate) registry_client: RegistryClient,
    pub(crate) last_leader_contact: Arc<LastLeaderContact>,
    /// How long the leader must be silent before this member may start an early election.
    early_election_timeout: Duration,
    has_former_volume: AtomicBool,
    pub(crate) cluster_name: String,
    pub(crate) max_snapshot_bytes: u64,
    pub(crate) timing: ConsensusTiming,
    pub(crate) replica: Arc<Replica>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) data_dir: PathBuf,
    pub(crate) write_timer: Arc<WriteTimer>,
    pub(crate) member: RaftMember,
    volume_failure: FailureWatch,
    volume_closed: Mutex<Option<CloseSignal>>,
}

impl Consensus {
    /// Opens the volume, and starts the Raft member. With a used volume, it continues in its
    /// cluster. With a new one, it is in no cluster until it [forms](Self::bootstrap) one or is
    /// added to one.
    ///
    /// Must be called within a tokio runtime, on which the member then runs.
    ///
    /// # Errors
    /// [`ConsensusError`]; nothing runs then.
    pub fn start(options: Options) -> BoxFuture<'static, Result<Self, ConsensusError>> {
        Box::pin(Self::open(options))
    }

    async fn open(options: Options) -> Result<Self, ConsensusError> {
        let config = options.timing.openraft_config(options.ordinal)?;
        let counters = Arc::new(Counters::new()?);
        let replica = Arc::new(Replica::new());
        let data_dir = options.data_dir;
        let (mut volume, mut machine) = open_when_unlocked(&data_dir, &replica).await?;
        release_file::write(&data_dir)?;
        volume.log.blocks_runtime = options.timing.is_deterministic;
        volume.snapshots.expect_leader_snapshots();
        let identity = Arc::new(RaftIdentity::load_or_create(volume.log.clone()).await?);
        let raft_client = RaftClient::new(options.transport, identity.clone());
        let raft_id = identity.raft_id();
        let mut log = volume.log;
        let write_timer = log.write_timer.clone();
        let member = &options.member;
        let name = &options.cluster_name;
        duplicate_volume::check(&raft_client, raft_id, member, name, &mut log, &mut machine)
            .await?;
        let raft = Raft::new(raft_id, Arc::new(config), raft_client.clone(), log, machine).await;
        let raft = raft.map_err(|error| match volume.failure.first_failure() {
            Some(failure) => ConsensusError::Store(failure),
            None => ConsensusError::Stopped(error.to_string()),
        })?;
        let cluster = identity.cluster_id().map(|cluster| cluster.to_string());
        tracing::info!(%raft_id, cluster, "consensus started");
        let leader_handle = LeaderHandle::new(raft.clone(), &options.timing);
        let registry_client = RegistryClient::new(
            leader_handle.clone(),
            raft_client.clone(),
            replica.clone(),
            &options.timing,
            counters.clone(),
        );
        Ok(Self {
            raft,
            registry_client,
            last_leader_contact: Arc::default(),
            early_election_timeout: options.timing.early_election_timeout(options.ordinal),
            has_former_volume: false.into(),
            identity,
            leader_handle,
            raft_client,
            cluster_name: options.cluster_name,
            max_snapshot_bytes: options.max_snapshot_bytes,
            timing: options.timing,
            replica,
            counters,
            data_dir,
            write_timer,
            member: options.member,
            volume_failure: volume.failure,
            volume_closed: Mutex::new(Some(volume.closed)),
        })
    }

    pub fn raft_id(&self) -> RaftId {
        self.identity.raft_id()
    }

    /// Returns a watch that reports when this Raft member's volume has failed. Then this process
    /// must end.
    pub fn volume_failure(&self) -> FailureWatch {
        self.volume_failure.clone()
    }

    /// Returns the free space of the volume that holds the Raft log. This reads from the disk: do
    /// not call it for each request.
    ///
    /// # Errors
    /// The error of the operating system.
    pub async fn disk_space(&self) -> io::Result<DiskSpace> {
        let dir = self.data_dir.clone();
        let looked = task::spawn_blocking(move || DiskSpace::of(&dir)).await;
        looked.unwrap_or_else(|error| Err(io::Error::other(error)))
    }

    /// Returns whether this member has joined or formed a cluster.
    ///
    /// # Errors
    /// If Raft has stopped.
    pub async fn is_in_cluster(&self) -> Result<bool, ConsensusError> {
        let formed = self.raft.is_initialized().await;
        formed.map_err(|error| ConsensusError::Stopped(error.to_string()))
    }

    /// Forms a cluster of this member and `others`, all of them with new volumes. Only one of them
    /// may do this, otherwise there are several clusters.
    ///
    /// # Errors
    /// [`ConsensusError::AlreadyInCluster`] if this member is already in a cluster; nothing has
    /// changed then.
    pub async fn bootstrap(
        &self,
        others: BTreeMap<RaftId, RaftMember>,
    ) -> Result<(), ConsensusError> {
        if self.is_in_cluster().await? {
            return Err(ConsensusError::AlreadyInCluster);
        }
        let cluster = self.identity.create_cluster().await?;
        let mut members = others;
        members.insert(self.raft_id(), self.member.clone());
        tracing::info!(%cluster, members = members.len(), "forming a cluster");
        match self.raft.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(ConsensusError::AlreadyInCluster)
            }
            Err(error) => Err(ConsensusError::Stopped(error.to_string())),
        }
    }

    /// Returns the state of the Raft cluster, as far as this member knows.
    pub fn status(&self) -> ConsensusStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let members = membership.nodes();
        ConsensusStatus {
            raft_id: metrics.id,
            leader: metrics.current_leader,
            is_leader: metrics.state.is_leader(),
            term: metrics.current_term,
            applied: self.replica.applied(),
            snapshot_index: metrics.snapshot.map(|id| id.index),
            members: members.map(|(id, member)| (*id, member.clone())).collect(),
            voters: membership.voter_ids().collect(),
        }
    }

    /// Returns the index of the last entry in this member's log, or 0 if there is none.
    pub(crate) fn last_log_index(&self) -> u64 {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().last_log_index.unwrap_or(0)
    }

    /// Counts new leaders and new snapshots until Raft has stopped. Never returns.
    pub(crate) async fn count_raft_events(&self) {
        let mut metrics = self.raft.metrics();
        let mut leader = None;
        let mut snapshot = metrics.borrow_watched().snapshot;
        loop {
            {
                let now = metrics.borrow_and_update();
                let current = now.current_leader.map(|id| (now.current_term, id));
                if current.is_some() && current != leader {
                    leader = current;
                    self.counters.metrics.leader_changes.inc();
                }
                if now.snapshot > snapshot {
                    snapshot = now.snapshot;
                    self.counters.metrics.snapshots.inc();
                }
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Stops the Raft member, and waits until it does not use the volume any more. The other
    /// members are not notified. A second call does nothing.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Err(error) = self.raft.try_shutdown().await {
                tracing::warn!(%error, "the consensus did not shut down cleanly");
            }
            self.identity.release_volume().await;
            if let Some(closed) = self.volume_closed.lock().await.take() {
                closed.wait().await;
            }
        })
    }
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.status().fmt(f)
    }
}

async fn open_when_unlocked(
    dir: &Path,
    replica: &Arc<Replica>,
) -> Result<(Volume, StateMachine), ConsensusError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match open_volume(dir.to_owned(), replica.clone()).await {
            Err(ConsensusError::Volume(VolumeError::Locked(_))) if Instant::now() < deadline => {
                tracing::info!(path = %dir.display(), "waiting for another process to release the volume");
            }
            opened => return opened,
        }
        sleep(LOCK_RETRY_DELAY).await;
    }
}

/// Opens the volume on a thread that may block.
async fn open_volume(
    dir: PathBuf,
    replica: Arc<Replica>,
) -> Result<(Volume, StateMachine), ConsensusError> {
    let opened = task::spawn_blocking(move || -> Result<_, ConsensusError> {
        let volume = Volume::open(&dir)?;
        let machine = StateMachine::restore(replica, volume.snapshots.clone())?;
        Ok((volume, machine))
    });
    match opened.await {
        Ok(opened) => opened,
        Err(error) => Err(ConsensusError::Stopped(error.to_string())),
    }
}
