//! Defines the query of `/api/topics/{topic}/stream`.

use std::collections::{BTreeMap, BTreeSet};

use sluice_types::Offset;

use crate::prelude::*;
use crate::schema::parse_choice;
use crate::time::parse_log_time;

/// The longest cursor of a stream.
pub const MAX_CURSOR_BYTES: usize = 32_768;

#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
pub struct TopicStreamQuery {
    /// Where the stream begins: `latest` (the default), `earliest`, or a time, such as
    /// `2026-01-31T12:00:00Z` or milliseconds since 1970-01-01 UTC
    pub from: Option<StreamStart>,
    /// How many of each topic's newest matching records come first, {min} to {max}.
    /// Not together with `from`, `offsets` or `partitions`
    pub last: Option<Limit<1_000>>,
    /// Partitions that begin at an offset instead of at `from`, such as `0:15,2:7`. Only for one
    /// topic
    pub offsets: Option<StartOffsets>,
    /// The cursor of the last event that the client has received. It replaces `from`, `last` and
    /// `offsets`, and the header `Last-Event-ID` replaces it
    pub after: Option<Text<{ MAX_CURSOR_BYTES }>>,
    /// The partitions to read in each topic, such as `0,2`
    pub partitions: Option<StreamPartitions>,
    /// With `end`, the stream stops where the log ends when it is opened
    pub until: Option<Until>,
    /// How keys are returned; by default as text
    pub key_format: Option<ApiFormat>,
    /// How values are returned; by default as JSON, or as text if they are not JSON
    pub value_format: Option<ApiFormat>,
    /// The names of the fields of Protobuf messages; by default `json`
    pub protobuf_names: ApiProtobufNames,
    /// Whether fields of Protobuf messages that have their default value are returned too; by default `false`
    pub protobuf_defaults: Option<Flag>,
    /// With `true`, each key and value is a string: its stored text, or its JSON if it has a schema. No
    /// parser then changes its numbers or its order. By default `false`
    pub as_text: Option<Flag>,
    /// How headers are returned; by default as an object
    pub headers_format: Option<ApiHeadersFormat>,
}

#[derive(Serialize, Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct StreamStart(pub LogTime);

inline_schema!(StreamStart = json!({"type": "string", "examples": ["earliest"]}));

impl StreamStart {
    fn parse(text: &str) -> Result<Self, String> {
        parse_log_time(text).map(Self)
    }
}

#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub struct StartOffsets(pub BTreeMap<usize, Offset>);

inline_schema!(
    StartOffsets = json!({"type": "string", "pattern": "^[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*$"})
);

impl Serialize for StartOffsets {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let pairs = self
            .0
            .iter()
            .map(|(partition, offset)| format!("{partition}:{offset}"));
        serializer.serialize_str(&Vec::from_iter(pairs).join(","))
    }
}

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
pub struct StreamPartitions(pub BTreeSet<usize>);

inline_schema!(StreamPartitions = json!({"type": "string", "pattern": "^[0-9]+(,[0-9]+)*$"}));

impl Serialize for StreamPartitions {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let numbers = self.0.iter().map(usize::to_string);
        serializer.serialize_str(&Vec::from_iter(numbers).join(","))
    }
}

impl StreamPartitions {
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

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Until {
    End,
}

inline_schema!(Until = json!({"type": "string", "enum": ["end"]}));

impl Deserr<FieldErrors> for Until {
    fn deserialize_from_value<V: deserr::IntoValue>(
        value: deserr::Value<V>,
        at: deserr::ValuePointerRef,
    ) -> Result<Self, FieldErrors> {
        parse_choice(value, at, &[("end", ())]).map(|()| Self::End)
    }
}
