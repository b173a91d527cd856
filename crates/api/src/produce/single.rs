//! Parses and writes a body that is one record, together with the members that say how it is written.

use std::sync::Arc;

use bytes::Bytes;
use sluice_api_types::transactions::TransactionQuery;
use sluice_calls::problem::record_problem;
use sluice_http::input::body::parse_body;
use sluice_kafka::ProduceRequest;
use sluice_kafka::transaction::TransactionRequest;
use sluice_types::RecordHeaders;

use super::body::parse_single;
use super::idempotency::{Idempotency, Stored, sent_key, write_once_with_note};
use super::new_schema::{self, NewSchemas};
use super::schema_choice::{check_chosen_schemas, require_schema_format};
use super::transaction_input::WriteSettings;
use crate::prelude::*;

/// The members of the body besides those of a record.
pub(super) const MEMBERS: [&str; 9] = [
    "key_format",
    "value_format",
    "compression",
    "key_schema",
    "value_schema",
    "key_message_type",
    "value_message_type",
    new_schema::FIELDS[0],
    new_schema::FIELDS[1],
];

pub(crate) struct SingleRecord {
    /// It has exactly one record.
    records: ProduceRequest,
    new_schemas: NewSchemas,
    buffered_bytes: Reservation,
    idempotency: Option<Idempotency>,
}

impl SingleRecord {
    /// Reads the body. `errors` are those that the request has so far. A repeat with the same
    /// `Idempotency-Key` must have the same body, and the same `context`.
    ///
    /// # Errors
    /// One error that lists everything that is wrong with the request.
    pub(crate) async fn parse(
        request: &mut RequestContext,
        topic: TopicName,
        context: String,
        mut errors: FieldErrors,
    ) -> Result<Self, Problem> {
        let (body, buffered_bytes) = request.read_records().await?;
        let key = sent_key(request.headers())?;
        let parse = move |body: &Bytes| {
            let parsed = parse_single(&MEMBERS, body, &mut errors)?;
            let parts = [context.as_bytes(), &body[..]];
            let idempotency = key.map(|key| Idempotency::by_parts(key, &parts));
            Ok((parsed, idempotency, errors))
        };
        let (parsed, idempotency, errors) = parse_body(body, &buffered_bytes, parse).await?;
        let members = Some(Value::Object(parsed.members));
        let mut fields = Fields::<TransactionQuery>::from_body(members, errors);
        require_schema_format(&mut fields);
        let default_compression = request.state().config.defaults.compression;
        let settings = WriteSettings::new(fields.parse()?, default_compression);
        let records = settings.request(topic, parsed.records);
        Ok(Self {
            new_schemas: NewSchemas::new(parsed.new_schemas, &records)?,
            records,
            buffered_bytes,
            idempotency,
        })
    }

    pub(crate) fn topic(&self) -> &TopicName {
        &self.records.topic
    }

    pub(crate) fn headers_mut(&mut self) -> &mut RecordHeaders {
        &mut self.records.records[0].headers
    }

    pub(crate) fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            write: vec![self.topic()],
            register_schemas: self.new_schemas.subjects(),
            ..RequiredRights::default()
        }
    }

    /// Writes the record, unless a request with its key has done so. The result has the `note` of the
    /// request that has written it.
    ///
    /// # Errors
    /// If the record is refused, or Kafka does not confirm it.
    pub(crate) async fn write(
        self,
        request: &mut RequestContext,
        note: String,
    ) -> Result<Stored, Problem> {
        let deadline = request.times().work_deadline;
        let topic = self.topic().clone();
        let mut records = self.records;
        let body = self.buffered_bytes;
        check_chosen_schemas(request.caller(), request.state(), &records, deadline).await?;
        let registering = self.new_schemas.register(request, &mut records, &body);
        registering.await?;
        if let Some(idempotency) = self.idempotency {
            let records = Arc::new(TransactionRequest::of_topic(records));
            return write_once_with_note(request, idempotency, note, records, body).await;
        }
        let producers = request.producers(&topic)?;
        let delivery = producers.enqueue(records, body, deadline).await?;
        let outcomes = delivery.outcomes(deadline).await;
        let positions: Result<Vec<_>, _> = outcomes.into_iter().collect();
        Ok(Stored {
            positions: positions.map_err(|error| record_problem(&error, &topic))?,
            is_replayed: false,
            note,
        })
    }
}
