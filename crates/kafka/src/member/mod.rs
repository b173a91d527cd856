//! A group member reads partitions and commits offsets. Sessions and the Rust consumer share it. It
//! uses neither actix nor HTTP, and does not call the registry.
//!
//! ```text
//!   a session (an actor)            the Rust consumer (a task)
//!        └───────────────┬───────────────────┘
//!                        │ queue ops, run the next one, and apply its result
//!                        ▼
//!   ops.rs ──► assignment.rs, positions.rs, commits.rs ──► group_member.rs
//!                   │ decide with          │ ask Kafka with
//!                   ▼                      ▼
//!      state/, start.rs (no I/O)     connection.rs, start_finder.rs
//!
//!   fetch_buffer.rs  records from the Kafka consumer that nobody wants yet
//!   taken_records.rs copies of the records of a small response, in case it is lost
//!   failures.rs      why Kafka does not serve the member
//!   group_history.rs the topics in which `latest` no longer applies
//!   cursor.rs        the positions as the text that clients get
//!   recent_commits.rs  the offsets that need not be sent again
//!   transaction.rs   commits offsets together with their output
//!   topic_ids.rs     detects topics that were created again
//! ```
//!
//! What differs between the users stays with them: what must be confirmed before partitions are
//! assigned, when records count as received, and how many records are buffered. Each user runs the
//! ops in its own way, and has some that the other lacks. When a topic was created again, a session
//! ends and is opened again from the registry, while the consumer replaces its Kafka consumer.

mod assignment;
mod commits;
mod connection;
mod cursor;
mod failures;
mod fetch_buffer;
mod group_history;
mod group_member;
mod ops;
mod positions;
mod recent_commits;
mod start;
mod start_finder;
mod state;
mod taken_records;
mod topic_ids;
mod transaction;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

pub use assignment::AssignmentSource;
pub use commits::{CommitAttempts, CommitDecision, CommitKind, CommitOutcome, CommitResult};
pub use connection::{GroupConnection, ManualCommits, leave_group};
pub use cursor::{Cursor, initial_cursor};
pub use failures::no_broker_error;
pub use fetch_buffer::{DrainControl, FetchSummary};
pub use group_history::GroupHistory;
pub use group_member::{
    AssignmentStatus, GroupMember, MemberSettings, RememberedPartitions, TopicIdsResult,
};
pub use ops::{
    MemberOp, MemberOpResult, NextOp, QueuedMemberOp, QueuedRequest, RequestPrecondition,
    RequestQueue,
};
pub use start::SessionMetadata;
pub use start_finder::{
    AssignmentError, FoundStarts, REQUEST_TIMEOUT, RETRY_DELAY, StartFinder, start_overrides_at,
};
pub use state::{DeletedRecords, PolledRange, TransactionInput, split_assigned};
pub(crate) use topic_ids::ignore_refusal;
pub use topic_ids::{TopicIdChanges, compare_topic_ids, recorded_topic_ids};
pub use transaction::TransactionResult;
