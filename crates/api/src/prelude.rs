//! Exports what nearly every operation needs, and the shared types of fields.

pub(crate) use deserr::Deserr;
pub(crate) use serde::{Deserialize, Serialize};
pub(crate) use serde_json::{Value, json};
pub(crate) use sluice_access_rules::RequiredRights;
pub(crate) use sluice_api_types::fields::*;
pub(crate) use sluice_api_types::filter::{ApiFilter, FilterParameters};
pub(crate) use sluice_api_types::{choice, inline_schema};
pub(crate) use sluice_calls::problem::{
    Code, Problem, invalid_field, outcome_unknown, schema_registry_not_configured,
};
pub(crate) use sluice_calls::{
    Call, Effect, Here, OwnerCall, Payload, Recipient, RequestStep, TimeLimit, Work, query_route,
};
pub(crate) use sluice_cluster::Located;
pub(crate) use sluice_cluster::sessions::LocalSession;
pub(crate) use sluice_http::api_definition::{ApiDefinition, Dialect};
pub(crate) use sluice_http::event_stream::{Events, Framing, STREAM_ERRORS, serve_stream};
pub(crate) use sluice_http::input::{FieldErrors, Fields, RequestType, must_be};
pub(crate) use sluice_http::operation;
pub(crate) use sluice_http::reply::{JSON, Reply, json_payload};
pub(crate) use sluice_http::request::context::RequestContext;
pub(crate) use sluice_http::route::{
    Activity, BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, PortKind, WhenBusy,
};
pub(crate) use sluice_http::routing::{Input, NoParameters, serve_here, serve_routed, serve_write};
pub(crate) use sluice_http::state::AppState;
pub(crate) use sluice_runtime::Reservation;
pub(crate) use sluice_runtime::telemetry::traces::TraceSpan;
pub(crate) use sluice_services::Services;
pub(crate) use sluice_types::{
    ConsumerId, Filter, Format, GroupId, NodeName, Offset, Partition, Partitions, QueueName,
    ReadFilter, Timestamp, TopicName, TopicPartition,
};
pub(crate) use utoipa::ToSchema;

pub(crate) use crate::PeerRoute;
