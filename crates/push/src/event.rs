//! Turns a message into a CloudEvent in binary mode (CloudEvents 1.0, HTTP Protocol Binding, section
//! 3.1). The headers of a record become `ce-` attributes, so a producer cannot set `Authorization`,
//! `Host` or a signature.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use serde_json::value::RawValue;
use sluice_formats::{HeadersFormat, MessageFormat, RecordEncoder, is_json, needs_schema};
use sluice_queues::Message;
use sluice_runtime::telemetry::traces::{TRACEPARENT, TraceContext};
use sluice_runtime::{Deadline, WaitingShare};
use sluice_types::{Format, PushSpec, QueueName, RecordHeaders, RecordRef, Timestamp};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use uuid::Uuid;

/// How long a message waits for the conversions of others. The wait is part of its visibility timeout,
/// after which it would have used a delivery without being sent.
const MAX_CONVERSION_WAIT: Duration = Duration::from_secs(1);

/// No common server accepts more.
const MAX_HEADER_BYTES: usize = 64 << 10;

/// What a record's headers and its key can take in a request by default. Tomcat accepts 8 kB of
/// headers in all, and nginx and gunicorn as much in one.
const HEADER_BUDGET: usize = 3 << 10;
const MAX_KEY_BYTES: usize = 1 << 10;

const ALL_HEADERS: &str = "ce-kafkaallheaders";
const HEADERS_OMITTED: &str = "ce-kafkaheadersomitted";
const KEY_OMITTED: &str = "ce-kafkakeyomitted";

type Header<'a> = (&'a [u8], Option<&'a [u8]>);

/// HTTP Protocol Binding, section 3.1.3.2.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";
const BINARY: &str = "application/octet-stream";

/// Returns the id of a message, which is the same in every attempt and after a redrive. The
/// timestamp tells the records of a recreated topic from the earlier ones.
pub(crate) fn message_id(queue: &QueueName, message: &Message) -> Uuid {
    let topic = &message.topic;
    let partition = message.partition.get();
    let offset = message.offset.get();
    let timestamp = message.timestamp;
    let mut name = format!("{queue}/{topic}/{partition}/{offset}/{timestamp}");
    // A receiver that drops duplicates must not drop a replay.
    if let Some(replay) = &message.replay {
        name = format!("{name}/{replay}");
    }
    Uuid::new_v5(&Uuid::NAMESPACE_URL, name.as_bytes())
}

pub(crate) fn trace_of(message: &Message) -> Option<TraceContext> {
    let last = |name: &str| {
        message
            .headers
            .iter()
            .filter(|it| it.name == name.as_bytes())
            .last()?
            .value
    };
    let parent = last(TRACEPARENT).or_else(|| last("ce_traceparent"));
    TraceContext::parse(parent?)
}

/// The reason why a message has no event.
#[derive(Debug)]
pub(crate) enum EventError {
    /// It will never have one.
    Invalid(String),
    Formats(sluice_formats::Error),
    /// Too many other messages of its queue wait to be converted.
    Busy,
}

pub(crate) struct Event {
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The memory of the body; 0 if that is the value of the record.
    pub(crate) converted_bytes: u64,
    /// The header values share its memory. The client copies them several times.
    header_values: BytesMut,
}

/// The members of a record as workers receive it.
#[derive(Deserialize)]
struct RecordJson<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    key_encoding: Option<&'a str>,
    #[serde(borrow)]
    value: &'a RawValue,
    value_error: Option<String>,
    #[serde(borrow)]
    headers: &'a RawValue,
    /// The names of the headers whose values are in Base64.
    #[serde(borrow)]
    binary_headers: Option<&'a RawValue>,
    omitted_headers: Option<u64>,
    /// Present if `headers` lacks a header.
    #[serde(borrow)]
    all_headers: Option<&'a RawValue>,
}

impl Event {
    /// Returns the event of a message. `share`, `permits` and `deadline` limit its conversion.
    pub(crate) async fn of(
        message: &Message,
        id: &str,
        push: &PushSpec,
        encoder: &RecordEncoder,
        share: &WaitingShare,
        permits: &Semaphore,
        deadline: Deadline,
    ) -> Result<Self, EventError> {
        let mut event = Self {
            headers: HeaderMap::with_capacity(24),
            body: message.value.clone().unwrap_or_default(),
            converted_bytes: 0,
            header_values: BytesMut::with_capacity(512),
        };
        let names = push.headers.as_deref();
        let (headers, are_all) =
            select_headers(&message.headers, names).map_err(EventError::Invalid)?;
        event.copy_header(&headers, "ce_datacontenttype", CONTENT_TYPE);
        event.copy_header(&headers, "content-type", CONTENT_TYPE);
        event.copy_header(
            &headers,
            "tracestate",
            HeaderName::from_static("tracestate"),
        );
        // In structured mode, the value is the whole event (Kafka Protocol Binding, section 3.3).
        let content_type = header(&headers, "content-type");
        let is_structured =
            content_type.is_some_and(|it| it.starts_with(b"application/cloudevents"));
        let mut others = if is_structured {
            headers
        } else {
            event.add_attributes(message, headers, id)
        };
        others.retain(|(name, _)| names.is_none_or(|names| is_named(names, name)));
        event.add_position(message);
        // A JSON object has only names that are text, and only the last value for each.
        let selected_count = others.len();
        others.retain(|(name, _)| str::from_utf8(name).is_ok());
        let sent_count = BTreeSet::from_iter(others.iter().map(|(name, _)| name)).len();
        if !are_all || sent_count < selected_count {
            event.set(HEADERS_OMITTED, true);
        }
        let mut key = message.key.as_deref();
        if key.take_if(|key| key.len() > MAX_KEY_BYTES).is_some() {
            event.set(KEY_OMITTED, true);
        }
        // The usual message then needs no conversion at all.
        if push.key_format == Format::String
            && let Some(Ok(text)) = key.map(str::from_utf8)
        {
            event.add_key(text, None);
            key = None;
        }
        let value_format = push
            .value_format
            .filter(|format| needs_schema(*format) && !is_structured);
        let others = RecordHeaders::from_iter(others);
        let record = RecordRef {
            topic: message.topic.as_str(),
            partition: message.partition.get(),
            offset: message.offset,
            timestamp: message.timestamp,
            key,
            value: value_format.and(message.value.as_deref()),
            headers: &others,
        };
        if record.key.is_some() || record.value.is_some() || !others.is_empty() {
            let value_format = value_format.or(Some(Format::Binary));
            let format = MessageFormat::new(Some(push.key_format), value_format);
            let mut _permit = None;
            if record.value.is_some() || needs_schema(push.key_format) {
                // A slow registry must not keep the permits from messages whose schemas are known.
                let fetching =
                    encoder.prefetch_schemas(record, format, share.principal(), deadline);
                Box::pin(fetching).await.map_err(EventError::Formats)?;
                let acquired = timeout(MAX_CONVERSION_WAIT, permits.acquire()).await;
                _permit = acquired.map_err(|_| EventError::Busy)?.ok();
            }
            let format = (format.with(push.protobuf), HeadersFormat::Object);
            let mut json = b"{".to_vec();
            let writing = encoder.write_members(&mut json, record, format, share, true, deadline);
            // Its future is large, and would be copied with the task of each request.
            Box::pin(writing).await.map_err(EventError::Formats)?;
            json.push(b'}');
            json.shrink_to_fit();
            let added = event.add_converted(&json.into(), record);
            added.map_err(EventError::Invalid)?;
        }
        Ok(event)
    }

    /// Returns those of `headers` that are not attributes of the record.
    fn add_attributes<'a>(
        &mut self,
        message: &Message,
        mut headers: Vec<Header<'a>>,
        id: &str,
    ) -> Vec<Header<'a>> {
        let required = ["ce_specversion", "ce_id", "ce_source", "ce_type"];
        let is_event = required.iter().all(|name| header(&headers, name).is_some());
        headers.retain(|(name, value)| {
            let Some((name, value)) = attribute_name(name).filter(|_| is_event).zip(*value) else {
                return true;
            };
            // The HTTP binding has the first only as `Content-Type` (section 3.1.1). An event that
            // was pushed and stored again has the others from its earlier record.
            if name != "ce-datacontenttype" && !name.as_str().starts_with("ce-kafka") {
                self.set_bytes(name, value);
            }
            false
        });
        if !is_event {
            self.set("ce-specversion", "1.0");
            self.set("ce-id", id);
            self.set("ce-source", format_args!("/topics/{}", message.topic));
            self.set("ce-type", "sluice.record");
            if let Some(time) = Timestamp::from_millis(message.timestamp).rfc3339() {
                self.set("ce-time", time);
            }
        }
        headers
    }

    fn add_position(&mut self, message: &Message) {
        self.set("ce-kafkatopic", &message.topic);
        self.set("ce-kafkapartition", message.partition.get());
        self.set("ce-kafkaoffset", message.offset.get());
        self.set("ce-deliverycount", message.delivery_count);
        if let Some(replay) = &message.replay {
            self.set("ce-kafkareplay", replay);
        }
        if message.value.is_none() {
            self.set("ce-kafkatombstone", true);
        }
    }

    fn add_key(&mut self, text: &str, encoding: Option<&str>) {
        self.set("ce-kafkakey", text);
        if self.headers["ce-kafkakey"].len() > MAX_KEY_BYTES {
            self.headers.remove("ce-kafkakey");
            self.set(KEY_OMITTED, true);
        } else if let Some(encoding) = encoding {
            self.set("ce-kafkakeyencoding", encoding);
        }
    }

    /// Adds the parts of a record from its JSON.
    fn add_converted(&mut self, json: &Bytes, record: RecordRef<'_>) -> Result<(), String> {
        let parsed: RecordJson<'_> = serde_json::from_slice(json).map_err(|it| it.to_string())?;
        if let Some(error) = parsed.value_error {
            return Err(error);
        }
        if record.value.is_some() {
            self.converted_bytes = json.len() as u64;
            self.body = json.slice_ref(parsed.value.get().as_bytes());
            self.headers
                .insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
        }
        if record.key.is_some() {
            let key = parsed.key.get();
            let text = serde_json::from_str::<String>(key);
            self.add_key(text.as_deref().unwrap_or(key), parsed.key_encoding);
        }
        if !record.headers.is_empty() {
            self.set("ce-kafkaheaders", parsed.headers.get());
        }
        if let Some(names) = parsed.binary_headers {
            self.set("ce-kafkabinaryheaders", names.get());
        }
        if parsed.omitted_headers.is_some() {
            self.set(HEADERS_OMITTED, true);
        }
        if let Some(list) = parsed.all_headers {
            self.set(ALL_HEADERS, list.get());
            // It repeats the others, which may have used the budget already.
            if self.headers.values().map(HeaderValue::len).sum::<usize>() > HEADER_BUDGET {
                self.headers.remove(ALL_HEADERS);
            }
        }
        Ok(())
    }

    /// Sets the content type if the record has none. Without a format, this reads the whole body.
    pub(crate) fn complete_content_type(&mut self, format: Option<Format>) {
        if self.body.is_empty() || self.headers.contains_key(CONTENT_TYPE) {
            return;
        }
        let content_type = match format {
            Some(Format::String) => TEXT,
            Some(Format::Binary) => BINARY,
            Some(_) => JSON,
            None => match str::from_utf8(&self.body) {
                Ok(text) if is_json(text) => JSON,
                Ok(_) => TEXT,
                Err(_) => BINARY,
            },
        };
        self.headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }

    pub(crate) fn set(&mut self, name: &'static str, value: impl Display) {
        self.set_bytes(HeaderName::from_static(name), value.to_string().as_bytes());
    }

    fn set_bytes(&mut self, name: HeaderName, value: &[u8]) {
        for part in percent_encode(value, ESCAPED) {
            self.header_values.extend_from_slice(part.as_bytes());
        }
        let value = HeaderValue::from_maybe_shared(self.header_values.split().freeze());
        self.headers
            .insert(name, value.expect("only visible characters are left"));
    }

    /// An empty value counts as absent: FastStream writes such a `content-type`, which Fastify refuses.
    fn copy_header(&mut self, headers: &[Header<'_>], from: &str, name: HeaderName) {
        let value = header(headers, from).map(<[u8]>::trim_ascii);
        let value = value.filter(|value| !value.is_empty() && value.is_ascii());
        if let Some(Ok(value)) = value.map(HeaderValue::from_bytes) {
            self.headers.insert(name, value);
        }
    }
}

/// What a header of a record is for its event.
#[derive(Clone, Copy, PartialEq)]
enum Part {
    /// A header without which the receiver would get another event.
    Identity,
    Attribute,
    Other,
}

impl Part {
    fn of(name: &[u8]) -> Self {
        match name {
            b"ce_specversion"
            | b"ce_id"
            | b"ce_source"
            | b"ce_type"
            | b"ce_datacontenttype"
            | b"content-type" => Self::Identity,
            b"tracestate" | [b'c', b'e', b'_', ..] => Self::Attribute,
            _ => Self::Other,
        }
    }
}

/// Returns the headers to send, in their order, and whether that are all wanted ones. Those in
/// `names` are always sent. Others must fit into [`HEADER_BUDGET`], those of the event first.
fn select_headers<'a>(
    all: &'a RecordHeaders,
    names: Option<&[String]>,
) -> Result<(Vec<Header<'a>>, bool), String> {
    let mut selected = Vec::new();
    let mut are_all = true;
    let mut free = HEADER_BUDGET;
    let mut named_bytes = 0;
    for part in [Part::Identity, Part::Attribute, Part::Other] {
        let of_part = all.iter().map(|it| (it.name, it.value)).enumerate();
        for (index, header) in of_part.filter(|(_, header)| Part::of(header.0) == part) {
            let name = header.0;
            match (names, encoded_bytes(header)) {
                (Some(names), bytes) if is_named(names, name) => named_bytes += bytes,
                (Some(_), _) if part == Part::Other => continue,
                (_, bytes) if bytes <= free => free -= bytes,
                _ => {
                    are_all = false;
                    continue;
                }
            }
            if named_bytes > MAX_HEADER_BYTES {
                return Err(format!(
                    "the headers in push.headers need more than {MAX_HEADER_BYTES} bytes"
                ));
            }
            selected.push((index, header));
        }
    }
    selected.sort_unstable();
    Ok((selected.into_iter().map(|it| it.1).collect(), are_all))
}

fn is_named(names: &[String], name: &[u8]) -> bool {
    names.iter().any(|it| it.as_bytes() == name)
}

/// Returns the most bytes that a header takes in a request, with JSON's escapes and percent-encoding.
/// The fixed part also keeps the attributes below the 100 headers that gunicorn and Tomcat accept.
fn encoded_bytes((name, value): Header<'_>) -> usize {
    let value = value.unwrap_or_default();
    // The name of a binary header is also in `ce-kafkabinaryheaders`.
    let repeated_name: &[u8] = if str::from_utf8(value).is_ok() {
        &[]
    } else {
        name
    };
    let bytes = name.iter().chain(value).chain(repeated_name);
    let lengths = bytes.map(|byte| match byte {
        b' ' | b'%' | b'\x7f' => 3,
        b'"' | b'\\' => 4,
        b'!'..=b'~' => 1,
        _ => 9,
    });
    // These are also sent as headers of their own.
    let is_copied = matches!(
        name,
        b"content-type" | b"ce_datacontenttype" | b"tracestate"
    );
    (48 + lengths.sum::<usize>()) * (1 + usize::from(is_copied))
}

/// Returns the HTTP header for a record's header that is an attribute (Kafka Protocol Binding,
/// section 3.2.3).
fn attribute_name(name: &[u8]) -> Option<HeaderName> {
    let name = name.strip_prefix(b"ce_")?;
    let is_legal = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_valid = !name.is_empty() && name.iter().all(is_legal);
    HeaderName::from_bytes(&[&b"ce-"[..], name].concat())
        .ok()
        .filter(|_| is_valid)
}

fn header<'a>(headers: &[Header<'a>], name: &str) -> Option<&'a [u8]> {
    headers.iter().rfind(|(own, _)| *own == name.as_bytes())?.1
}
