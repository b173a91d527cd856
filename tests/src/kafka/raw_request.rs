//! Sends requests of Kafka's protocol to one broker, for operations that librdkafka does not have.

use std::io;

use bytes::{Bytes, BytesMut};
use kacrab_protocol::frame::{RequestFrameSpec, decode_response_envelope, encode_request_frame};
use kacrab_protocol::generated::{
    AlterClientQuotasRequestData, AlterClientQuotasResponseData,
    AlterPartitionReassignmentsRequestData, AlterPartitionReassignmentsResponseData,
    AlterUserScramCredentialsRequestData, AlterUserScramCredentialsResponseData, ApiKey,
    CreateAclsRequestData, CreateAclsResponseData, DeleteAclsRequestData, DeleteAclsResponseData,
    DescribeAclsRequestData, DescribeAclsResponseData, DescribeConfigsRequestData,
    DescribeConfigsResponseData, DescribeProducersRequestData, DescribeProducersResponseData,
    ElectLeadersRequestData, ElectLeadersResponseData, ErrorCode,
    IncrementalAlterConfigsRequestData, IncrementalAlterConfigsResponseData, JoinGroupRequestData,
    JoinGroupResponseData, ListOffsetsRequestData, ListOffsetsResponseData, MetadataRequestData,
    MetadataResponseData, ProduceRequestData, ProduceResponseData, ShareGroupHeartbeatRequestData,
    ShareGroupHeartbeatResponseData, StreamsGroupHeartbeatRequestData,
    StreamsGroupHeartbeatResponseData,
};
use kacrab_protocol::{KafkaString, ProtocolError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::kafka::{REQUEST_TIMEOUT, TestKafka};
use crate::Error;

/// Encodes a Kafka request that the harness sends without librdkafka, and decodes its response.
pub(super) trait RawRequest: Sync {
    const KEY: ApiKey;
    const VERSION: i16;
    type Response;

    fn encode(&self, buffer: &mut BytesMut) -> Result<(), ProtocolError>;

    fn decode(body: &mut Bytes) -> Result<Self::Response, ProtocolError>;

    /// Returns the error codes of all parts of the response.
    fn error_codes(response: &Self::Response) -> impl Iterator<Item = i16>;
}

macro_rules! raw_requests {
    ($($key:ident $version:literal: $request:ident -> $response:ident, |$it:ident| $parts:expr;)*) => {$(
        impl RawRequest for $request {
            const KEY: ApiKey = ApiKey::$key;
            const VERSION: i16 = $version;
            type Response = $response;

            fn encode(&self, buffer: &mut BytesMut) -> Result<(), ProtocolError> {
                self.write(buffer, $version)
            }

            fn decode(body: &mut Bytes) -> Result<$response, ProtocolError> {
                $response::read(body, $version)
            }

            fn error_codes($it: &$response) -> impl Iterator<Item = i16> {
                $parts.into_iter().map(|part| part.error_code)
            }
        }
    )*};
}

// The API, its version, the request and the response, and the parts of the response with an error
// code.
raw_requests! {
    AlterClientQuotas 1: AlterClientQuotasRequestData -> AlterClientQuotasResponseData,
        |response| &response.entries;
    AlterUserScramCredentials 0: AlterUserScramCredentialsRequestData -> AlterUserScramCredentialsResponseData,
        |response| &response.results;
    CreateAcls 3: CreateAclsRequestData -> CreateAclsResponseData, |response| &response.results;
    DeleteAcls 3: DeleteAclsRequestData -> DeleteAclsResponseData, |response| &response.filter_results;
    DescribeAcls 3: DescribeAclsRequestData -> DescribeAclsResponseData, |response| [response];
    DescribeConfigs 4: DescribeConfigsRequestData -> DescribeConfigsResponseData,
        |response| &response.results;
    DescribeProducers 0: DescribeProducersRequestData -> DescribeProducersResponseData,
        |response| response.topics.iter().flat_map(|topic| &topic.partitions);
    IncrementalAlterConfigs 1: IncrementalAlterConfigsRequestData -> IncrementalAlterConfigsResponseData,
        |response| &response.responses;
    AlterPartitionReassignments 0: AlterPartitionReassignmentsRequestData -> AlterPartitionReassignmentsResponseData,
        |response| response.responses.iter().flat_map(|topic| &topic.partitions);
    ElectLeaders 2: ElectLeadersRequestData -> ElectLeadersResponseData, |response| [response];
    JoinGroup 3: JoinGroupRequestData -> JoinGroupResponseData, |response| [response];
    ShareGroupHeartbeat 1: ShareGroupHeartbeatRequestData -> ShareGroupHeartbeatResponseData,
        |response| [response];
    StreamsGroupHeartbeat 0: StreamsGroupHeartbeatRequestData -> StreamsGroupHeartbeatResponseData,
        |response| [response];
    ListOffsets 4: ListOffsetsRequestData -> ListOffsetsResponseData,
        |response| response.topics.iter().flat_map(|topic| &topic.partitions);
    Metadata 12: MetadataRequestData -> MetadataResponseData, |response| &response.topics;
    Produce 9: ProduceRequestData -> ProduceResponseData,
        |response| response.responses.iter().flat_map(|topic| &topic.partition_responses);
}

/// Sends a request to a broker (`host:port`) and returns the response. `what` says what the request
/// does, for errors.
///
/// # Errors
/// If Kafka refuses a part of the request, closes the connection or does not respond.
pub(super) async fn send_raw<R: RawRequest>(
    address: &str,
    what: &str,
    request: &R,
) -> Result<R::Response, Error> {
    match timeout(REQUEST_TIMEOUT, exchange(address, request)).await {
        Ok(response) => response.map_err(Error::io(what)),
        Err(_) => Err(Error::Timeout {
            what: what.to_owned(),
            deadline: REQUEST_TIMEOUT,
        }),
    }
}

async fn exchange<R: RawRequest>(address: &str, request: &R) -> io::Result<R::Response> {
    let header = RequestFrameSpec {
        api_key: R::KEY,
        api_version: R::VERSION,
        correlation_id: 1,
        client_id: "sluice-tests",
        capacity_hint: 0,
    };
    let frame = encode_request_frame(header, |body| request.encode(body));
    let frame = frame.map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(&frame).await?;

    let mut frame = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut frame).await?;
    let response = decode_response_envelope(R::KEY, R::VERSION, frame.into())
        .and_then(|mut envelope| R::decode(&mut envelope.body))
        .map_err(io::Error::other)?;
    let codes = R::error_codes(&response).map(ErrorCode::from);
    match codes.filter(ErrorCode::is_error).collect::<Vec<_>>()[..] {
        [] => Ok(response),
        ref errors => Err(io::Error::other(format!("Kafka returned {errors:?}"))),
    }
}

/// Converts a text to the string type of Kafka requests.
pub(super) fn text(text: impl Into<String>) -> KafkaString {
    KafkaString::from(text.into())
}

impl TestKafka {
    /// Returns the address of the first broker.
    pub(super) fn first_address(&self) -> &str {
        self.bootstrap().split(',').next().unwrap_or_default()
    }
}
