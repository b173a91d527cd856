//! Gives the client of a measurement what it needs, and sends its requests.
//!
//! Clients share the CPU with the node. So they do not parse records, but count a text that each
//! one has.

use std::io::Read;

use bytes::Bytes;
use flate2::read::GzDecoder;
use memchr::memmem;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;
use sluice_tests::ApiClient;

use super::formats::Format;
use super::meter::Meter;
use super::orders::{OrderRecord, Size};

/// How many clients write, or work on a queue, at the same time.
pub(super) const CLIENTS: usize = 8;

/// The same if each request has one record.
pub(super) const SINGLE_RECORD_CLIENTS: usize = 64;

/// The records that a client must write or read.
pub(super) struct Task<'a> {
    pub(super) client: ApiClient,
    pub(super) topic: &'a str,
    /// The schema of the topic's values, if the format has one.
    pub(super) schema_id: Option<u64>,
    pub(super) format: Format,
    pub(super) size: Size,
    pub(super) orders: &'a [OrderRecord],
    pub(super) records: usize,
    pub(super) meter: Meter,
}

impl Task<'_> {
    pub(super) fn get(&self, path: &str) -> RequestBuilder {
        self.client.request(Method::GET, path)
    }

    pub(super) fn post(&self, path: &str, body: &Value) -> RequestBuilder {
        self.client.request(Method::POST, path).json(body)
    }

    /// Returns the number of orders in a response.
    pub(super) fn orders_in(&self, body: &[u8]) -> usize {
        memmem::find_iter(body, &self.format.marker()).count()
    }
}

/// Counts the orders in a text that arrives in parts.
pub(super) struct OrderCounter {
    marker: String,
    /// The end of the text so far, where a marker may have begun.
    unread: Vec<u8>,
}

impl OrderCounter {
    pub(super) fn new(format: Format) -> Self {
        Self {
            marker: format.marker(),
            unread: Vec::new(),
        }
    }

    /// Returns how many orders this part adds.
    pub(super) fn count(&mut self, part: &[u8]) -> usize {
        self.unread.extend_from_slice(part);
        let orders = memmem::find_iter(&self.unread, &self.marker).count();
        let finished = self.unread.len().saturating_sub(self.marker.len() - 1);
        self.unread.drain(..finished);
        orders
    }
}

/// Sends a request, and returns when its response begins.
///
/// # Panics
/// If it has failed.
pub(super) async fn open(request: RequestBuilder) -> Response {
    let response = request.send().await.expect("the node responds");
    let status = response.status();
    let url = response.url().clone();
    assert!(
        status.is_success(),
        "{url}: {status}: {:?}",
        response.text().await
    );
    response
}

/// Does the same, and returns the whole body.
pub(super) async fn send(request: RequestBuilder) -> Bytes {
    let body = open(request).await.bytes().await;
    body.expect("the response is complete")
}

/// Like [`send`], but lets the node compress the response.
pub(super) async fn send_accepting_gzip(request: RequestBuilder) -> Bytes {
    let response = open(request.header(ACCEPT_ENCODING, "gzip")).await;
    let is_compressed = response.headers().contains_key(CONTENT_ENCODING);
    let body = response.bytes().await.expect("the response is complete");
    // A short response stays as it is.
    if !is_compressed {
        return body;
    }
    let mut plain = Vec::new();
    let decoded = GzDecoder::new(&body[..]).read_to_end(&mut plain);
    decoded.expect("the response is gzip");
    plain.into()
}

/// Returns the values of all members with this name, which must be strings without escapes.
pub(super) fn texts_of<'a>(body: &'a [u8], name: &str) -> Vec<&'a str> {
    let prefix = format!(r#""{name}":""#);
    let text_at = |found: usize| {
        let rest = &body[found + prefix.len()..];
        let length = memchr::memchr(b'"', rest).expect("a string ends");
        str::from_utf8(&rest[..length]).expect("JSON is UTF-8")
    };
    memmem::find_iter(body, &prefix).map(text_at).collect()
}

/// Does the same for a member that occurs once.
pub(super) fn text_of(body: &[u8], name: &str) -> String {
    let text = texts_of(body, name).pop();
    text.unwrap_or_else(|| panic!("the response has a {name}"))
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_counted_once_wherever_the_text_is_split() {
        let order = &Size::Small.orders()[0].json;
        for format in [Format::Json, Format::Text, Format::Binary] {
            let text = format.value(order).repeat(2);
            for length in 1..text.len() {
                let mut counter = OrderCounter::new(format);
                let parts = text.as_bytes().chunks(length);
                let orders: usize = parts.map(|part| counter.count(part)).sum();
                assert_eq!(orders, 2, "{format:?} in parts of {length} bytes");
            }
        }
    }
}
