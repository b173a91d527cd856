//! Writes the records of `records:batch`, in version 3. Unlike a stream, its request and its response
//! are each one JSON document, in which every record has an id.

use std::collections::{BTreeMap, HashSet};

use actix_web::http::StatusCode;
use bytes::Bytes;
use serde_json::value::RawValue;

use super::errors::v3_body;
use super::input::{Bounded, invalid_body};
use super::records::{write_all_once, write_each};
use super::writing::idempotency;
use crate::prelude::*;

const MAX_ID_LENGTH: usize = 80;

#[derive(Deserialize)]
struct SentBatch<'a> {
    #[serde(borrow)]
    entries: Bounded<&'a RawValue>,
}

/// The members of an entry. All but `id` are those of a record in a stream.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry<'a> {
    #[serde(skip_serializing)]
    id: String,
    #[serde(borrow)]
    partition_id: Option<&'a RawValue>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(borrow)]
    timestamp: Option<&'a RawValue>,
}

pub(super) struct Batch {
    topic: TopicName,
    body: Bytes,
    buffered: Reservation,
}

impl Input for Batch {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let (body, buffered) = request.read_records().await?;
        Ok(Self {
            topic,
            body,
            buffered,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights {
            write: vec![&self.topic],
            ..RequiredRights::default()
        }
    }
}

/// Returns the ids, and the text of each record without its id.
fn split(body: &[u8], max_records: usize) -> Result<(Vec<String>, Vec<Bytes>), Problem> {
    let sent: SentBatch<'_> = serde_json::from_slice(body).map_err(|error| invalid_body(&error))?;
    if !(1..=max_records).contains(&sent.entries.0.len()) {
        return Err(invalid_field(
            "entries",
            format!("must have 1 to {max_records} records"),
        ));
    }
    let mut ids = Vec::new();
    let mut texts = Vec::new();
    let mut seen = HashSet::new();
    for text in sent.entries.0 {
        let entry: Entry<'_> =
            serde_json::from_str(text.get()).map_err(|error| invalid_body(&error))?;
        let has_length = (1..=MAX_ID_LENGTH).contains(&entry.id.chars().count());
        if !has_length || !seen.insert(entry.id.clone()) {
            let message =
                format!("must have 1 to {MAX_ID_LENGTH} characters, and differ in each entry");
            return Err(invalid_field("id", message));
        }
        let record =
            serde_json::to_vec(&entry).map_err(|error| Problem::internal(error.to_string()))?;
        texts.push(record.into());
        ids.push(entry.id);
    }
    Ok((ids, texts))
}

pub(super) async fn produce(request: &mut RequestContext, batch: Batch) -> Result<Reply, Problem> {
    let Batch {
        topic,
        body,
        buffered,
    } = batch;
    let (ids, texts) = split(&body, request.state().config.limits.produce_records)?;
    let idempotency = idempotency(request, &body, &buffered, || json!("v3 batch")).await?;
    // The texts take its place in the reservation.
    drop(body);
    let (results, stored) = match idempotency {
        Some(idempotency) => {
            let writing = write_all_once(request, idempotency, &topic, texts, buffered);
            let (described, stored) = writing.await?;
            (described.into_iter().map(Ok).collect(), Some(stored))
        }
        None => (
            write_each(request, &topic, texts, buffered.begin_more()).await,
            None,
        ),
    };
    let mut successes = Vec::new();
    let mut failures = Vec::new();
    for (id, result) in ids.into_iter().zip(results) {
        let (mut entry, list) = match result {
            Ok(written) => (written, &mut successes),
            Err(problem) => (v3_body(&problem), &mut failures),
        };
        entry["id"] = id.into();
        list.push(entry);
    }
    let written = successes.len();
    let reply = Reply::json(&BTreeMap::from([
        ("successes", successes),
        ("failures", failures),
    ]))?;
    let reply = reply.with_status(StatusCode::MULTI_STATUS);
    Ok(match stored {
        Some(stored) => stored.mark(reply),
        None => reply.with_record_count(written),
    })
}
