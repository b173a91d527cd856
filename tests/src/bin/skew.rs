//! Upgrades a cluster from one version of Sluice to another, as `docs/operate/install.md` says,
//! while sessions, a queue, a writer and a client with idempotency keys work under access rules. No
//! record and no job may be lost.
//!
//! The nodes run the binary that `SLUICE_TEST_NODE` names. This is a link that points to one
//! version after another, so each node changes its version when it restarts.

#![forbid(unsafe_code)]

use std::cell::Cell;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::run_dir::RunDir;
use sluice_tests::{
    AllowedErrors, EntryNodes, QueueWorkload, SeededRng, TestCluster, TestKafka, Traffic,
    eventually, unique,
};
use tokio::time::MissedTickBehavior;

/// The time that a node has to end, or to vote again.
const DEADLINE: Duration = Duration::from_secs(60);

/// The time for a request with a key, which can wait from the end of the rollback until the next upgrade.
const KEY_DEADLINE: Duration = Duration::from_secs(300);

const WORKERS: usize = 4;

/// Upgrades three nodes, rolls them back, and upgrades them again, while clients read and write
#[derive(Debug, Parser)]
struct Args {
    /// The binary of the old version
    #[arg(long)]
    old: PathBuf,
    /// The highest protocol version of the old version
    #[arg(long)]
    old_protocol: u32,
    /// The binary of the new version
    #[arg(long)]
    new: PathBuf,
    /// The path of the link to create, which `SLUICE_TEST_NODE` names
    #[arg(long, env = "SLUICE_TEST_NODE")]
    link: PathBuf,
}

#[tokio::main]
async fn main() -> io::Result<()> {
    let arguments = Args::parse();
    let run = RunDir::create("skew").map_err(io::Error::other)?;
    // Each node reads this file when it starts.
    let environment = run.path().join("environment");
    let protocol = arguments.old_protocol;
    let held_back = format!("export SLUICE_CLUSTER__MAX_PROTOCOL_VERSION={protocol}");
    fs::write(&environment, "")?;
    set_link(&arguments.link, &arguments.old)?;

    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap())
        .env("SLUICE_DRAIN__LINGER", "2s")
        .env("SLUICE_CLUSTER__SNAPSHOT_EVERY", 50)
        .setup(&format!(". '{}'", environment.display()));
    let mut rng = SeededRng::from_env();
    let queue = QueueWorkload::start(cluster, kafka, WORKERS, &mut rng).await;
    let cluster = queue.cluster();
    let entry_nodes = queue.entry_nodes_with_key();
    let traffic = Traffic::builder(cluster, kafka).entry_nodes(entry_nodes.clone());
    let traffic = traffic.members(3, 3).partitions(6).start(&mut rng).await;
    traffic.wait_for_new_records().await;
    println!("three nodes run the old version");

    let is_done = Cell::new(false);
    let confirmed_keys = Cell::new(0);
    let restarting = async {
        for (version, binary, variables) in [
            ("the new version, held back", &arguments.new, &*held_back),
            ("the old version", &arguments.old, &*held_back),
            ("the new version", &arguments.new, ""),
        ] {
            fs::write(&environment, variables)?;
            set_link(&arguments.link, binary)?;
            for node in 0..cluster.nodes().len() {
                queue.during_outage(restart(cluster, node, &traffic)).await;
                println!("node {node} runs {version}");
                let is_rolled_back = *binary == arguments.old && node + 1 == cluster.nodes().len();
                if !is_rolled_back {
                    wait_for_new_key(&confirmed_keys).await;
                }
            }
        }
        is_done.set(true);
        io::Result::Ok(())
    };
    let writing = async { Ok(write_in_sequence(&entry_nodes, kafka, &is_done).await) };
    let repeating = async {
        write_with_keys(&entry_nodes, kafka, &confirmed_keys, &is_done).await;
        io::Result::Ok(())
    };
    let ((), transactions, ()) = tokio::try_join!(restarting, writing, repeating)?;
    println!("each of {} keys is stored once", confirmed_keys.get());
    println!("each of {transactions} transactions is stored once");
    traffic.finish(cluster, kafka, &AllowedErrors::none()).await;
    println!("no request of a session has failed, and no record was lost or repeated");
    queue.finish(kafka, Vec::new()).await;
    println!("no request of a worker has failed, and no job was lost");
    Ok(())
}

async fn restart(cluster: &TestCluster, node: usize, traffic: &Traffic) {
    cluster.terminate_behind_balancer(node).await;
    let status = cluster.wait_for_exit(node, DEADLINE).await;
    assert_eq!(status, Some(0), "node {node} did not end normally");
    traffic.wait_for_polls(2).await;
    cluster.restart(node).await;
    let admin = cluster.node(node).admin();
    eventually(DEADLINE, "all nodes vote", async || {
        let shown = admin.call(Method::GET, "/api/cluster", ()).await.response();
        let nodes = shown["nodes"].as_array().into_iter().flatten();
        let voters = nodes.filter(|it| it["role"] == "voter" || it["role"] == "leader");
        voters.count() == cluster.nodes().len()
    })
    .await;
    traffic.wait_for_new_records().await;
}

/// Writes numbered transactions until `is_done`, and checks that each is stored once. Sends each one
/// twice, so that a node of either version must recognise what the other has written.
async fn write_in_sequence(
    entry_nodes: &EntryNodes,
    kafka: &TestKafka,
    is_done: &Cell<bool>,
) -> u64 {
    let topic = unique("invoices");
    let created = kafka.create_topic(&topic, 1).await;
    created.expect("Kafka creates the topic");
    let writer = unique("writer");
    let mut sequence = 0;
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    while !is_done.get() {
        pace.tick().await;
        sequence += 1;
        let body = json!({"writer": writer, "sequence": sequence,
                          "records": [{"topic": topic, "key": "k", "value": sequence}]});
        for _ in 0..2 {
            eventually(DEADLINE, "the transaction is confirmed", async || {
                let (_, client) = entry_nodes.next_client();
                let result = client.call(Method::POST, "/api/transactions", &body).await;
                match result.status() {
                    None | Some(503 | 504) => false,
                    Some(_) => result.expect(200)["outcome"].is_string(),
                }
            })
            .await;
        }
    }
    let stored = kafka.read_all(&topic).await.expect("Kafka responds");
    let stored: Vec<&str> = stored.iter().map(|record| record.text()).collect();
    let expected: Vec<String> = (1..=sequence).map(|it| it.to_string()).collect();
    assert_eq!(stored, expected);
    sequence
}

/// Writes records with idempotency keys until `is_done`, and checks that each is stored once, where
/// its responses say. Repeats each request at once, and again later, when other versions may run.
async fn write_with_keys(
    entry_nodes: &EntryNodes,
    kafka: &TestKafka,
    confirmed_keys: &Cell<usize>,
    is_done: &Cell<bool>,
) {
    let topic = unique("orders");
    let created = kafka.create_topic(&topic, 1).await;
    created.expect("Kafka creates the topic");
    let mut offsets = Vec::new();
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !is_done.get() {
        pace.tick().await;
        let number = offsets.len();
        offsets.push(write_with_key(entry_nodes, &topic, number).await);
        confirmed_keys.set(offsets.len());
        for repeated in [number, number / 2] {
            let offset = write_with_key(entry_nodes, &topic, repeated).await;
            assert_eq!(offset, offsets[repeated], "key {repeated}");
        }
    }
    // Readers see a transaction a moment after its commit.
    let stored = eventually(DEADLINE, "all keys can be read", async || {
        let stored = kafka.read_all(&topic).await.expect("Kafka responds");
        (stored.len() >= offsets.len()).then_some(stored)
    })
    .await;
    assert_eq!(stored.len(), offsets.len());
    for (number, record) in stored.iter().enumerate() {
        assert_eq!(record.text(), number.to_string());
        assert_eq!(offsets[number], record.offset);
    }
}

/// Sends a request to one node after another until it is confirmed, and returns the offset of its
/// record. The number is both the key of the request and the value of the record.
async fn write_with_key(entry_nodes: &EntryNodes, topic: &str, number: usize) -> Value {
    let path = format!("/api/topics/{topic}/produce");
    let body = json!({"records": [{"value": number}]});
    eventually(KEY_DEADLINE, "the key is confirmed", async || {
        let (_, client) = entry_nodes.next_client();
        let request = client.request(Method::POST, &path);
        let request = request.header("Idempotency-Key", number.to_string());
        let result = client.send(request.json(&body)).await;
        match result.status() {
            None | Some(503 | 504) => None,
            // 0.6.0 refuses the header.
            Some(422) => {
                let refusal = result.expect_problem(422, "invalid_field");
                let detail = refusal.str_field("detail");
                assert!(detail.contains("is not supported"), "{detail}");
                None
            }
            Some(_) => Some(result.expect(200)["offsets"][0]["offset"].clone()),
        }
    })
    .await
}

/// Keys must work as long as one node runs the new version.
async fn wait_for_new_key(confirmed_keys: &Cell<usize>) {
    let before = confirmed_keys.get();
    eventually(DEADLINE, "a new key is confirmed", async || {
        confirmed_keys.get() > before
    })
    .await;
}

/// Makes the link point to the binary.
fn set_link(link: &Path, binary: &Path) -> io::Result<()> {
    let binary = fs::canonicalize(binary)?;
    match fs::remove_file(link) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    symlink(binary, link)
}
