//! Defines the description of a queue, and the types of its settings.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use sluice_types::{MaxDeliveries, NodeName, Offsets, QueueOrder, QueueStart, StartPoint};
use utoipa::PartialSchema;
use utoipa::openapi::{RefOr, Schema};

use super::time::ApiTime;
use super::{PushDescription, QueueFigures};
use crate::by_partition::ByPartition;
use crate::prelude::*;
use crate::schema::schema_from_json;

/// A queue, and what is going on in it.
#[derive(Serialize, Deserialize)]
pub struct QueueDescription {
    #[serde(flatten)]
    pub setup: QueueSetup,
    #[serde(flatten)]
    pub figures: QueueFigures,
}

/// It has more fields than `json!` can expand.
const EXAMPLE: &str = r#"{
    "alert_after_ms": 300000, "backoff_ms": 1000, "blocked": 40,
    "blocked_keys": [{"key": "customer-7", "blocked": 40, "topic": "orders", "partition": 2, "offset": 4711, "delivery_count": 1, "in_flight_ms": 81200, "retry_in_ms": null, "reason": null}],
    "compacted": 0, "dead_letter_error": null, "dead_letter_topic": "thumbnails.dead-letters",
    "dead_letters": 7, "delayed": 0, "depth": 1204, "etag": "\"7\"", "in_flight": 12,
    "isolation_level": "read_committed", "kafka_error": null, "lost": 0, "max_backoff_ms": 300000,
    "max_deliveries": 3, "node": "sluice-1",
    "oldest_in_flight": {"topic": "orders", "partition": 2, "offset": 4711, "in_flight_ms": 81200, "delivery_count": 1},
    "oldest_waiting_ms": 5300, "order": "key", "paused": false, "push": null, "queue": "thumbnails",
    "read_ahead_limited": false, "redelivered": 1, "retry_window_ms": 3000, "retrying": 2,
    "stalled_ms": null, "start": "earliest", "stuck": [], "stuck_count": 0, "tenant_header": null,
    "rate_per_second": null, "max_in_flight": 12, "tenant_rate_per_second": null,
    "tenant_max_in_flight": null, "limited_by": ["max_in_flight"], "workable": 12, "tenants": [],
    "topics": ["orders"], "unwritten_dead_letters": 0, "waiting": 3
}"#;

impl QueueDescription {
    pub fn example() -> Value {
        serde_json::from_str(EXAMPLE).expect("the example is JSON")
    }
}

/// One object with the fields of both parts. The derived schema would be an `allOf`, and generated
/// clients would get a type for each part.
impl PartialSchema for QueueDescription {
    fn schema() -> RefOr<Schema> {
        let mut properties = serde_json::Map::new();
        for part in [json!(QueueSetup::schema()), json!(QueueFigures::schema())] {
            properties.extend(part["properties"].as_object().cloned().unwrap_or_default());
        }
        let required = Vec::from_iter(properties.keys());
        schema_from_json(json!({
            "type": "object", "description": "A queue, and what is going on in it.",
            "required": required, "properties": properties, "example": Self::example(),
        }))
    }
}

impl ToSchema for QueueDescription {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        QueueSetup::schemas(schemas);
        QueueFigures::schemas(schemas);
    }
}

/// The part of a queue's description that does not come from its engine: its settings, its owner and its
/// push.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct QueueSetup {
    #[schema(value_type = i64, minimum = 1)]
    pub alert_after_ms: u32,
    #[schema(value_type = i64, minimum = 1)]
    pub backoff_ms: u32,
    pub dead_letter_topic: ApiTopicName,
    /// The value for `If-Match`. It changes when the queue is configured, paused, resumed or created again.
    pub etag: String,
    pub isolation_level: ApiIsolationLevel,
    #[schema(value_type = i64, minimum = 1)]
    pub max_backoff_ms: u32,
    pub max_deliveries: ApiMaxDeliveries,
    /// The node that owns the queue; `null` if it did not respond in time. Then all figures are `null` or 0.
    #[schema(value_type = Option<String>, required)]
    pub node: Option<NodeName>,
    pub order: ApiQueueOrder,
    /// Whether the queue is paused, and delivers nothing.
    pub paused: bool,
    /// `null` if the queue has no push.
    #[schema(required)]
    pub push: Option<PushDescription>,
    pub queue: ApiQueueName,
    /// For how many milliseconds the queue retries a message that always fails at once: the sum of its
    /// backoffs. `null` if `max_deliveries` is `unlimited`.
    #[schema(value_type = Option<i64>, required, minimum = 0)]
    pub retry_window_ms: Option<u64>,
    pub start: ApiQueueStart,
    #[schema(required)]
    pub tenant_header: Option<String>,
    #[schema(required)]
    pub rate_per_second: Option<f64>,
    #[schema(required)]
    pub max_in_flight: Option<u32>,
    #[schema(required)]
    pub tenant_rate_per_second: Option<f64>,
    #[schema(required)]
    pub tenant_max_in_flight: Option<u32>,
    #[schema(value_type = Vec<ApiTopicName>)]
    pub topics: BTreeSet<TopicName>,
}

/// The field `max_deliveries`: a number, or `"unlimited"`.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct ApiMaxDeliveries(pub MaxDeliveries);

impl PartialSchema for ApiMaxDeliveries {
    fn schema() -> RefOr<Schema> {
        schema_from_json(json!({
            "description": "The number of failed deliveries after which a message becomes a dead letter, or `unlimited`.",
            "oneOf": [
                {"type": "integer", "minimum": 1, "maximum": MaxDeliveries::HIGHEST},
                {"type": "string", "enum": [Self::UNLIMITED]},
            ],
        }))
    }
}

impl ToSchema for ApiMaxDeliveries {
    fn name() -> std::borrow::Cow<'static, str> {
        "MaxDeliveries".into()
    }
}

impl ApiMaxDeliveries {
    const UNLIMITED: &str = "unlimited";

    fn parse(value: &Value) -> Result<Self, String> {
        if value.as_str() == Some(Self::UNLIMITED) {
            return Ok(Self(MaxDeliveries::Unlimited));
        }
        let highest = MaxDeliveries::HIGHEST;
        let limit = parse_integer(value, 1..=i64::from(highest))
            .ok()
            .and_then(|limit| u16::try_from(limit).ok())
            .and_then(NonZeroU16::new);
        let allowed = format!("an integer from 1 to {highest}, or \"unlimited\"");
        let limit = limit.ok_or_else(|| must_be(allowed, value))?;
        Ok(Self(MaxDeliveries::Limited(limit)))
    }
}

impl Serialize for ApiMaxDeliveries {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            MaxDeliveries::Limited(limit) => serializer.serialize_u16(limit.get()),
            MaxDeliveries::Unlimited => serializer.serialize_str(Self::UNLIMITED),
        }
    }
}

impl<'de> Deserialize<'de> for ApiMaxDeliveries {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&Value::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

choice! {
    /// The order in which a queue delivers. `none`: any; `key`: messages with the same key in a topic
    /// one at a time, in the order in which they were written.
    pub ApiQueueOrder(QueueOrder) as "QueueOrder" {
        None = "none", Key = "key",
    }
}

/// Where a queue starts. In a request, it has only the offsets that the client has given.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(Value) = Self::parse -> Vec<FieldError>)]
pub struct ApiQueueStart(pub QueueStart);

inline_schema!(
    ApiQueueStart = json!({"anyOf": [
        {"type": "string", "enum": ["earliest", "latest"]},
        {"type": "object", "minProperties": 1, "additionalProperties": false, "properties": {
            "group": {"type": "string"},
            "timestamp": {"type": ["string", "integer"]},
            "offsets": {"$ref": "#/components/schemas/Offsets"},
        }},
    ]})
);

impl ApiQueueStart {
    fn parse(value: Value) -> Result<Self, Vec<FieldError>> {
        let mut errors = FieldErrors::default();
        let mut offsets = Offsets::new();
        let members = value.as_object().into_iter().flatten();
        let mut names = Vec::from_iter(members.map(|(name, _)| name.as_str()));
        names.sort_unstable();
        let point = match (value.as_str(), names.as_slice()) {
            (Some("earliest"), _) => return Ok(Self(QueueStart::Earliest)),
            (Some("latest"), _) => return Ok(Self(QueueStart::Latest)),
            (_, ["group"] | ["group", "offsets"]) => errors
                .parse(".group", value["group"].clone())
                .map(|ApiGroupId(group)| StartPoint::Group(group)),
            (_, ["timestamp"]) => errors
                .parse(".timestamp", value["timestamp"].clone())
                .map(|ApiTime(time)| StartPoint::Time(time)),
            (_, ["offsets"]) => Some(StartPoint::Offsets),
            _ => {
                let expected =
                    "earliest, latest, or an object with one of group, timestamp and offsets";
                return Err(FieldError::of_value(must_be(expected, &value)));
            }
        };
        if let Some(given) = value.get("offsets")
            && let Some(ByPartition(given)) =
                errors.parse::<ByPartition<ApiOffset>>(".offsets", given.clone())
        {
            offsets = given.map(|_, offset| offset.0);
        }
        let point = errors.into_field(point)?.unwrap_or(StartPoint::Offsets);
        Ok(Self(QueueStart::At { point, offsets }))
    }
}

impl Serialize for ApiQueueStart {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let shown = match &self.0 {
            QueueStart::Earliest => json!("earliest"),
            QueueStart::Latest => json!("latest"),
            QueueStart::At { point, offsets } => match point {
                StartPoint::Group(group) => json!({"group": group, "offsets": offsets}),
                StartPoint::Time(time) => json!({"timestamp": time}),
                StartPoint::Offsets => json!({"offsets": offsets}),
            },
        };
        shown.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ApiQueueStart {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        use serde::de::Error;

        let shown = Value::deserialize(deserializer)?;
        Self::parse(shown).map_err(|_| D::Error::custom("invalid start"))
    }
}

/// The queues of the cluster.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"queues": [inspected_example()], "silent_nodes": []}))]
pub struct InspectedQueues {
    pub queues: Vec<InspectedQueue>,
    /// The nodes that did not respond within 250 ms. Their queues have no figures. Empty on the client port.
    #[schema(value_type = Vec<String>)]
    pub silent_nodes: Vec<NodeName>,
}

/// A queue's description, with its recent rates.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct InspectedQueue {
    #[serde(flatten)]
    pub description: QueueDescription,
    /// How many messages have finished per second, in about the last half minute; `null` until the
    /// queue has been checked twice under its present owner.
    #[schema(required)]
    pub finished_per_second: Option<f64>,
    /// How many deliveries have failed per second; `null` as for `finished_per_second`.
    #[schema(required)]
    pub failed_per_second: Option<f64>,
}

fn inspected_example() -> Value {
    let mut queue = QueueDescription::example();
    queue["finished_per_second"] = json!(41.5);
    queue["failed_per_second"] = json!(0.2);
    queue
}

/// The new owner of a queue.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"node": "sluice-0"}))]
pub struct MoveQueueRequest {
    /// The name of the node, as in `GET /api/cluster`.
    pub node: Text<255>,
}
