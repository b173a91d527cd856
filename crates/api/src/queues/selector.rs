//! Parses the selector that look-ups, cancels, replays, redrives and discards share.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sluice_access::schema_rights;
use sluice_api_types::queues::{After, BinaryKey, Bound, Key, RecordPosition, RecordTime};
use sluice_api_types::time::{integer, parse_time};
use sluice_monitor::Deed;
use sluice_queues::{
    CallerSchemas, JobPosition, PageRequest, Position, PreviewBound, SearchCursor, SelectedKey,
    Selector, ShownKey,
};

use super::command::{Senders, ToQueue};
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

/// Takes the fields of the selector out of a request, each kind of which is a type of its own.
macro_rules! take_selector {
    ($request:ident) => {{
        let mut job = None;
        let mut range = None;
        if let Some(topic) = $request.topic
            && let Some(partition) = $request.partition
            && let Some(offset) = $request.offset
        {
            let first =
                super::selector::job_position(topic, partition.0, offset.0, $request.timestamp);
            if let Some(until) = $request.until_offset {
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
            key: super::selector::selected_key($request.key, $request.key_base64),
            tenant: $request.tenant.map(|tenant| tenant.0),
            from: $request.from.and_then(|from| from.0),
            until: $request.until.and_then(|until| until.0),
            reason: $request.reason.map(|reason| reason.0),
            kind: $request.kind.map(|kind| kind.0),
            state: None,
            dead_before: None,
            schemas: sluice_queues::CallerSchemas::default(),
        }
    }};
}
pub(super) use take_selector;

/// Returns the schemas with which the owner of a queue decodes keys for this caller.
pub(super) fn caller_schemas(here: &Here<'_, ToQueue<impl Senders>>) -> CallerSchemas {
    let rights = schema_rights(here.call.caller(), &here.node.kafka);
    CallerSchemas(Some(here.node.record_encoder.for_reader(rights)))
}

/// Returns the place at which a request continues. [`check_selector`] has refused one that is not valid.
pub(super) fn cursor(after: Option<After>) -> Option<SearchCursor> {
    SearchCursor::parse(&after?.0)
}

/// Parses the field `bound` of a request that may be a dry run, and may continue an earlier one.
pub(super) fn preview_bound(
    bound: Option<Bound>,
    is_dry_run: bool,
    after: Option<&After>,
) -> Result<Option<PreviewBound>, Problem> {
    if bound.is_some() && is_dry_run && after.is_none() {
        return Err(invalid_field("bound", "needs after in a dry run"));
    }
    let parsed = bound.map(|bound| PreviewBound::try_from(bound.0));
    parsed
        .transpose()
        .map_err(|message| invalid_field("bound", message))
}

pub(super) fn page_request(limit: Limit<100>, after: Option<After>) -> PageRequest {
    PageRequest {
        limit: limit.0.get(),
        after: cursor(after),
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

/// Adds the errors that the types of the fields cannot find.
pub(super) fn check_selector<T: RequestType>(fields: &mut Fields<T>) {
    check_range(fields);
    let after = fields.value("after").and_then(Value::as_str);
    if after.is_some_and(|text| SearchCursor::parse(text).is_none()) {
        fields.add_error("after", "must be the next of an earlier response");
    }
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

/// Describes an action on selected messages for an event. `action` is a verb phrase.
pub(super) fn deed_with(action: &str, selector: &Selector) -> Deed {
    let job = selector.job.as_ref();
    Deed {
        phrase: format!("{action}, {}", for_event(selector)),
        topics: job
            .map(|job| job.position.at.topic.clone())
            .into_iter()
            .collect(),
    }
}

/// Describes a selector for an event. Its readers need no right to records, so it quotes no values.
fn for_event(selector: &Selector) -> String {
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
