//! Tests that every route which writes records takes a body in the forms that clients send.

use std::io::Read;

use flate2::Compression;
use flate2::read::{DeflateEncoder, GzEncoder, ZlibEncoder};
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{read_all, shared_topic};

const VALUE: &str = "Grüße";
/// The default of `limits.body_bytes`.
const BODY_LIMIT: usize = 16 << 20;

struct Route {
    path: String,
    media_type: &'static str,
    body: String,
}

/// Returns the requests that each write one record with [`VALUE`].
fn routes(topic: &str) -> Vec<Route> {
    let route = |path: String, media_type, body: Value| Route {
        path,
        media_type,
        body: body.to_string(),
    };
    let json = "application/json";
    let records = json!({"records": [{"value": VALUE}]});
    vec![
        route(
            "/produce".into(),
            json,
            json!({"topic": topic, "value": VALUE}),
        ),
        route(
            format!("/api/topics/{topic}/produce?value_format=string"),
            json,
            records.clone(),
        ),
        route(
            "/api/transactions?value_format=string".into(),
            json,
            json!({"records": [{"topic": topic, "value": VALUE}]}),
        ),
        route(
            format!("/topics/{topic}"),
            "application/vnd.kafka.text.v2+json",
            records,
        ),
        route(
            format!("/v3/clusters/c/topics/{topic}/records"),
            json,
            json!({"value": {"type": "STRING", "data": VALUE}}),
        ),
        route(
            format!("/v3/clusters/c/topics/{topic}/records:batch"),
            json,
            json!({"entries": [{"id": "1", "value": {"type": "STRING", "data": VALUE}}]}),
        ),
        Route {
            path: format!("/api/topics/{topic}/ingest?split=lines"),
            media_type: "text/plain",
            body: format!("{VALUE}\r\n"),
        },
    ]
}

impl Route {
    async fn send(
        &self,
        client: &ApiClient,
        parameters: &str,
        encoding: &str,
        body: Vec<u8>,
    ) -> ApiResult {
        let request = client
            .request(Method::POST, &self.path)
            .header("content-type", format!("{}{parameters}", self.media_type))
            .header("content-encoding", encoding);
        client.send(request.body(body)).await
    }
}

fn read_to_end(mut encoder: impl Read) -> Vec<u8> {
    let mut bytes = Vec::new();
    encoder.read_to_end(&mut bytes).unwrap();
    bytes
}

fn gzip(plain: &[u8]) -> Vec<u8> {
    read_to_end(GzEncoder::new(plain, Compression::fast()))
}

fn deflate(plain: &[u8]) -> Vec<u8> {
    read_to_end(ZlibEncoder::new(plain, Compression::fast()))
}

fn zstd(plain: &[u8]) -> Vec<u8> {
    zstd::encode_all(plain, 1).unwrap()
}

fn latin_1(text: &str) -> Vec<u8> {
    Vec::from_iter(text.chars().map(|letter| u8::try_from(letter).unwrap()))
}

fn utf_16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[tokio::test]
async fn every_route_decodes_its_body() {
    let (kafka, client, topic) = shared_topic(1).await;
    let mut sent = 0;
    for route in routes(&topic) {
        let plain = route.body.as_bytes();
        let marked = format!("\u{feff}{}", route.body);
        for (parameters, encoding, body) in [
            ("", "gzip", gzip(plain)),
            ("", "deflate", deflate(plain)),
            ("", "zstd", zstd(plain)),
            ("", "UTF-8", plain.to_vec()),
            ("", "identity", marked.clone().into_bytes()),
            ("", "identity", utf_16(&marked)),
            ("; charset=UTF-16LE", "identity", utf_16(&route.body)),
            ("; charset=ISO-8859-1", "GZIP", gzip(&latin_1(&route.body))),
        ] {
            let response = route.send(&client, parameters, encoding, body).await;
            let is_batch = route.path.ends_with(":batch");
            response.expect(if is_batch { 207 } else { 200 });
            sent += 1;
        }
    }
    let stored = read_all(kafka, &topic).await;
    // `POST /produce` stores JSON.
    let values = Vec::from_iter(stored.iter().map(|record| record.text().trim_matches('"')));
    assert_eq!(values, vec![VALUE; sent]);
}

#[tokio::test]
async fn a_deflate_stream_is_read_past_any_number_of_empty_blocks() {
    // Four blocks with fixed codes, each of which has only its end: ten bits each (RFC 1951, 3.2.6).
    const EMPTY_BLOCKS: [u8; 5] = [0x02, 0x08, 0x20, 0x80, 0x00];
    const ZLIB_HEADER_BYTES: usize = 2;
    let (kafka, client, topic) = shared_topic(1).await;
    let route = routes(&topic).pop().unwrap();
    let stream = deflate(route.body.as_bytes());
    let (header, blocks) = stream.split_at(ZLIB_HEADER_BYTES);
    let empty_blocks = EMPTY_BLOCKS.repeat(280_000);
    let body = [header, empty_blocks.as_slice(), blocks].concat();

    route.send(&client, "", "deflate", body).await.expect(200);

    let stored = read_all(kafka, &topic).await;
    assert_eq!(
        Vec::from_iter(stored.iter().map(|record| record.text())),
        [VALUE]
    );
}

#[tokio::test]
async fn a_body_that_cannot_be_decoded_or_grows_too_large_writes_nothing() {
    let (kafka, client, topic) = shared_topic(1).await;
    let too_large = zstd(&vec![b' '; BODY_LIMIT + 1]);
    let cut = |mut bytes: Vec<u8>| {
        bytes.truncate(bytes.len() - 5);
        bytes
    };
    for route in routes(&topic) {
        let plain = route.body.as_bytes();
        for (parameters, encoding, body, status) in [
            ("", "zstd", too_large.clone(), 413),
            ("", "gzip", cut(gzip(plain)), 400),
            ("", "deflate", cut(deflate(plain)), 400),
            ("", "deflate", deflate(plain).repeat(2), 400),
            ("", "zstd", cut(zstd(plain)), 400),
            ("", "gzip, gzip", gzip(&gzip(plain)), 415),
            (
                "; charset=utf-16le",
                "identity",
                cut(utf_16(&route.body)),
                400,
            ),
            ("; charset=cp037", "identity", plain.to_vec(), 415),
        ] {
            let response = route.send(&client, parameters, encoding, body).await;
            response.expect(status);
        }
        let raw = read_to_end(DeflateEncoder::new(plain, Compression::fast()));
        let refused = route.send(&client, "", "deflate", raw).await.expect(400);
        assert!(refused.text.contains("not raw deflate"), "{}", refused.text);
    }
    assert!(read_all(kafka, &topic).await.is_empty());
}

#[tokio::test]
async fn a_body_that_is_one_record_keeps_its_bytes_and_only_its_key_is_decoded() {
    let (kafka, client, topic) = shared_topic(1).await;
    let route = Route {
        path: format!("/api/topics/{topic}/ingest?key_pointer=/name"),
        media_type: "application/json",
        body: json!({"name": VALUE}).to_string(),
    };
    let body = latin_1(&route.body);
    let response = route.send(&client, "; charset=latin1", "identity", body.clone());
    response.await.expect(200);
    let stored = read_all(kafka, &topic).await;
    assert_eq!(stored[0].key.as_deref(), Some(VALUE.as_bytes()));
    assert_eq!(stored[0].value, Some(body));
}

#[tokio::test]
async fn base64_can_have_line_breaks() {
    let (kafka, client, topic) = shared_topic(1).await;
    let wrapped = "YWJj\r\nZA==\n";
    for (path, body) in [
        (
            format!("/api/topics/{topic}/produce?value_format=binary"),
            json!({"records": [{"value": wrapped}]}),
        ),
        (
            format!("/topics/{topic}"),
            json!({"records": [{"value": wrapped, "headers": [{"key": "h", "value": wrapped}]}]}),
        ),
        (
            format!("/v3/clusters/c/topics/{topic}/records"),
            json!({"value": {"type": "BINARY", "data": wrapped}}),
        ),
    ] {
        client.call(Method::POST, &path, body).await.expect(200);
    }
    let stored = read_all(kafka, &topic).await;
    let values = Vec::from_iter(stored.iter().map(|record| record.text()));
    assert_eq!(values, ["abcd"; 3]);
    assert_eq!(
        stored[1].headers,
        [("h".to_owned(), Some(b"abcd".to_vec()))]
    );
}

#[tokio::test]
async fn a_body_that_looks_like_an_offer_of_http_2_is_stored_unchanged() {
    let (kafka, client, topic) = shared_topic(1).await;
    let body = "GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n";
    let head = format!(
        "POST /api/topics/{topic}/ingest HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\n\
         content-length: {}\r\n\r\n",
        body.len()
    );
    let address = client.base_url().trim_start_matches("http://");
    let mut connection = TcpStream::connect(address).await.unwrap();
    for (part, end) in [(head.as_str(), "100 Continue\r\n\r\n"), (body, "}\n")] {
        connection.write_all(part.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(end.as_bytes()) {
            assert!(connection.read_buf(&mut response).await.unwrap() > 0);
        }
    }
    assert_eq!(read_all(kafka, &topic).await[0].text(), body);
}
