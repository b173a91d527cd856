//! Checks the fields with which a request chooses the schemas of its records.
//!
//! The errors of a write reveal the fields of its schema, and its records reveal the defaults. So the
//! right to write covers only the topic's own subjects, and any other needs `view_schemas`.

use sluice_access_rules::Caller;
use sluice_formats::{CachedSchemaRegistry, SchemaChoice, SchemaError, SchemaId, SchemaRef};
use sluice_kafka::{Error, ProduceRequest};
use sluice_runtime::Deadline;

use crate::prelude::*;

/// Accepts the fields that name a schema or a message type only with a format that has them.
pub(crate) fn require_schema_format<T: RequestType>(fields: &mut Fields<T>) {
    for (name, format, allowed) in FORMAT_RULES {
        let chosen = fields.value(format).and_then(Value::as_str);
        if !chosen.is_some_and(|chosen| allowed.contains(&chosen))
            && fields.value(name).is_some_and(Value::is_string)
        {
            let allowed = allowed.join(" or ");
            fields.refuse(name, format!("can only be used if {format} is {allowed}"));
        }
    }
}

pub(crate) fn choose_schema(
    name: Option<SchemaName>,
    message_type: Option<MessageType>,
) -> SchemaChoice {
    SchemaChoice {
        schema: name.map(|name| name.0),
        message_type: message_type.map(|name| name.0),
    }
}

/// Returns whether a subject is that of a topic's keys or values.
pub(crate) fn is_own_subject(topic: &TopicName, subject: &str) -> bool {
    matches!(
        subject.strip_prefix(topic.as_str()),
        Some("-key" | "-value")
    )
}

/// Checks that the caller may use the schemas that a request names.
///
/// # Errors
/// 403 for a subject or an id that is not the topic's own, whether or not it exists.
pub(crate) async fn check_chosen_schemas(
    caller: &Caller,
    node: &Services,
    records: &ProduceRequest,
    deadline: Deadline,
) -> Result<(), Problem> {
    let Some(registry) = &node.kafka.schemas else {
        return Ok(());
    };
    let topic = &records.topic;
    for (part, choice) in [
        ("key", &records.key_schema),
        ("value", &records.value_schema),
    ] {
        match &choice.schema {
            Some(SchemaRef::Latest(subject)) if !is_own_subject(topic, subject) => {
                caller.check(&RequiredRights::viewing_schemas(subject))?;
            }
            // An id can belong to any subject.
            Some(SchemaRef::Id(id))
                if !caller.is_granted(&RequiredRights::viewing_schemas("*")) =>
            {
                let registry = registry.of(caller.sharing_principal());
                let own = format!("{topic}-{part}");
                if !is_in_subject(&registry, *id, &own, deadline).await? {
                    caller.check(&RequiredRights::viewing_schemas("*"))?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

async fn is_in_subject(
    registry: &CachedSchemaRegistry,
    id: SchemaId,
    subject: &str,
    deadline: Deadline,
) -> Result<bool, Problem> {
    match registry.version_in_subject(id, subject, deadline).await {
        Ok(version) => Ok(version.is_some()),
        Err(SchemaError::Unavailable(reason)) => {
            Err(Error::SchemaRegistryUnavailable(reason).into())
        }
        Err(SchemaError::TooSlow) => Err(sluice_types::Limit::Conversions.into()),
        Err(_) => Ok(false),
    }
}

/// The formats that are written with a schema.
pub(crate) const SCHEMA_FORMATS: &[&str] = &["avro", "protobuf", "json_schema"];

/// A field, the field of its format, and the formats with which it can be used.
pub(crate) const FORMAT_RULES: [(&str, &str, &[&str]); 4] = [
    ("key_schema", "key_format", SCHEMA_FORMATS),
    ("value_schema", "value_format", SCHEMA_FORMATS),
    ("key_message_type", "key_format", &["protobuf"]),
    ("value_message_type", "value_format", &["protobuf"]),
];
