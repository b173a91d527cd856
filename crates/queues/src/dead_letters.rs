//! Encodes and decodes dead letters and the stored copies of messages.
//!
//! Whoever may write to the dead-letter topic can write any headers. So only a signature proves
//! that a record was a message of the topic that it names.

use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ring::hmac;
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes as Slice;
use sluice_kafka::{NewRecord, Record};
use sluice_types::{
    HeaderRef, Offset, Partition, QueueName, RecordHeaders, TopicName, TopicPartition,
};

use crate::log::{decode, encode, value_of};
use crate::state::{DeadLetterCause, Entry, Id, SourceId};
use crate::{DeadLetter, Error, Position, ReplayId, ShownKey};

/// The replay that has delivered a message. It counts among the headers of the message, so that the
/// message still has it after a redrive.
const REPLAY: &str = "sluice-replay";
/// The first header that a dead letter has after those of its message.
const QUEUE: &str = "sluice-queue";
const REASON: &str = "sluice-reason";
const DETAIL: &str = "sluice-detail";
const TOPIC: &str = "sluice-topic";
const PARTITION: &str = "sluice-partition";
const OFFSET: &str = "sluice-offset";
/// It tells the jobs apart that have had the same position.
const SOURCE: &str = "sluice-source";
const TIMESTAMP: &str = "sluice-timestamp";
const DELIVERIES: &str = "sluice-delivery-count";
const OMITTED: &str = "sluice-omitted";
/// The last one.
const SIGNATURE: &str = "sluice-signature";

/// What happens to one dead letter. Its record stays in its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterAction {
    /// The queue delivers its message again.
    Redrive,
    /// It is no longer counted, and no redrive takes it.
    Discard,
}

/// A message whose dead letter is due.
pub(crate) struct DeadMessage<'a> {
    pub job: Id,
    pub entry: &'a Entry,
    pub cause: DeadLetterCause,
    /// Set if it is a message of this replay.
    pub replay: Option<&'a ReplayId>,
    /// Without it, a header of the dead letter says so.
    pub record: Option<&'a Record>,
}

/// Returns the replay that had delivered a redriven message before it became a dead letter.
pub(crate) fn replay_before_redrive(message: &Record) -> Option<ReplayId> {
    let headers = message.headers.iter();
    let header = headers.filter(|it| it.name == REPLAY.as_bytes()).last()?;
    str::from_utf8(header.value?).ok()?.parse().ok()
}

/// The writer and reader of the dead letters of one queue.
pub(crate) struct DeadLetters {
    queue: QueueName,
    key: hmac::Key,
}

impl DeadLetters {
    pub(crate) fn new(queue: QueueName, secret: &[u8]) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        Self { queue, key }
    }

    /// Returns the dead letter of a message. `at` is the partition of its job.
    pub(crate) fn record(
        &self,
        to: TopicPartition,
        at: &TopicPartition,
        message: &DeadMessage<'_>,
    ) -> NewRecord {
        let DeadMessage {
            job,
            entry,
            cause,
            replay,
            record,
        } = *message;
        let mut headers = RecordHeaders::default();
        for header in record.iter().flat_map(|it| it.headers.iter()) {
            headers.push(
                String::from_utf8_lossy(header.name).as_bytes(),
                header.value,
            );
        }
        for (name, value) in [
            (REPLAY, replay.map(ReplayId::to_string)),
            (QUEUE, Some(self.queue.to_string())),
            (REASON, Some(cause.as_str().to_owned())),
            (DETAIL, entry.reason.as_deref().map(str::to_owned)),
            (TOPIC, Some(at.topic.to_string())),
            (PARTITION, Some(at.partition.to_string())),
            (OFFSET, Some(job.offset.to_string())),
            (SOURCE, Some(job.source.0.to_string())),
            (
                TIMESTAMP,
                Some(entry.message.fingerprint.timestamp.to_string()),
            ),
            (DELIVERIES, Some(entry.deliveries.to_string())),
            (OMITTED, record.is_none().then(|| "record".to_owned())),
        ] {
            if let Some(value) = value {
                headers.push(name.as_bytes(), Some(value.as_bytes()));
            }
        }
        let key = record.and_then(|it| it.key.clone());
        let value = record.and_then(|it| it.value.clone());
        let signature = hmac::sign(
            &self.key,
            self.digest([&key, &value], headers.iter()).as_ref(),
        );
        headers.push(
            SIGNATURE.as_bytes(),
            Some(STANDARD.encode(signature).as_bytes()),
        );
        NewRecord {
            to,
            key,
            value,
            headers,
        }
    }

    fn has_signed(&self, dead_letter: &Record) -> bool {
        let last = dead_letter
            .headers
            .iter()
            .last()
            .filter(|it| it.name == SIGNATURE.as_bytes());
        let Some(signature) = last.and_then(|it| STANDARD.decode(it.value?).ok()) else {
            return false;
        };
        let signed = dead_letter
            .headers
            .iter()
            .take(dead_letter.headers.len() - 1);
        let digest = self.digest([&dead_letter.key, &dead_letter.value], signed);
        hmac::verify(&self.key, digest.as_ref(), &signature).is_ok()
    }

    fn digest<'a>(
        &self,
        key_and_value: [&'a Option<Bytes>; 2],
        headers: impl Iterator<Item = HeaderRef<'a>>,
    ) -> ring::digest::Digest {
        let mut context = ring::digest::Context::new(&ring::digest::SHA256);
        let headers = headers.flat_map(|it| [Some(it.name), it.value]);
        for field in key_and_value
            .map(Option::as_deref)
            .into_iter()
            .chain(headers)
        {
            context.update(&field.map_or(u64::MAX, |it| it.len() as u64).to_be_bytes());
            context.update(field.unwrap_or_default());
        }
        context.finish()
    }

    /// Returns the headers that this queue has added to a dead letter; `None` if it has not written it.
    /// The message can be an older dead letter itself, so only the last group of headers counts.
    fn own_headers<'a>(&self, dead_letter: &'a Record) -> Option<OwnHeaders<'a>> {
        if !self.has_signed(dead_letter) {
            return None;
        }
        let all = &dead_letter.headers;
        let starts = all
            .iter()
            .enumerate()
            .filter(|(_, it)| it.name == QUEUE.as_bytes());
        let (first, _) = starts.last()?;
        Some(OwnHeaders { all, first })
    }

    /// Returns the message of a dead letter that this queue has written, unless it lacks its record.
    pub(crate) fn message(&self, dead_letter: Record) -> Option<Record> {
        let own = self.own_headers(&dead_letter)?;
        if own.get::<String>(OMITTED).is_some() {
            return None;
        }
        let origin = own.origin()?;
        let original = own.all.iter().take(own.first);
        Some(Record {
            topic: origin.at.topic,
            partition: origin.at.partition,
            offset: origin.offset,
            timestamp: own.get(TIMESTAMP)?,
            leader_epoch: None,
            headers: original.map(|it| (it.name, it.value)).collect(),
            key: dead_letter.key,
            value: dead_letter.value,
        })
    }

    /// Describes a dead letter, if this queue has written it.
    pub(crate) fn describe(&self, dead_letter: &Record) -> Option<DeadLetter> {
        let own = self.own_headers(dead_letter)?;
        let cause: String = own.get(REASON)?;
        Some(DeadLetter {
            position: Position::of(dead_letter),
            origin: own.origin()?,
            job: Id {
                source: SourceId(own.get(SOURCE)?),
                offset: own.get(OFFSET)?,
            },
            dead_at: dead_letter.timestamp,
            reason: own.get(DETAIL).unwrap_or_else(|| cause.clone()),
            cause,
            key: dead_letter.key.as_deref().map(ShownKey::of),
            timestamp: own.get(TIMESTAMP)?,
            delivery_count: own.get(DELIVERIES)?,
        })
    }
}

/// The headers of a dead letter, of which the queue has added those from `first` on.
struct OwnHeaders<'a> {
    all: &'a RecordHeaders,
    first: usize,
}

impl OwnHeaders<'_> {
    fn get<T: FromStr>(&self, name: &str) -> Option<T> {
        let mut own = self.all.iter().skip(self.first);
        let found = own.find(|it| it.name == name.as_bytes())?;
        str::from_utf8(found.value?).ok()?.parse().ok()
    }

    fn origin(&self) -> Option<Position> {
        Some(Position {
            at: TopicPartition {
                topic: self.get(TOPIC)?,
                partition: Partition::new(self.get(PARTITION)?).ok()?,
            },
            offset: Offset::new(self.get(OFFSET)?).ok()?,
        })
    }
}

/// The value of a record in the partition for copies.
#[derive(Serialize, Deserialize)]
struct Copy<'a> {
    position: (TopicName, Partition, Offset),
    timestamp: i64,
    #[serde(borrow)]
    key_and_value: [Option<&'a Slice>; 2],
    #[serde(borrow)]
    headers: Vec<(&'a Slice, Option<&'a Slice>)>,
}

pub(crate) fn to_copy(record: &Record) -> Bytes {
    let headers = record.headers.iter();
    encode(&Copy {
        position: (record.topic.clone(), record.partition, record.offset),
        timestamp: record.timestamp,
        key_and_value: [&record.key, &record.value].map(|it| it.as_deref().map(Slice::new)),
        headers: headers
            .map(|it| (Slice::new(it.name), it.value.map(Slice::new)))
            .collect(),
    })
}

pub(crate) fn from_copy(stored: &Record) -> Result<Record, Error> {
    decode_copy(value_of(stored))
}

pub(crate) fn decode_copy(bytes: &[u8]) -> Result<Record, Error> {
    let copy: Copy<'_> = decode(bytes)?;
    let (topic, partition, offset) = copy.position;
    let [key, value] = copy
        .key_and_value
        .map(|it| it.map(|it| Bytes::copy_from_slice(it)));
    let headers = copy.headers.into_iter();
    let headers = headers
        .map(|(name, value)| (&**name, value.map(|it| &**it)))
        .collect();
    Ok(Record {
        topic,
        partition,
        offset,
        timestamp: copy.timestamp,
        leader_epoch: None,
        key,
        value,
        headers,
    })
}
