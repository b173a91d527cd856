//! Tests the properties that all HTTP responses share: request id, media type, compression.

use std::io::Read;
use std::time::Duration;

use flate2::read::GzDecoder;
use reqwest::Method;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::node::{NodeWithClient, expect_problem};

#[tokio::test(flavor = "multi_thread")]
async fn every_response_carries_a_request_id() {
    let node = NodeWithClient::start(&[]).await;
    for path in ["/livez", "/nowhere", "/api/consumers/x", "/docs/nothing"] {
        let echoed = node
            .get(path)
            .header("x-request-id", "my-id")
            .send()
            .await
            .unwrap();
        assert_eq!(echoed.headers()["x-request-id"], "my-id", "{path}");
        let long = "x".repeat(129);
        let new = node
            .get(path)
            .header("x-request-id", &long)
            .send()
            .await
            .unwrap();
        assert_eq!(new.headers()["x-request-id"].len(), 36, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_is_json_or_nothing() {
    let node = NodeWithClient::start(&[]).await;
    let refused = node
        .get("/livez")
        .header("accept", "text/html")
        .send()
        .await
        .unwrap();
    expect_problem(refused, 406, "not_acceptable").await;
    let taken = node
        .get("/livez")
        .header("accept", "text/html, */*;q=0.1")
        .send()
        .await
        .unwrap();
    assert_eq!(taken.status(), 200);
    assert_eq!(taken.headers()["content-type"], "application/json");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offer_of_another_protocol_is_ignored_and_the_connection_stays() {
    const OF_JAVA: &str = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n";
    const OF_APACHE: &str = "Upgrade: TLS/1.2\r\nConnection: Upgrade\r\n";
    let node = NodeWithClient::start(&[]).await;
    let mut connection = TcpStream::connect(node.running.http[0]).await.unwrap();
    for (offer, rest) in [
        (OF_JAVA, "content-length: 2\r\n\r\n{}"),
        (
            OF_JAVA,
            "transfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
        ),
        ("", "content-length: 2\r\n\r\n{}"),
        (OF_APACHE, "content-length: 2\r\n\r\n{}"),
        (OF_JAVA, "content-length: 2\r\n\r\n{}"),
    ] {
        let request = format!("POST /produce HTTP/1.1\r\nhost: localhost\r\n{offer}{rest}");
        connection.write_all(request.as_bytes()).await.unwrap();
        let mut response = Vec::new();
        while !response.ends_with(b"}\n") {
            let read = connection.read_buf(&mut response).await.unwrap();
            assert!(read > 0, "the connection must stay open for: {request}");
        }
        let response = String::from_utf8_lossy(&response);
        assert!(response.starts_with("HTTP/1.1 422 "), "{response}");
        assert!(!response.contains("connection:"), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn json_ends_with_a_line_break() {
    let node = NodeWithClient::start(&[]).await;
    for path in ["/livez", "/openapi.json", "/nowhere"] {
        let text = node.get(path).send().await.unwrap().text().await.unwrap();
        assert!(text.ends_with("}\n"), "{path}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_responses_are_compressed_if_asked_for() {
    let node = NodeWithClient::start(&[]).await;
    let get = |path: &'static str, accept: &'static str| {
        node.get(path).header("accept-encoding", accept).send()
    };
    let plain = get("/openapi.json", "identity").await.unwrap();
    assert!(!plain.headers().contains_key("content-encoding"));
    assert_eq!(plain.headers()["vary"], "accept-encoding");
    let plain = plain.bytes().await.unwrap();
    for (accept, chosen) in [("gzip", "gzip"), ("br", "br"), ("gzip, br, zstd", "zstd")] {
        let response = get("/openapi.json", accept).await.unwrap();
        assert_eq!(response.headers()["content-encoding"], chosen);
        let length: usize = response.headers()["content-length"]
            .to_str()
            .unwrap()
            .parse()
            .unwrap();
        assert!(length < plain.len() / 2, "{chosen}: {length}");
        let packed = response.bytes().await.unwrap();
        assert_eq!(packed.len(), length);
        assert_eq!(decompress(chosen, &packed), plain, "{chosen}");
        let small = get("/livez", accept).await.unwrap();
        assert!(!small.headers().contains_key("content-encoding"));
    }
}

fn decompress(encoding: &str, packed: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    let read = match encoding {
        "gzip" => GzDecoder::new(packed).read_to_end(&mut plain),
        "br" => brotli::Decompressor::new(packed, 4096).read_to_end(&mut plain),
        _ => zstd::Decoder::new(packed).unwrap().read_to_end(&mut plain),
    };
    read.unwrap();
    plain
}

#[tokio::test(flavor = "multi_thread")]
async fn a_head_is_a_get_without_its_body() {
    let node = NodeWithClient::start(&[]).await;
    let get = node.get("/openapi.json").send().await.unwrap();
    let head = node
        .request(Method::HEAD, "/openapi.json")
        .send()
        .await
        .unwrap();
    assert_eq!(head.status(), 200);
    assert_eq!(
        head.headers()["content-length"],
        get.headers()["content-length"]
    );
    assert!(head.bytes().await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_description_and_its_page_come_from_the_binary() {
    let node = NodeWithClient::start(&[]).await;
    let document: Value = node
        .get("/openapi.json")
        .send()
        .await
        .unwrap()
        .json()
        .await
        .unwrap();
    assert!(document["paths"]["/api/consumers/{id}/consume"]["post"].is_object());
    assert!(document["paths"]["/metrics"].is_null());
    let document: Value = node
        .get_admin("/openapi.json")
        .send()
        .await
        .unwrap()
        .json()
        .await
        .unwrap();
    assert!(document["paths"]["/metrics"]["get"].is_object());
    let page = node.get("/docs").send().await.unwrap();
    assert_eq!(page.headers()["content-type"], "text/html; charset=utf-8");
    let page = page.text().await.unwrap();
    assert!(page.contains("<base href=\"docs/\">"));
    for part in [
        "swagger-ui.css",
        "swagger-ui-bundle.js",
        "swagger-initializer.js",
        "",
    ] {
        assert!(page.contains(part));
        let response = node.get(&format!("/docs/{part}")).send().await.unwrap();
        assert_eq!(response.status(), 200, "{part}");
    }
    let start = node
        .get("/docs/swagger-initializer.js")
        .send()
        .await
        .unwrap();
    assert!(start.text().await.unwrap().contains("../openapi.json"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_goes_away_ends_its_request() {
    // A broker that refused connections would make the node response early.
    let silent_broker = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let bootstrap = silent_broker.local_addr().unwrap().to_string();
    let node = NodeWithClient::start(&[("SLUICE_KAFKA__BOOTSTRAP_SERVERS", &bootstrap)]).await;
    let body = r#"{"group_id": "g", "topics": ["t"]}"#;
    let head = "POST /api/consumers/subscribe HTTP/1.1\r\nhost: localhost\r\n";
    let request = format!("{head}content-length: {}\r\n\r\n{body}", body.len());
    let mut connection = TcpStream::connect(node.running.http[0]).await.unwrap();
    connection.write_all(request.as_bytes()).await.unwrap();
    let impatient = tokio::time::timeout(Duration::from_millis(300), connection.read_u8()).await;
    assert!(impatient.is_err(), "it was answered without a broker");
    drop(connection);
    let line = "sluice_http_requests_aborted_total{method=\"POST\",\
                route=\"/api/consumers/subscribe\"} 1";
    let end = Instant::now() + Duration::from_secs(5);
    loop {
        let metrics = node
            .get_admin("/metrics")
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        if metrics.contains(line) {
            break;
        }
        assert!(Instant::now() < end, "{metrics}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_closed_client_gets_only_responses_that_need_no_waiting() {
    let node = NodeWithClient::start(&[]).await;
    let body = r#"{"group_id": "g", "topics": ["t"]}"#;
    let subscribe = format!(
        "POST /api/consumers/subscribe HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    for (request, expected) in [
        (
            "GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n",
            "HTTP/1.1 200",
        ),
        (subscribe.as_str(), ""),
    ] {
        let mut connection = TcpStream::connect(node.running.http[0]).await.unwrap();
        connection.write_all(request.as_bytes()).await.unwrap();
        connection.shutdown().await.unwrap();
        let mut response = String::new();
        let reading = connection.read_to_string(&mut response);
        let read = tokio::time::timeout(Duration::from_secs(5), reading).await;
        read.expect("the node closes the connection").unwrap();
        assert_eq!(response.get(..12).unwrap_or(&response), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_waits_is_asked_for_its_body_only_if_it_is_needed() {
    let folder = tempfile::tempdir().unwrap();
    let access_file = folder.path().join("access.toml");
    std::fs::write(&access_file, "[role.writer]\nwrite = [\"orders\"]").unwrap();
    let access_file = access_file.to_str().unwrap();
    let restricted = NodeWithClient::start(&[("SLUICE_ACCESS__FILE", access_file)]).await;
    let open = NodeWithClient::start(&[]).await;
    for (node, body_bytes, statuses) in [
        (&restricted, 2, vec!["401"]),
        (&open, 1_000_000_000, vec!["413"]),
        (&open, 2, vec!["100", "422"]),
    ] {
        let mut connection = TcpStream::connect(node.running.http[0]).await.unwrap();
        let head = format!(
            "POST /produce HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\n\
             content-length: {body_bytes}\r\n\r\n"
        );
        connection.write_all(head.as_bytes()).await.unwrap();
        for status in statuses {
            let mut response = Vec::new();
            let reading = async {
                while !String::from_utf8_lossy(&response).contains("\r\n\r\n") {
                    assert!(connection.read_buf(&mut response).await.unwrap() > 0);
                }
            };
            let read = tokio::time::timeout(Duration::from_secs(5), reading).await;
            read.expect("a response in time");
            let response = String::from_utf8_lossy(&response);
            assert_eq!(response.split(' ').nth(1), Some(status), "{response}");
            if status == "100" {
                connection.write_all(b"{}").await.unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_whose_body_does_not_arrive_times_out() {
    let node = NodeWithClient::start(&[]).await;
    let mut connection = TcpStream::connect(node.running.http[0]).await.unwrap();
    let head = "POST /api/consumers/subscribe HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\
                x-request-timeout-ms: 200\r\n\r\n{";
    connection.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    let reading = async {
        while !String::from_utf8_lossy(&response).contains("request_timeout") {
            assert!(connection.read_buf(&mut response).await.unwrap() > 0);
        }
    };
    tokio::time::timeout(Duration::from_secs(5), reading)
        .await
        .unwrap();
    assert!(response.starts_with(b"HTTP/1.1 408 "));
}

/// A response counts as delivered by a rule that holds only for HTTP/1. With HTTP/2, the server
/// would accept this beginning of a connection.
#[tokio::test(flavor = "multi_thread")]
async fn http_2_is_not_accepted() {
    let node = NodeWithClient::start(&[]).await;
    let mut connection = TcpStream::connect(node.running.http[0]).await.unwrap();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    connection.write_all(preface).await.unwrap();
    let mut response = Vec::new();
    let reading = async {
        while response.len() < 12 {
            assert!(connection.read_buf(&mut response).await.unwrap() > 0);
        }
    };
    tokio::time::timeout(Duration::from_secs(5), reading)
        .await
        .unwrap();
    assert_eq!(&response[..12], b"HTTP/1.1 400");
}
