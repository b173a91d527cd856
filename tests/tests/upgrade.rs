//! Opens what earlier commits have stored, from the archives in `tests/golden/`. `src/bin/record.rs`
//! shows what they hold. `make skew` runs old and new nodes together.

use std::fs;
use std::path::Path;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::golden::{GoldenState, HeldByClients, PUSH_URL};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{ApiClient, EventReader, TestKafka, TestNodeBuilder, TestQueue, eventually};

const DEADLINE: Duration = Duration::from_secs(90);

// There is one archive for each version of the stored format.
const RELEASE_0_6_0: &str = "2d71cf65";
const FORMAT_VERSION_2: &str = "f380987b";
const RELEASE_0_1_0: &str = "5a7e12ad";
const BEFORE_0_1_0: &str = "64ec0c12";

const INSTANCE: &str = "/consumers/legacy/instances/bridge/subscription";

/// Runs a command that needs no Kafka, and returns its exit status and its output.
async fn run(command: TestNodeBuilder) -> (Option<i32>, String) {
    let command = command.bootstrap("127.0.0.1:9");
    let (status, output) = command.run(DEADLINE).await.unwrap();
    (status.code(), output)
}

async fn import(state: &GoldenState, volume: &Path) -> String {
    let command = state.node(volume).subcommand("registry").arg("import");
    let (status, output) = run(command.arg(state.export())).await;
    assert_eq!(status, Some(0), "{output}");
    output
}

/// Returns the queues and the sessions that a volume holds.
async fn export(state: &GoldenState, volume: &Path) -> (Value, Vec<Value>) {
    let file = volume.with_extension("jsonl");
    let command = state.node(volume).subcommand("registry").arg("export");
    let (status, output) = run(command.arg("--output").arg(&file)).await;
    assert_eq!(status, Some(0), "{output}");
    read_export(&file)
}

fn read_export(file: &Path) -> (Value, Vec<Value>) {
    let text = fs::read_to_string(file).unwrap();
    let mut lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
    let header: Value = lines.next().unwrap();
    (header["queues"].clone(), lines.collect())
}

async fn first_offset(client: &ApiClient, id: &str, body: Value) -> i64 {
    eventually(DEADLINE, "the session returns records", async || {
        let polled = client.consume(id, &body).await.response();
        polled["records"][0]["offset"].as_i64().ok_or(polled.text)
    })
    .await
}

async fn sessions_continue(client: &ApiClient, kafka: &TestKafka, held: &HeldByClients) {
    assert_eq!(first_offset(client, "auditor", json!({})).await, 7);
    assert_eq!(kafka.committed("reader", "orders").await.unwrap()[&0], 3);
    let after = json!({"after": held.session_cursor});
    assert_eq!(first_offset(client, "reader", after).await, 6);
}

async fn the_stream_continues(client: &ApiClient, kafka: &TestKafka, held: &HeldByClients) {
    let produced = kafka.produce("orders", [TestRecord::value("10")]).await;
    produced.unwrap();
    let request = client.request(Method::GET, "/api/topics/orders/stream");
    let request = request.header("Last-Event-ID", &held.stream_cursor);
    let mut stream = EventReader::open(request).await;
    loop {
        if let Some(offset) = stream.next().await.unwrap().data["offset"].as_i64() {
            return assert_eq!(offset, 10);
        }
    }
}

async fn the_writer_continues(client: &ApiClient, kafka: &TestKafka) {
    for (sequence, outcome) in [(2, "repeated"), (3, "written")] {
        let body = json!({"writer": "biller", "sequence": sequence,
                          "records": [{"topic": "invoices", "key": "k", "value": sequence}]});
        let written = client.call(Method::POST, "/api/transactions", body).await;
        assert_eq!(written.expect(200)["outcome"], outcome);
    }
    assert_eq!(kafka.read_all("invoices").await.unwrap().len(), 3);
}

async fn queues_continue(client: &ApiClient, held: &HeldByClients) {
    let hooks = TestQueue::named(client, "hooks", &["hooks"]);
    hooks.owner().await;
    assert_eq!(hooks.describe().await.expect(200)["push"]["url"], PUSH_URL);

    let queue = TestQueue::named(client, "emails", &["jobs"]);
    queue.owner().await;
    assert_eq!(queue.describe().await.expect(200)["max_deliveries"], 7);
    let jobs = queue.receive_count(3, json!({})).await;
    let deliveries = jobs.iter().map(|job| (job.offset, job.delivery_count));
    assert_eq!(Vec::from_iter(deliveries), [(1, 2), (3, 1), (4, 1)]);
    let receipts = json!({"receipts": [held.acknowledged_receipt, held.open_receipt]});
    let acknowledged = queue.post("ack", receipts).await.expect(200);
    assert_eq!(acknowledged["results"], json!(["finished", "expired"]));

    let redriven = queue.post("redrive", json!({"all": true})).await;
    redriven.expect(200);
    let dead_letter = queue.receive_count(1, json!({})).await.remove(0);
    assert_eq!(dead_letter.value.as_deref(), Some("0"));
}

/// Starts a node on a volume, and returns the status with which it responds for the consumer instance.
async fn clients_continue(state: &GoldenState, volume: &Path) -> Option<u16> {
    let kafka = state.start_kafka().await;
    let node = state.node(volume).kafka(&kafka).start().await;
    let client = state.client(&node);
    let held = state.held_by_clients();
    sessions_continue(&client, &kafka, &held).await;
    the_stream_continues(&client, &kafka, &held).await;
    the_writer_continues(&client, &kafka).await;
    queues_continue(&client, &held).await;
    client.call(Method::GET, INSTANCE, ()).await.status()
}

#[tokio::test]
async fn all_that_0_6_0_has_stored_opens_in_place() {
    let state = GoldenState::unpack(RELEASE_0_6_0);
    assert_eq!(clients_continue(&state, &state.volume()).await, Some(200));
}

#[tokio::test]
async fn all_that_was_stored_in_format_version_2_opens_in_place() {
    let state = GoldenState::unpack(FORMAT_VERSION_2);
    assert_eq!(clients_continue(&state, &state.volume()).await, Some(200));
}

#[tokio::test]
async fn all_that_0_1_0_has_stored_opens_in_place() {
    let state = GoldenState::unpack(RELEASE_0_1_0);
    assert_eq!(clients_continue(&state, &state.volume()).await, Some(200));
}

#[tokio::test]
async fn an_export_of_0_1_0_has_the_same_sessions_and_queues_as_its_volume() {
    let state = GoldenState::unpack(RELEASE_0_1_0);
    let recorded = read_export(&state.export());
    assert_eq!(recorded.1.len(), 3);
    assert_eq!(export(&state, &state.volume()).await, recorded);

    let volume = state.path("imported");
    import(&state, &volume).await;
    let (queues, mut sessions) = export(&state, &volume).await;
    for (session, recorded) in sessions.iter_mut().zip(&recorded.1) {
        // An import makes the claims of the former owners invalid.
        assert!(session["epoch"].as_u64() > recorded["epoch"].as_u64());
        session["epoch"] = recorded["epoch"].clone();
    }
    assert_eq!((queues, sessions), recorded);
}

#[tokio::test]
async fn a_volume_from_before_0_1_0_is_refused_unchanged_and_its_export_opens() {
    let state = GoldenState::unpack(BEFORE_0_1_0);
    let content = || ["log.redb", "snapshot"].map(|it| fs::read(state.volume().join(it)).unwrap());
    let before = content();
    let (status, output) = run(state.node(&state.volume())).await;
    assert_eq!(status, Some(74), "{output}");
    for wanted in ["Sluice before 0.1.0 wrote", "sluice registry export"] {
        assert!(output.contains(wanted), "{wanted} is missing: {output}");
    }
    assert!(content() == before, "the volume has changed");

    let volume = state.path("imported");
    let output = import(&state, &volume).await;
    assert!(output.contains("their names: 1."), "{output}");
    assert_eq!(clients_continue(&state, &volume).await, Some(404));
}
