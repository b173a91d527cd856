//! Writes records that librdkafka cannot write.

use bytes::{Bytes, BytesMut};
use kacrab_protocol::generated::describe_producers_request::{
    DescribeProducersRequestData, TopicRequest,
};
use kacrab_protocol::generated::produce_request::{
    PartitionProduceData, ProduceRequestData, TopicProduceData,
};
use kacrab_protocol::record::{Record, RecordBatch, RecordHeader};

use super::kafka::TestKafka;
use super::raw_request::{send_raw, text};
use crate::Error;

const ACKS_ALL: i16 = -1;
const TIMEOUT_MS: i32 = 20_000;
const TIMESTAMP_MS: i64 = 1_704_537_600_000;

impl TestKafka {
    /// Returns for how many producers the first broker has state in partition 0 (KIP-664).
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn producer_count(&self, topic: &str) -> Result<usize, Error> {
        let topic = TopicRequest {
            name: text(topic),
            partition_indexes: vec![0],
            ..Default::default()
        };
        let request = DescribeProducersRequestData {
            topics: vec![topic],
            ..Default::default()
        };
        let response = send_raw(self.first_address(), "describe producers", &request).await?;
        Ok(response.topics[0].partitions[0].active_producers.len())
    }

    /// Writes one record with one header to partition 0. The header's name can be any bytes: Kafka
    /// accepts names that are not UTF-8, but librdkafka cannot write them.
    ///
    /// # Errors
    /// If Kafka refuses the record or closes the connection.
    pub async fn produce_with_header(
        &self,
        topic: &str,
        value: &[u8],
        header: (&[u8], &[u8]),
    ) -> Result<(), Error> {
        let partition = PartitionProduceData::default().with_records(Some(batch(value, header)));
        let records = TopicProduceData::default()
            .with_name(text(topic))
            .with_partition_data(vec![partition]);
        let request = ProduceRequestData::default()
            .with_acks(ACKS_ALL)
            .with_timeout_ms(TIMEOUT_MS)
            .with_topic_data(vec![records]);
        let what = format!("produce to {topic} with a raw request");
        send_raw(self.first_address(), &what, &request).await?;
        Ok(())
    }
}

/// Returns a record batch with one record, of a producer without an id.
fn batch(value: &[u8], (name, header): (&[u8], &[u8])) -> Bytes {
    let record = Record {
        attributes: 0,
        timestamp_delta: 0,
        offset_delta: 0,
        key: None,
        value: Some(Bytes::copy_from_slice(value)),
        headers: vec![RecordHeader {
            key: Bytes::copy_from_slice(name),
            value: Some(Bytes::copy_from_slice(header)),
        }],
    };
    let batch = RecordBatch {
        base_offset: 0,
        partition_leader_epoch: -1,
        magic: 2,
        attributes: 0,
        last_offset_delta: 0,
        first_timestamp: TIMESTAMP_MS,
        max_timestamp: TIMESTAMP_MS,
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        records: vec![record],
    };
    let mut encoded = BytesMut::new();
    batch.encode(&mut encoded).expect("the record is small");
    encoded.freeze()
}
