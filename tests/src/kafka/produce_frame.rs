//! Reads and changes the Produce requests that pass a proxy.

use bytes::{Buf, Bytes, BytesMut};
use kacrab_protocol::ProtocolError;
use kacrab_protocol::generated::produce_request::{ProduceRequestData, TopicProduceData};
use kacrab_protocol::generated::produce_response::{
    PartitionProduceResponse, TopicProduceResponse,
};
use kacrab_protocol::generated::{ApiKey, ErrorCode, RequestHeaderData};
use kacrab_protocol::version::request_header_version;

/// A Produce request that a client has sent.
#[derive(Clone, Debug)]
pub struct RecordedProduce {
    pub version: i16,
    /// Its size, without the length field.
    pub bytes: usize,
    pub batches: Vec<RecordedBatch>,
}

/// The destination of a record batch.
#[derive(Clone, Debug)]
pub struct RecordedBatch {
    pub topic: String,
    pub partition: i32,
}

/// A decoded Produce request.
pub(super) struct ProduceFrame {
    version: i16,
    bytes: usize,
    header: Bytes,
    body: ProduceRequestData,
}

impl ProduceFrame {
    /// Returns `None` for a request of another API.
    pub(super) fn decode(frame: &Bytes) -> Result<Option<Self>, ProtocolError> {
        let mut start = frame.clone();
        let key = start.get_i16();
        let version = start.get_i16();
        if key != ApiKey::Produce as i16 {
            return Ok(None);
        }
        let mut rest = frame.clone();
        RequestHeaderData::read(&mut rest, request_header_version(key, version))?;
        Ok(Some(Self {
            version,
            bytes: frame.len(),
            header: frame.slice(..frame.len() - rest.len()),
            body: ProduceRequestData::read(&mut rest, version)?,
        }))
    }

    pub(super) fn encode(&self) -> Result<Bytes, ProtocolError> {
        let mut frame = BytesMut::from(&self.header[..]);
        self.body.write(&mut frame, self.version)?;
        Ok(frame.freeze())
    }

    pub(super) fn record(&self) -> RecordedProduce {
        let batches = self.body.topic_data.iter().flat_map(|topic| {
            topic.partition_data.iter().map(|partition| RecordedBatch {
                topic: topic.name.as_str().to_owned(),
                partition: partition.index,
            })
        });
        RecordedProduce {
            version: self.version,
            bytes: self.bytes,
            batches: batches.collect(),
        }
    }

    /// Removes the topics whose names contain the text. Returns their part of the response, as from
    /// a broker that leads none of their partitions.
    pub(super) fn refuse_topics(&mut self, text: &str) -> Vec<TopicProduceResponse> {
        let topics = &mut self.body.topic_data;
        let refused = topics.extract_if(.., |topic| topic.name.as_str().contains(text));
        refused.map(not_leader).collect()
    }
}

fn not_leader(topic: TopicProduceData) -> TopicProduceResponse {
    let partitions = topic.partition_data.iter().map(|partition| {
        PartitionProduceResponse::default()
            .with_index(partition.index)
            .with_error_code(ErrorCode::NotLeaderOrFollower.code())
            .with_base_offset(-1)
    });
    TopicProduceResponse::default()
        .with_partition_responses(partitions.collect())
        .with_name(topic.name)
        .with_topic_id(topic.topic_id)
}
