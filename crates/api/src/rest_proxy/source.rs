//! Registers the schemas that a request of either version brings, unless its records are refused.

use std::sync::Arc;

use sluice_formats::{Registration, SchemaDefinition};
use sluice_kafka::{Compression, ProduceRequest, ProducerRecord, RecordError};

use super::writing::{Encoding, json_dialect};
use crate::prelude::*;
use crate::produce::new_schema::{NewSchemas, register};

/// How the keys or the values are written.
pub(super) enum Source {
    Known(Encoding),
    New(Arc<Registration>),
}

impl Source {
    pub(super) fn new_schema(subject: String, format: Format, text: String) -> Self {
        let references = Vec::new();
        Self::New(Arc::new(Registration {
            subject,
            format,
            schema: SchemaDefinition { text, references },
        }))
    }

    pub(super) fn registration(&self) -> Option<&Arc<Registration>> {
        match self {
            Self::Known(_) => None,
            Self::New(new) => Some(new),
        }
    }

    /// A new schema has no id yet.
    fn encoding(&self) -> Encoding {
        match self {
            Self::Known(encoding) => *encoding,
            Self::New(new) => Encoding {
                format: new.format,
                schema: None,
            },
        }
    }

    /// Call [`find_refusal`] first.
    pub(super) async fn register(&self, request: &RequestContext) -> Result<Encoding, Problem> {
        let mut encoding = self.encoding();
        if let Some(new) = self.registration() {
            encoding.schema = Some(register(request, new).await?);
        }
        Ok(encoding)
    }
}

/// Tries the records with the new schemas, if there are any. Returns the index and the error of a
/// record because of which none would be written.
pub(super) async fn find_refusal(
    request: &RequestContext,
    topic: &TopicName,
    sources: &[Source; 2],
    records: &mut Vec<ProducerRecord>,
    buffered: &Reservation,
) -> Result<Option<(usize, RecordError)>, Problem> {
    let new = NewSchemas(sources.each_ref().map(|it| it.registration().cloned()));
    if new.0.iter().all(Option::is_none) {
        return Ok(None);
    }
    for record in records.iter_mut() {
        record.may_be_empty = true;
    }
    let [key, value] = sources.each_ref().map(Source::encoding);
    let trial = ProduceRequest {
        topic: topic.clone(),
        key_format: Some(key.format),
        value_format: value.format,
        key_schema: key.choice(),
        value_schema: value.choice(),
        compression: Compression::None,
        is_async: false,
        is_converted: false,
        records: std::mem::take(records),
    };
    let dialect = json_dialect(request.state().config.rest_proxy.effective_server());
    let mut refused = Box::pin(new.find_refused(request, &trial, dialect, buffered)).await?;
    *records = trial.records;
    if refused.len() < records.len() {
        // A missing partition fails only its own record.
        refused.retain(|_, error| !matches!(error, RecordError::PartitionNotFound(_)));
    }
    Ok(refused.pop_first())
}
