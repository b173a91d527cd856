//! Runs consumer sessions. Each is an actor with its own Kafka consumer and its own timers.
//!
//! A node opens sessions through [`Sessions`] and sends requests to them through
//! [`SessionHandle`]s. Sessions ask a [`SessionRegistry`] whether this node still owns them. The
//! crate `sluice-cluster` implements this trait, so this crate knows nothing of HTTP, Raft or other
//! nodes.

#![forbid(unsafe_code)]

mod error;
mod handle;
mod metrics;
mod request;
mod session;
mod session_registry;
mod sessions;
mod status;

pub use error::SessionError;
pub use handle::{EndReason, OpenRequest, SessionEnd, SessionHandle};
pub use metrics::SessionTotals;
pub use request::{
    AnsweredCommit, Assignment, Commit, Committed, PollRequest, PollResponse, Positions,
    ReadySession, ResponseId, ResumeFrom, Seek, SessionSnapshot, SharedPoll, SnapshotState,
    TopicChange, WriteAndCommit,
};
pub use session::{
    DeliveryAck, GroupMembershipOperation, MAX_RESET_DELAY, MinResponse, ResponseSummary,
    ResponseWriter,
};
pub use session_registry::{ClaimStatus, SessionRegistry, SessionRegistryError};
pub use sessions::{Sessions, SessionsConfig};
pub use status::{ClientStop, LeftOutTopics, PartitionStatus, SessionStatus, SlowClient};
