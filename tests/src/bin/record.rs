//! Lets a released program store a little of everything, and writes it to `tests/golden/`.
//!
//! `tests/tests/upgrade.rs` expects the same content in each archive. So only add to it, and let
//! the test ask only the later archives for the addition.

#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::golden::{GoldenState, HeldByClients, PUSH_URL};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiClient, EventReader, TestQueue, eventually};

const DEADLINE: Duration = Duration::from_secs(60);

/// Records what a released program stores, for the tests of upgrades
#[derive(Debug, Parser)]
struct Args {
    /// The short hash of the commit
    #[arg(long)]
    commit: String,
    /// The program that was built from it
    #[arg(long)]
    sluice: PathBuf,
}

#[tokio::main]
async fn main() -> Result<(), sluice_tests::Error> {
    let arguments = Args::parse();
    let state = GoldenState::empty();
    let kafka = state.start_kafka().await;
    for (topic, count) in [("orders", 10), ("jobs", 5), ("invoices", 0)] {
        kafka.create_topic(topic, 1).await?;
        let records = (0..count).map(|number| TestRecord::value(number.to_string()));
        kafka.produce(topic, records).await?;
    }
    kafka.create_topic("hooks", 1).await?;
    let program = state.node(&state.volume()).binary(&arguments.sluice);
    let node = program.clone().kafka(&kafka).start().await;
    let client = state.client(&node);

    // The first session ends up in the snapshot, and the others only in the log.
    seek_assigned_session(&client).await;
    let session_cursor = read_with_cursor(&client).await;
    create_instance(&client).await;
    write_as_writer(&client).await;
    let stream_cursor = follow(&client).await;
    let hooks = TestQueue::named(&client, "hooks", &["hooks"]);
    let pushing = hooks.configure(json!({"push": {"url": PUSH_URL}})).await;
    pushing.expect(200);
    hooks.owner().await;
    let (acknowledged_receipt, open_receipt) = work_on_queue(&client).await;

    node.sigterm();
    assert!(node.wait_exit(DEADLINE).await?.success());
    kafka.brokers()[0].stop().await?;
    let export = program.subcommand("registry").arg("export");
    let export = export.arg("--data-dir").arg(state.volume());
    let export = export.arg("--output").arg(state.export());
    let (status, output) = export.run(DEADLINE).await?;
    assert!(status.success(), "{output}");
    let held = HeldByClients {
        session_cursor,
        stream_cursor,
        acknowledged_receipt,
        open_receipt,
    };
    state.pack(&arguments.commit, &kafka, &held);
    Ok(())
}

async fn subscribe(client: &ApiClient, id: &str) {
    let body = json!({"consumer_id": id, "group_id": id, "topics": ["orders"],
                      "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
    eventually(DEADLINE, "the session is created", async || {
        let response = client.subscribe(&body).await.response();
        (response.status == 200).then_some(()).ok_or(response.text)
    })
    .await;
}

/// Leaves a manually assigned session at offset 7, which only the registry knows.
async fn seek_assigned_session(client: &ApiClient) {
    subscribe(client, "auditor").await;
    let assignment = json!({"topics": {"orders": [0]}});
    client.assign("auditor", assignment).await.expect(200);
    // Each seek is a log entry, and there must be enough of them for a snapshot.
    for _ in 0..60 {
        let seek = json!({"topic": "orders", "partition": 0, "offset": 7});
        client.seek("auditor", seek).await.expect(200);
    }
}

/// Commits offset 3, and returns a cursor at offset 6.
async fn read_with_cursor(client: &ApiClient) -> String {
    subscribe(client, "reader").await;
    let mut cursor = Value::Null;
    for commit in [false, true] {
        let mut body = json!({"max_records": 3, "timeout_ms": 30_000});
        if commit {
            body["after"] = cursor;
            body["commit"] = json!(true);
        }
        let polled = client.consume("reader", body).await.expect(200);
        assert_eq!(polled.records().len(), 3, "{}", polled.text);
        cursor = polled["cursor"].clone();
    }
    cursor.as_str().expect("a cursor is text").to_owned()
}

async fn create_instance(client: &ApiClient) {
    let body = json!({"name": "bridge", "auto.offset.reset": "earliest"});
    let created = client.call(Method::POST, "/consumers/legacy", body).await;
    created.expect(200);
    let path = "/consumers/legacy/instances/bridge/subscription";
    let body = json!({"topics": ["orders"]});
    client.call(Method::POST, path, body).await.expect(204);
}

async fn write_as_writer(client: &ApiClient) {
    for sequence in 1..=2 {
        let body = json!({"writer": "biller", "sequence": sequence,
                          "records": [{"topic": "invoices", "key": "k", "value": sequence}]});
        let written = client.call(Method::POST, "/api/transactions", body).await;
        written.expect(200);
    }
}

/// Returns the cursor of a stream that has sent all ten orders.
async fn follow(client: &ApiClient) -> String {
    let request = client.request(Method::GET, "/api/topics/orders/stream?from=earliest");
    let mut stream = EventReader::open(request).await;
    loop {
        let event = stream.next().await.expect("the stream stays open");
        if event.data["offset"] == 9 {
            return event.id.expect("each record has a cursor");
        }
    }
}

/// Of the five jobs, 0 is a dead letter, 1 is in flight, 2 is acknowledged, and the others wait.
async fn work_on_queue(client: &ApiClient) -> (String, String) {
    let queue = TestQueue::named(client, "emails", &["jobs"]);
    let settings = json!({"max_deliveries": 7, "backoff_ms": 1});
    queue.configure(settings).await.expect(200);
    let jobs = queue.receive_count(3, json!({"visibility_ms": 20_000}));
    let jobs = jobs.await;
    let reason = json!({"reason": "no such address"});
    queue.finish("reject", &jobs[..1], reason).await;
    queue.ack(&jobs[2..]).await;
    eventually(DEADLINE, "the dead letter is written", async || {
        queue.get("dead-letters").await.expect(200)["dead_letters"][0].is_object()
    })
    .await;
    (jobs[2].receipt.clone(), jobs[1].receipt.clone())
}
