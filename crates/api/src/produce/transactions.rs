//! Writes records in transactions: to several topics, as a writer, or together with a commit.

use sluice_actors::{ResumeFrom, SessionError, WriteAndCommit};
use sluice_api_types::transactions::{
    ApiTransaction, ApiWriteAndCommit, ApiWriterName, CursorField, TransactionQuery,
    TransactionResponse, WriterFields, WriterResponse,
};
use sluice_calls::problem::produced_record;
use sluice_cluster::sessions::SessionLeft;
use sluice_http::openapi::fields_absent;
use sluice_kafka::transaction::{TransactionOutcome, Writer};

use super::body::BodyShape;
use super::idempotency::{Idempotency, KeyHeader, refuse_key, sent_key, write_once};
use super::transaction_input::{TransactionRecords, transactions};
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
    /// With an `Idempotency-Key`, or with `writer` and `sequence`, the request is safe to repeat at any
    /// node after any failure. Without them, a repetition writes the records again.
    TRANSACTION: POST "/api/transactions" => serve_routed(write),
    call: Write,
    audit: Transaction,
    errors: &[BODY_ERRORS, KAFKA_ERRORS, OWNER_ERRORS, TRANSACTION_ERRORS, &[OutOfSequence, IdempotencyKeyReused]],
    query: TransactionQuery,
    body_rules: json!({"anyOf": [
        fields_absent(&["writer", "sequence"]),
        {"required": ["writer", "sequence"], "properties": {"writer": {"type": "string"}, "sequence": {"type": "integer"}}},
    ]}),
    openapi: {
        operation_id = "transaction",
        params(KeyHeader),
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
    call: WriteAndCommitInput,
    audit: Transaction,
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
    call: LastSequence,
    errors: &[KAFKA_ERRORS, OWNER_ERRORS, &[UnsupportedByDevBroker, TransactionsUnavailable]],
    openapi: {
        operation_id = "writer",
        params(("writer" = ApiWriterName, Path, description = "The writer")),
        responses((status = 200, description = "The last sequence number", body = WriterResponse)),
    }
}

fn writer_of(name: ApiWriterName, request: &RequestContext) -> Writer {
    let principal = request.caller().principal();
    Writer {
        principal: principal.map(|principal| principal.name.clone()),
        name: name.0,
    }
}

/// The node that serves a writer or a lane of keys, if the request has one. All others are served by
/// their entry node, because they are not safe to repeat.
#[derive(Serialize, Deserialize)]
pub(super) struct WriterNode(pub(super) Option<String>);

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
    ) -> Result<Located<Self::Target>, Problem> {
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
    if fields.writer.is_some() {
        refuse_key(
            request.headers(),
            "together with writer: leave one of them out",
        )?;
    }
    if let Some(key) = sent_key(request.headers())? {
        let body = request.attached_records()?.buffered_bytes.begin_more();
        let topics = Vec::from_iter(records.topic_of_each().cloned());
        let idempotency = Idempotency::by_records(key);
        let stored = write_once(request, idempotency, records.request, body).await?;
        let outcome = TransactionOutcome::Written(stored.positions.clone());
        return Ok(stored.mark(respond(&outcome, topics.iter(), None)?.into()));
    }
    let writer = fields.writer.map(|name| writer_of(name, request));
    let sequence = fields
        .sequence
        .map(|sequence| sequence.get().unsigned_abs());
    let to = WriterNode::of(writer.as_ref());
    let writer = writer.zip(sequence);
    let write = Write { records, writer };
    Ok(request.call_owner(to, write).await?.into())
}

impl OwnerCall for Write {
    const NAME: &'static str = "writer/transaction";
    const EFFECT: Effect = Effect::Write;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Write);

    type To = WriterNode;
    type Output = Payload;

    /// A writer sends one request at a time, and after a refusal it would only send the same again.
    fn has_own_queue(&self) -> bool {
        self.writer.is_some()
    }

    async fn resolve(
        &mut self,
        _: &mut WriterNode,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        self.records.resolve(node, call).await?;
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a WriterNode) -> RequiredRights<'a> {
        self.records.required_rights()
    }

    async fn run(&self, here: Here<'_, WriterNode>) -> Result<Self::Output, Problem> {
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
        respond(&outcome, self.records.topic_of_each(), None)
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
    refuse_key(
        request.headers(),
        "here: the cursor makes this request safe to repeat",
    )?;
    let write = WriteAndCommitInput { cursor, records };
    Ok(request.call_owner(to, write).await?.into())
}

impl OwnerCall for WriteAndCommitInput {
    const NAME: &'static str = "session/transaction";
    const EFFECT: Effect = Effect::Write;
    const WHEN_BUSY: WhenBusy = WhenBusy::Serve;

    type To = ToSession;
    type Output = Payload;

    async fn resolve(
        &mut self,
        _: &mut ToSession,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        self.records.resolve(node, call).await?;
        Ok(())
    }

    fn required_rights<'a>(&'a self, _: &'a ToSession) -> RequiredRights<'a> {
        self.records.required_rights()
    }

    async fn run(&self, here: Here<'_, ToSession>) -> Result<Self::Output, Problem> {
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
        respond(&outcome, self.records.topic_of_each(), Some(cursor))
    }

    fn payload(output: &mut Self::Output) -> Option<&mut Payload> {
        Some(output)
    }
}

fn respond<'a>(
    outcome: &TransactionOutcome,
    topics: impl Iterator<Item = &'a TopicName>,
    cursor: Option<String>,
) -> Result<Payload, Problem> {
    let offsets = match outcome {
        TransactionOutcome::Written(written) => {
            let entry = |(written, topic): (&_, _)| produced_record(&Ok(*written), topic);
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
    let writer = writer_of(errors.into_result(name)?, request);
    let to = WriterNode::of(Some(&writer));
    Reply::json(&request.call_owner(to, LastSequence(writer)).await?)
}

#[derive(Serialize, Deserialize)]
pub(super) struct LastSequence(Writer);

impl OwnerCall for LastSequence {
    const NAME: &'static str = "writer/sequence";
    const EFFECT: Effect = Effect::Read;

    type To = WriterNode;
    type Output = WriterResponse;

    async fn run(&self, here: Here<'_, WriterNode>) -> Result<Self::Output, Problem> {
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
