//! Defines what the searches for messages and dead letters share.

use sluice_queues::{PageRequest, Position, SearchCursor};

use crate::prelude::*;

pub(super) const POSITION_FIELDS: [&str; 3] = ["topic", "partition", "offset"];

/// A record's key, as UTF-8 text.
pub(super) type Key = Text<4_096>;

/// The `next` of an earlier response.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub(super) struct After(pub(super) SearchCursor);

inline_schema!(After = json!({"type": "string"}));

impl After {
    fn parse(text: &str) -> Result<Self, String> {
        let cursor = SearchCursor::parse(text).map(Self);
        cursor.ok_or_else(|| "must be the next of an earlier response".to_owned())
    }
}

pub(super) fn page_request(limit: Limit<100>, after: Option<After>) -> PageRequest {
    PageRequest {
        limit: limit.0.get(),
        after: after.map(|after| after.0),
    }
}

/// How much of Kafka's topics a request has read.
#[derive(Serialize, ToSchema)]
pub(super) struct Searched {
    /// The number of records.
    records: u64,
    /// The oldest timestamp among them, in milliseconds since 1970-01-01 UTC; `null` if there is none.
    #[schema(required)]
    back_to: Option<i64>,
}

impl From<sluice_queues::Searched> for Searched {
    fn from(searched: sluice_queues::Searched) -> Self {
        Self {
            records: searched.records,
            back_to: searched.oldest_timestamp,
        }
    }
}

/// The position of a record.
#[derive(Serialize, ToSchema)]
pub(super) struct RecordPosition {
    topic: ApiTopicName,
    partition: ApiPartition,
    offset: ApiOffset,
}

impl From<Position> for RecordPosition {
    fn from(Position { at, offset }: Position) -> Self {
        Self {
            topic: ApiTopicName(at.topic),
            partition: ApiPartition(at.partition),
            offset: ApiOffset(offset),
        }
    }
}

pub(super) fn position(topic: ApiTopicName, partition: Partition, offset: Offset) -> Position {
    let topic = topic.0;
    Position {
        at: TopicPartition { topic, partition },
        offset,
    }
}
