//! Tests `sluice dev --real-kafka`.

use std::os::unix::fs::symlink;
use std::path::Path;

use reqwest::Method;
use serde_json::json;
use sluice_tests::{TestNode, TestNodeBuilder, eventually, workspace};
use tokio::net::TcpStream;

use crate::operations::DEADLINE;

fn dev() -> TestNodeBuilder {
    TestNode::builder().subcommand("dev").arg("--real-kafka")
}

/// Returns the word that follows a text in the banner.
fn word_after(banner: &str, text: &str) -> String {
    let (_, rest) = banner.split_once(text).expect(banner);
    let word = rest.split_whitespace().next().unwrap();
    word.trim_end_matches(',').to_owned()
}

#[tokio::test]
async fn the_demo_has_a_queue_and_nothing_is_left_after_a_kill() {
    // Downloads Kafka, and waits until the machine has capacity for this test.
    sluice_tests::kafka::TestKafka::shared().await;
    let cache = tempfile::tempdir().unwrap();
    symlink(workspace::target_dir(), cache.path().join("sluice")).unwrap();
    let dev = dev().env("XDG_CACHE_HOME", cache.path().display());
    let dev = dev.arg("--demo").arg("--topic").arg("payments:1");
    let dev = dev.start().await;
    let client = dev.client();
    let record = json!({"topic": "payments", "value": 1});
    let written = client.call(Method::POST, "/produce", record).await;
    assert_eq!(written.expect(200)["offset"], 0);
    eventually(DEADLINE, "a worker has rejected a message", async || {
        let path = "/messages/invoices.dead-letters";
        let read = client.call(Method::GET, path, ()).await.response();
        read.json.as_array().is_some_and(|found| !found.is_empty())
    })
    .await;
    let request = client.request(Method::GET, "/api/whoami");
    let refused = client.send(request.header("host", "other.example")).await;
    refused.expect_problem(403, "host_not_allowed");

    dev.wait_for_log("Ctrl-C to stop").await;
    let banner = dev.log();
    let broker = word_after(&banner, "\n  Broker ");
    let folder = word_after(&banner, "data and log are in ");
    assert!(Path::new(&folder).is_dir());
    dev.kill();
    eventually(DEADLINE, "Kafka and its data are gone", async || {
        TcpStream::connect(&broker).await.is_err() && !Path::new(&folder).exists()
    })
    .await;
}

#[tokio::test]
async fn what_is_missing_is_named() {
    let empty = tempfile::tempdir().unwrap();
    let folder = empty.path().display();
    for (dev, expected) in [
        (dev().env("JAVA_HOME", &folder), "needs Java 25 or newer"),
        (dev().arg(empty.path()), "an unpacked binary release"),
    ] {
        let (status, log) = dev.run(DEADLINE).await.unwrap();
        assert_eq!(status.code(), Some(70), "{log}");
        assert!(log.contains(expected), "{log}");
    }
}
