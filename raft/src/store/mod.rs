//! Stores a Raft member's log and vote on a volume, and keeps the registry in memory with snapshots
//! on the volume.
//!
//! ```text
//!                     openraft
//!          append, vote │   │ apply
//!         truncate, purge   │
//!                ┌──────┘   └──────┐
//!                ▼                 ▼
//!   log.rs   LogStore        state_machine.rs  StateMachine ──▶ Replica   (read by lookups)
//!                │ jobs            │ from time to time
//!                ▼                 ▼
//!   writer.rs  one thread    snapshot.rs  SnapshotStore
//!                │ redb            │ write, sync, rename, sync
//!                ▼                 ▼
//!           DIR/log.redb      DIR/snapshot          volume.rs  locks DIR, opens both
//!                                                   layout.rs  reads both first
//! ```
//!
//! Nothing is acknowledged before it is synced. After a failed write, this process can no longer
//! take part in Raft, since it cannot know what the disk contains. `failure.rs` reports this to the
//! owner of the store, once.

mod checksum;
pub(crate) mod codec;
mod descriptors;
mod disk_space;
mod failure;
mod identity;
mod layout;
mod log;
pub(crate) mod release_file;
pub(crate) mod snapshot;
mod state_machine;
mod volume;
mod write_timer;
mod writer;

#[cfg(test)]
pub(crate) mod tests;

pub use disk_space::DiskSpace;
use failure::FailureReporter;
pub use failure::{FailureWatch, StoreFailure};
pub(crate) use identity::RaftIdentity;
pub(crate) use log::LogStore;
pub(crate) use snapshot::SnapshotStore;
pub(crate) use state_machine::{StateMachine, next_index};
pub use volume::VolumeError;
pub(crate) use volume::{CloseSignal, Volume};
pub(crate) use write_timer::WriteTimer;
