//! Parses the selector that look-ups, cancels, replays, redrives and discards share.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sluice_queues::{JobPosition, Position, SelectedKey, Selector, ShownKey};
use sluice_wire::queues::{RecordPosition, integer, parse_time};

use crate::prelude::*;

const POSITION_FIELDS: [&str; 3] = ["topic", "partition", "offset"];
const CONDITION_FIELDS: [&str; 8] = [
    "key",
    "key_base64",
    "tenant",
    "from",
    "until",
    "reason",
    "kind",
    "state",
];
const MAX_KEY_LENGTH: usize = 4_096;

pub(super) type Key = Text<MAX_KEY_LENGTH>;
pub(super) type Reason = Text<{ sluice_queues::Action::MAX_REASON_LENGTH }>;

/// Declares a body or a query that has the fields of the selector before its own, because requests cannot
/// be flattened. A query needs other types for the numbers.
macro_rules! with_selector {
    (
        $(#[$($attribute:tt)*])*
        struct $name:ident<$partition:ident, $offset:ident> { $($own_fields:tt)* }
    ) => {
        #[derive(Deserr, ToSchema)]
        #[deserr(error = FieldErrors)]
        $(#[$($attribute)*])*
        struct $name {
            /// The topic to which one message was produced. Needs `partition` and `offset`. Without
            /// `until_offset`, it excludes the other conditions.
            topic: Option<ApiTopicName>,
            /// The partition of that message.
            partition: Option<$partition>,
            /// The offset of that message.
            offset: Option<$offset>,
            /// Selects all messages of that partition from `offset` up to this one, which is not included.
            until_offset: Option<$offset>,
            /// The timestamp of that message, in milliseconds since 1970-01-01 UTC. Actions need it if
            /// another record has had the position, for example before the topic was created again.
            timestamp: Option<super::selector::RecordTime>,
            /// Only messages with this key, compared as in filters: a JSON string without its quotes, and
            /// a key with a schema as its JSON.
            key: Option<super::selector::Key>,
            /// Only messages whose key has these bytes, in place of `key`.
            key_base64: Option<super::selector::BinaryKey>,
            /// Only messages with this value in the queue's `tenant_header`.
            tenant: Option<super::selector::Key>,
            /// Only messages whose record has this timestamp or a later one: `earliest`, a time such as
            /// `2026-01-31T12:00:00Z`, or milliseconds since 1970-01-01 UTC. It is not the time at which
            /// the message was processed.
            from: Option<sluice_wire::queues::FromTime>,
            /// Only messages whose record has an earlier timestamp: a time, or `latest`.
            until: Option<sluice_wire::queues::UntilTime>,
            /// Only messages whose last reason begins with this text. A replay refuses it.
            reason: Option<super::selector::Reason>,
            /// Only messages whose last reason has this `kind`, as `dead-letters/reasons` returns it. A
            /// replay refuses it.
            kind: Option<super::selector::Reason>,
            $($own_fields)*
        }

        impl $name {
            fn take_selector(&mut self) -> sluice_queues::Selector {
                let mut job = None;
                let mut range = None;
                if let Some(topic) = self.topic.take()
                    && let Some(partition) = self.partition.take()
                    && let Some(offset) = self.offset.take()
                {
                    let first =
                        super::selector::job_position(topic, partition.0, offset.0, self.timestamp);
                    if let Some(until) = self.until_offset.take() {
                        range = Some(sluice_queues::OffsetRange {
                            first: first.position,
                            until: until.0,
                        });
                    } else {
                        job = Some(first);
                    }
                }
                sluice_queues::Selector {
                    job,
                    range,
                    key: super::selector::selected_key(self.key.take(), self.key_base64.take()),
                    tenant: self.tenant.take().map(|tenant| tenant.0),
                    from: self.from.take().and_then(|from| from.0),
                    until: self.until.take().and_then(|until| until.0),
                    reason: self.reason.take().map(|reason| reason.0),
                    kind: self.kind.take().map(|kind| kind.0),
                    state: None,
                    dead_before: None,
                }
            }
        }
    };
}
pub(super) use with_selector;

/// The timestamp of a record, as a number or as the text of a query.
#[derive(Clone, Copy, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub(super) struct RecordTime(i64);

inline_schema!(
    RecordTime = json!({"type": ["integer", "string"], "examples": [1_769_860_800_000_i64]})
);

impl RecordTime {
    fn parse(value: &Value) -> Result<Self, String> {
        integer(value)
            .map(Self)
            .ok_or_else(|| must_be("milliseconds since 1970", value))
    }
}

/// The bytes of a key, in Base64 (RFC 4648).
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub(super) struct BinaryKey(Vec<u8>);

inline_schema!(BinaryKey = json!({"type": "string", "minLength": 1, "maxLength": MAX_KEY_LENGTH}));

impl BinaryKey {
    fn parse(text: &str) -> Result<Self, String> {
        check_length(text.len(), MAX_KEY_LENGTH)?;
        let decoded = STANDARD.decode(text).map(Self);
        decoded.map_err(|_| "must be base64 with padding".to_owned())
    }
}

pub(super) fn selected_key(text: Option<Key>, binary: Option<BinaryKey>) -> Option<SelectedKey> {
    let text = text.map(|key| SelectedKey::Text(key.0));
    text.or(binary.map(|key| SelectedKey::Bytes(key.0)))
}

pub(super) fn key_base64(key: Option<&ShownKey>) -> Option<String> {
    Some(STANDARD.encode(key?.bytes.as_ref()?))
}

pub(super) fn job_position(
    ApiTopicName(topic): ApiTopicName,
    partition: Partition,
    offset: Offset,
    timestamp: Option<RecordTime>,
) -> JobPosition {
    let at = TopicPartition { topic, partition };
    JobPosition {
        position: Position { at, offset },
        timestamp: timestamp.map(|time| time.0),
    }
}

fn has_position<T: RequestType>(fields: &Fields<T>) -> bool {
    fields.has("timestamp")
        || fields.has("until_offset")
        || POSITION_FIELDS.iter().any(|name| fields.has(name))
}

/// Adds the errors that concern several fields of a selector.
pub(super) fn check_selector<T: RequestType>(fields: &mut Fields<T>) {
    check_range(fields);
    if fields.has("key") && fields.has("key_base64") {
        fields.add_error("key_base64", "cannot be used together with key");
    }
    if !has_position(fields) {
        return;
    }
    for name in POSITION_FIELDS {
        fields.require(name);
    }
    if fields.has("until_offset") {
        check_offset_range(fields);
        return;
    }
    for name in CONDITION_FIELDS {
        if fields.has(name) {
            fields.add_error(name, "cannot be used together with a position");
        }
    }
}

/// Adds an error if the field `until` is not after the field `from`.
fn check_range<T: RequestType>(fields: &mut Fields<T>) {
    let from = fields.value("from").and_then(parse_time);
    let until = fields.value("until").and_then(parse_time);
    if from.zip(until).is_some_and(|(from, until)| until <= from) {
        fields.add_error("until", "must be after from");
    }
}

fn check_offset_range<T: RequestType>(fields: &mut Fields<T>) {
    if fields.has("timestamp") {
        fields.add_error(
            "timestamp",
            "cannot be used together with until_offset: use from and until",
        );
    }
    let first = fields.value("offset").and_then(integer);
    let until = fields.value("until_offset").and_then(integer);
    if first
        .zip(until)
        .is_some_and(|(first, until)| until <= first)
    {
        fields.add_error("until_offset", "must be greater than offset");
    }
}

/// Refuses an action that selects by nothing, or only by a state or a time, unless it asks for `all`. An unset
/// variable leaves out a key or a tenant, and must not widen the action to all of them.
pub(super) fn check_scope(selector: &Selector, is_all: bool) -> Result<(), Problem> {
    let is_specific = selector.first_position().is_some()
        || selector.key.is_some()
        || selector.tenant.is_some()
        || selector.reason.is_some()
        || selector.kind.is_some();
    if !is_specific && !is_all {
        return Err(invalid_field(
            "all",
            "must be true if the request has no position, key, tenant, reason or kind",
        ));
    }
    Ok(())
}

/// Describes a selector for the audit log, which must have nothing of a record's content.
pub(super) fn for_audit(selector: &Selector, is_dry_run: bool) -> Value {
    let mut shown = match &selector.job {
        Some(job) => json!(RecordPosition::from(job.position.clone())),
        None => json!({
            "from": selector.from, "until": selector.until,
            "by_key": selector.key.is_some(), "by_tenant": selector.tenant.is_some(),
            "by_reason": selector.reason.is_some() || selector.kind.is_some(),
            "state": selector.state,
        }),
    };
    if let Some(range) = &selector.range {
        shown["position"] = json!(RecordPosition::from(range.first.clone()));
        shown["until_offset"] = json!(range.until);
    }
    shown["dry_run"] = json!(is_dry_run);
    shown
}

/// Describes a selector for an event. Its readers need no right to records, so it quotes no values.
pub(super) fn for_event(selector: &Selector) -> String {
    if let Some(job) = &selector.job {
        let Position { at, offset } = &job.position;
        return format!("at {}/{}/{offset}", at.topic, at.partition);
    }
    let conditions = [
        selector.range.is_some().then_some("offset"),
        selector.key.is_some().then_some("key"),
        selector.tenant.is_some().then_some("tenant"),
        (selector.reason.is_some() || selector.kind.is_some()).then_some("error"),
        (selector.from.is_some() || selector.until.is_some()).then_some("time"),
        selector.state.is_some().then_some("state"),
    ];
    let names = Vec::from_iter(conditions.into_iter().flatten());
    if names.is_empty() {
        return "without a filter".to_owned();
    }
    format!("selected by {}", names.join(" and "))
}
