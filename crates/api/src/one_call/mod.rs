//! Serves the one-call API: each request is complete in itself, and the client needs no session.
//!
//! ```text
//! info.rs            returns the version and the paths, checks Kafka, and lists the topics
//! consume.rs         reads messages, with a session that all callers of a group and topic share
//! shared_session.rs  names this session
//! messages.rs        returns the newest messages of a topic
//! response_writer.rs writes the responses of these two
//! produce.rs         writes one message
//! ```

mod consume;
mod info;
mod messages;
mod produce;
mod response_writer;
mod shared_session;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use sluice_types::InvalidId;

use crate::prelude::*;

pub(crate) static API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Client],
    tag: "one call",
    dialect: &Dialect::SLUICE,
    routes: &[
        &info::ROOT,
        &info::HEALTH,
        &consume::CONSUME,
        &messages::MESSAGES,
        &info::TOPICS,
        &produce::PRODUCE,
    ],
};

pub(crate) static PEER_ROUTES: &[PeerRoute] = &[PeerRoute::call::<consume::ConsumeParameters>()];

/// The part that operators also have on the admin port.
pub(crate) static ADMIN_API: ApiDefinition = ApiDefinition {
    ports: &[PortKind::Admin],
    routes: &[&info::TOPICS, &messages::MESSAGES],
    ..API
};

/// Returns the consumer group of a call that names none.
///
/// # Errors
/// The topic's name is too long for that.
fn default_group(topic: &TopicName) -> Result<GroupId, InvalidId> {
    format!("sluice-consumer-api-group.{topic}").parse()
}

/// A time in UTC, with microseconds.
#[derive(Serialize, ToSchema)]
#[schema(format = DateTime, example = "2024-01-06T10:40:00.123000Z")]
struct IsoTime(String);

// Messages are written by hand, from the memory of librdkafka.
/// A message of a topic.
#[derive(Serialize, ToSchema)]
#[schema(as = Message)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 42, "key": "order-123", "value": {"order_id": "123", "total": 12.5}, "timestamp": "2024-01-06T10:40:00.123000Z"}))]
struct ApiMessage {
    topic: ApiTopicName,
    #[schema(minimum = 0)]
    partition: i32,
    offset: ApiOffset,
    /// The key, by default as text; `null` for a Kafka null.
    key: Value,
    /// The value, by default the decoded JSON, or the text if it is not JSON; `null` for a Kafka
    /// null.
    value: Value,
    /// The names and values of the headers. Absent if the message has none.
    #[schema(required = false)]
    headers: BTreeMap<String, Option<String>>,
    /// Kafka's timestamp of the message; `null` if it has none, or one outside the years 1970 to
    /// 9999.
    #[schema(nullable)]
    timestamp: IsoTime,
    #[serde(flatten)]
    notes: PayloadNotes,
}
