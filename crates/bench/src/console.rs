//! Measures how fast the views of the console get their data on a large cluster, and what an open
//! view costs the nodes.

use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use reqwest::Method;
use serde_json::json;
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::{Error, TestKafka, TestNode, eventually, unique};
use tokio::time::{Instant, sleep};

use crate::common::{DirectCluster, Summary, Table, millis};

/// Measures the views of the console on three nodes
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of sessions. Each has its own group and topic
    #[arg(long, default_value_t = 1_500)]
    sessions: usize,
    /// The number of topics, with one partition each
    #[arg(long, default_value_t = 2_000)]
    topics: usize,
    /// How long each view is open, in seconds
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Lets the sessions fetch and send heartbeats as often as by default, not every 8 s. That alone
    /// fills two cores
    #[arg(long)]
    default_intervals: bool,
}

/// The requests of each view with their intervals in seconds, as in `crates/api/src/console/page/`.
const VIEWS: [(&str, &[(&str, u64)]); 7] = [
    (
        "Overview",
        &[
            ("/api/cluster", 2),
            ("/api/alerts?limit=1000", 2),
            ("/api/events?kind=node_dead,taken_over&limit=6", 2),
            ("/api/rates", 5),
            ("/api/backlog", 5),
        ],
    ),
    (
        "Sessions",
        &[("/api/consumers?sort=lag_records&limit=50", 2)],
    ),
    ("One session", &[("/api/consumers/{name}", 1)]),
    ("Groups", &[("/api/groups?limit=50", 2)]),
    (
        "One group",
        &[
            ("/api/groups/{name}", 5),
            ("/api/consumers?group_id={name}", 2),
        ],
    ),
    ("Topics", &[("/topics", 30)]),
    ("Events", &[("/api/events?limit=200", 2)]),
];

/// Returns the CPU time of each node during this time, in percent of a core.
async fn cpu_during(cluster: &DirectCluster, time: Duration) -> Vec<f64> {
    let usage = cluster
        .nodes()
        .iter()
        .map(|it| CpuTime::usage(it.pid(), time));
    join_all(usage).await.iter().map(|ms| ms / 10.0).collect()
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let prefix = unique("console");
    let name = |number: usize| format!("{prefix}-{number}");
    let creating = stream::iter(0..options.topics.max(options.sessions));
    let creating = creating.map(async |number| kafka.create_topic(&name(number), 1).await);
    creating
        .buffer_unordered(50)
        .try_collect::<Vec<_>>()
        .await?;
    let settings = TestNode::builder().kafka(kafka);
    let settings = settings.env("SLUICE_LIMITS__MEMORY_BYTES", "16GiB");
    let mut settings = settings.env("SLUICE_LIMITS__SESSIONS_PER_NODE", options.sessions);
    if !options.default_intervals {
        settings = settings
            .env("SLUICE_KAFKA__CONSUMER__FETCH_WAIT_MAX_MS", 8_000)
            .env("SLUICE_KAFKA__CONSUMER__HEARTBEAT_INTERVAL_MS", 8_000);
    }
    let cluster = DirectCluster::start(3, settings).await?;
    let subscribing = stream::iter(0..options.sessions).map(async |number| {
        let id = name(number);
        let body = json!({
            "consumer_id": id, "group_id": id, "topics": [id], "session_timeout_ms": 3_600_000,
        });
        // A node that is busy with many joins may return 503.
        let is_subscribed = async || {
            let response = cluster.clients()[number % 3].subscribe(body.clone()).await;
            let problem = response.code().map(str::to_owned);
            (response.status() == Some(200))
                .then_some(())
                .ok_or(problem)
        };
        eventually(Duration::from_secs(120), "it subscribes", is_subscribed).await;
    });
    subscribing.buffer_unordered(100).count().await;

    // The first node also measures the lag of all groups, with or without a console.
    let admin = cluster.nodes()[1].admin();
    let time = Duration::from_secs(options.seconds);
    let mut table = Table::new([
        "view",
        "slowest request, ms",
        "CPU % of its node",
        "of another node",
        "of the first node",
    ]);
    let closed = ("(no console)", &[][..]);
    for (view, requests) in [closed].into_iter().chain(VIEWS).chain([closed]) {
        let end = Instant::now() + time;
        let asking = requests.iter().map(async |(path, interval)| {
            let path = path.replace("{name}", &name(0));
            let mut times = Vec::new();
            while Instant::now() < end {
                let began = Instant::now();
                admin.call(Method::GET, &path, ()).await.expect(200);
                times.push(millis(began.elapsed()));
                sleep(Duration::from_secs(*interval).min(end - Instant::now())).await;
            }
            Summary::of(times)
        });
        let (times, cpu) = tokio::join!(join_all(asking), cpu_during(&cluster, time));
        let slowest = times
            .into_iter()
            .max_by(|a, b| a.median.total_cmp(&b.median));
        let slowest = slowest.map_or_else(String::new, |times| format!("{times:.0}"));
        table.row([
            view.to_owned(),
            slowest,
            format!("{:.1}", cpu[1]),
            format!("{:.1}", cpu[2]),
            format!("{:.1}", cpu[0]),
        ]);
    }
    println!(
        "{} idle sessions and {} topics on three nodes; {} s each: median (min-max)\n\n{table}",
        options.sessions, options.topics, options.seconds
    );
    Ok(())
}
