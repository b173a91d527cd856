//! Handles `GET /api/topics/{topic}/reply`.

use std::time::Duration;

use sluice_api_types::replies::{PendingReply, ReceivedReply, ReplyQuery};
use sluice_http::routing::serve_waiting;
use sluice_runtime::Deadline;

use super::search::{ReplySearch, ReplySource};
use crate::prelude::*;
use crate::streams::spec::formats_of;

operation! {
    /// Continues to wait for the reply to a request.
    ///
    /// Send the `url` of a response with status 202, to any node, and add only `timeout_ms`. This
    /// request changes nothing, so it is always safe to repeat. While it waits, it counts as an open stream.
    REPLY: GET "/api/topics/{topic}/reply" => serve_waiting(wait_for_reply),
    effect: Read,
    audit: Messages,
    errors: &[STREAM_ERRORS, KAFKA_ERRORS, &[
        ReplyLost, TopicNotFound, PartitionUnavailable, SchemaRegistryNotConfigured,
        SchemaRegistryUnavailable,
    ]],
    query: ReplyQuery,
    openapi: {
        operation_id = "wait_for_reply",
        params(("topic" = ApiTopicName, Path, description = "The reply topic")),
        responses(
            (status = 200, description = "The reply", body = ReceivedReply),
            (status = 202, description = "There is no reply yet. Continue with the new `url`", body = PendingReply, headers(
                ("Location" = String, description = "The `url`, unless it has more than 3,000 characters"),
            )),
        ),
    }
}

struct WaitForReply {
    search: ReplySearch,
    /// What the access rules require of the records that the caller reads.
    allowed: ReadFilter,
    wait: Duration,
}

impl Input for WaitForReply {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topic = request.path_topic()?;
        let (query, errors) = request.query();
        let query = Fields::<ReplyQuery>::from_query(query, errors).parse()?;
        let source = ReplySource {
            topic,
            correlation_header: query.correlation_header.0,
            formats: formats_of!(query),
        };
        Ok(Self {
            allowed: source.allowed(request),
            search: ReplySearch {
                source,
                correlation_id: query.correlation_id.0,
                after: query.after.0,
                has_gap: query.has_gap.is_some_and(|flag| flag.0),
            },
            wait: query.timeout_ms.0,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::reading([&self.search.source.topic], &self.allowed)
    }

    fn time_limit(&self) -> TimeLimit {
        match self.wait {
            Duration::ZERO => TimeLimit::Default,
            wait => TimeLimit::Poll {
                wait,
                join: Duration::ZERO,
            },
        }
    }
}

async fn wait_for_reply(
    request: &mut RequestContext,
    input: WaitForReply,
) -> Result<Reply, Problem> {
    let mut search = input.search;
    let wait_end = Deadline::at(request.times().wait_end);
    let deadline = request.times().work_deadline;
    let outcome = search.run(request, wait_end, deadline).await?;
    search.respond(request, None, outcome)
}
