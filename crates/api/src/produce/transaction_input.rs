//! Parses a request that writes records to several topics in one transaction.

use std::sync::Arc;

use sluice_access::usage::RecordCounts;
use sluice_api_types::transactions::TransactionQuery;
use sluice_calls::AttachedRecords;
use sluice_formats::SchemaChoice;
use sluice_http::input::body::parse_body;
use sluice_kafka::transaction::{PreparedTransaction, TransactionRequest, Transactions};
use sluice_kafka::{Compression, ProduceRequest, ProducerRecord};

use super::body::{BodyShape, ParsedBody, parse_as};
use super::schema_choice::{check_chosen_schemas, choose_schema, require_schema_format};
use crate::prelude::*;

/// How the records of a request are written, to whichever topic.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct WriteSettings {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_format: Option<Format>,
    value_format: Format,
    key_schema: SchemaChoice,
    value_schema: SchemaChoice,
    compression: Compression,
}

impl WriteSettings {
    pub(super) fn new(query: TransactionQuery, default_compression: Compression) -> Self {
        Self {
            key_format: query.key_format.map(|format| format.0),
            value_format: query.value_format.0,
            key_schema: choose_schema(query.key_schema, query.key_message_type),
            value_schema: choose_schema(query.value_schema, query.value_message_type),
            compression: query
                .compression
                .map_or(default_compression, |chosen| chosen.0),
        }
    }

    pub(super) fn of(request: &ProduceRequest) -> Self {
        Self {
            key_format: request.key_format,
            value_format: request.value_format,
            key_schema: request.key_schema.clone(),
            value_schema: request.value_schema.clone(),
            compression: request.compression,
        }
    }

    pub(super) fn request(&self, topic: TopicName, records: Vec<ProducerRecord>) -> ProduceRequest {
        ProduceRequest {
            topic,
            key_format: self.key_format,
            value_format: self.value_format,
            key_schema: self.key_schema.clone(),
            value_schema: self.value_schema.clone(),
            compression: self.compression,
            is_async: false,
            is_converted: false,
            records,
        }
    }
}

/// The shape of every body that an entry node has accepted.
const ATTACHED_SHAPE: BodyShape = BodyShape {
    members: &["writer", "sequence", "cursor"],
    min_records: 0,
    has_topics: true,
};

/// The records of a transaction.
#[derive(Serialize, Deserialize)]
pub(super) struct TransactionRecords {
    settings: WriteSettings,
    /// Slices of the request's attached records.
    #[serde(skip)]
    pub(super) request: Arc<TransactionRequest>,
}

impl TransactionRecords {
    /// Parses query and body. `T` has the members of the body besides `records`.
    pub(super) async fn parse<T: RequestType>(
        request: &mut RequestContext,
        shape: BodyShape,
        check_members: fn(&mut Fields<T>),
    ) -> Result<(Self, T), Problem> {
        let (query, errors) = request.query();
        let mut fields = Fields::<TransactionQuery>::from_query(query, errors);
        require_schema_format(&mut fields);
        let (query, mut errors) = fields.parse_and_continue();
        request.attach_records().await?;
        let attached = request.attached_records()?;
        let max_records = request.state().config.limits.produce_records;
        let default_compression = request.state().config.defaults.compression;
        let settings = query.map(|query| WriteSettings::new(query, default_compression));
        let parse = move |body: &_| {
            let mut parsed = parse_as(shape, body, max_records, &mut errors)?;
            let members = Value::Object(std::mem::take(&mut parsed.members));
            let records = settings.map(|settings| group_by_topic(parsed, settings, &mut errors));
            Ok((records, members, errors))
        };
        let (records, members, errors) =
            parse_body(attached.json.clone(), &attached.buffered_bytes, parse).await?;
        let mut fields = Fields::<T>::from_body(Some(members), errors);
        check_members(&mut fields);
        let members = fields.parse()?;
        let records = records.ok_or_else(|| Problem::internal("an error of the query was lost"))?;
        Ok((records, members))
    }

    /// Finds the single records in the attachment of a call.
    pub(super) async fn resolve(
        &mut self,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<(), Problem> {
        if !call.routed.is_forwarded() {
            return Ok(());
        }
        let attached = attached_records(call)?;
        let max_records = node.config.limits.produce_records;
        let settings = self.settings.clone();
        let split = move |body: &_| {
            let mut errors = FieldErrors::default();
            let parsed = parse_as(ATTACHED_SHAPE, body, max_records, &mut errors)?;
            let records = group_by_topic(parsed, settings, &mut errors);
            Ok(errors.into_result(Some(records))?)
        };
        *self = parse_body(attached.json.clone(), &attached.buffered_bytes, split).await?;
        Ok(())
    }

    /// Returns the topic of each record, in the order of the request.
    pub(super) fn topic_of_each(&self) -> impl Iterator<Item = &TopicName> {
        let order = self.request.order.iter();
        order.map(|(index, _)| &self.request.topics[*index].topic)
    }

    pub(super) fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            write: self
                .request
                .topics
                .iter()
                .map(|topic| &topic.topic)
                .collect(),
            ..RequiredRights::default()
        }
    }

    /// Checks and serializes the records.
    pub(super) async fn prepare(
        &self,
        node: &Services,
        call: &Call<'_>,
    ) -> Result<Result<PreparedTransaction, sluice_kafka::Error>, Problem> {
        let transactions = transactions(node, call, &self.required_rights().write)?;
        let caller = call.caller();
        let deadline = call.deadline();
        for records in &self.request.topics {
            check_chosen_schemas(caller, node, records, deadline).await?;
        }
        let identity = caller.kafka_identity();
        let principal = caller.sharing_principal();
        let body = &attached_records(call)?.buffered_bytes;
        Ok(transactions
            .prepare(&self.request, body, &identity, principal, deadline)
            .await)
    }

    /// Counts the `prepared` records in the usage of the caller and of their topics. Call it when a
    /// transaction has written them.
    pub(super) fn count_written(
        &self,
        node: &Services,
        call: &Call<'_>,
        prepared: &PreparedTransaction,
    ) {
        for (of_topic, bytes) in self.request.topics.iter().zip(prepared.bytes_by_topic()) {
            let written = RecordCounts {
                records: of_topic.records.len() as u64,
                bytes: *bytes,
            };
            node.usage
                .count_write(call.caller(), &of_topic.topic, written);
        }
    }
}

pub(super) fn attached_records<'a>(call: &Call<'a>) -> Result<&'a AttachedRecords, Problem> {
    call.attached
        .ok_or_else(|| Problem::internal("a call has no attached records"))
}

/// Returns the transactions of the node, to write to topics that the caller's rights were checked for.
pub(super) fn transactions<'a>(
    node: &'a Services,
    call: &Call<'_>,
    topics: &[&TopicName],
) -> Result<&'a Transactions, Problem> {
    let allowed = node.guarded.transactions(call.caller(), topics);
    allowed.ok_or_else(|| Problem::internal("the required rights of a call leave out a topic"))
}

fn group_by_topic(
    parsed: ParsedBody,
    settings: WriteSettings,
    errors: &mut FieldErrors,
) -> TransactionRecords {
    let mut topics = Vec::<ProduceRequest>::new();
    let mut order = Vec::new();
    for (record, topic) in parsed.records.into_iter().zip(parsed.topics) {
        let known = topics.iter().position(|known| known.topic == topic);
        let index = known.unwrap_or(topics.len());
        if index == MAX_TOPICS {
            errors.add(
                "records",
                format!("must have at most {MAX_TOPICS} different topics"),
            );
            break;
        }
        if known.is_none() {
            topics.push(settings.request(topic, Vec::new()));
        }
        order.push((index, topics[index].records.len()));
        topics[index].records.push(record);
    }
    let request = Arc::new(TransactionRequest { topics, order });
    TransactionRecords { settings, request }
}
