//! Sends requests to other Raft members: one request frame, one response frame.
//!
//! ```text
//!   openraft, propose, lookup
//!            │
//!            ▼
//!   RaftClient ──── frame.rs ────▶ Transport ──▶ RaftServer of the other member
//!              cluster, from, to     (the node's
//!              in every request       internal port)
//! ```

mod client;
pub(crate) mod frame;
mod lost_entries;
mod snapshot_chunks;
#[cfg(test)]
mod tests;
mod transport;

pub(crate) use client::{RaftClient, RequestError, RequestResult};
pub(crate) use snapshot_chunks::{SnapshotBuffer, SnapshotProgress};
pub use transport::{Transport, TransportError};
