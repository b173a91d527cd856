//! Encodes the records of a request for the node that serves its lane. Each API parses its own body,
//! so that one call between nodes serves all of them. Another layout needs another name for that call.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes as Slice;
use sluice_types::{Partition, Timestamp};

use crate::transaction::TransactionRequest;
use crate::{Error, ProduceRequest, ProducerRecord};

/// The most bytes that the encoding adds to a record, and to a header.
const RECORD_OVERHEAD: usize = 48;
const HEADER_OVERHEAD: usize = 12;

#[derive(Serialize, Deserialize)]
struct ForwardedRecord<'a> {
    /// The index of its topic.
    topic: usize,
    #[serde(borrow)]
    key: Option<&'a Slice>,
    #[serde(borrow)]
    value: Option<&'a Slice>,
    is_key_base64: bool,
    is_value_base64: bool,
    may_be_empty: bool,
    partition: Option<Partition>,
    timestamp: Option<Timestamp>,
    #[serde(borrow)]
    headers: Vec<(&'a Slice, Option<&'a Slice>)>,
}

impl TransactionRequest {
    /// Returns a request with the records for one topic.
    pub fn of_topic(records: ProduceRequest) -> Self {
        Self {
            order: (0..records.records.len()).map(|index| (0, index)).collect(),
            topics: vec![records],
        }
    }

    /// Returns the most bytes that [`encode_records`](Self::encode_records) needs.
    pub fn max_encoded_bytes(&self) -> usize {
        let of_record = |record: &ProducerRecord| {
            let texts: usize = record.key.iter().chain(&record.value).map(Bytes::len).sum();
            let headers = record.headers.size() + HEADER_OVERHEAD * record.headers.len();
            RECORD_OVERHEAD + texts + headers
        };
        let records = self.topics.iter().flat_map(|topic| &topic.records);
        records.map(of_record).sum()
    }

    /// Encodes the records, without the settings of their topics.
    pub fn encode_records(&self) -> Bytes {
        let records = self.order.iter().map(|&(topic, in_topic)| {
            let record = &self.topics[topic].records[in_topic];
            let headers = record.headers.iter();
            ForwardedRecord {
                topic,
                key: record.key.as_deref().map(Slice::new),
                value: record.value.as_deref().map(Slice::new),
                is_key_base64: record.is_key_base64,
                is_value_base64: record.is_value_base64,
                may_be_empty: record.may_be_empty,
                partition: record.partition,
                timestamp: record.timestamp,
                headers: Vec::from_iter(
                    headers.map(|it| (Slice::new(it.name), it.value.map(Slice::new))),
                ),
            }
        });
        let mut encoded = Vec::with_capacity(self.max_encoded_bytes());
        let records = Vec::from_iter(records);
        postcard::to_extend(&records, &mut encoded).expect("these types can be encoded");
        encoded.into()
    }

    /// Adds encoded records to topics that have none yet. Keys and values are slices of `encoded`.
    ///
    /// # Errors
    /// [`Error::Internal`] if the bytes are not records for these topics.
    pub fn decode_records(mut topics: Vec<ProduceRequest>, encoded: &Bytes) -> Result<Self, Error> {
        let unreadable = || Error::Internal("the records of a call cannot be read".to_owned());
        let records: Vec<ForwardedRecord<'_>> =
            postcard::from_bytes_exact(encoded).map_err(|_| unreadable())?;
        let mut order = Vec::with_capacity(records.len());
        for record in records {
            let topic = topics.get_mut(record.topic).ok_or_else(unreadable)?;
            order.push((record.topic, topic.records.len()));
            let headers = record.headers.iter();
            let headers = headers.map(|(name, value)| (&name[..], value.map(|it| &it[..])));
            topic.records.push(ProducerRecord {
                key: record.key.map(|key| encoded.slice_ref(key)),
                value: record.value.map(|value| encoded.slice_ref(value)),
                is_key_base64: record.is_key_base64,
                is_value_base64: record.is_value_base64,
                partition: record.partition,
                timestamp: record.timestamp,
                headers: headers.collect(),
                may_be_empty: record.may_be_empty,
                delay_ms: None,
            });
        }
        Ok(Self { topics, order })
    }
}
