//! Kills the owners of sessions while their users work, and then looks for the passwords.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, ApiResponse, TestKafka, eventually};
use tokio::time::{Instant, interval, sleep_until};

use super::super::{DEADLINE, kafka};
use super::{PASSWORD_PREFIX, add_team, cluster_builder, login};

/// A user that writes numbered records and reads them back. It stays with one node until that fails.
struct Worker {
    name: String,
    clients: Vec<ApiClient>,
    node: AtomicUsize,
    rounds: AtomicUsize,
}

impl Worker {
    /// Sends a request until a node serves it. Only a lost node may make it fail.
    async fn post(&self, path: &str, body: &Value) -> ApiResponse {
        eventually(DEADLINE, "a node serves the request", async || {
            let number = self.node.load(Ordering::Relaxed);
            let client = &self.clients[number % self.clients.len()];
            let result = client.call(Method::POST, path, body).await;
            match result.status() {
                None => {
                    self.node.fetch_add(1, Ordering::Relaxed);
                    Err(result)
                }
                Some(503 | 504) => Err(result),
                Some(_) => Ok(result.expect(200)),
            }
        })
        .await
    }

    /// Returns the offsets that it has read. Each of its records is among them.
    async fn work(&self, start: Instant, pace: Duration, is_over: &AtomicBool) -> Vec<i64> {
        sleep_until(start).await;
        let name = &self.name;
        let subscription = json!({"consumer_id": "worker", "group_id": name, "topics": [name],
            "auto_offset_reset": "earliest", "session_timeout_ms": 600_000});
        let session = self.post("/api/consumers/subscribe", &subscription).await;
        // Another node forwards the polls, so the password must travel.
        self.node.fetch_add(1, Ordering::Relaxed);
        let mut cursor = session["cursor"].clone();
        let mut offsets = Vec::new();
        let mut ticks = interval(pace);
        while !is_over.load(Ordering::Relaxed) {
            ticks.tick().await;
            let value = self.rounds.load(Ordering::Relaxed);
            let records = json!({"records": [{"value": value}]});
            self.post(&format!("/api/topics/{name}/produce"), &records)
                .await;
            // A write whose response was lost is there twice, and the last round reads both.
            let mut has_value = false;
            while !has_value {
                let poll = json!({"timeout_ms": 10_000, "after": cursor});
                let polled = self.post("/api/consumers/worker/consume", &poll).await;
                cursor = polled["cursor"].clone();
                for record in polled.records() {
                    offsets.push(record["offset"].as_i64().unwrap());
                    let as_text = value.to_string();
                    has_value |= record["value"] == value || record["value"] == as_text;
                }
            }
            self.rounds.fetch_add(1, Ordering::Relaxed);
        }
        offsets
    }
}

/// Waits until every worker has begun and finished another round.
async fn wait_for_progress(workers: &[Worker]) {
    let rounds = || workers.iter().map(|it| it.rounds.load(Ordering::Relaxed));
    let before = Vec::from_iter(rounds());
    eventually(2 * DEADLINE, "all users make progress", async || {
        rounds().zip(&before).all(|(now, before)| now > before + 1)
    })
    .await;
}

fn read_all_files(folder: &Path, into: &mut Vec<u8>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_all_files(&path, into);
        } else if let Ok(content) = fs::read(path) {
            into.extend(content);
        }
    }
}

/// Looks for the passwords as text, and in base64 at each of its three alignments.
#[track_caller]
fn assert_no_password(place: &str, bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    assert!(text.contains("kafka/team"), "{place} must have been read");
    let encoded = [0, 1, 2].map(|skipped| STANDARD.encode(&PASSWORD_PREFIX[skipped..skipped + 9]));
    for form in encoded.iter().map(String::as_str).chain([PASSWORD_PREFIX]) {
        assert!(!text.contains(form), "{place} must not have {form}");
    }
}

/// Returns how often the coordinator has begun to rebalance a group.
fn rebalances(kafka: &TestKafka, group: &str) -> usize {
    let line = format!("Preparing to rebalance group {group} ");
    let logs = kafka
        .brokers()
        .iter()
        .map(|broker| fs::read_to_string(broker.log_file()).unwrap());
    logs.map(|log| log.matches(&line).count()).sum()
}

async fn kill_owners(users: usize, kills: usize, pace: Duration) {
    let kafka = kafka().await;
    let builder = cluster_builder(kafka).await;
    let builder = builder.env("SLUICE_LOG", "debug,openraft=off");
    let cluster = builder.env("SLUICE_HTTP__ACCESS_LOG", true).start().await;
    let traffic = cluster.network().record();
    let mut workers = Vec::new();
    for number in 0..users {
        let name = add_team(kafka).await;
        let clients = (0..3).map(|node| login(&cluster.client(node), &name));
        workers.push(Worker {
            clients: clients.collect(),
            name,
            node: AtomicUsize::new(number),
            rounds: AtomicUsize::new(0),
        });
    }

    let is_over = AtomicBool::new(false);
    // Users arrive one by one, because each of their connections computes a SCRAM proof.
    let starts = (0_u32..).map(|number| Instant::now() + pace / 6 * number);
    let working = workers.iter().zip(starts);
    let working = join_all(working.map(|(it, start)| it.work(start, pace, &is_over)));
    let killing = async {
        wait_for_progress(&workers).await;
        for worker in &workers[..kills] {
            let session = worker.clients[0].describe("worker").await.expect(200);
            let owner = cluster.node_number(session.str_field("owner")).unwrap();
            cluster.kill(owner).await;
            wait_for_progress(&workers).await;
            cluster.restart(owner).await;
        }
        is_over.store(true, Ordering::Relaxed);
    };
    let (read, ()) = tokio::join!(working, killing);

    for (worker, offsets) in workers.iter().zip(read) {
        let name = &worker.name;
        let expected = Vec::from_iter((0..).take(offsets.len()));
        assert_eq!(offsets, expected, "{name} must read each record once");
        assert_eq!(rebalances(kafka, name), 1, "{name} must only have joined");
    }
    assert_no_password("the traffic", &traffic.lock().unwrap());
    let mut files = Vec::new();
    for node in cluster.nodes() {
        files.extend(node.log().into_bytes());
        read_all_files(node.folder(), &mut files);
    }
    assert_no_password("the logs and volumes", &files);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_session_of_a_login_outlives_its_owner_and_no_password_is_stored_or_sent() {
    kill_owners(3, 1, Duration::from_millis(200)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make soak"]
async fn owners_are_killed_while_150_users_work() {
    kill_owners(150, 2, Duration::from_secs(3)).await;
}
