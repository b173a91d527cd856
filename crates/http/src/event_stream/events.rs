//! Writes events as Server-Sent Events (HTML standard, section 9.2) or as NDJSON.

use std::collections::VecDeque;
use std::mem;

use actix_web::http::header::HeaderMap;
use bytes::Bytes;
use sluice_streams::remove_line_breaks;

use crate::reply::content_negotiation::media_type_weight;
use sluice_calls::problem::Problem;

/// The most bytes that the HTTP server gets at once. It copies them into the connection's buffer.
const MAX_CHUNK_BYTES: usize = 32 * 1024;
/// The size from which objects are not copied for each client.
const MIN_SHARED_BYTES: usize = 16 * 1024;

/// How the events of a stream are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// `text/event-stream`.
    Sse,
    /// `application/x-ndjson`: one JSON object a line. The name of an event is its member `event`,
    /// and the id its member `cursor`.
    Ndjson,
}

impl Framing {
    /// Without a charset, Python's `requests` decodes text as Latin-1.
    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Sse => "text/event-stream; charset=utf-8",
            Self::Ndjson => "application/x-ndjson; charset=utf-8",
        }
    }

    fn media_type(self) -> &'static str {
        match self {
            Self::Sse => "text/event-stream",
            Self::Ndjson => "application/x-ndjson",
        }
    }

    /// Returns what the `Accept` header prefers; `None` if it excludes both.
    pub(crate) fn negotiate(headers: &HeaderMap) -> Option<Self> {
        let weight = |framing: Self| media_type_weight(framing.media_type(), headers);
        // Of equal ones, the last one counts.
        let best = [Self::Ndjson, Self::Sse].into_iter();
        best.max_by_key(|framing| weight(*framing))
            .filter(|framing| weight(*framing).0 > 0)
    }

    /// Returns bytes that clients ignore.
    pub(super) fn keep_alive(self) -> &'static [u8] {
        match self {
            // A blank line would end an event without an id, and some clients then forget theirs.
            Self::Sse => b":\n",
            // JSON can begin with spaces, but an empty line is not JSON.
            Self::Ndjson => b" ",
        }
    }
}

/// Events that are sent together.
pub struct Events {
    framing: Framing,
    /// What comes before `bytes`.
    parts: VecDeque<Bytes>,
    pub(super) bytes: Vec<u8>,
    pub(super) records: u64,
    pub(super) on_sent: Option<Box<dyn FnOnce()>>,
}

impl Events {
    pub fn new(framing: Framing) -> Self {
        Self {
            framing,
            parts: VecDeque::new(),
            bytes: Vec::new(),
            records: 0,
            on_sent: None,
        }
    }

    /// Returns the size of the events in bytes.
    pub fn size(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum::<usize>() + self.bytes.len()
    }

    /// Adds an event whose data is a JSON object. Without a name, `EventSource` reports it as
    /// `message`. Name and id must be safe in a URL.
    pub fn push(&mut self, name: Option<&str>, id: Option<&str>, object: &[u8]) {
        let mut line = object.trim_ascii_end().to_vec();
        remove_line_breaks(&mut line);
        self.push_line(name, id.map(str::as_bytes), &line.into());
    }

    /// Adds an event like [`push`](Self::push), for an object that has no line breaks.
    pub fn push_line(&mut self, name: Option<&str>, id: Option<&[u8]>, object: &Bytes) {
        let name = name.map(str::as_bytes);
        if self.framing == Framing::Sse {
            self.bytes
                .reserve(object.len().min(MIN_SHARED_BYTES) + id.map_or(0, <[u8]>::len) + 16);
            self.push_field("event: ", name, b'\n');
            self.bytes.extend_from_slice(b"data: ");
        }
        // Without the closing brace, so that members can be added.
        let open = object.len().saturating_sub(1);
        if open < MIN_SHARED_BYTES {
            self.bytes.extend_from_slice(&object[..open]);
        } else {
            let before = mem::take(&mut self.bytes).into();
            self.parts.extend([before, object.slice(..open)]);
        }
        if self.framing == Framing::Sse {
            self.bytes.extend_from_slice(b"}\n");
            // The id comes last, because r3labs/sse resumes after the id of an event that was cut off.
            self.push_field("id: ", id, b'\n');
            self.bytes.push(b'\n');
            return;
        }
        for (member, text) in [(",\"event\":\"", name), (",\"cursor\":\"", id)] {
            let is_first = self.bytes.last() == Some(&b'{');
            self.push_field(&member[usize::from(is_first)..], text, b'"');
        }
        self.bytes.extend_from_slice(b"}\n");
    }

    fn push_field(&mut self, start: &str, text: Option<&[u8]>, end: u8) {
        if let Some(text) = text {
            self.bytes.extend_from_slice(start.as_bytes());
            self.bytes.extend_from_slice(text);
            self.bytes.push(end);
        }
    }

    /// Takes the next bytes to send. They are never empty: that would end the HTTP body.
    pub(super) fn take_chunk(&mut self) -> Option<Bytes> {
        self.parts.retain(|part| !part.is_empty());
        let part = self.parts.pop_front();
        let mut chunk = part.unwrap_or_else(|| mem::take(&mut self.bytes).into());
        if chunk.len() > MAX_CHUNK_BYTES {
            self.parts.push_front(chunk.split_off(MAX_CHUNK_BYTES));
        }
        Some(chunk).filter(|chunk| !chunk.is_empty())
    }

    /// Adds the event `end`, which says why the stream ends.
    pub fn push_end(&mut self, reason: &str, id: Option<&str>) {
        let data = serde_json::json!({ "reason": reason });
        self.push(Some("end"), id, data.to_string().as_bytes());
    }

    /// Adds the event `problem`, and tells `EventSource` how long to wait before it reconnects.
    pub fn push_problem(&mut self, problem: &Problem) {
        let wait = problem.retry_after.or(problem.code.info().retry_after);
        if let (Framing::Sse, Some(wait)) = (self.framing, wait) {
            self.push_retry(wait.as_millis().try_into().unwrap_or(u32::MAX));
        }
        self.push(Some("problem"), None, problem.body().to_string().as_bytes());
    }

    /// Sets the time before a reconnect to between `millis` and twice as much, so that clients that
    /// were cut off together do not come back together.
    pub(super) fn push_retry(&mut self, millis: u32) {
        let millis = u64::from(millis) + u64::from(fastrand::u32(..=millis));
        self.bytes.extend(format!("retry: {millis}\n").bytes());
    }

    /// Counts Kafka records in these events, for the metrics and the audit log.
    pub fn count_records(&mut self, records: usize) {
        self.records += records as u64;
    }

    /// Sets what is called when the kernel has taken these events. Only then is the stream asked
    /// for more. If the connection ends before, it is dropped without a call.
    pub fn on_sent(&mut self, call: impl FnOnce() + 'static) {
        self.on_sent = Some(Box::new(call));
    }
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::{ACCEPT, HeaderValue};

    use super::*;

    #[test]
    fn an_event_is_one_block_or_one_line() {
        let written = |framing| {
            let mut events = Events::new(framing);
            events.push(None, Some("c1"), b"{\"a\":\r\n1}");
            events.push(Some("position"), Some("c2"), b"{}");
            String::from_utf8(events.bytes).unwrap()
        };
        assert_eq!(
            written(Framing::Sse),
            "data: {\"a\":  1}\nid: c1\n\nevent: position\ndata: {}\nid: c2\n\n"
        );
        assert_eq!(
            written(Framing::Ndjson),
            "{\"a\":  1,\"cursor\":\"c1\"}\n{\"event\":\"position\",\"cursor\":\"c2\"}\n"
        );
    }

    #[test]
    fn a_large_object_is_sent_in_limited_chunks() {
        let object = format!("{{\"a\":\"{}\"}}", "x".repeat(3 * MAX_CHUNK_BYTES));
        let mut events = Events::new(Framing::Ndjson);
        events.push(None, None, object.as_bytes());
        events.push(None, None, b"{}");
        let chunks: Vec<_> = std::iter::from_fn(|| events.take_chunk()).collect();
        assert!(chunks.iter().all(|chunk| chunk.len() <= MAX_CHUNK_BYTES));
        assert_eq!(chunks.concat(), format!("{object}\n{{}}\n").as_bytes());
    }

    #[test]
    fn accept_selects_the_framing() {
        assert_eq!(Framing::negotiate(&HeaderMap::new()), Some(Framing::Sse));
        for (accept, expected) in [
            ("*/*", Some(Framing::Sse)),
            ("text/html, */*;q=0.8", Some(Framing::Sse)),
            ("application/x-ndjson, */*", Some(Framing::Ndjson)),
            ("text/event-stream;q=0, */*", Some(Framing::Ndjson)),
            ("application/json", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, HeaderValue::from_static(accept));
            assert_eq!(Framing::negotiate(&headers), expected, "{accept}");
        }
    }
}
