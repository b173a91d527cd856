//! Handles `GET /messages/{topic}`, which returns the newest messages of a topic.

use std::num::NonZeroUsize;
use std::sync::Arc;

use sluice_formats::MessageFormat;
use sluice_kafka::{Search, TimeRange};

use super::ApiMessage;
use super::response_writer::write_listed;
use crate::prelude::*;

operation! {
    /// Returns the newest messages of all partitions, the oldest of them first.
    ///
    /// The request joins no group and changes nothing. Messages are ordered by their timestamps, but
    /// those of one partition by their offsets: one with an earlier timestamp counts as new as the one
    /// before it. Messages of open or aborted transactions are left out. If the response would have
    /// more than 16 MiB, it has fewer messages, but at least one.
    ///
    /// With a filter, the response has the newest messages that match. The search ends after 5 s.
    /// If it has not reached the beginning of the topic then, the response has `x-partial-search:
    /// true`.
    MESSAGES: GET "/messages/{topic}" => serve_here(messages),
    effect: Read,
    audit: Messages,
    errors: &[KAFKA_ERRORS, &[
        TopicNotFound, PartitionUnavailable, SchemaRegistryNotConfigured,
        SchemaRegistryUnavailable,
    ]],
    query: MessagesQuery,
    openapi: {
        operation_id = "messages",
        params(("topic" = inline(ApiTopicName), Path, description = "The topic"), FilterParameters),
        responses((status = 200, description = "The messages", body = Vec<ApiMessage>)),
    }
}

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
struct MessagesQuery {
    /// The most messages in the response, {min} to {max}; by default {default}
    max_records: MessageLimit,
    /// How keys are returned; by default as text
    key_format: Option<ApiFormat>,
    /// How values are returned; by default as JSON, or as text if they are not JSON
    value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages; by default `json`
    protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too; by default `false`
    protobuf_defaults: Option<Flag>,
}

/// The most messages in the response: {min} to {max}, by default {default}.
#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors, from(Limit<1_000>) = MessageLimit)]
#[schema(default = 10)]
struct MessageLimit(Limit<1_000>);

/// Returns the most messages in the response, their format, and the filter.
pub(super) fn parse(
    query: &str,
    errors: FieldErrors,
) -> Result<(NonZeroUsize, MessageFormat, Filter), Problem> {
    let (mut fields, filter) = Fields::<MessagesQuery>::from_query_with_filter(query, errors);
    fields.alias("max_records", "limit");
    let query = fields.parse()?;
    let [key, value] = [query.key_format, query.value_format].map(|format| Some(format?.0));
    let defaults = query.protobuf_defaults.is_some_and(|flag| flag.0);
    let protobuf = query.protobuf_names.with_defaults(defaults);
    Ok((
        query.max_records.0.0,
        MessageFormat::new(key, value).with(protobuf),
        filter,
    ))
}

struct NewestMessages {
    topic: TopicName,
    max_records: NonZeroUsize,
    format: MessageFormat,
    filter: ReadFilter,
}

impl Input for NewestMessages {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let (query, errors) = request.query();
        let (max_records, format, filter) = parse(query, errors)?;
        Ok(Self {
            filter: request
                .caller()
                .read_filter(filter, std::slice::from_ref(&topic)),
            topic,
            max_records,
            format,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::reading([&self.topic], &self.filter)
    }
}

async fn messages(request: &RequestContext, input: NewestMessages) -> Result<Reply, Problem> {
    let streams = request.topic_streams(&input.required_rights())?;
    let identity = request.caller().kafka_identity();
    let search = Search {
        topic: input.topic,
        max_records: input.max_records,
        times: TimeRange::default(),
        filter: Arc::new(input.filter),
        format: input.format,
        schema_rights: request.schema_rights(),
        principal: request.caller().sharing_principal().cloned(),
        deadline: request.times().work_deadline,
    };
    let mut found = streams.find_newest(&search, &identity).await?;
    Ok(Reply::from_tail_records(found.write(write_listed).await?))
}
