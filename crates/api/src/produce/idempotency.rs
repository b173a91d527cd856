//! Writes the records of a request with an `Idempotency-Key` once, for all APIs. The node that serves
//! the key's lane gets them in a call.

use std::sync::Arc;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use sluice_access::usage::RecordCounts;
use sluice_calls::AttachedRecords;
use sluice_calls::problem::body_too_large;
use sluice_cluster::sessions::ServedBy;
use sluice_http::input::body::parse_body;
use sluice_kafka::admin::Admin;
use sluice_kafka::transaction::{Fingerprint, KeyHash, KeyedRequest, LaneName, TransactionRequest};
use sluice_kafka::{AclOperation, Denial, Error, ProduceRequest, RecordMetadata};
use sluice_runtime::work;
use sluice_types::{Limit, PrincipalName};
use utoipa::IntoParams;

use super::schema_choice::check_chosen_schemas;
use super::transaction_input::{WriteSettings, attached_records};
use super::transactions::WriterNode;
use crate::prelude::*;

pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";
const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");
const MAX_KEY_BYTES: usize = 255;

/// The errors that a key adds to those of a route that writes.
pub(crate) const KEY_ERRORS: &[Code] = &[
    Code::IdempotencyKeyReused,
    Code::TransactionsUnavailable,
    Code::OwnerUnavailable,
];

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[allow(dead_code, reason = "it only describes the header")]
pub(crate) struct KeyHeader {
    /// Makes the request safe to repeat, for an hour by default: its records are stored once, all or none. A repeat gets the first response, with `Idempotent-Replayed: true`. 1 to 255 printable ASCII characters, with or without quotes
    #[param(rename = "Idempotency-Key", nullable = false, pattern = "^[ -~]+$")]
    key: Option<String>,
}

/// Returns the key in the headers of a request.
///
/// # Errors
/// 422 if there are several, or it is not valid.
pub(crate) fn sent_key(headers: &HeaderMap) -> Result<Option<KeyHash>, Problem> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY);
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let key = parse_key(value.as_bytes()).filter(|_| values.next().is_none());
    let key = key.ok_or_else(|| {
        let message = format!(
            "must be given once, as 1 to {MAX_KEY_BYTES} printable ASCII characters, with or without quotes"
        );
        invalid_field(IDEMPOTENCY_KEY, message)
    })?;
    Ok(Some(KeyHash::new(IDEMPOTENCY_KEY, &key)))
}

/// Refuses a key, for a request that cannot keep its promise. `advice` follows "cannot be used".
///
/// # Errors
/// 422 if there is one.
pub(crate) fn refuse_key(headers: &HeaderMap, advice: &str) -> Result<(), Problem> {
    if headers.contains_key(IDEMPOTENCY_KEY) {
        return Err(invalid_field(
            IDEMPOTENCY_KEY,
            format!("cannot be used {advice}"),
        ));
    }
    Ok(())
}

/// The IETF's draft has the key as a string of RFC 8941, and most clients send it without quotes.
fn parse_key(sent: &[u8]) -> Option<Vec<u8>> {
    let key = match sent.strip_prefix(b"\"") {
        Some(rest) => unescape(rest.strip_suffix(b"\"")?)?,
        None => sent.to_vec(),
    };
    let is_printable = key.iter().all(|byte| (b' '..=b'~').contains(byte));
    (is_printable && (1..=MAX_KEY_BYTES).contains(&key.len())).then_some(key)
}

fn unescape(quoted: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::with_capacity(quoted.len());
    let mut bytes = quoted.iter().copied();
    while let Some(byte) = bytes.next() {
        key.push(match byte {
            b'\\' => bytes.next().filter(|next| matches!(next, b'"' | b'\\'))?,
            b'"' => return None,
            byte => byte,
        });
    }
    Some(key)
}

/// The key of a request, and what a repeat must have in common with it.
#[derive(Clone, Copy)]
pub(crate) struct Idempotency {
    pub(crate) key: KeyHash,
    /// `None` stands for that of the records.
    pub(crate) fingerprint: Option<Fingerprint>,
}

impl Idempotency {
    pub(crate) fn by_records(key: KeyHash) -> Self {
        let fingerprint = None;
        Self { key, fingerprint }
    }

    pub(crate) fn by_parts(key: KeyHash, parts: &[&[u8]]) -> Self {
        let fingerprint = Some(Fingerprint::of_parts(parts));
        Self { key, fingerprint }
    }
}

/// The result of a request with a key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    /// Where the records are, in their order.
    pub(crate) positions: Vec<RecordMetadata>,
    /// Whether an earlier request has written them.
    pub(crate) is_replayed: bool,
    /// The note of the request that has written them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) note: String,
}

impl Stored {
    /// Completes the response with its number of written records, and with the header of a repeat.
    pub(crate) fn mark(&self, reply: Reply) -> Reply {
        if self.is_replayed {
            let reply = reply.with_record_count(0);
            reply.header(REPLAYED, HeaderValue::from_static("true"))
        } else {
            reply.with_record_count(self.positions.len())
        }
    }
}

/// Returns the error for more records than a request with a key can have.
pub(crate) fn too_many_records(limit: usize) -> Problem {
    let message = format!("must be at most {limit} in a request with an idempotency key");
    invalid_field("records", message)
}

/// Writes the records, all or none, unless a request with this key has done so. There is at least
/// one, and `body` counts the bytes from which they were parsed.
///
/// # Errors
/// If the request is refused, or Kafka does not confirm the records.
pub(crate) async fn write_once(
    request: &mut RequestContext,
    idempotency: Idempotency,
    records: Arc<TransactionRequest>,
    body: Reservation,
) -> Result<Stored, Problem> {
    write_once_with_note(request, idempotency, String::new(), records, body).await
}

/// Like [`write_once`], and stores a text with the key. Every repeat gets the first one back.
///
/// # Errors
/// Those of [`write_once`].
pub(crate) async fn write_once_with_note(
    request: &mut RequestContext,
    idempotency: Idempotency,
    note: String,
    records: Arc<TransactionRequest>,
    body: Reservation,
) -> Result<Stored, Problem> {
    // Boxed, because the future would enlarge that of requests without a key.
    Box::pin(async move {
        let write = attach(request, idempotency, note, records, body).await?;
        let to = WriterNode(Some(write.lane().routing_key()));
        let addressed = request.admit_call(to, write).await?;
        let mut call = request.call();
        loop {
            let result = request.send(&mut call, &addressed).await;
            // During an upgrade from 0.6.0, the next node that knows the call serves the lane.
            let registry = request.state().member.registry();
            let old_node = match (&result, call.routed.served_by.take()) {
                (Err(problem), Some(ServedBy::OtherNode(name)))
                    if problem.code == Code::RouteNotFound =>
                {
                    registry.node(&name)
                }
                _ => None,
            };
            match old_node {
                Some(node) => call.routed.avoid(node.id),
                None => return result,
            }
        }
    })
    .await
}

/// Attaches the records to the request in place of its body, and returns the call for them.
async fn attach(
    request: &mut RequestContext,
    Idempotency { key, fingerprint }: Idempotency,
    note: String,
    records: Arc<TransactionRequest>,
    body: Reservation,
) -> Result<WriteOnce, Problem> {
    let limits = &request.state().config.limits;
    let max_records = limits.produce_records.min(KeyedRequest::MAX_RECORDS);
    if records.order.len() > max_records {
        return Err(too_many_records(max_records));
    }
    let bytes = records.max_encoded_bytes();
    let mut buffered_bytes = body.begin_more();
    let reserved = buffered_bytes.try_grow(bytes as u64);
    reserved.map_err(|_| Limit::ProduceBufferBytes)?;
    let topics = records.topics.iter().map(Destination::of).collect();
    let encoding = work::by_size(body.principal(), bytes, move || {
        let fingerprint = fingerprint.unwrap_or_else(|| Fingerprint::of_records(&records));
        (fingerprint, records.encode_records())
    });
    let (fingerprint, json) = encoding.await.map_err(Error::from)?;
    // Another node would refuse more.
    if json.len() > limits.body_bytes {
        return Err(body_too_large(limits.body_bytes));
    }
    request.attach(AttachedRecords {
        json,
        buffered_bytes,
    });
    let principal = request.caller().principal();
    Ok(WriteOnce {
        principal: principal.map(|principal| principal.name.clone()),
        key,
        fingerprint,
        note,
        topics,
    })
}

/// A topic, and how its records are written.
#[derive(Serialize, Deserialize)]
struct Destination {
    topic: TopicName,
    settings: WriteSettings,
    is_converted: bool,
}

impl Destination {
    fn of(records: &ProduceRequest) -> Self {
        Self {
            topic: records.topic.clone(),
            settings: WriteSettings::of(records),
            is_converted: records.is_converted,
        }
    }

    fn without_records(&self) -> ProduceRequest {
        ProduceRequest {
            is_converted: self.is_converted,
            ..self.settings.request(self.topic.clone(), Vec::new())
        }
    }
}

/// A request to write the attached records once.
#[derive(Serialize, Deserialize)]
pub(super) struct WriteOnce {
    principal: Option<PrincipalName>,
    key: KeyHash,
    fingerprint: Fingerprint,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    note: String,
    topics: Vec<Destination>,
}

impl WriteOnce {
    fn topic_names(&self) -> Vec<&TopicName> {
        self.topics.iter().map(|it| &it.topic).collect()
    }

    fn lane(&self) -> LaneName {
        LaneName {
            principal: self.principal.clone(),
            topics: self.topic_names().into_iter().cloned().collect(),
        }
    }
}

/// Any other error than a refusal would tell the client that its records are not stored.
fn replay_error(error: Error) -> Error {
    if matches!(error, Error::AccessDenied(Denial::MissingAcl { .. })) {
        return error;
    }
    let reason = "Kafka has not said whether the user may write to the topic";
    Error::OutcomeUnknown(reason.to_owned())
}

impl OwnerCall for WriteOnce {
    const NAME: &'static str = "keys/write";
    const EFFECT: Effect = Effect::Write;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Write);

    type To = WriterNode;
    type Output = Stored;

    fn required_rights<'a>(&'a self, _: &'a WriterNode) -> RequiredRights<'a> {
        RequiredRights {
            write: self.topic_names(),
            ..RequiredRights::default()
        }
    }

    async fn run(&self, here: Here<'_, WriterNode>) -> Result<Stored, Problem> {
        let caller = here.call.caller();
        let deadline = here.call.deadline();
        let keys = here.node.guarded.keys(caller, &self.topic_names());
        let keys =
            keys.ok_or_else(|| Problem::internal("a call was admitted without its rights"))?;
        let attached = attached_records(here.call)?;
        let body = &attached.buffered_bytes;
        let topics = Vec::from_iter(self.topics.iter().map(Destination::without_records));
        for topic in &topics {
            check_chosen_schemas(caller, here.node, topic, deadline).await?;
        }
        let decode = move |encoded: &_| Ok(TransactionRequest::decode_records(topics, encoded)?);
        let records = Arc::new(parse_body(attached.json.clone(), body, decode).await?);
        let lane = self.lane();
        let writing = keys.write(KeyedRequest {
            lane: &lane,
            key: self.key,
            fingerprint: self.fingerprint,
            note: self.note.clone(),
            records: Arc::clone(&records),
            body,
            identity: caller.kafka_identity(),
            principal: caller.sharing_principal(),
            deadline,
        });
        let result = writing.await?;
        if result.written_bytes.is_none() && caller.has_kafka_login() {
            let admin = Admin {
                kafka: &here.node.kafka,
                identity: caller.kafka_identity(),
                deadline,
            };
            // Kafka does not see a replay, and the first request may have had a token with other claims.
            let topics = Vec::from_iter(self.topic_names().into_iter().cloned());
            let checking = admin.require_topic_acl(&topics, AclOperation::Write);
            checking.await.map_err(replay_error)?;
        }
        let written_bytes = result.written_bytes.iter().flatten();
        for (of_topic, bytes) in records.topics.iter().zip(written_bytes) {
            let written = RecordCounts {
                records: of_topic.records.len() as u64,
                bytes: *bytes,
            };
            (here.node.usage).count_write(caller, &of_topic.topic, written);
        }
        Ok(Stored {
            is_replayed: result.written_bytes.is_none(),
            positions: result.positions,
            note: result.note,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_same_with_and_without_quotes() {
        let parse = |sent: &str| parse_key(sent.as_bytes());
        for (sent, key) in [
            ("order 1", "order 1"),
            (r#""order 1""#, "order 1"),
            (r#""a\"b\\""#, r#"a"b\"#),
        ] {
            assert_eq!(parse(sent), Some(key.into()));
        }
        let longest = "k".repeat(MAX_KEY_BYTES);
        assert!(parse(&format!("\"{longest}\"")).is_some());
        let too_long = format!("{longest}k");
        for wrong in [
            "", "\"", "\"\"", "\"a", r#""a"b""#, r#""a\b""#, "é", "a\tb", &too_long,
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
