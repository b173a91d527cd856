//! Measures what clients notice when one of three nodes is killed, frozen or drained. See
//! `docs/internals/benchmarks.md`.

mod client_gaps;

use clap::{Args, ValueEnum};
use futures::{StreamExt, stream};
use serde_json::json;
use sluice_tests::{Error, TestKafka, unique};

use crate::common::DirectCluster;

/// The number of sessions that are subscribed at the same time.
const AT_ONCE: usize = 16;

/// Measures what clients notice when one of three nodes is killed, frozen or drained
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The parts to run. The default is all parts
    #[arg(long, value_enum)]
    part: Vec<FailoverPart>,
    /// The number of sessions
    #[arg(long, env = "BENCH_SESSIONS", default_value_t = 100)]
    sessions: usize,
    /// The time between two records of a session in milliseconds
    #[arg(long, default_value_t = 100)]
    every_ms: u64,
    /// How often each failure is measured, each time on a new cluster
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: usize,
}

/// A part of the benchmark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FailoverPart {
    /// Kills a follower and the leader with SIGKILL
    Kill,
    /// Freezes a follower and the leader with SIGSTOP
    Freeze,
    /// Drains a follower and the leader with SIGTERM
    Drain,
}

/// Subscribes sessions to these topics in turn, each in its own group.
async fn subscribe(cluster: &DirectCluster, topics: &[String], sessions: usize) -> Vec<String> {
    let subscribed = stream::iter(0..sessions).map(|number| {
        let client = &cluster.clients()[number % cluster.clients().len()];
        let spec = json!({
            "group_id": unique("group"),
            "topics": [topics[number % topics.len()]],
            "auto_offset_reset": "earliest",
            "session_timeout_ms": 600_000,
        });
        async move {
            let session = client.subscribe(spec).await.expect(200);
            session.str_field("consumer_id").to_owned()
        }
    });
    subscribed.buffer_unordered(AT_ONCE).collect().await
}

/// Returns the number of the owner of each session.
async fn owners(cluster: &DirectCluster, ids: &[String]) -> Vec<usize> {
    let owners = stream::iter(ids).map(|id| cluster.owner(id));
    owners.buffered(AT_ONCE).collect().await
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let runs = |part| options.part.is_empty() || options.part.contains(&part);
    let faults: Vec<client_gaps::FailoverFault> = [
        (FailoverPart::Kill, client_gaps::FailoverFault::KillFollower),
        (FailoverPart::Kill, client_gaps::FailoverFault::KillLeader),
        (
            FailoverPart::Freeze,
            client_gaps::FailoverFault::FreezeFollower,
        ),
        (
            FailoverPart::Freeze,
            client_gaps::FailoverFault::FreezeLeader,
        ),
        (
            FailoverPart::Drain,
            client_gaps::FailoverFault::DrainFollower,
        ),
        (FailoverPart::Drain, client_gaps::FailoverFault::DrainLeader),
    ]
    .into_iter()
    .filter_map(|(part, fault)| runs(part).then_some(fault))
    .collect();
    println!(
        "{} sessions, a record every {} ms for each, {} rounds\n",
        options.sessions, options.every_ms, options.rounds
    );
    println!("{}", client_gaps::measure(kafka, &options, &faults).await?);
    Ok(())
}
