//! Stores the Raft log and the vote in a redb database.

use std::fmt::{Debug, Display};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable};
use tokio::sync::{mpsc, oneshot, watch};

use super::checksum::decode_stored;
use super::codec::records::{EncodedEntry, EncodedLogId, EncodedVote, VolumeIdentity};
use super::codec::{BinaryFormat, encode};
use super::failure::{FailureReporter, StoreFailure};
use super::snapshot::SnapshotCoverage;
use super::state_machine::next_index;
use super::volume::{VolumeError, VolumeLock};
use super::write_timer::WriteTimer;
use super::writer::{
    DeferredCommitId, LOG_TABLE, LogChange, LogWriter, METADATA_TABLE, MetadataKey, WriteJob,
};
use crate::types::{LogEntry, LogId, TypeConfig, Vote};

/// The maximum number of jobs that wait for the writer. openraft has only a few at a time.
const MAX_WAITING_JOBS: usize = 64;

/// When the entries of one message to a member have this size, in bytes, no more are added.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// The store of the Raft log, the vote and the identity of this member. Clones use the same log.
///
/// # Rules for correctness
/// - One thread does all writes, in the order in which they were requested; see [`super::writer`].
/// - Each method that writes returns after its data was synced.
/// - The log has no gaps, and starts after the last purged entry.
/// - The entries that it does not have are in the snapshot, even after a crash.
#[derive(Debug, Clone)]
pub(crate) struct LogStore {
    inner: Arc<LogStoreInner>,
    /// Whether no other task runs during a write, so that the speed of the disk changes nothing.
    pub(crate) blocks_runtime: bool,
    pub(crate) write_timer: Arc<WriteTimer>,
}

/// The fields are dropped in this order: when the channel closes, the writer has the last reference
/// to the database.
#[derive(Debug)]
struct LogStoreInner {
    db: Arc<Database>,
    committed: Arc<DeferredCommitId>,
    snapshot_coverage: watch::Receiver<SnapshotCoverage>,
    failure_reporter: FailureReporter,
    jobs: mpsc::Sender<WriteJob>,
}

impl LogStore {
    /// Opens the Raft log in this database, and starts the thread that writes it.
    pub(super) fn open(
        db: Database,
        snapshot_coverage: watch::Receiver<SnapshotCoverage>,
        failure_reporter: FailureReporter,
        volume_lock: Arc<VolumeLock>,
    ) -> Result<Self, VolumeError> {
        let (jobs, receiver) = mpsc::channel(MAX_WAITING_JOBS);
        let db = Arc::new(db);
        let committed = Arc::<DeferredCommitId>::default();
        let write_timer = Arc::<WriteTimer>::default();
        let writer = LogWriter {
            db: db.clone(),
            jobs: receiver,
            committed: committed.clone(),
            failure_reporter: failure_reporter.clone(),
            timer: write_timer.clone(),
            volume_lock,
        };
        writer.spawn().map_err(|error| VolumeError::Unreadable {
            item: "the log",
            reason: error.to_string(),
        })?;
        let inner = LogStoreInner {
            db,
            committed,
            snapshot_coverage,
            failure_reporter,
            jobs,
        };
        Ok(Self {
            inner: Arc::new(inner),
            blocks_runtime: false,
            write_timer,
        })
    }

    /// Returns the member and the cluster that the volume belongs to, or `None` for a new volume.
    ///
    /// # Errors
    /// If it cannot be read.
    pub(crate) fn identity(&self) -> Result<Option<VolumeIdentity>, StoreFailure> {
        self.read_metadata(MetadataKey::Identity)
    }

    /// Stores the member and the cluster that the volume belongs to.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) async fn set_identity(&self, identity: VolumeIdentity) -> Result<(), StoreFailure> {
        self.write_metadata(MetadataKey::Identity, &identity).await
    }

    async fn write_metadata<S: BinaryFormat>(
        &self,
        key: MetadataKey,
        value: &S,
    ) -> Result<(), StoreFailure> {
        let bytes = self.encode_value(value)?;
        self.write(LogChange::Set(key, bytes), None).await
    }

    async fn write(
        &self,
        change: LogChange,
        flushed: Option<IOFlushed<TypeConfig>>,
    ) -> Result<(), StoreFailure> {
        let (done, response) = oneshot::channel();
        let job = WriteJob {
            change,
            flushed,
            done,
        };
        let reason = "the thread that writes the log has ended";
        if self.inner.jobs.send(job).await.is_err() {
            return Err(self.inner.failure_reporter.report("write", &reason));
        }
        let response = if self.blocks_runtime {
            futures::executor::block_on(tokio::task::unconstrained(response))
        } else {
            response.await
        };
        response.unwrap_or_else(|_| Err(self.inner.failure_reporter.report("write", &reason)))
    }

    /// Waits until the snapshot contains the entries that are to be purged, or the store has
    /// failed.
    ///
    /// openraft purges the log as soon as it has requested the installation of a leader's snapshot.
    /// The installation does not wait for the purge, so this cannot block forever.
    async fn wait_for_snapshot(&self, up_to: LogId) {
        let mut snapshot_coverage = self.inner.snapshot_coverage.clone();
        let mut failure = self.inner.failure_reporter.subscribe();
        let covered = async {
            snapshot_coverage
                .wait_for(|coverage| coverage.covers(up_to))
                .await
                .is_ok()
        };
        let is_covered = tokio::select! {
            is_covered = covered => is_covered,
            _ = failure.wait_for_failure() => return,
        };
        if !is_covered {
            let reason = "the snapshot store was closed";
            self.inner
                .failure_reporter
                .report("purge of the log", &reason);
        }
    }

    fn read_metadata<S: BinaryFormat>(&self, key: MetadataKey) -> Result<Option<S>, StoreFailure> {
        let bytes = read_metadata_bytes(&self.inner.db, key)
            .map_err(|error| self.report_read_failure(&error))?;
        let value = bytes
            .map(|bytes| decode_stored(key as u64, &bytes))
            .transpose();
        value.map_err(|error| self.report_read_failure(&error))
    }

    fn log_table(&self) -> Result<ReadOnlyTable<u64, &'static [u8]>, redb::Error> {
        Ok(self.inner.db.begin_read()?.open_table(LOG_TABLE)?)
    }

    fn last_log_id(&self) -> Result<Option<LogId>, StoreFailure> {
        let last = || -> Result<Option<(u64, Vec<u8>)>, redb::Error> {
            let table = self.log_table()?;
            let last = table.last()?;
            Ok(last.map(|(index, bytes)| (index.value(), bytes.value().to_owned())))
        };
        let last = last().map_err(|error| self.report_read_failure(&error))?;
        let entry = last
            .map(|(index, bytes)| self.decode_entry(index, &bytes))
            .transpose()?;
        Ok(entry.map(|entry| entry.log_id))
    }

    /// Returns the existing entries of the range, at least the first one. Before each further
    /// entry, `is_enough` gets the number of bytes so far and returns whether to stop.
    fn read_entries(
        &self,
        range: impl RangeBounds<u64>,
        is_enough: impl Fn(usize) -> bool,
    ) -> Result<Vec<LogEntry>, StoreFailure> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        if is_empty_range(bounds) {
            return Ok(Vec::new());
        }
        let report = |error: redb::Error| self.report_read_failure(&error);
        let table = self.log_table().map_err(report)?;
        let mut length = 0;
        let mut entries = Vec::new();
        for item in table.range(bounds).map_err(|error| report(error.into()))? {
            if length > 0 && is_enough(length) {
                break;
            }
            let (index, bytes) = item.map_err(|error| report(error.into()))?;
            length += bytes.value().len();
            entries.push(self.decode_entry(index.value(), bytes.value())?);
        }
        Ok(entries)
    }

    fn decode_entry(&self, index: u64, bytes: &[u8]) -> Result<LogEntry, StoreFailure> {
        let entry = decode_stored::<EncodedEntry>(index, bytes);
        Ok(entry
            .map_err(|error| self.report_read_failure(&error))?
            .into())
    }

    fn encode_value<S: BinaryFormat>(&self, value: &S) -> Result<Vec<u8>, StoreFailure> {
        encode(value).map_err(|error| self.inner.failure_reporter.report("write", &error))
    }

    fn report_read_failure(&self, error: &dyn Display) -> StoreFailure {
        self.inner.failure_reporter.report("read of the log", error)
    }
}

/// Creates the tables that [`LogStore::open`] needs in a new database.
pub(super) fn create_tables(db: &Database) -> Result<(), redb::Error> {
    let transaction = db.begin_write()?;
    transaction.open_table(LOG_TABLE)?;
    transaction.open_table(METADATA_TABLE)?;
    transaction.commit()?;
    Ok(())
}

/// Returns the id of the last purged entry, or `None` if the log starts at the first entry.
pub(super) fn last_purged(db: &Database) -> Result<Option<LogId>, VolumeError> {
    let unreadable = |reason: String| VolumeError::Unreadable {
        item: "the log",
        reason,
    };
    let bytes = read_metadata_bytes(db, MetadataKey::Purged)
        .map_err(|error| unreadable(error.to_string()))?;
    let purged = bytes
        .map(|bytes| decode_stored::<EncodedLogId>(MetadataKey::Purged as u64, &bytes))
        .transpose();
    let purged = purged.map_err(|error| unreadable(error.to_string()))?;
    Ok(purged.map(LogId::from))
}

fn read_metadata_bytes(db: &Database, key: MetadataKey) -> Result<Option<Vec<u8>>, redb::Error> {
    let metadata = db.begin_read()?.open_table(METADATA_TABLE)?;
    let bytes = metadata.get(key as u8)?;
    Ok(bytes.map(|bytes| bytes.value().to_owned()))
}

/// Whether a range is empty. redb, like a `BTreeMap`, accepts no range that ends before it starts.
fn is_empty_range(bounds: (Bound<u64>, Bound<u64>)) -> bool {
    let start = match bounds.0 {
        Bound::Included(start) => start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    match bounds.1 {
        Bound::Included(end) => end < start,
        Bound::Excluded(end) => end <= start,
        Bound::Unbounded => false,
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<LogEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.read_entries(range, |_| false)?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote = self.read_metadata::<EncodedVote>(MetadataKey::Vote)?;
        Ok(vote.map(Vote::from))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        let mut entries = self.read_entries(start..end, |length| length >= MAX_MESSAGE_BYTES)?;
        // The first entries were purged in the meantime, so the rest does not follow what the
        // member has.
        if entries
            .first()
            .is_some_and(|first| first.log_id.index != start)
        {
            entries.clear();
        }
        Ok(entries)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let purged = self.read_metadata::<EncodedLogId>(MetadataKey::Purged)?;
        let last_purged_log_id = purged.map(LogId::from);
        let last_log_id = self.last_log_id()?.or(last_purged_log_id);
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = EncodedVote::from(*vote);
        Ok(self.write_metadata(MetadataKey::Vote, &vote).await?)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            self.inner.committed.set(committed.into());
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let last = self.last_log_id()?;
        let committed = match self.inner.committed.get() {
            Some(waiting) => Some(waiting),
            None => self.read_metadata::<EncodedLogId>(MetadataKey::Committed)?,
        };
        // This is never beyond the log. Entries and this id are written together, but the id may be
        // older than a purge.
        Ok(committed.map(LogId::from).filter(|id| Some(*id) <= last))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| {
            let index = entry.log_id.index;
            Ok((index, self.encode_value(&EncodedEntry::from(entry))?))
        });
        let entries = entries.collect::<Result<_, StoreFailure>>();
        let change = LogChange::Append(entries?);
        // openraft requires that the entries can be read when this returns, so it waits for the
        // write.
        Ok(self.write(change, Some(flushed)).await?)
    }

    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let change = LogChange::Truncate(next_index(last_kept));
        Ok(self.write(change, None).await?)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.wait_for_snapshot(log_id).await;
        let purged = self.encode_value(&EncodedLogId::from(log_id))?;
        let change = LogChange::Purge(log_id.index, purged);
        Ok(self.write(change, None).await?)
    }
}
