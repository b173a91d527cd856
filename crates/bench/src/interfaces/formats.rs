//! Says how an order appears in each format, and has the schemas of orders.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::orders::{FIRST_MEMBER, STATUSES};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Format {
    Json,
    Text,
    Binary,
    Avro,
    JsonSchema,
    Protobuf,
}

impl Format {
    /// Returns its name as a `value_format`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Text => "string",
            Self::Binary => "binary",
            Self::Avro => "avro",
            Self::JsonSchema => "json_schema",
            Self::Protobuf => "protobuf",
        }
    }

    /// Returns the format in which a backlog for this one is written. Those without a schema store
    /// the same bytes, so they share one.
    pub(super) fn of_backlog(self) -> Self {
        match self {
            Self::Text | Self::Binary => Self::Json,
            other => other,
        }
    }

    /// Returns the `value` of a request for an order.
    pub(super) fn value(self, order_json: &str) -> String {
        match self {
            Self::Text => json!(order_json).to_string(),
            Self::Binary => json!(STANDARD.encode(order_json)).to_string(),
            _ => order_json.to_owned(),
        }
    }

    /// Returns a text that a response has once for each order, but only if the node has returned
    /// the order in this format.
    pub(super) fn marker(self) -> String {
        match self {
            Self::Text => format!(r#"\"{FIRST_MEMBER}\":"#),
            // These are nine bytes, so their base64 does not depend on what follows.
            Self::Binary => STANDARD.encode(format!(r#"{{"{FIRST_MEMBER}"#)),
            _ => format!(r#""{FIRST_MEMBER}":"#),
        }
    }

    /// Returns the type of its schema as a registry names it, and the text.
    pub(super) fn schema(self) -> Option<(&'static str, String)> {
        match self {
            Self::Json | Self::Text | Self::Binary => None,
            Self::Avro => Some(("AVRO", avro_schema())),
            Self::JsonSchema => Some(("JSON", json_schema())),
            Self::Protobuf => Some(("PROTOBUF", PROTOBUF_SCHEMA.to_owned())),
        }
    }
}

fn avro_schema() -> String {
    let customer = json!({"type": "record", "name": "Customer", "fields": [
        {"name": "name", "type": "string"},
        {"name": "city", "type": "string"},
    ]});
    let item = json!({"type": "record", "name": "Item", "fields": [
        {"name": "sku", "type": "string"},
        {"name": "name", "type": "string"},
        {"name": "quantity", "type": "int"},
        {"name": "price", "type": "double"},
    ]});
    let order = json!({"type": "record", "name": "Order", "fields": [
        {"name": "orderId", "type": "string"},
        {"name": "status", "type": {"type": "enum", "name": "Status", "symbols": STATUSES}},
        {"name": "createdAt", "type": "long"},
        {"name": "note", "type": "string"},
        {"name": "customer", "type": customer},
        {"name": "items", "type": {"type": "array", "items": item}},
    ]});
    order.to_string()
}

fn json_schema() -> String {
    let customer = json!({
        "type": "object",
        "required": ["name", "city"],
        "properties": {"name": {"type": "string"}, "city": {"type": "string"}},
    });
    let item = json!({
        "type": "object",
        "required": ["sku", "name", "quantity", "price"],
        "properties": {
            "sku": {"type": "string"},
            "name": {"type": "string"},
            "quantity": {"type": "integer", "minimum": 1},
            "price": {"type": "number"},
        },
    });
    let order = json!({
        "type": "object",
        "required": ["orderId", "status", "createdAt", "customer", "items"],
        "properties": {
            "orderId": {"type": "string"},
            "status": {"enum": STATUSES},
            "createdAt": {"type": "integer"},
            "note": {"type": "string"},
            "customer": customer,
            "items": {"type": "array", "items": item},
        },
    });
    order.to_string()
}

const PROTOBUF_SCHEMA: &str = r#"
syntax = "proto3";
message Order {
  enum Status { CREATED = 0; PAID = 1; SHIPPED = 2; REFUNDED = 3; }
  message Customer { string name = 1; string city = 2; }
  message Item { string sku = 1; string name = 2; int32 quantity = 3; double price = 4; }
  string order_id = 1;
  Status status = 2;
  int64 created_at = 3;
  string note = 4;
  Customer customer = 5;
  repeated Item items = 6;
}
"#;
