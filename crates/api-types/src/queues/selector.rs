//! Defines the fields with which look-ups, cancels, replays, redrives and discards select messages.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::prelude::*;
use crate::time::integer;

const MAX_KEY_LENGTH: usize = 4_096;
/// The most characters of the reason for a failure.
pub const MAX_REASON_LENGTH: usize = 500;

pub type Key = Text<MAX_KEY_LENGTH>;
pub type Reason = Text<MAX_REASON_LENGTH>;

/// Declares a body or a query that has the fields of the selector before its own, because requests cannot
/// be flattened. A query needs other types for the numbers.
macro_rules! with_selector {
    (
        $(#[$($attribute:tt)*])*
        pub struct $name:ident<$partition:ident, $offset:ident> { $($own_fields:tt)* }
    ) => {
        #[derive(Serialize, Deserr, ToSchema)]
        #[deserr(error = FieldErrors)]
        $(#[$($attribute)*])*
        pub struct $name {
            /// The topic to which one message was produced. Needs `partition` and `offset`. Without
            /// `until_offset`, it excludes the other conditions.
            pub topic: Option<ApiTopicName>,
            /// The partition of that message.
            pub partition: Option<$partition>,
            /// The offset of that message.
            pub offset: Option<$offset>,
            /// Selects all messages of that partition from `offset` up to this one, which is not included.
            pub until_offset: Option<$offset>,
            /// The timestamp of that message, in milliseconds since 1970-01-01 UTC. Actions need it if
            /// another record has had the position, for example before the topic was created again.
            pub timestamp: Option<super::RecordTime>,
            /// Only messages with this key, compared as in filters: a JSON string without its quotes, and
            /// a key with a schema as its JSON.
            pub key: Option<super::Key>,
            /// Only messages whose key has these bytes, in place of `key`.
            pub key_base64: Option<super::BinaryKey>,
            /// Only messages with this value in the queue's `tenant_header`.
            pub tenant: Option<super::Key>,
            /// Only messages whose record has this timestamp or a later one: `earliest`, a time such as
            /// `2026-01-31T12:00:00Z`, or milliseconds since 1970-01-01 UTC. It is not the time at which
            /// the message was processed.
            pub from: Option<super::FromTime>,
            /// Only messages whose record has an earlier timestamp: a time, or `latest`.
            pub until: Option<super::UntilTime>,
            /// Only messages whose last reason begins with this text. A replay refuses it.
            pub reason: Option<super::Reason>,
            /// Only messages whose last reason has this `kind`, as `dead-letters/reasons` returns it. A
            /// replay refuses it.
            pub kind: Option<super::Reason>,
            $($own_fields)*
        }
    };
}
pub(super) use with_selector;

/// The timestamp of a record, as a number or as the text of a query.
#[derive(Clone, Copy, Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct RecordTime(pub i64);

inline_schema!(
    RecordTime = json!({"type": ["integer", "string"], "format": "int64", "examples": ["2026-01-31T12:00:00Z"]})
);

impl RecordTime {
    fn parse(value: &Value) -> Result<Self, String> {
        integer(value)
            .map(Self)
            .ok_or_else(|| must_be("milliseconds since 1970", value))
    }
}

/// The bytes of a key, in Base64 (RFC 4648).
#[derive(Clone, Debug, Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct BinaryKey(pub Vec<u8>);

inline_schema!(BinaryKey = json!({"type": "string", "minLength": 1, "maxLength": MAX_KEY_LENGTH}));

impl BinaryKey {
    /// # Errors
    /// If the text is empty, too long, or not Base64.
    pub fn parse(text: &str) -> Result<Self, String> {
        check_length(text.len(), MAX_KEY_LENGTH)?;
        let decoded = STANDARD.decode(text).map(Self);
        decoded.map_err(|_| "must be base64 with padding".to_owned())
    }
}

impl Serialize for BinaryKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

/// The `next` of an earlier response. Only the engine of queues can read it.
#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, from(String) = After)]
pub struct After(pub String);

inline_schema!(After = json!({"type": "string"}));

/// The `bound` of a dry run. Only the engine of queues can read it.
#[derive(Clone, Serialize, Deserr)]
#[deserr(error = FieldErrors, from(String) = Bound)]
pub struct Bound(pub String);

inline_schema!(Bound = json!({"type": "string"}));
