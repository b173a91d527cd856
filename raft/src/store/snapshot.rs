//! Stores the snapshot: the registry as it was after a log entry, in one file.
//!
//! ```text
//!   +----------+-------------+------------------------------+
//!   | "SLSNAP" | crc32 (LE)  | version, kind, value         |    DIR/snapshot, and what members
//!   +----------+-------------+------------------------------+    send each other
//!      6 bytes     4 bytes     covered by the crc32
//! ```
//!
//! A new snapshot is written to a temporary file, synced and renamed, and then the directory is
//! synced. So a crash leaves either the old or the new snapshot. If a snapshot is corrupt anyway,
//! its checksum shows this, and it is not used.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::codec::records::EncodedSnapshot;
use super::codec::{CodecError, decode_unlimited, encode_unlimited};
use super::descriptors::open_with_retry;
use super::failure::{FailureReporter, StoreFailure};
use super::volume::{VolumeError, VolumeLock, sync_dir};
use crate::Registry;
use crate::types::{LogId, SnapshotMeta};

pub(super) const FILE_NAME: &str = "snapshot";
const TEMP_FILE_NAME: &str = "snapshot.new";
const MAGIC: &[u8; 6] = b"SLSNAP";
const HEADER_BYTES: usize = MAGIC.len() + size_of::<u32>();

/// The reason why bytes are not a valid snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CorruptSnapshot {
    /// The bytes do not start like a snapshot.
    #[error("not a snapshot")]
    WrongMagic,
    /// The checksum does not match: the bytes are not those that were written.
    #[error("the snapshot is corrupt: its checksum does not match")]
    ChecksumMismatch,
    /// The checksum matches, but the content cannot be decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

pub(crate) fn to_bytes(meta: &SnapshotMeta, registry: Registry) -> Result<Vec<u8>, CodecError> {
    let meta = meta.into();
    let body = encode_unlimited(&EncodedSnapshot { meta, registry })?;
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend(MAGIC);
    bytes.extend(crc32fast::hash(&body).to_le_bytes());
    bytes.extend(body);
    Ok(bytes)
}

/// Decodes a snapshot.
///
/// # Errors
/// If the bytes are not exactly what [`to_bytes`] returns.
pub(crate) fn from_bytes(bytes: &[u8]) -> Result<(SnapshotMeta, Registry), CorruptSnapshot> {
    let snapshot = decode_unlimited::<EncodedSnapshot>(checked_body(bytes)?)?;
    Ok((snapshot.meta.into(), snapshot.registry))
}

/// Verifies the checksum and returns the content.
fn checked_body(bytes: &[u8]) -> Result<&[u8], CorruptSnapshot> {
    let rest = bytes
        .strip_prefix(MAGIC)
        .ok_or(CorruptSnapshot::WrongMagic)?;
    let (sum, body) = rest
        .split_first_chunk()
        .ok_or(CorruptSnapshot::WrongMagic)?;
    if crc32fast::hash(body) == u32::from_le_bytes(*sum) {
        Ok(body)
    } else {
        Err(CorruptSnapshot::ChecksumMismatch)
    }
}

/// Up to which log entry the snapshot goes. The log must have all entries after it.
#[derive(Debug, Default)]
pub(super) struct SnapshotCoverage {
    last_log_id: Option<LogId>,
    /// Whether a leader can send a snapshot. It cannot during an import, which purges first.
    expects_leader_snapshots: bool,
}

impl SnapshotCoverage {
    /// Returns whether the Raft log no longer needs the entries up to `up_to`. Only a snapshot from
    /// a leader must be waited for: one that this member creates is written before openraft learns
    /// of it.
    pub(super) fn covers(&self, up_to: LogId) -> bool {
        !self.expects_leader_snapshots || self.last_log_id >= Some(up_to)
    }
}

/// The store of the Raft snapshot of this member. Clones use the same one.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotStore {
    inner: Arc<SnapshotStoreInner>,
}

#[derive(Debug)]
struct SnapshotStoreInner {
    dir: PathBuf,
    /// The metadata of the snapshot in the file. The lock is held while the file changes.
    current: Mutex<Option<SnapshotMeta>>,
    coverage: watch::Sender<SnapshotCoverage>,
    failure_reporter: FailureReporter,
    _volume_lock: Arc<VolumeLock>,
}

impl SnapshotStore {
    /// Opens the snapshot of a directory. `purged` is the last entry that the log no longer has.
    ///
    /// # Errors
    /// [`VolumeError::SnapshotLost`] if entries are neither in the log nor in the snapshot.
    pub(super) fn open(
        dir: &Path,
        purged: Option<LogId>,
        failure_reporter: FailureReporter,
        volume_lock: Arc<VolumeLock>,
    ) -> Result<Self, VolumeError> {
        let path = dir.join(FILE_NAME);
        let current = match read_file(&path).map_err(VolumeError::io(&path))? {
            Some(bytes) => from_bytes(&bytes).map(|(meta, _)| Some(meta)),
            None => Ok(None),
        };
        let reason = match &current {
            Ok(meta) if meta.as_ref().and_then(|meta| meta.last_log_id) >= purged => None,
            Ok(Some(_)) => Some("the snapshot is older than the purged entries".to_owned()),
            Ok(None) => Some("there is no snapshot".to_owned()),
            Err(error) => Some(error.to_string()),
        };
        if let Some(reason) = reason {
            if purged.is_some() {
                return Err(VolumeError::SnapshotLost { path, reason });
            }
            tracing::warn!(path = %path.display(), reason, "snapshot ignored, the log is complete");
        }
        let current = current.unwrap_or_default();
        let coverage = SnapshotCoverage {
            last_log_id: current.as_ref().and_then(|meta| meta.last_log_id),
            expects_leader_snapshots: false,
        };
        let inner = SnapshotStoreInner {
            dir: dir.to_owned(),
            current: Mutex::new(current),
            coverage: watch::Sender::new(coverage),
            failure_reporter,
            _volume_lock: volume_lock,
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Returns the current snapshot with its bytes, if there is one. Blocks the thread.
    ///
    /// # Errors
    /// If the file cannot be read, or is not what was written.
    pub(super) fn read(&self) -> Result<Option<(SnapshotMeta, Vec<u8>)>, StoreFailure> {
        let current = self.inner.current.lock();
        let Some(meta) = current.clone() else {
            return Ok(None);
        };
        let report = |error: &dyn std::fmt::Display| {
            let operation = "read of the snapshot";
            self.inner.failure_reporter.report(operation, error)
        };
        let bytes = read_file(&self.inner.dir.join(FILE_NAME)).map_err(|error| report(&error))?;
        let bytes = bytes.ok_or_else(|| report(&"the file is missing"))?;
        // Only the bytes that were written may be sent to others or restored.
        checked_body(&bytes).map_err(|error| report(&error))?;
        Ok(Some((meta, bytes)))
    }

    /// Stores a snapshot, unless there is a later one. Blocks the thread.
    ///
    /// # Errors
    /// If it cannot be written. Then there is either the old or the new snapshot.
    pub(crate) fn write(&self, meta: &SnapshotMeta, bytes: &[u8]) -> Result<(), StoreFailure> {
        let mut current = self.inner.current.lock();
        if current
            .as_ref()
            .is_some_and(|current| current.last_log_id >= meta.last_log_id)
        {
            return Ok(());
        }
        let written = replace_file(&self.inner.dir, bytes);
        written.map_err(|error| {
            let operation = "write of the snapshot";
            self.inner.failure_reporter.report(operation, &error)
        })?;
        *current = Some(meta.clone());
        let coverage = &self.inner.coverage;
        coverage.send_modify(|coverage| coverage.last_log_id = meta.last_log_id);
        Ok(())
    }

    /// Makes each purge of the log wait for its snapshot. openraft purges the log before a leader's
    /// snapshot is written.
    pub(crate) fn expect_leader_snapshots(&self) {
        self.inner
            .coverage
            .send_modify(|coverage| coverage.expects_leader_snapshots = true);
    }

    /// Returns a watch of how far the snapshot on the volume goes.
    pub(super) fn coverage(&self) -> watch::Receiver<SnapshotCoverage> {
        self.inner.coverage.subscribe()
    }

    pub(super) fn failure_reporter(&self) -> &FailureReporter {
        &self.inner.failure_reporter
    }
}

pub(super) fn read_file(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match open_with_retry(|| fs::read(path)) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn replace_file(dir: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = dir.join(TEMP_FILE_NAME);
    let mut file = open_with_retry(|| File::create(&new))?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(new, dir.join(FILE_NAME))?;
    sync_dir(dir)
}
