//! Writes the dead letters of queues to Kafka.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use sluice_actors::{
    Compression, Deadline, Error, ProduceRequest, ProducerHeaders, ProducerRecord, Producers,
    RecordError,
};
use sluice_queues::{DeadLetter, DeadLetterError, DeadLetterReason, DeadLetterWriter};
use sluice_types::{Format, KafkaIdentity};

/// How long Kafka can take to store a dead letter.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes dead letters with the node's producers.
pub(super) struct DeadLetterProducer(pub(super) Producers);

#[async_trait]
impl DeadLetterWriter for DeadLetterProducer {
    /// Writes as the node's own Kafka user: clients of a queue need no right to write to this
    /// topic.
    async fn write(&self, letter: DeadLetter) -> Result<(), DeadLetterError> {
        let written = self.write_record(&letter, copy_of(&letter)).await;
        // The headers make the record longer than the message. If it is then too long for Kafka, the
        // letter still says where the message is.
        let written = match written {
            Err(RecordError::TooLarge { .. }) => {
                self.write_record(&letter, without_value(&letter)).await
            }
            written => written,
        };
        written.map_err(|error| match error {
            RecordError::TopicNotFound => DeadLetterError::TopicNotFound,
            other => DeadLetterError::Other(other.to_string()),
        })
    }
}

impl DeadLetterProducer {
    async fn write_record(
        &self,
        letter: &DeadLetter,
        record: ProducerRecord,
    ) -> Result<(), RecordError> {
        let deadline = Deadline::after(WRITE_TIMEOUT);
        let request = ProduceRequest {
            topic: letter.topic.clone(),
            // The bytes are written unchanged.
            key_format: Format::Json,
            value_format: Format::Json,
            key_schema: None,
            value_schema: None,
            compression: Compression::None,
            is_async: false,
            records: vec![record],
        };
        let body = self.0.budget().begin_buffering(None);
        let identity = KafkaIdentity::NODE;
        let delivery = self.0.enqueue(request, body, &identity, deadline).await;
        let delivery = delivery.map_err(|error| match error {
            Error::TopicNotFound(_) => RecordError::TopicNotFound,
            other => RecordError::KafkaUnavailable(other.to_string()),
        })?;
        let mut outcomes = delivery.outcomes(deadline).await;
        match outcomes.pop() {
            Some(outcome) => outcome.map(drop),
            None => Err(RecordError::Internal("there is no outcome".to_owned())),
        }
    }
}

/// Returns the record of a letter: the message, with headers that say where it comes from.
fn copy_of(letter: &DeadLetter) -> ProducerRecord {
    let message = &letter.message;
    let reason = match letter.reason {
        DeadLetterReason::Rejected => "rejected",
        DeadLetterReason::MaxDeliveries => "max_deliveries",
        DeadLetterReason::Unreadable => "unreadable",
    };
    let added = [
        ("sluice-queue", letter.queue.to_string()),
        ("sluice-reason", reason.to_owned()),
        ("sluice-topic", message.topic.to_string()),
        ("sluice-partition", message.partition.get().to_string()),
        ("sluice-offset", message.offset.get().to_string()),
        ("sluice-delivery-count", message.delivery_count.to_string()),
    ];
    let added = added
        .into_iter()
        .map(|(name, value)| (Bytes::from(name), Some(Bytes::from(value))));
    ProducerRecord {
        key: message.key.clone(),
        value: message.value.clone(),
        headers: ProducerHeaders::Copied(message.headers.iter().cloned().chain(added).collect()),
        ..ProducerRecord::default()
    }
}

/// Returns the record of a letter without the value of its message.
fn without_value(letter: &DeadLetter) -> ProducerRecord {
    let mut record = copy_of(letter);
    record.value = None;
    if let ProducerHeaders::Copied(headers) = &mut record.headers {
        let omitted = Bytes::from("sluice-omitted");
        headers.push((omitted, Some(Bytes::from("value"))));
    }
    record
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sluice_queues::Message;
    use sluice_types::{Offset, Partition};

    use super::*;

    // INV-323
    #[test]
    fn a_letter_keeps_key_value_and_headers_and_says_where_it_comes_from() {
        let header = (Bytes::from("trace"), Some(Bytes::from_static(b"\xff")));
        let letter = DeadLetter {
            topic: "letters".parse().unwrap(),
            queue: "thumbnails".parse().unwrap(),
            message: Arc::new(Message {
                topic: "jobs".parse().unwrap(),
                partition: Partition::new(2).unwrap(),
                offset: Offset::new(7).unwrap(),
                timestamp: 1,
                key: None,
                value: Some(Bytes::from_static(b"\0not json")),
                headers: vec![header.clone()],
                delivery_count: 5,
            }),
            reason: DeadLetterReason::MaxDeliveries,
        };
        let record = copy_of(&letter);
        assert_eq!((&record.key, &record.value), (&None, &letter.message.value));
        let ProducerHeaders::Copied(headers) = record.headers else {
            panic!("the headers are not copied");
        };
        assert_eq!(headers[0], header);
        let added: Vec<String> = headers[1..]
            .iter()
            .map(|(name, value)| format!("{name:?}={:?}", value.as_ref().unwrap()))
            .collect();
        let expected = [
            r#"b"sluice-queue"=b"thumbnails""#,
            r#"b"sluice-reason"=b"max_deliveries""#,
            r#"b"sluice-topic"=b"jobs""#,
            r#"b"sluice-partition"=b"2""#,
            r#"b"sluice-offset"=b"7""#,
            r#"b"sluice-delivery-count"=b"5""#,
        ];
        assert_eq!(added, expected);
        assert_eq!(without_value(&letter).value, None);
    }
}
