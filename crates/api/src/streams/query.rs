//! Parses the request for the stream of topics.

use std::collections::BTreeSet;

use sluice_api_types::streams::{MAX_CURSOR_BYTES, TopicStreamQuery};
use sluice_http::input::parse_path_topic;
use sluice_streams::{Cursor, Selection, Start, StreamSpec};

use super::spec::{formats_of, stream_spec};
use crate::prelude::*;

const _: () = assert!(Cursor::MAX_BYTES == MAX_CURSOR_BYTES);

pub(super) struct StreamRequest(pub(super) StreamSpec);

impl Input for StreamRequest {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        let topics = path_topics(request)?;
        let (query, errors) = request.query();
        let (mut fields, filter) =
            Fields::<TopicStreamQuery>::from_query_with_filter(query, errors);
        for other in ["from", "offsets", "partitions"] {
            if fields.has("last") && fields.has(other) {
                fields.add_error("last", format!("cannot be used together with {other}"));
            }
        }
        if fields.has("offsets") && topics.len() > 1 {
            fields.add_error("offsets", "can only be used with one topic");
        }
        let query = fields.parse()?;
        let selection = Selection {
            topics: topics.into_iter().collect(),
            partitions: query.partitions.map(|list| list.0),
        };
        let header = request.last_event_id().map(|id| ("Last-Event-ID", id));
        let after = query.after.as_ref().map(|after| ("after", &*after.0));
        let from = query.from.map(|from| from.0);
        let start = match (header.or(after), query.last, from) {
            (Some((field, text)), ..) => {
                Start::After(Cursor::parse(text, &selection).ok_or_else(|| bad_cursor(field))?)
            }
            (None, Some(last), _) => Start::Last(last.0),
            (None, None, None | Some(LogTime::Latest)) => Start::End,
            (None, None, Some(LogTime::Earliest)) => Start::Beginning,
            (None, None, Some(LogTime::At(time))) => Start::Time(time),
        };
        Ok(Self(StreamSpec {
            offsets: query.offsets.map(|offsets| offsets.0).unwrap_or_default(),
            stops_at_end: query.until.is_some(),
            ..stream_spec(request, selection, start, filter, formats_of!(query))
        }))
    }

    fn has_end(&self) -> bool {
        self.0.stops_at_end
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::reading(&self.0.selection.topics, &self.0.filter)
    }
}

fn path_topics(request: &RequestContext) -> Result<Vec<TopicName>, Problem> {
    let names: BTreeSet<&str> = request.path_param("topic").split(',').collect();
    if names.len() > MAX_TOPICS {
        let message = format!("must have 1 to {MAX_TOPICS} topics, not {}", names.len());
        return Err(invalid_field("topic", message));
    }
    names.into_iter().map(parse_path_topic).collect()
}

fn bad_cursor(field: &str) -> Problem {
    let message =
        "has a cursor that is damaged, or is not from a stream of the same topics and partitions";
    invalid_field(field, message)
}
