//! Writes the Raft log, on a thread of its own.
//!
//! ```text
//!   jobs ──▶ take all that wait ──▶ one redb transaction ──▶ sync ──▶ complete each, in order
//! ```
//!
//! Jobs that arrive during a sync are written together by the next one, so that they share its
//! cost. A job is completed only when its data is on the volume. After a failure, every job is
//! refused, so that nothing is written after a gap.

use std::sync::Arc;
use std::{io, thread};

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use redb::{Database, TableDefinition};
use tokio::sync::{mpsc, oneshot};

use super::checksum::with_checksum;
use super::codec::encode;
use super::codec::records::EncodedLogId;
use super::failure::{FailureReporter, StoreFailure};
use super::volume::VolumeLock;
use super::write_timer::WriteTimer;
use crate::types::TypeConfig;

/// The table for the Raft log entries, by index.
pub(super) const LOG_TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");

/// The table for the metadata of the Raft log, such as the vote, by [`MetadataKey`].
pub(super) const METADATA_TABLE: TableDefinition<'_, u8, &[u8]> = TableDefinition::new("metadata");

/// The maximum number of jobs that are written with one sync.
const MAX_BATCH_JOBS: usize = 128;

/// The keys of the metadata that is stored beside the Raft log. Append-only: the numbers are stored
/// on volumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum MetadataKey {
    /// The member and the cluster that the volume belongs to.
    Identity = 0,
    /// The last vote.
    Vote = 1,
    /// The id of the last entry that was purged.
    Purged = 2,
    /// The id of an entry that is known to be committed.
    Committed = 3,
}

/// A change of the Raft log or its metadata.
#[derive(Debug)]
pub(super) enum LogChange {
    /// Appends these encoded entries, each with its index.
    Append(Vec<(u64, Vec<u8>)>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to this index. The bytes are the new value of
    /// [`MetadataKey::Purged`].
    Purge(u64, Vec<u8>),
    Set(MetadataKey, Vec<u8>),
}

impl LogChange {
    fn description(&self) -> &'static str {
        match self {
            Self::Append(_) => "append to the log",
            Self::Truncate(_) => "truncation of the log",
            Self::Purge(..) => "purge of the log",
            Self::Set(..) => "write of the log's metadata",
        }
    }
}

/// A change of the Raft log, and the channels that report its result.
pub(super) struct WriteJob {
    pub(super) change: LogChange,
    pub(super) flushed: Option<IOFlushed<TypeConfig>>,
    pub(super) done: oneshot::Sender<Result<(), StoreFailure>>,
}

impl WriteJob {
    fn complete(self, result: Result<(), StoreFailure>) {
        if let Some(flushed) = self.flushed {
            flushed.io_completed(result.clone().map_err(io::Error::from));
        }
        // The receiver may have stopped waiting.
        let _ = self.done.send(result);
    }
}

/// The id of the last committed log entry, which is written with the next change. It saves
/// work after a restart, but nothing depends on it, so it is not worth a sync of its own.
#[derive(Debug, Default)]
pub(super) struct DeferredCommitId(Mutex<Option<EncodedLogId>>);

impl DeferredCommitId {
    /// Remembers the id of the last committed log entry, to be written with the next change.
    pub(super) fn set(&self, committed: EncodedLogId) {
        *self.0.lock() = Some(committed);
    }

    /// Returns the id of the committed log entry, if that id has not been written yet.
    pub(super) fn get(&self) -> Option<EncodedLogId> {
        *self.0.lock()
    }

    fn take(&self) -> Option<EncodedLogId> {
        self.0.lock().take()
    }
}

/// The state of the thread that writes the Raft log.
pub(super) struct LogWriter {
    pub(super) db: Arc<Database>,
    pub(super) jobs: mpsc::Receiver<WriteJob>,
    pub(super) committed: Arc<DeferredCommitId>,
    pub(super) failure_reporter: FailureReporter,
    pub(super) timer: Arc<WriteTimer>,
    /// The lock on the data directory. It is released last, after the database was closed.
    pub(super) volume_lock: Arc<VolumeLock>,
}

impl LogWriter {
    /// Starts the thread that writes the Raft log. It runs until all senders of jobs are dropped,
    /// and then closes the database.
    pub(super) fn spawn(self) -> io::Result<()> {
        let thread = thread::Builder::new().name("raft-log".to_owned());
        thread.spawn(move || self.run()).map(drop)
    }

    fn run(mut self) {
        let mut batch = Vec::new();
        while self.jobs.blocking_recv_many(&mut batch, MAX_BATCH_JOBS) > 0 {
            self.timer.begin();
            let result = self.write(&batch);
            self.timer.end();
            for job in batch.drain(..) {
                job.complete(result.clone());
            }
        }
        if self.failure_reporter.first_failure().is_none() {
            // If this fails, a restart has more work, nothing else.
            let _ = self.commit(&[]);
        }
        drop(self.db);
        drop(self.volume_lock);
    }

    fn write(&self, batch: &[WriteJob]) -> Result<(), StoreFailure> {
        if let Some(failed) = self.failure_reporter.first_failure() {
            return Err(failed);
        }
        self.commit(batch).map_err(|error| {
            let operation = batch.first().map_or("sync", |job| job.change.description());
            self.failure_reporter.report(operation, &error)
        })
    }

    fn commit(&self, batch: &[WriteJob]) -> Result<(), redb::Error> {
        // By default, a redb transaction is synced when it is committed.
        let mut transaction = self.db.begin_write()?;
        // Otherwise, redb would take a damaged last transaction for one that a crash has interrupted,
        // and silently return to the one before. Entries or a vote that were acknowledged would be lost.
        transaction.set_two_phase_commit(true);
        {
            let mut log = transaction.open_table(LOG_TABLE)?;
            let mut metadata = transaction.open_table(METADATA_TABLE)?;
            let mut set = |key: MetadataKey, bytes: &[u8]| {
                let stored = with_checksum(key as u64, bytes);
                metadata.insert(key as u8, stored.as_slice()).map(drop)
            };
            for job in batch {
                match &job.change {
                    LogChange::Append(entries) => {
                        for (index, bytes) in entries {
                            log.insert(index, with_checksum(*index, bytes).as_slice())?;
                        }
                    }
                    LogChange::Truncate(from) => log.retain_in(from.., |_, _| false)?,
                    LogChange::Purge(up_to, purged) => {
                        set(MetadataKey::Purged, purged)?;
                        log.retain_in(..=up_to, |_, _| false)?;
                    }
                    LogChange::Set(key, bytes) => set(*key, bytes)?,
                }
            }
            if let Some(Ok(bytes)) = self.committed.take().map(|id| encode(&id)) {
                set(MetadataKey::Committed, &bytes)?;
            }
        }
        transaction.commit()?;
        Ok(())
    }
}
