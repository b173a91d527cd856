//! Signs dead letters. Whoever may write to their topic can write any headers, so only a signature
//! proves that a record was a message of the topic that it names.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use sluice_types::{Partition, TopicId};

use super::entry::{Entry, EntryState};
use super::log::DeliveryLog;
use crate::Error;
use crate::kafka::{PartitionKey, RecordContent};
use crate::state::RecordKey;

/// The last header of a letter.
const SIGNATURE: &str = "sluice-signature";

/// The secret of a queue. Its delivery log has it, which clients cannot read.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LetterKey([u8; 32]);

impl fmt::Debug for LetterKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LetterKey")
    }
}

impl LetterKey {
    pub(super) fn sign(&self, letter: &mut RecordContent) {
        let tag = self.tag(letter, letter.headers.len());
        let signature = Bytes::from(STANDARD.encode(tag));
        letter.headers.push((SIGNATURE.into(), Some(signature)));
    }

    pub(super) fn has_signed(&self, record: &RecordContent) -> bool {
        let Some(((name, Some(signature)), signed)) = record.headers.split_last() else {
            return false;
        };
        let (found, expected) = (STANDARD.decode(signature), self.tag(record, signed.len()));
        let is_expected = |found: Vec<u8>| {
            found.len() == expected.as_ref().len() && openssl::memcmp::eq(&found, expected.as_ref())
        };
        name == SIGNATURE && found.is_ok_and(is_expected)
    }

    /// Covers the key, the value and the first `headers`. The timestamp of the message is a header.
    fn tag(&self, record: &RecordContent, headers: usize) -> hmac::Tag {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.0));
        let headers = record.headers[..headers].iter();
        let headers = headers.flat_map(|(name, value)| [Some(name), value.as_ref()]);
        for field in [record.key.as_ref(), record.value.as_ref()]
            .into_iter()
            .chain(headers)
        {
            let length = field.map_or(u64::MAX, |bytes| bytes.len() as u64);
            context.update(&length.to_be_bytes());
            context.update(field.map_or(&[], |bytes| bytes));
        }
        context.sign()
    }
}

impl DeliveryLog {
    /// Returns the key of the queue. Without one, it has written no letter.
    pub(super) fn stored_letter_key(&self) -> Option<LetterKey> {
        match &self.view().get(place_of_key())?.state {
            EntryState::LetterKey(key) => Some((**key).clone()),
            _ => None,
        }
    }

    /// Returns the key of the queue. The first call on any node creates it.
    pub(super) async fn letter_key(&self) -> Result<LetterKey, Error> {
        if let Some(key) = self.stored_letter_key() {
            return Ok(key);
        }
        let (mut secret, topic) = ([0; 32], super::topic_name(&self.queue));
        let filled = SystemRandom::new().fill(&mut secret);
        filled.map_err(|_| Error::Internal("the system has no random numbers".to_owned()))?;
        let creating = self.update(place_of_key(), move |known, rules| {
            let state = EntryState::LetterKey(Box::new(LetterKey(secret)));
            let entry = Entry::new(topic.clone(), rules.now).with(state, rules.now);
            known.is_none().then_some(entry)
        });
        // Another node may be faster.
        let _ = creating.await;
        self.stored_letter_key().ok_or(Error::KafkaTimeout)
    }
}

/// Kafka reserves this topic id for its metadata log, so no message has this position.
pub(super) fn place_of_key() -> RecordKey {
    let partition = PartitionKey {
        topic: TopicId::new(1).expect("it is not zero"),
        partition: Partition::new(0).expect("it is not negative"),
    };
    RecordKey {
        partition,
        offset: -1,
    }
}
