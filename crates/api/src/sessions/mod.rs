//! Serves consumer sessions: `/api/consumers/…`.
//!
//! ```text
//! subscribe.rs     creates a session, or finds the existing one
//! subscription.rs  changes its topics
//! consume.rs       polls it
//! poll.rs          what it shares with the polls of other APIs
//! caught_up.rs     says whether its group has records left
//! stream.rs        polls it in a loop, and sends the responses as events
//! response_writer.rs writes the response of a poll
//! commit.rs        commits offsets
//! seek.rs          returns its positions, or moves it to other offsets
//! assignment.rs    returns the partitions, or assigns others manually
//! description.rs   describes and deletes it
//! recipients.rs    finds the session of a call
//! ```

mod assignment;
mod caught_up;
mod commit;
mod consume;
mod description;
mod poll;
mod recipients;
mod response_writer;
mod seek;
mod stream;
mod subscribe;
mod subscription;
#[cfg(test)]
mod tests;

use sluice_http::reply::reset_notice::{ResetNotice, take_reset_notice};

use crate::prelude::*;
pub(crate) use description::{Delete, DeleteIf, delete, session_etag};
pub(crate) use poll::Poll;
pub(crate) use recipients::{NewSession, SessionToDelete, ToSession};
pub(crate) use subscribe::set_creator;

pub(crate) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    tag: "consume",
    dialect: &Dialect::SLUICE,
    routes: &[
        &subscribe::SUBSCRIBE,
        &subscription::RESUBSCRIBE,
        &consume::CONSUME,
        &stream::STREAM,
        &commit::COMMIT,
        &seek::SEEK,
        &seek::POSITION,
        &assignment::ASSIGNMENT,
        &assignment::ASSIGN,
        &description::DESCRIBE,
        &description::DELETE,
    ],
};

pub(crate) static PEER_ROUTES: &[PeerRoute] = &[
    PeerRoute::call::<subscribe::Subscribe>(),
    PeerRoute::call::<subscription::Resubscribe>(),
    PeerRoute::call::<consume::Consume>(),
    PeerRoute::call::<commit::CommitOffsets>(),
    PeerRoute::call::<seek::SeekInput>(),
    PeerRoute::call::<seek::Position>(),
    PeerRoute::call::<assignment::GetAssignment>(),
    PeerRoute::call::<assignment::Assign>(),
    PeerRoute::call::<description::Describe>(),
    PeerRoute::call::<description::Delete>(),
    PeerRoute::call::<description::DeleteIf>(),
    query_route!(ResetNotice, take_reset_notice),
];

/// The errors of requests for an existing session.
const SESSION_ERRORS: &[Code] = &[
    Code::ConsumerNotFound,
    Code::SessionFailed,
    Code::PartitionUnavailable,
];

/// The errors of requests that read the state of a session.
const READ_ERRORS: &[&[Code]] = &[
    KAFKA_ERRORS,
    OWNER_ERRORS,
    SESSION_ERRORS,
    &[
        Code::TopicNotFound,
        Code::InconsistentGroupProtocol,
        Code::GroupJoinRefused,
        Code::OffsetOutOfRange,
        Code::RebalanceInProgress,
    ],
];
