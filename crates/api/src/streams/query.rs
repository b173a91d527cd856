//! Parses the request for the stream of topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sluice_formats::{HeadersFormat, MessageFormat};
use sluice_streams::{Cursor, Selection, Start, StreamSpec};
use sluice_wire::schema::parse_choice;

use crate::prelude::*;

#[derive(Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub(super) struct TopicStreamQuery {
    /// Where the stream begins: `latest` (the default), `earliest`, or a time, such as
    /// `2026-01-31T12:00:00Z` or milliseconds since 1970-01-01 UTC
    from: Option<StartPoint>,
    /// How many of each topic's newest matching records come first, {min} to {max}.
    /// Not together with `from`, `offsets` or `partitions`
    last: Option<Limit<1_000>>,
    /// Partitions that begin at an offset instead of at `from`, such as `0:15,2:7`. Only for one
    /// topic
    offsets: Option<StartOffsets>,
    /// The cursor of the last event that the client has received. It replaces `from`, `last` and
    /// `offsets`, and the header `Last-Event-ID` replaces it
    after: Option<Text<{ Cursor::MAX_BYTES }>>,
    /// The partitions to read in each topic, such as `0,2`
    partitions: Option<PartitionList>,
    /// With `end`, the stream stops where the log ends when it is opened
    until: Option<Until>,
    /// How keys are returned; by default as text
    key_format: Option<ApiFormat>,
    /// How values are returned; by default as JSON, or as text if they are not JSON
    value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages; by default `json`
    protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too; by default `false`
    protobuf_defaults: Option<Flag>,
    /// How headers are returned; by default as an object
    headers_format: Option<ApiHeadersFormat>,
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct StartPoint(Start);

inline_schema!(StartPoint = json!({"type": "string", "examples": ["earliest"]}));

impl StartPoint {
    fn parse(text: &str) -> Result<Self, String> {
        let millis = text.parse().ok().filter(|millis| *millis >= 0);
        let time = millis.map(Timestamp::from_millis);
        let time = time.or_else(|| Timestamp::parse_rfc3339(text));
        Ok(Self(match text {
            "latest" => Start::End,
            "earliest" => Start::Beginning,
            _ => Start::Time(time.ok_or_else(|| {
                format!(
                    "must be latest, earliest, an RFC 3339 time such as 2026-01-31T12:00:00Z, or \
                     milliseconds since 1970, not {text:?}"
                )
            })?),
        }))
    }
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct StartOffsets(BTreeMap<usize, Offset>);

inline_schema!(
    StartOffsets = json!({"type": "string", "pattern": "^[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*$"})
);

impl StartOffsets {
    fn parse(text: &str) -> Result<Self, String> {
        let pairs = text.split(',').map(|pair| {
            let (partition, offset) = pair.split_once(':')?;
            Some((
                parse_partition(partition)?,
                Offset::new(digits(offset)?).ok()?,
            ))
        });
        let pairs = pairs.collect::<Option<_>>().map(Self);
        pairs.ok_or_else(|| {
            format!("must be partitions with offsets, such as 0:15,2:7, not {text:?}")
        })
    }
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
struct PartitionList(BTreeSet<usize>);

inline_schema!(PartitionList = json!({"type": "string", "pattern": "^[0-9]+(,[0-9]+)*$"}));

impl PartitionList {
    fn parse(text: &str) -> Result<Self, String> {
        let numbers: Option<_> = text.split(',').map(parse_partition).collect();
        let numbers = numbers.map(Self);
        numbers.ok_or_else(|| format!("must be numbers of partitions, such as 0,2, not {text:?}"))
    }
}

fn parse_partition(text: &str) -> Option<usize> {
    i32::try_from(digits(text)?).ok()?.try_into().ok()
}

fn digits(text: &str) -> Option<i64> {
    let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| has_only_digits)
}

struct Until;

inline_schema!(Until = json!({"type": "string", "enum": ["end"]}));

impl Deserr<FieldErrors> for Until {
    fn deserialize_from_value<V: deserr::IntoValue>(
        value: deserr::Value<V>,
        at: deserr::ValuePointerRef,
    ) -> Result<Self, FieldErrors> {
        parse_choice(value, at, &[("end", ())]).map(|()| Self)
    }
}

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
        let caller = request.caller();
        let filter = Arc::new(caller.read_filter(filter, &topics));
        let selection = Selection {
            topics: topics.into_iter().collect(),
            partitions: query.partitions.map(|list| list.0),
        };
        let header = request.last_event_id().map(|id| ("Last-Event-ID", id));
        let after = query.after.as_ref().map(|after| ("after", &*after.0));
        let start = match (header.or(after), query.last, query.from) {
            (Some((field, text)), ..) => {
                Start::After(Cursor::parse(text, &selection).ok_or_else(|| bad_cursor(field))?)
            }
            (None, Some(last), _) => Start::Last(last.0),
            (None, None, from) => from.map_or(Start::End, |from| from.0),
        };
        let [key, value] = [query.key_format, query.value_format].map(|format| Some(format?.0));
        let defaults = query.protobuf_defaults.is_some_and(|flag| flag.0);
        let protobuf = query.protobuf_names.with_defaults(defaults);
        Ok(Self(StreamSpec {
            selection,
            start,
            offsets: query.offsets.map(|offsets| offsets.0).unwrap_or_default(),
            stops_at_end: query.until.is_some(),
            filter,
            format: MessageFormat::new(key, value).with(protobuf),
            headers: (query.headers_format).map_or(HeadersFormat::Object, |format| format.0),
            identity: caller.kafka_identity(),
            principal: caller.sharing_principal().cloned(),
        }))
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
