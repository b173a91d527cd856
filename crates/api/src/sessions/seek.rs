//! Moves a session to other offsets, and returns its positions.

use sluice_actors::Seek;
use sluice_api_types::sessions::{
    ApiSeekTarget, LogEnd, PositionResponse, SeekRequest, SeekResponse,
};
use sluice_http::openapi::{fields_absent, fields_present};
use sluice_kafka::SeekTarget;

use super::{READ_ERRORS, SESSION_ERRORS, ToSession};
use crate::prelude::*;

operation! {
    /// Moves the session to other offsets.
    ///
    /// This moves all partitions of the request or none. Reading continues at the new offsets; records
    /// that were fetched ahead are discarded. If the session does not hold one of the partitions, the
    /// response is 409 `partition_not_assigned`.
    SEEK: POST "/api/consumers/{id}/seek" => serve_routed(seek),
    call: SeekInput,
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

fn target_of(given: &ApiSeekTarget) -> SeekTarget {
    match given {
        ApiSeekTarget::Offset(offset) => SeekTarget::Offset(offset.0),
        ApiSeekTarget::End(LogEnd::Earliest) => SeekTarget::Earliest,
        ApiSeekTarget::End(LogEnd::Latest) => SeekTarget::Latest,
    }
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
    let by_time = body.timestamp.map(|millis| SeekTarget::Timestamp(millis.0));
    let target = body.offset.as_ref().map(target_of).or(by_time);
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
                Seek::Partitions(targets.map(|(at, to)| (at, target_of(to))).collect()),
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
    const EFFECT: Effect = Effect::Write;

    type To = ToSession;
    type Output = SeekResponse;

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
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
    call: Position,
    errors: READ_ERRORS,
    openapi: {
        operation_id = "position",
        params(("id" = ApiConsumerId, Path, description = "The session")),
        responses((status = 200, description = "The positions", body = PositionResponse)),
    }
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
    const EFFECT: Effect = Effect::Read;

    type To = ToSession;
    type Output = PositionResponse;

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
        let positions = here.target.handle().positions(here.call.deadline()).await?;
        Ok(PositionResponse {
            offsets: ApiOffsets(positions.offsets),
            generation: positions.generation,
        })
    }
}
