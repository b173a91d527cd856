//! Moves a session to other offsets, and returns its positions.

use sluice_actors::Seek;
use sluice_http::openapi::{fields_absent, fields_present};
use sluice_kafka::SeekTarget;
use sluice_wire::by_partition::ByPartition;

use super::{READ_ERRORS, SESSION_ERRORS, ToSession};
use crate::prelude::*;

operation! {
    /// Moves the session to other offsets.
    ///
    /// This moves all partitions of the request or none. Reading continues at the new offsets; records
    /// that were fetched ahead are discarded. If the session does not hold one of the partitions, the
    /// response is 409 `partition_not_assigned`.
    SEEK: POST "/api/consumers/{id}/seek" => serve_routed(seek),
    effect: Write,
    audit: Seek,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, SESSION_ERRORS, &[
        TopicNotFound, PartitionNotFound, PartitionNotAssigned, OffsetOutOfRange,
        UnsupportedByDevBroker, RebalanceInProgress, OutcomeUnknown,
    ]],
    body_rules: json!({"oneOf": [
        {"allOf": [fields_present(&["topic", "offset"]), fields_absent(&["timestamp", "offsets"])]},
        {"allOf": [fields_present(&["topic", "timestamp"]), fields_absent(&["offset", "offsets"])]},
        {"allOf": [
            {"required": ["offsets"], "properties": {
                "offsets": {"type": "object", "minProperties": 1, "maxProperties": MAX_SESSION_TOPICS},
            }},
            fields_absent(&["topic", "partition", "offset", "timestamp"]),
        ]},
    ]}),
    openapi: {
        operation_id = "seek",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        request_body = SeekRequest,
        responses((status = 200, description = "The new offsets", body = SeekResponse)),
    }
}

/// The target of a seek: for one partition, for all partitions of a topic that the session holds,
/// or for several partitions.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 5}))]
struct SeekRequest {
    /// The topic. Required without `offsets`.
    topic: Option<ApiTopicName>,
    /// The partition. Without it, all partitions of the topic that the session holds.
    #[schema(value_type = Option<i32>, minimum = 0, maximum = 2147483647)]
    partition: Option<ApiPartition>,
    /// An offset, `earliest` or `latest`. Without `offsets`, either this or `timestamp` is
    /// required.
    offset: Option<ApiSeekTarget>,
    /// Instead of `offset`: the first record at or after this time, in milliseconds since
    /// 1970-01-01 UTC, or the end of the partition if there is none.
    timestamp: Option<Integer<0, { i64::MAX }>>,
    /// Instead of all other fields: the target of each partition, for at most 1,000 topics and 10,000
    /// partitions.
    #[schema(value_type = Option<BTreeMap<ApiTopicName, BTreeMap<PartitionString, ApiSeekTarget>>>)]
    offsets: Option<ByPartition<ApiSeekTarget>>,
}

/// An offset, `earliest` or `latest`.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
#[schema(as = SeekTarget)]
#[serde(untagged)]
enum ApiSeekTarget {
    Offset(ApiOffset),
    End(LogEnd),
}

/// `earliest`: the oldest record of the partition; `latest`: its end, after the newest record.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum LogEnd {
    Earliest,
    Latest,
}

impl ApiSeekTarget {
    fn parse(value: &Value) -> Result<Self, String> {
        match value.as_str() {
            Some("earliest") => Ok(Self::End(LogEnd::Earliest)),
            Some("latest") => Ok(Self::End(LogEnd::Latest)),
            _ => ApiOffset::parse(value).map(Self::Offset).map_err(|_| {
                let max = ApiOffset::MAX;
                must_be(
                    format!("an offset from 0 to {max}, \"earliest\" or \"latest\""),
                    value,
                )
            }),
        }
    }

    fn target(&self) -> SeekTarget {
        match self {
            Self::Offset(offset) => SeekTarget::Offset(offset.0),
            Self::End(LogEnd::Earliest) => SeekTarget::Earliest,
            Self::End(LogEnd::Latest) => SeekTarget::Latest,
        }
    }
}

/// The new offsets. If the request has `partition`, the response has `topic`, `partition` and
/// `offset`; otherwise `offsets`.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"topic": "orders", "partition": 0, "offset": 5}))]
#[schema(as = SeekResult)]
pub(super) struct SeekResponse {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    offset: Option<ApiOffset>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    offsets: Option<ApiOffsets>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    partition: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    topic: Option<ApiTopicName>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SeekInput {
    pub(super) seek: Seek,
    /// The partition, if the request names a single one. Then the response has only its offset.
    pub(super) single_partition: Option<TopicPartition>,
}

pub(super) fn parse(body: Option<Value>, errors: FieldErrors) -> Result<SeekInput, Problem> {
    let mut fields = Fields::from_body(body, errors);
    check_combination(&mut fields);
    let body = fields.parse()?;
    let by_time = body
        .timestamp
        .map(|millis| SeekTarget::Timestamp(Timestamp::from_millis(millis.get())));
    let target = body.offset.map(|offset| offset.target()).or(by_time);
    let (seek, single_partition) = match (body.topic.zip(target), body.partition) {
        (Some((topic, target)), None) => (Seek::Topic(topic.0, target), None),
        (Some((ApiTopicName(topic), target)), Some(ApiPartition(partition))) => {
            let at = TopicPartition { topic, partition };
            (
                Seek::Partitions([(at.clone(), target)].into_iter().collect()),
                Some(at),
            )
        }
        (None, _) => {
            let targets = body.offsets.iter().flat_map(|offsets| offsets.0.iter());
            (
                Seek::Partitions(targets.map(|(at, to)| (at, to.target())).collect()),
                None,
            )
        }
    };
    Ok(SeekInput {
        seek,
        single_partition,
    })
}

fn check_combination(fields: &mut Fields<SeekRequest>) {
    if let Some(offsets) = fields.value("offsets") {
        if *offsets == json!({}) {
            fields.add_error("offsets", "must name at least one partition");
        }
        for other in ["topic", "partition", "offset", "timestamp"] {
            if fields.has(other) {
                fields.refuse(other, "cannot be combined with offsets");
            }
        }
        return;
    }
    fields.require("topic");
    match (fields.has("offset"), fields.has("timestamp")) {
        (true, true) => {
            fields.add_error_before("offset", "timestamp", "cannot be combined with offset")
        }
        (false, false) => fields.add_error("offset", "is required if there is no timestamp"),
        _ => {}
    }
}

async fn seek(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToSession::in_path(request)?;
    let body = request.read_required_json().await?;
    let seek = parse(body, request.query_errors())?;
    Reply::json(&request.call_owner(to, seek).await?)
}

impl OwnerCall for SeekInput {
    const NAME: &'static str = "session/seek";

    type To = ToSession;
    type Output = SeekResponse;

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, CallError> {
        let session = here.target.handle();
        let sought = session
            .seek(self.seek.clone(), here.call.deadline())
            .await?;
        let Some(at) = &self.single_partition else {
            return Ok(SeekResponse {
                offsets: Some(ApiOffsets(sought)),
                ..SeekResponse::default()
            });
        };
        let missing = || Problem::internal(format!("the result of a seek has no offset for {at}"));
        Ok(SeekResponse {
            offset: Some(ApiOffset(*sought.get(at).ok_or_else(missing)?)),
            offsets: None,
            partition: Some(at.partition.get()),
            topic: Some(ApiTopicName(at.topic.clone())),
        })
    }
}

operation! {
    /// Returns the next offset that a poll will return, for every partition of the session.
    POSITION: GET "/api/consumers/{id}/position" => serve_routed(position),
    errors: READ_ERRORS,
    openapi: {
        operation_id = "position",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        responses((status = 200, description = "The positions", body = PositionResponse)),
    }
}

/// The positions of a session.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"offsets": {"orders": {"0": 10}}, "generation": 1}))]
#[schema(as = PositionResult)]
pub(super) struct PositionResponse {
    /// The next offset that a poll will return, for every partition of the session.
    offsets: ApiOffsets,
    /// If it has changed, the assignment has changed.
    generation: i32,
}

async fn position(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToSession::in_path(request)?;
    request.check_no_query()?;
    Reply::json(&request.call_owner(to, Position).await?)
}

#[derive(Serialize, Deserialize)]
pub(super) struct Position;

impl OwnerCall for Position {
    const NAME: &'static str = "session/position";

    type To = ToSession;
    type Output = PositionResponse;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, CallError> {
        let positions = here.target.handle().positions(here.call.deadline()).await?;
        Ok(PositionResponse {
            offsets: ApiOffsets(positions.offsets),
            generation: positions.generation,
        })
    }
}
