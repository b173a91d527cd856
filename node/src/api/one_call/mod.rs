//! Serves the one-call API: each request is complete in itself, and the client needs no session.
//!
//! ```text
//! info.rs            returns the version and the paths, checks Kafka, and lists the topics
//! consume.rs         reads messages, with a session that all callers of a group and topic share
//! shared_session.rs  names this session
//! messages.rs        returns the newest messages of a topic
//! produce.rs         writes one message
//! ```

pub(super) mod consume;
pub(super) mod info;
pub(super) mod input;
pub(super) mod messages;
pub(super) mod produce;
pub(super) mod produce_input;
pub(super) mod schema;
mod shared_session;

use sluice_types::{GroupId, InvalidId, TopicName};

/// Returns the consumer group of a call that names none.
///
/// # Errors
/// The topic's name is too long for that.
fn default_group(topic: &TopicName) -> Result<GroupId, InvalidId> {
    format!("sluice-consumer-api-group.{topic}").parse()
}
