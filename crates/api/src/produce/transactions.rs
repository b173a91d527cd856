//! Writes records in transactions: to several topics, as a writer, or together with a commit.

use sluice_actors::{ResumeFrom, SessionError, WriteAndCommit};
use sluice_cluster::ownership::SessionLeft;
use sluice_http::openapi::fields_absent;
use sluice_kafka::transaction::{TransactionOutcome, Writer};
use sluice_types::WriterName;

use super::body::BodyShape;
use super::transaction_input::{TopicRecord, TransactionQuery, TransactionRecords, transactions};
use crate::prelude::*;
use crate::sessions::ToSession;

const TRANSACTION_ERRORS: &[Code] = &[
    Code::SchemaRegistryNotConfigured,
    Code::SchemaNotFound,
    Code::SchemaMismatch,
    Code::TopicNotFound,
    Code::PartitionNotFound,
    Code::RecordTooLarge,
    Code::InvalidRecord,
    Code::InvalidBase64,
    Code::SchemaRegistryUnavailable,
    Code::UnsupportedByDevBroker,
    Code::TransactionsUnavailable,
    Code::KafkaFeatureMissing,
    Code::OutcomeUnknown,
];

operation! {
    /// Writes records to several topics, all or none.
    ///
    /// The records are one Kafka transaction. If one of them is wrong, none is written, and the error
    /// has its index as `record`.
    ///
    /// With `writer` and `sequence`, the request is safe to repeat at any node after any failure.
    /// Without them, a repetition writes the records again.
    TRANSACTION: POST "/api/transactions" => serve_routed(write),
    effect: Write,
    audit: Transaction,
    when_busy: Refuse(Write),
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, TRANSACTION_ERRORS, &[OutOfSequence]],
    query: TransactionQuery,
    body_rules: json!({"anyOf": [
        fields_absent(&["writer", "sequence"]),
        {"required": ["writer", "sequence"], "properties": {"writer": {"type": "string"}, "sequence": {"type": "integer"}}},
    ]}),
    openapi: {
        operation_id = "transaction",
        request_body = ApiTransaction,
        responses((status = 200, description = "The records were written, by this request or an earlier one", body = TransactionResponse)),
    }
}

operation! {
    /// Writes records and commits a cursor, both or neither.
    ///
    /// `records` is the output for the response that had this `cursor`. Send one such request for
    /// each response, repeat it at any node until it succeeds, and poll with the returned `cursor`
    /// as `after`. Then each input has its output exactly once (KIP-447).
    WRITE_AND_COMMIT: POST "/api/consumers/{id}/transaction" => serve_routed(write_and_commit),
    effect: Write,
    audit: Transaction,
    when_busy: Serve,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, TRANSACTION_ERRORS, &[
        ConsumerNotFound, SessionFailed, PartitionUnavailable, SessionNotTransactional,
        InconsistentGroupProtocol, GroupJoinRefused, NoCommittedOffset, RebalanceInProgress,
    ]],
    query: TransactionQuery,
    openapi: {
        operation_id = "write_and_commit",
        params(("id" = inline(ApiConsumerId), Path, description = "The session")),
        request_body = ApiWriteAndCommit,
        responses((status = 200, description = "The outcome, and where to continue", body = TransactionResponse)),
    }
}

operation! {
    /// Returns the last sequence number of a writer.
    ///
    /// A writer that has crashed continues with the next number. The response waits for a
    /// transaction of the writer that is being committed.
    WRITER: GET "/api/writers/{writer}" => serve_routed(describe_writer),
    errors: &[KAFKA_ERRORS, OWNER_ERRORS, &[UnsupportedByDevBroker, TransactionsUnavailable]],
    openapi: {
        operation_id = "writer",
        params(("writer" = ApiWriterName, Path, description = "The writer")),
        responses((status = 200, description = "The last sequence number", body = WriterResponse)),
    }
}

/// The name of a writer: 1 to 64 characters of `A-Z a-z 0-9 . _ -`, but not `.` or `..`. Each
/// principal has its own writers.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
#[schema(as = WriterName, value_type = String, example = "billing-1", min_length = 1, max_length = 64)]
#[schema(pattern = "^(\\.{0,2}[A-Za-z0-9_-]|\\.{3})[A-Za-z0-9._-]*$")]
struct ApiWriterName(WriterName);

impl ApiWriterName {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "." | ".." => Err("cannot be . or ..".to_owned()),
            _ => parse_text(text).map(Self),
        }
    }

    fn of_caller(self, request: &RequestContext) -> Writer {
        let principal = request.caller().principal();
        Writer {
            principal: principal.map(|principal| principal.name.clone()),
            name: self.0,
        }
    }
}

/// The records of a transaction.
#[derive(ToSchema)]
#[schema(as = TransactionRequest)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"records": [{"topic": "orders", "key": "order-123", "value": {"total": 20}}, {"topic": "events", "value": {"event": "ordered"}}]}))]
#[allow(dead_code, reason = "the parser is written by hand")]
struct ApiTransaction {
    /// 1 to 10,000 records, for at most 100 topics. Those for the same partition are stored in this
    /// order.
    #[schema(min_items = 1, max_items = 10000)]
    records: Vec<TopicRecord>,
    /// The sender's name, so that a repetition is recognised. Needs `sequence`.
    writer: Option<ApiWriterName>,
    /// 1 for the first transaction of the writer, then one more for each.
    #[schema(minimum = 1, maximum = 9007199254740991i64)]
    sequence: Option<i64>,
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct WriterFields {
    writer: Option<ApiWriterName>,
    /// Up to the highest integer that every JSON parser reads exactly.
    sequence: Option<Integer<1, 9_007_199_254_740_991>>,
}

/// The output for one response of a session.
#[derive(ToSchema)]
#[schema(as = WriteAndCommitRequest)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"cursor": "…", "records": [{"topic": "events", "key": "order-123", "value": {"event": "billed"}}]}))]
#[allow(dead_code, reason = "the parser is written by hand")]
struct ApiWriteAndCommit {
    /// The `cursor` of the response.
    #[schema(min_length = 1, max_length = 16384)]
    cursor: String,
    /// 0 to 10,000 records, for at most 100 topics.
    #[schema(max_items = 10000)]
    records: Vec<TopicRecord>,
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct CursorField {
    cursor: String,
}

/// The result of a transaction.
#[derive(Serialize, ToSchema)]
#[schema(example = json!({"outcome": "written", "offsets": [{"partition": 0, "offset": 42, "timestamp": 1704545600123i64}]}))]
#[schema(as = TransactionResult)]
struct TransactionResponse {
    /// `written`: this request has written the records. `repeated`: an earlier attempt by the client
    /// or by a node has. `superseded`, only for a session: this request has written nothing,
    /// because other requests or other members of the group process its input.
    #[schema(value_type = String, pattern = "^(written|repeated|superseded)$")]
    outcome: &'static str,
    /// Only with `written`: the position of each record, in the order of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    offsets: Option<Vec<ProducedRecord>>,
    /// Only for a session: send it as `after` in the next poll. After `superseded`, it continues at
    /// the committed offsets.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    cursor: Option<String>,
}

/// The state of a writer.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"sequence": 41}))]
#[schema(as = WriterResult)]
pub(super) struct WriterResponse {
    /// The number of the writer's last transaction. 0 if there was none, or if Kafka has forgotten it
    /// after `offsets.retention.minutes`.
    sequence: u64,
}

/// The node that serves a writer, if the request has one. All others are served by their entry node,
/// because only the requests of writers are safe to repeat.
#[derive(Serialize, Deserialize)]
pub(super) struct WriterNode(Option<String>);

impl WriterNode {
    fn of(writer: Option<&Writer>) -> Self {
        Self(writer.map(Writer::routing_key))
    }
}

impl Recipient for WriterNode {
    const ANY_NODE_CAN_SERVE: bool = true;

    type Node = Services;
    type Target = ();

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, CallError> {
        Ok(match &self.0 {
            Some(key) => node.ownership.find_preferred_node(key, &call.routed),
            None => Located::Here(()),
        })
    }
}

/// A request to write records to several topics.
#[derive(Serialize, Deserialize)]
pub(super) struct Write {
    records: TransactionRecords,
    writer: Option<(Writer, u64)>,
}

async fn write(request: &mut RequestContext) -> Result<Reply, Problem> {
    let shape = BodyShape {
        members: &["writer", "sequence"],
        min_records: 1,
        has_topics: true,
    };
    let check = |fields: &mut Fields<WriterFields>| fields.require_together("writer", "sequence");
    let (records, fields) = TransactionRecords::parse(request, shape, check).await?;
    let writer = fields.writer.map(|name| name.of_caller(request));
    let sequence = fields
        .sequence
        .map(|sequence| sequence.get().unsigned_abs());
    let to = WriterNode::of(writer.as_ref());
    let writer = writer.zip(sequence);
    Ok(request
        .call_owner(to, Write { records, writer })
        .await?
        .into())
}

impl OwnerCall for Write {
    const NAME: &'static str = "writer/transaction";

    type To = WriterNode;
    type Output = Payload;

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn resolve(
        &mut self,
        _: &mut WriterNode,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), CallError> {
        self.records.resolve(node, call).await?;
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a WriterNode) -> RequiredRights<'a> {
        self.records.required_rights()
    }

    async fn run(&self, here: Here<'_, WriterNode>) -> Result<Self::Output, CallError> {
        let deadline = here.call.deadline();
        let prepared = self.records.prepare(here.node, here.call).await?;
        let result = match (prepared.clone(), &self.writer) {
            (Ok(records), Some((writer, sequence))) => {
                let checksum = self.records.request.checksum();
                records
                    .write_once(writer, *sequence, checksum, deadline)
                    .await
            }
            (Ok(records), None) => {
                let written = records.write(here.node.identity.node(), deadline);
                written.await.map(TransactionOutcome::Written)
            }
            (Err(error), _) => Err(error),
        };
        if let (Ok(prepared), Ok(TransactionOutcome::Written(_))) = (prepared, &result) {
            self.records.count_written(here.node, here.call, &prepared);
        }
        transactions(here.node, here.call, &[])?.count(result.as_ref().map_err(Some));
        let outcome = result.map_err(Problem::from)?;
        Ok(respond(&outcome, &self.records, None)?)
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(output)
    }
}

/// A request to write records and to commit a cursor.
#[derive(Serialize, Deserialize)]
pub(super) struct WriteAndCommitInput {
    cursor: String,
    records: TransactionRecords,
}

async fn write_and_commit(request: &mut RequestContext) -> Result<Reply, Problem> {
    let to = ToSession::in_path(request)?;
    let shape = BodyShape {
        members: &["cursor"],
        min_records: 0,
        has_topics: true,
    };
    let (records, CursorField { cursor }) =
        TransactionRecords::parse(request, shape, |_| {}).await?;
    let write = WriteAndCommitInput { cursor, records };
    Ok(request.call_owner(to, write).await?.into())
}

impl OwnerCall for WriteAndCommitInput {
    const NAME: &'static str = "session/transaction";

    type To = ToSession;
    type Output = Payload;

    fn effect(&self) -> Effect {
        Effect::Write
    }

    async fn resolve(
        &mut self,
        _: &mut ToSession,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), CallError> {
        self.records.resolve(node, call).await?;
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a ToSession) -> RequiredRights<'a> {
        self.records.required_rights()
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, CallError> {
        let session = here.target.handle();
        let deadline = here.call.deadline();
        let prepared = self.records.prepare(here.node, here.call).await?;
        let result = match prepared.clone() {
            Ok(records) => {
                let cursor = self.cursor.clone();
                let node = here.node.identity.node();
                let what = WriteAndCommit {
                    cursor,
                    records,
                    node,
                };
                session.write_and_commit(what, deadline).await
            }
            Err(error) => Err(error.into()),
        };
        if let (Ok(prepared), Ok(TransactionOutcome::Written(_))) = (prepared, &result) {
            self.records.count_written(here.node, here.call, &prepared);
        }
        if let Err(error) = &result
            && SessionLeft::from_error(error).is_some()
        {
            // The request continues at the next owner.
            return Err(error.clone().into());
        }
        let counted = result.as_ref().map_err(|error| match error {
            SessionError::Kafka(error) => Some(error),
            _ => None,
        });
        transactions(here.node, here.call, &[])?.count(counted);
        let outcome = result.map_err(|error| match error {
            SessionError::InvalidCursor(fault) => {
                invalid_field("cursor", format!("has a cursor that {fault}"))
            }
            error => error.into(),
        })?;
        let cursor = match outcome {
            // The input may have had records that nobody else has processed.
            TransactionOutcome::Superseded => {
                let rewinding = session.wait_until_ready(ResumeFrom::Committed, deadline);
                rewinding.await?.cursor
            }
            _ => self.cursor.clone(),
        };
        Ok(respond(&outcome, &self.records, Some(cursor))?)
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(output)
    }
}

fn respond(
    outcome: &TransactionOutcome,
    records: &TransactionRecords,
    cursor: Option<String>,
) -> Result<Payload, Problem> {
    let offsets = match outcome {
        TransactionOutcome::Written(written) => {
            let request = &records.request;
            let topics = request
                .order
                .iter()
                .map(|(index, _)| &request.topics[*index].topic);
            let entry = |(written, topic): (&_, _)| ProducedRecord::new(&Ok(*written), topic);
            Some(written.iter().zip(topics).map(entry).collect::<Vec<_>>())
        }
        TransactionOutcome::Repeated | TransactionOutcome::Superseded => None,
    };
    let record_count = offsets.as_ref().map_or(0, Vec::len);
    let outcome = outcome.as_str();
    let payload = json_payload(&TransactionResponse {
        outcome,
        offsets,
        cursor,
    })?;
    Ok(payload.with_record_count(record_count))
}

async fn describe_writer(request: &mut RequestContext) -> Result<Reply, Problem> {
    let mut errors = request.query_errors();
    let name = Value::from(request.path_param("writer"));
    let name = errors.parse::<ApiWriterName>("writer", name);
    let writer = errors.into_result(name)?.of_caller(request);
    let to = WriterNode::of(Some(&writer));
    Reply::json(&request.call_owner(to, LastSequence(writer)).await?)
}

#[derive(Serialize, Deserialize)]
pub(super) struct LastSequence(Writer);

impl OwnerCall for LastSequence {
    const NAME: &'static str = "writer/sequence";

    type To = WriterNode;
    type Output = WriterResponse;

    fn effect(&self) -> Effect {
        Effect::Read
    }

    async fn run(&self, here: Here<'_, WriterNode>) -> Result<Self::Output, CallError> {
        let caller = here.call.caller();
        let identity = caller.kafka_identity();
        let principal = caller.sharing_principal();
        let transactions = transactions(here.node, here.call, &[])?;
        let reading =
            transactions.last_sequence(&self.0, &identity, principal, here.call.deadline());
        let sequence = reading.await.map_err(Problem::from)?;
        Ok(WriterResponse { sequence })
    }
}
