//! Parses media types, paths and bodies.
//!
//! Clients send what their server has accepted: a slash at the end of a path, unknown query
//! parameters, a body with `GET`, numbers and booleans as strings.

use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::str::{FromStr, ParseBoolError};
use std::time::Duration;

use actix_web::http::header::{ACCEPT, CONTENT_TYPE, HeaderMap};
use percent_encoding::percent_decode_str;
use serde::de::{DeserializeOwned, Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use sluice_http::input::json::error_reason;
use sluice_types::{GroupAcl, Offsets};

use super::errors::Numbered;
use crate::admin::scope::HiddenTopics;
use crate::prelude::*;

const VENDOR: &str = "application/vnd.kafka.";

pub(super) const MEDIA_TYPES: &[&str] = &[
    "application/vnd.kafka.v2+json",
    "application/vnd.kafka.binary.v2+json",
    "application/vnd.kafka.json.v2+json",
    "application/vnd.kafka.avro.v2+json",
    "application/vnd.kafka.protobuf.v2+json",
    "application/vnd.kafka.jsonschema.v2+json",
    "application/vnd.kafka.text.v2+json",
    "application/vnd.kafka.v1+json",
    "application/vnd.kafka.binary.v1+json",
    "application/vnd.kafka.json.v1+json",
    "application/vnd.kafka.avro.v1+json",
    "application/vnd.kafka+json",
    "application/octet-stream",
    JSON,
];

/// The names of the embedded formats. Strimzi has `text`, and v3 `string`.
const FORMATS: [(&str, Format); 7] = [
    ("binary", Format::Binary),
    ("json", Format::Json),
    ("avro", Format::Avro),
    ("protobuf", Format::Protobuf),
    ("jsonschema", Format::JsonSchema),
    ("string", Format::String),
    ("text", Format::String),
];

pub(super) fn format_name(format: Format) -> &'static str {
    let found = FORMATS.iter().find(|(_, known)| *known == format);
    found.map_or("", |(name, _)| name)
}

#[derive(Clone, Copy)]
pub(super) struct EmbeddedFormat(pub(super) Format);

impl FromStr for EmbeddedFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = FORMATS
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(text));
        let found = found.map(|(_, format)| Self(*format));
        found.ok_or("must be binary, json, text, avro, protobuf or jsonschema")
    }
}

/// Returns the media types in a header that this API has, in their order.
fn known_types<'h>(
    headers: &'h HeaderMap,
    name: &str,
) -> impl Iterator<Item = &'static str> + use<'h> {
    let sent = headers
        .get_all(name)
        .filter_map(|value| value.to_str().ok());
    sent.flat_map(|value| value.split(',')).filter_map(|range| {
        let name = range.split(';').next()?.trim();
        MEDIA_TYPES
            .iter()
            .copied()
            .find(|known| known.eq_ignore_ascii_case(name))
    })
}

fn embedded_format(media_type: &str) -> Option<Format> {
    let (name, _) = media_type.strip_prefix(VENDOR)?.split_once('.')?;
    Some(name.parse::<EmbeddedFormat>().ok()?.0)
}

/// Returns the first type of JSON that the client names.
pub(super) fn accepted_type(headers: &HeaderMap) -> Option<&'static str> {
    known_types(headers, ACCEPT.as_str()).find(|name| name.ends_with("json"))
}

/// Returns the embedded formats that the client names.
pub(super) fn accepted_formats(headers: &HeaderMap) -> impl Iterator<Item = Format> {
    known_types(headers, ACCEPT.as_str()).filter_map(embedded_format)
}

pub(super) fn sent_format(headers: &HeaderMap) -> Format {
    let sent = known_types(headers, CONTENT_TYPE.as_str()).next();
    sent.and_then(embedded_format).unwrap_or(Format::Binary)
}

/// Confluent Cloud has v3 under `/kafka`.
pub(super) fn correct_path(path: &str) -> Option<&str> {
    let corrected = path
        .strip_prefix("/kafka")
        .filter(|rest| rest.starts_with("/v3/"));
    let corrected = corrected.unwrap_or(path);
    let corrected = corrected.strip_suffix('/').unwrap_or(corrected);
    (corrected.len() < path.len() && !corrected.is_empty()).then_some(corrected)
}

/// Returns a parameter of the path; `None` if the route has none with this name.
pub(super) fn parameter<T: FromStr<Err: Display>>(
    request: &RequestContext,
    name: &str,
) -> Result<Option<T>, Problem> {
    let text = percent_decode_str(request.path_param(name)).decode_utf8_lossy();
    let parsed = Some(text)
        .filter(|text| !text.is_empty())
        .map(|text| text.parse());
    parsed
        .transpose()
        .map_err(|error| invalid_field(name, error))
}

/// Returns a parameter of the query; `None` if it is missing or empty.
pub(super) fn query_parameter<T: FromStr<Err: Display>>(
    request: &RequestContext,
    name: &str,
) -> Result<Option<T>, Problem> {
    let (query, _) = request.query();
    let mut sent = form_urlencoded::parse(query.as_bytes());
    let found = sent.find(|(key, value)| key == name && !value.is_empty());
    let parsed = found.map(|(_, value)| value.parse());
    parsed
        .transpose()
        .map_err(|error| invalid_field(name, error))
}

pub(super) fn path_partition(request: &RequestContext) -> Result<Option<Partition>, Problem> {
    let partition = parameter::<PartitionNumber>(request, "partition");
    let partition = partition.map_err(|_| {
        let is_integer = request.path_param("partition").parse::<i64>().is_ok();
        let number = if is_integer { 40402 } else { 404 };
        no_partition().for_strimzi(400).for_karapace(number)
    })?;
    Ok(partition.map(|it| it.0))
}

pub(super) fn no_partition() -> Problem {
    Problem::new(Code::PartitionNotFound, "The topic has no such partition.")
}

/// The path of a request that describes a topic or a group.
pub(super) struct Path {
    pub(super) topic: Option<TopicName>,
    pub(super) partition: Option<Partition>,
    pub(super) group: Option<GroupId>,
    hidden: HiddenTopics,
}

impl Input for Path {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.read_json().await?;
        let has_topic = !request.path_param("topic").is_empty();
        let topic = has_topic.then(|| request.path_topic()).transpose()?;
        Ok(Self {
            hidden: HiddenTopics::for_description(request.caller(), topic.as_ref()),
            topic,
            partition: path_partition(request)?,
            group: parameter(request, "group")?,
        })
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        self.hidden.add_to(RequiredRights {
            group: self.group.as_ref(),
            group_acl: GroupAcl::Describe,
            ..RequiredRights::default()
        })
    }
}

/// Reads a body. None is the same as `{}`.
pub(super) async fn read<T: DeserializeOwned>(request: &mut RequestContext) -> Result<T, Problem> {
    let body = request.read_json().await?.filter(|body| !body.is_null());
    serde_json::from_value(body.unwrap_or_else(|| json!({}))).map_err(|error| invalid_body(&error))
}

pub(super) fn invalid_body(error: &serde_json::Error) -> Problem {
    let code = if error.is_data() {
        Code::InvalidField
    } else {
        Code::MalformedJson
    };
    let detail = format!("The body is not valid: {}.", error_reason(error));
    Problem::new(code, detail).for_strimzi(400)
}

/// A value that is parsed from a string, or from the text of a number or a boolean.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Lenient<T>(pub(super) T);

impl<'de, T: FromStr<Err: Display>> Deserialize<'de> for Lenient<T> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        struct Scalar<T>(PhantomData<T>);

        impl<T: FromStr<Err: Display>> Visitor<'_> for Scalar<T> {
            type Value = T;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, a number or a boolean")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
                text.parse()
                    .map_err(|error| E::custom(format!("\"{text:.64}\": {error}")))
            }

            fn visit_bool<E: Error>(self, value: bool) -> Result<T, E> {
                self.visit_str(&value.to_string())
            }

            fn visit_i64<E: Error>(self, value: i64) -> Result<T, E> {
                self.visit_str(&value.to_string())
            }

            fn visit_f64<E: Error>(self, value: f64) -> Result<T, E> {
                self.visit_str(&value.to_string())
            }

            fn visit_u64<E: Error>(self, value: u64) -> Result<T, E> {
                self.visit_str(&value.to_string())
            }
        }

        json.deserialize_any(Scalar(PhantomData)).map(Self)
    }
}

/// A boolean in any case, such as Python's `False`.
#[derive(Clone, Copy)]
pub(super) struct Flag(pub(super) bool);

impl FromStr for Flag {
    type Err = ParseBoolError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.to_ascii_lowercase().parse().map(Self)
    }
}

#[derive(Clone, Copy, Serialize)]
pub(super) struct PartitionNumber(pub(super) Partition);

impl FromStr for PartitionNumber {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let partition = text.parse().ok().and_then(|it| Partition::new(it).ok());
        partition
            .map(Self)
            .ok_or("a partition must be an integer from 0 to 2147483647")
    }
}

/// An array that is refused before it takes much more memory than its text.
pub(super) struct Bounded<T>(pub(super) Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Bounded<T> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_seq(Self(Vec::new()))
    }
}

const MAX_ITEMS: usize = 100_000;

impl<'de, T: Deserialize<'de>> Visitor<'de> for Bounded<T> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some(item) = items.next_element()? {
            if self.0.len() == MAX_ITEMS {
                return Err(A::Error::custom(format!(
                    "an array has over {MAX_ITEMS} items"
                )));
            }
            self.0.push(item);
        }
        Ok(self)
    }
}

/// A partition, and in some requests an offset.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Position {
    topic: TopicName,
    partition: Lenient<PartitionNumber>,
    offset: Option<Lenient<i64>>,
    /// Dropped, because Sluice stores its own with a commit.
    #[serde(rename = "metadata", skip_serializing)]
    _metadata: Option<Value>,
}

impl Position {
    pub(super) fn at(&self) -> TopicPartition {
        TopicPartition {
            topic: self.topic.clone(),
            partition: self.partition.0.0,
        }
    }
}

/// Returns the offsets that `convert` makes of the sent numbers. If a partition is named more than
/// once, the last one counts.
pub(super) fn offsets_of(
    positions: &[Position],
    convert: fn(i64) -> Option<i64>,
) -> Result<Offsets, Problem> {
    let offsets = positions.iter().map(|position| {
        let number = position.offset.and_then(|it| convert(it.0));
        let offset = number
            .filter(|it| *it <= ApiOffset::MAX)
            .and_then(|it| Offset::new(it).ok());
        let offset = offset.ok_or_else(|| {
            let problem = invalid_field("offset", "is required, and must not be negative");
            problem.for_strimzi(400).for_karapace(50001)
        })?;
        Ok((position.at(), offset))
    });
    offsets.collect()
}

/// A partition, and the time to which a seek moves it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TimePosition {
    topic: TopicName,
    partition: Lenient<PartitionNumber>,
    pub(super) timestamp: Lenient<SentTime>,
    #[serde(rename = "metadata")]
    _metadata: Option<Value>,
}

impl TimePosition {
    pub(super) fn at(&self) -> TopicPartition {
        TopicPartition {
            topic: self.topic.clone(),
            partition: self.partition.0.0,
        }
    }
}

/// A time in the format of RFC 3339. Confluent's proxy reads it as a Java `Instant`, for which a
/// number counts seconds since 1970.
#[derive(Clone, Copy)]
pub(super) struct SentTime(pub(super) Timestamp);

impl FromStr for SentTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = match text.parse::<f64>() {
            Ok(seconds) => time_of_seconds(seconds),
            Err(_) => Timestamp::parse_rfc3339(text),
        };
        let time = time.filter(|time| time.as_millis() >= 0);
        time.map(Self).ok_or(
            "a timestamp must be an RFC 3339 time from 1970 on, or seconds (not milliseconds) since 1970, such as 1704537600.25",
        )
    }
}

/// Refuses a present time in milliseconds, with which a seek would skip all records.
fn time_of_seconds(seconds: f64) -> Option<Timestamp> {
    let since_1970 = Duration::try_from_secs_f64(seconds).ok()?;
    let whole_seconds = u32::try_from(since_1970.as_secs()).ok()?;
    // The nearest double can be just below the number that was sent.
    let millis = (since_1970.subsec_nanos() + 500) / 1_000_000;
    Some(Timestamp::from_millis(
        i64::from(whole_seconds) * 1_000 + i64::from(millis),
    ))
}
