//! Polls one session over HTTP, with very little CPU time.
//!
//! On a small machine, the client and the measured processes share the CPU. So this client keeps
//! one connection and does not parse the responses: it only counts the records and reads the cursor
//! at the end. [`Poller::check`] parses a whole response, for a run that is not measured.

use std::collections::{BTreeMap, HashMap};

use futures::{StreamExt, stream};
use serde_json::{Value, json};
use sluice_tests::{ApiClient, TestNode};
use tokio::time::Instant;

use super::keep_alive::KeepAliveConnection;
use super::stats::millis;

/// The number of sessions that are subscribed or deleted at the same time.
const AT_ONCE: usize = 16;

/// The start of each record in a response. Inside a JSON string the quotes are escaped, so these
/// bytes cannot occur anywhere else.
const RECORD_PREFIX: &[u8] = b"{\"topic\":\"";

/// Sets the limits and the timeout of each poll, and whether it sends a cursor.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PollOptions {
    /// `max_records`.
    pub(crate) max_records: u32,
    /// `max_bytes_total`.
    pub(crate) max_bytes: u64,
    /// `timeout_ms`.
    pub(crate) timeout_ms: u64,
    /// Whether polls send the cursor of the last response as `after`.
    pub(crate) sends_cursor: bool,
    /// The minimum size of a record in the response. The count of records skips so many bytes after
    /// each match.
    pub(crate) min_record_bytes: usize,
}

impl PollOptions {
    /// Waits up to 30 s for records, and uses cursors.
    pub(crate) const LONG_POLL: Self = Self {
        max_records: 500,
        max_bytes: 1 << 20,
        timeout_ms: 30_000,
        sends_cursor: true,
        min_record_bytes: 0,
    };
}

/// Polls one session, with one connection to each node that it uses.
#[derive(Debug)]
pub(crate) struct Poller {
    client: ApiClient,
    id: String,
    options: PollOptions,
    cursor: Option<String>,
    /// The connections that have been used so far, by URL of the node.
    connections: HashMap<String, KeepAliveConnection>,
    next_offsets: BTreeMap<i64, i64>,
}

impl Poller {
    /// Subscribes a session to a topic, in its own group and from the earliest offset. Waits until
    /// the session has its partitions.
    ///
    /// # Panics
    /// If the response has another status than 200. The other methods panic in this case too.
    pub(crate) async fn subscribe(node: &TestNode, topic: &str, options: PollOptions) -> Self {
        let client = node.client();
        let mut spec = json!({
            "group_id": sluice_tests::unique("sluice"),
            "topics": [topic],
            "auto_offset_reset": "earliest",
            "session_timeout_ms": 300_000,
        });
        let mut subscribed = client.subscribe(spec.clone()).await.expect(200);
        spec["consumer_id"] = subscribed["consumer_id"].clone();
        // A subscribe responds after 10 s, also without partitions.
        let started = Instant::now();
        while subscribed["assignment"] == json!({}) && started.elapsed().as_secs() < 120 {
            subscribed = client.subscribe(spec.clone()).await.expect(200);
        }
        assert_ne!(
            subscribed["assignment"],
            json!({}),
            "the session has partitions"
        );
        Self {
            id: subscribed.str_field("consumer_id").to_owned(),
            client,
            options,
            cursor: None,
            connections: HashMap::new(),
            next_offsets: BTreeMap::new(),
        }
    }

    /// Subscribes several sessions, each as [`subscribe`](Self::subscribe) does.
    pub(crate) async fn subscribe_many(
        node: &TestNode,
        topic: &str,
        options: PollOptions,
        sessions: usize,
    ) -> Vec<Self> {
        stream::iter(0..sessions)
            .map(|_| Self::subscribe(node, topic, options))
            .buffer_unordered(AT_ONCE)
            .collect()
            .await
    }

    /// Polls once and returns the number of records.
    pub(crate) async fn poll(&mut self) -> u64 {
        let records = self.try_poll().await;
        records.unwrap_or_else(|| panic!("{}", String::from_utf8_lossy(self.body())))
    }

    /// Like [`poll`](Self::poll), but returns `None` if the node is too busy.
    pub(crate) async fn try_poll(&mut self) -> Option<u64> {
        self.send_poll().await?;
        if self.options.sends_cursor {
            self.cursor = Some(find_cursor(self.body()).to_owned());
        }
        Some(count_records(self.body(), self.options.min_record_bytes))
    }

    /// Returns the body of the last response.
    pub(crate) fn body(&self) -> &[u8] {
        let connection = self.connections.get(self.client.base_url());
        connection.map_or(&[], KeepAliveConnection::body)
    }

    /// Parses the last response and returns the size of its keys and values in bytes.
    ///
    /// # Panics
    /// If [`poll`](Self::poll) has counted wrong, or if records are missing, repeated or out of
    /// order.
    pub(crate) fn check(&mut self) -> u64 {
        let response: Value = serde_json::from_slice(self.body()).expect("a response is JSON");
        let records = response["records"]
            .as_array()
            .expect("the response has records");
        assert_eq!(
            records.len() as u64,
            count_records(self.body(), self.options.min_record_bytes)
        );
        assert_eq!(response["cursor"], find_cursor(self.body()));
        let mut bytes = 0;
        for record in records {
            let number = |field: &str| record[field].as_i64().expect("the field is a number");
            let next = self.next_offsets.entry(number("partition")).or_insert(0);
            assert_eq!(number("offset"), *next, "no offset is missing or repeated");
            *next += 1;
            let length = |field: &str| record[field].as_str().map_or(0, str::len);
            bytes += length("key") + length("value");
        }
        bytes as u64
    }

    /// Sends all further requests with this client, for example to another node.
    pub(crate) fn use_client(&mut self, client: &ApiClient) {
        self.client = client.clone();
    }

    /// Makes the next poll open a new connection. A node closes one that is unused for a while.
    pub(crate) fn disconnect(&mut self) {
        self.connections.clear();
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }

    /// Seeks to the beginning of a topic.
    ///
    /// # Panics
    /// If the response has another status than 200.
    pub(crate) async fn rewind(&mut self, topic: &str) {
        let beginning = json!({"topic": topic, "offset": "earliest"});
        self.client.seek(&self.id, beginning).await.expect(200);
        self.cursor = None;
        self.next_offsets.clear();
    }

    /// Reads a topic with this number of records again and again until `end`, without a pause.
    /// Returns the duration of each poll in milliseconds.
    pub(crate) async fn poll_until(&mut self, end: Instant, topic: &str, records: u64) -> Vec<f64> {
        let mut times = Vec::new();
        let mut left = 0;
        while Instant::now() < end {
            if left == 0 {
                self.rewind(topic).await;
                left = records;
            }
            let sent = Instant::now();
            left -= self.poll().await;
            times.push(millis(sent.elapsed()));
        }
        times
    }

    pub(crate) async fn delete_session(self) {
        self.client.delete(&self.id).await.expect(204);
    }

    pub(crate) async fn delete_sessions(pollers: Vec<Self>) {
        let pollers = stream::iter(pollers);
        pollers
            .for_each_concurrent(AT_ONCE, Self::delete_session)
            .await;
    }

    async fn send_poll(&mut self) -> Option<&[u8]> {
        let mut request_body = json!({
            "max_records": self.options.max_records,
            "max_bytes_total": self.options.max_bytes,
            "timeout_ms": self.options.timeout_ms,
        });
        if let Some(cursor) = &self.cursor {
            request_body["after"] = json!(cursor);
        }
        let path = format!("/api/consumers/{}/consume", self.id);
        let url = self.client.base_url();
        if !self.connections.contains_key(url) {
            let opened = KeepAliveConnection::open(&self.client).await;
            self.connections.insert(url.to_owned(), opened);
        }
        let connection = self.connections.get_mut(url);
        let connection = connection.expect("the connection was opened above");
        match connection.try_post(&path, &request_body.to_string()).await {
            b"429" | b"504" => None,
            _ => Some(connection.expect_ok()),
        }
    }
}

/// Counts the records of a response. Each record has at least `min_bytes` bytes.
fn count_records(body: &[u8], min_bytes: usize) -> u64 {
    let skip = min_bytes.max(RECORD_PREFIX.len());
    let mut at = 0;
    let mut records = 0;
    while let Some(found) = body[at..].iter().position(|byte| *byte == b'{') {
        at += found;
        if body[at..].starts_with(RECORD_PREFIX) {
            records += 1;
            at = body.len().min(at + skip);
        } else {
            at += 1;
        }
    }
    records
}

/// Returns the cursor of a response, which is near the end.
fn find_cursor(body: &[u8]) -> &str {
    const NAME: &[u8] = b"\"cursor\":\"";
    let name = body.windows(NAME.len()).rposition(|bytes| bytes == NAME);
    let rest = &body[name.expect("a response has a cursor") + NAME.len()..];
    let end = rest.iter().position(|byte| *byte == b'"');
    let text = &rest[..end.expect("a string ends")];
    std::str::from_utf8(text).expect("a cursor is ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_counted_without_parsing() {
        let record = json!({"topic": "t", "key": "{\"topic\":\"", "value": "{\"n\":1}"});
        // Sluice writes the topic first.
        let record = format!("{{\"topic\":\"t\",{}", &record.to_string()[1..]);
        let body =
            format!("{{\"records\":[{record},{record}],\"cursor\":\"abc\",\"generation\":1}}");
        assert_eq!(count_records(body.as_bytes(), 0), 2);
        assert_eq!(count_records(body.as_bytes(), record.len()), 2);
        assert_eq!(count_records(br#"{"records":[],"cursor":""}"#, 0), 0);
        assert_eq!(find_cursor(body.as_bytes()), "abc");
    }
}
