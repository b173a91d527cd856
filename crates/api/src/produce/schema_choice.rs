//! Checks the fields with which a request chooses the schemas of its records.

use sluice_formats::SchemaChoice;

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

/// The formats that are written with a schema.
pub(crate) const SCHEMA_FORMATS: &[&str] = &["avro", "protobuf", "json_schema"];

/// A field, the field of its format, and the formats with which it can be used.
pub(crate) const FORMAT_RULES: [(&str, &str, &[&str]); 4] = [
    ("key_schema", "key_format", SCHEMA_FORMATS),
    ("value_schema", "value_format", SCHEMA_FORMATS),
    ("key_message_type", "key_format", &["protobuf"]),
    ("value_message_type", "value_format", &["protobuf"]),
];
