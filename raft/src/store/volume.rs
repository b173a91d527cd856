//! Opens and locks the data directory of a member.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::backends::FileBackend;
use redb::{Builder, Database};
use tokio::sync::oneshot;

use super::descriptors::open_with_retry;
use super::log::{LogStore, create_tables, last_purged};
use super::release_file::THIS_RELEASE;
use super::{FailureReporter, FailureWatch, SnapshotStore, layout};

const LOCK_FILE: &str = "lock";
pub(super) const LOG_FILE: &str = "log.redb";
const TEMP_LOG_FILE: &str = "log.redb.new";

/// The size of redb's cache, in bytes. The log is short, and is written more often than read.
const CACHE_BYTES: usize = 16 << 20;

/// The reason why a Raft member cannot use a volume.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// A file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        source: io::Error,
    },
    /// Another process uses the directory. Two members with the same identity would break the
    /// guarantees of Raft.
    #[error("{}: another process uses this data directory", .0.display())]
    Locked(PathBuf),
    /// The log cannot be opened.
    #[error("{}: {source}", path.display())]
    Log {
        path: PathBuf,
        /// The error of redb, the database that holds the log.
        source: Box<redb::Error>,
    },
    /// The log is not what was written. If the directory is emptied, the node can join again as a
    /// new member.
    #[error("{}: the log is damaged ({reason}); empty the data directory of this node alone, so that it joins the others as a new member", path.display())]
    LogDamaged {
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A later release has written what this one cannot read.
    #[error("{}: {writer} wrote this volume, and Sluice {THIS_RELEASE} cannot read it; keep the volume, and start that release again: a rollback is possible only while cluster.max_protocol_version holds the cluster at the earlier version", dir.display())]
    LaterRelease { dir: PathBuf, writer: String },
    /// The volume is intact, but its layout is not that of any release.
    #[error("{}: {writer} wrote this volume, in a layout that Sluice {THIS_RELEASE} cannot read; keep the volume: either start that program again, or stop all nodes, run `sluice registry export` with that program, and run `sluice registry import` with this one on a new volume", dir.display())]
    OtherLayout { dir: PathBuf, writer: String },
    /// A part of the log cannot be read.
    #[error("{item} cannot be read: {reason}")]
    Unreadable {
        /// The name of the part that cannot be read.
        item: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The snapshot is corrupt or missing, and the log does not start at the first entry. The data
    /// of the volume is lost. If the directory is emptied, the node can join again as a new member.
    #[error("{}: {reason}, and the log does not start at the first entry; empty the data directory to join as a new member", path.display())]
    SnapshotLost {
        /// The snapshot file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

impl VolumeError {
    /// Returns a function that turns an I/O error at `path` into an error of the volume.
    pub(super) fn io(path: &Path) -> impl Fn(io::Error) -> Self + '_ {
        |source| Self::Io {
            path: path.to_owned(),
            source,
        }
    }

    fn log<E: Into<redb::Error>>(path: &Path) -> impl Fn(E) -> Self + '_ {
        |source| Self::Log {
            path: path.to_owned(),
            source: Box::new(source.into()),
        }
    }
}

/// The lock on a Raft member's data directory, against other processes. The last part of the store
/// that is dropped unlocks it.
#[derive(Debug)]
pub(crate) struct VolumeLock {
    _lock: Option<File>,
    _closed: oneshot::Sender<()>,
}

/// The signal that a Raft member's volume is closed, so that it can be opened again.
#[derive(Debug)]
pub(crate) struct CloseSignal(oneshot::Receiver<()>);

impl CloseSignal {
    /// Waits until no part of the Raft store uses the data directory.
    pub(crate) async fn wait(self) {
        // Nothing is ever sent. The sender is dropped with the lock.
        let _ = self.0.await;
    }
}

impl VolumeLock {
    /// Takes over the locked file of a volume, and returns the lock with the signal of its release.
    pub(super) fn new(lock: Option<File>) -> (Arc<Self>, CloseSignal) {
        let (sender, receiver) = oneshot::channel();
        let volume_lock = Self {
            _lock: lock,
            _closed: sender,
        };
        (Arc::new(volume_lock), CloseSignal(receiver))
    }
}

/// The open data directory of a Raft member.
#[derive(Debug)]
pub(crate) struct Volume {
    /// The Raft log, which also stores the Raft id and the cluster id.
    pub(crate) log: LogStore,
    pub(crate) snapshots: SnapshotStore,
    /// The handle that reports that the volume has failed.
    pub(crate) failure: FailureWatch,
    pub(crate) closed: CloseSignal,
}

impl Volume {
    /// Returns whether the directory contains a Raft log, however much is in it.
    pub(crate) fn exists(dir: &Path) -> bool {
        dir.join(LOG_FILE).exists()
    }

    /// Opens the data directory of a Raft member. Creates it, and the files in it, if they do not
    /// exist.
    ///
    /// Blocks the thread while redb verifies the log, and repairs it after a crash.
    ///
    /// # Errors
    /// [`VolumeError`]. The directory is then unchanged.
    pub(crate) fn open(dir: &Path) -> Result<Self, VolumeError> {
        fs::create_dir_all(dir).map_err(VolumeError::io(dir))?;
        let (volume_lock, closed) = VolumeLock::new(Some(lock(dir)?));
        let failure_reporter = FailureReporter::new();
        let failure = failure_reporter.subscribe();
        layout::check(dir)?;
        let database = open_database(dir)?;
        let snapshots = SnapshotStore::open(
            dir,
            last_purged(&database)?,
            failure_reporter.clone(),
            volume_lock.clone(),
        )?;
        let log = LogStore::open(
            database,
            snapshots.coverage(),
            failure_reporter,
            volume_lock,
        )?;
        Ok(Self {
            log,
            snapshots,
            failure,
            closed,
        })
    }
}

fn lock(dir: &Path) -> Result<File, VolumeError> {
    let path = dir.join(LOCK_FILE);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(VolumeError::io(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(VolumeError::Locked(dir.to_owned())),
        Err(TryLockError::Error(source)) => Err(VolumeError::Io { path, source }),
    }
}

fn open_database(dir: &Path) -> Result<Database, VolumeError> {
    let path = dir.join(LOG_FILE);
    if !path.exists() {
        // Created under another name: after a crash, redb would refuse a file that is not complete.
        let new = dir.join(TEMP_LOG_FILE);
        if new.exists() {
            fs::remove_file(&new).map_err(VolumeError::io(&new))?;
        }
        let database = open_file(&new)?;
        create_tables(&database).map_err(VolumeError::log(&new))?;
        drop(database);
        fs::rename(&new, &path).map_err(VolumeError::io(&path))?;
        sync_dir(dir).map_err(VolumeError::io(dir))?;
    }
    open_file(&path)
}

fn open_file(path: &Path) -> Result<Database, VolumeError> {
    let file = File::options()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .open(path)
        .map_err(VolumeError::io(path))?;
    let backend = FileBackend::new(file);
    let opened = database_builder().create_with_backend(backend);
    opened.map_err(VolumeError::log(path))
}

/// Returns the settings of redb for the log.
pub(super) fn database_builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    // By default, redb verifies its checksums only after a crash.
    builder.set_check_integrity_on_open(true);
    builder
}

/// Syncs the data directory, so that a new log or snapshot file survives a crash.
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    open_with_retry(|| File::open(dir))?.sync_all()
}
