//! Tests `sluice dev --nodes`, which starts a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;
use serde_json::{Value, json};
use sluice_tests::{ApiClient, TestNode, eventually, unique};

use super::body;
use crate::operations::DEADLINE;

/// Returns the process id of each node that a cluster has printed.
fn printed_pids(dev: &TestNode) -> BTreeMap<String, i32> {
    let log = dev.log();
    let words = log.lines().map(|line| line.split_whitespace());
    let nodes = words.filter_map(|mut words| {
        let name = words.next().filter(|name| name.starts_with("sluice-"))?;
        Some((name.to_owned(), words.next()?.parse().ok()?))
    });
    nodes.collect()
}

/// Reads and commits further records of a session, and repeats requests that fail, as a program
/// does. `offsets` has what was read, by partition.
async fn read_on(
    client: &ApiClient,
    id: &str,
    cursor: &mut Value,
    offsets: &mut BTreeMap<i64, BTreeSet<i64>>,
    mut count: usize,
) {
    eventually(DEADLINE, "further records arrive", async || {
        let body = json!({"timeout_ms": 5_000, "after": *cursor});
        let polled = client.consume(id, body).await;
        if polled.status() == Some(200) {
            let response = polled.expect(200);
            for record in response.records() {
                let partition = record["partition"].as_i64().unwrap();
                let read = offsets.entry(partition).or_default();
                read.insert(record["offset"].as_i64().unwrap());
            }
            count = count.saturating_sub(response.records().len());
            *cursor = response["cursor"].clone();
            // If this fails, the records may come again.
            let _ = client.commit(id, json!({"cursor": *cursor})).await;
        }
        count == 0
    })
    .await;
}

#[tokio::test]
async fn a_consumer_continues_when_the_node_of_its_session_is_killed() {
    let dev = TestNode::builder().subcommand("dev");
    let dev = dev.arg("--nodes").arg("3").start().await;
    let client = dev.client();
    let subscribed = client.subscribe(body(&unique("g"))).await.expect(200);
    let id = subscribed.str_field("consumer_id");
    let mut cursor = subscribed["cursor"].clone();
    let mut offsets = BTreeMap::new();
    read_on(&client, id, &mut cursor, &mut offsets, 20).await;

    let pids = eventually(DEADLINE, "the nodes are printed", async || {
        Some(printed_pids(&dev)).filter(|pids| pids.len() == 3)
    })
    .await;
    let session = client.describe(id).await.expect(200);
    let owner = session.str_field("owner");
    signal::kill(Pid::from_raw(pids[owner]), Signal::SIGKILL).unwrap();
    read_on(&client, id, &mut cursor, &mut offsets, 40).await;
    assert_ne!(client.describe(id).await.expect(200)["owner"], *owner);
    for (partition, offsets) in offsets {
        assert!(
            offsets.iter().copied().eq(0..offsets.len() as i64),
            "{partition}: {offsets:?}"
        );
    }
    let restarted = format!("{owner} runs again");
    dev.wait_for_log(&restarted).await;

    dev.sigterm();
    let status = dev.wait_exit(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(0), "{}", dev.log());
    eventually(DEADLINE, "no node is left", async || {
        let mut pids = pids.values();
        pids.all(|pid| !Path::new(&format!("/proc/{pid}")).exists())
    })
    .await;
}
