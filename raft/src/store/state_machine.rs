//! Implements the Raft state machine, which applies the commands of the log to the replica.
//!
//! Its state is in memory. A restart restores it from the snapshot and the log entries after that.

use std::io;
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::task;

use super::failure::StoreFailure;
use super::snapshot::{CorruptSnapshot, SnapshotStore, from_bytes, to_bytes};
use crate::replica::Replica;
use crate::types::{LogEntry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::{CommandOutcome, Registry};

/// The state machine that applies log entries to the replica of this member, and creates and
/// installs snapshots.
#[derive(Debug)]
pub(crate) struct StateMachine {
    replica: Arc<Replica>,
    snapshots: SnapshotStore,
    last_applied: Option<LogId>,
    membership: StoredMembership,
}

impl StateMachine {
    /// Restores the replica from the snapshot, if there is one. Blocks the thread.
    ///
    /// # Errors
    /// If the snapshot cannot be read.
    pub(crate) fn restore(
        replica: Arc<Replica>,
        snapshots: SnapshotStore,
    ) -> Result<Self, StoreFailure> {
        let found = snapshots.read()?;
        let mut state_machine = Self {
            replica,
            snapshots,
            last_applied: None,
            membership: StoredMembership::default(),
        };
        if let Some((meta, bytes)) = found {
            let restored = from_bytes(&bytes);
            let (_, registry) =
                restored.map_err(|error| state_machine.report_corrupt("restoration", &error))?;
            state_machine.install(&meta, registry);
        }
        Ok(state_machine)
    }

    fn install(&mut self, meta: &SnapshotMeta, registry: Registry) {
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.replica.replace(registry);
        self.notify_applied();
    }

    /// Notifies those who wait until an entry is applied.
    fn notify_applied(&self) {
        self.replica.set_applied(next_index(self.last_applied));
    }

    /// Applies the next entry of the log, and returns the outcome of each of its commands.
    pub(crate) fn apply_entry(&mut self, entry: LogEntry) -> Vec<CommandOutcome> {
        let outcomes = match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Normal(batch) => {
                let commands = batch.0.into_iter();
                commands
                    .map(|command| self.replica.apply(command))
                    .collect()
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Vec::new()
            }
        };
        self.last_applied = Some(entry.log_id);
        self.notify_applied();
        outcomes
    }

    fn report_corrupt(&self, operation: &'static str, error: &CorruptSnapshot) -> StoreFailure {
        self.snapshots.failure_reporter().report(operation, error)
    }
}

/// Returns the index after a log entry.
pub(crate) fn next_index(last: Option<LogId>) -> u64 {
    last.map_or(0, |id| id.index + 1)
}

/// Runs a blocking task on a thread that may block.
async fn run_blocking<T: Send + 'static>(
    snapshots: &SnapshotStore,
    operation: &'static str,
    task: impl FnOnce() -> Result<T, StoreFailure> + Send + 'static,
) -> Result<T, StoreFailure> {
    let result = task::spawn_blocking(task).await;
    result.unwrap_or_else(|error| Err(snapshots.failure_reporter().report(operation, &error)))
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = RegistrySnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcomes = self.apply_entry(entry);
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> RegistrySnapshotBuilder {
        RegistrySnapshotBuilder {
            // Cheap: the sessions are shared.
            registry: self.replica.read().clone(),
            snapshots: self.snapshots.clone(),
            meta: SnapshotMeta {
                last_log_id: self.last_applied,
                last_membership: self.membership.clone(),
            },
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, bytes: Vec<u8>) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        let kept = meta.clone();
        let operation = "installation of a snapshot";
        let installed = run_blocking(&self.snapshots, operation, move || {
            let read = from_bytes(&bytes);
            let (_, registry) =
                read.map_err(|error| snapshots.failure_reporter().report(operation, &error))?;
            snapshots.write(&kept, &bytes)?;
            Ok(registry)
        });
        let registry = installed.await?;
        let up_to = meta.last_log_id.map(|last| last.index);
        tracing::info!(up_to, "installed a snapshot from the leader");
        self.install(meta, registry);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshots = self.snapshots.clone();
        let operation = "read of the snapshot";
        let found = run_blocking(&self.snapshots, operation, move || snapshots.read()).await?;
        Ok(found.map(|(meta, bytes)| Snapshot {
            meta,
            snapshot: bytes,
        }))
    }
}

/// A builder of a snapshot of the registry as it was when the builder was created.
#[derive(Debug)]
pub(crate) struct RegistrySnapshotBuilder {
    registry: Registry,
    snapshots: SnapshotStore,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for RegistrySnapshotBuilder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshots = self.snapshots.clone();
        let meta = self.meta.clone();
        let registry = std::mem::take(&mut self.registry);
        let operation = "write of the snapshot";
        let built = run_blocking(&self.snapshots, operation, move || {
            let bytes = to_bytes(&meta, registry);
            let bytes =
                bytes.map_err(|error| snapshots.failure_reporter().report(operation, &error))?;
            snapshots.write(&meta, &bytes)?;
            Ok(bytes)
        });
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: built.await?,
        })
    }
}
