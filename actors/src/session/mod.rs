//! A session is an actor that runs one Kafka consumer for an HTTP client.
//!
//! ```text
//!   requests (mailbox)     Kafka's events     timers     results of background work
//!            └──────────────────┴───────┬───────┴─────────────────┘
//!                                     actor
//!        ┌──────────────┬───────────────┼────────────────┬─────────────────┐
//!     requests       records        operations         checks          operators
//!     phase          prefetch       one at a time:     timers          reporter
//!     polls          filler         assignment,        access_check
//!     readiness      schemas        commit, seek,      partition_check
//!     reply          conversions    handover, …        lease
//!                    response, pace
//!                    encoding
//!                    deliveries
//!                    commit_pattern, resets
//! ```
//!
//! Only `actor` knows actix. Every other module is a part that takes an event and returns what
//! should happen, or a future with a plain result. The actor connects the parts.
//!
//! Every timer is a variant of `Timer`, and the result of every operation a variant of `Outcome`, so
//! two `match` statements list all that can happen later. One response is in flight at a time: the next
//! poll waits for its outcome, unless its cursor shows whether the client has it.
//!
//! # A change of topics
//! With `cooperative-sticky`, this is an operation of the running actor. Any other change of a
//! session's settings opens it again, with its positions.
//!
//! The members of a group change together. One that added a topic alone would get all of its
//! partitions, and lose older ones in return. So all nodes look for topics at the same times of the
//! wall clock, and subscribe a second later.

mod access_check;
mod actor;
mod commit_pattern;
mod conversions;
mod deliveries;
mod encoding;
mod end_guard;
mod filler;
mod lease;
mod mailbox;
mod operations;
mod pace;
mod partition_check;
mod phase;
mod polls;
mod prefetch;
mod readiness;
mod reply;
mod reporter;
mod resets;
mod response;
mod schemas;
mod setup;
mod timers;

#[cfg(test)]
mod tests;

pub(crate) use actor::SessionActor;
pub use deliveries::DeliveryAck;
pub(crate) use end_guard::{EndGuard, OnEnd};
pub(crate) use mailbox::SessionRequest;
pub(crate) use operations::ClientOp;
pub(crate) use operations::commit::ClientCommit;
pub use operations::ending::GroupMembershipOperation;
pub(crate) use operations::ending::{EndOp, EndStep, FinishReason};
pub(crate) use reply::SessionReply;
pub use resets::MAX_RESET_DELAY;
pub(crate) use response::ChunkPool;
pub use response::{MinResponse, ResponseSummary, ResponseWriter};
pub(crate) use setup::Environment;

/// The session's partitions, its positions in them, and its Kafka consumer.
type Member = sluice_kafka::member::GroupMember<operations::SessionOp>;
