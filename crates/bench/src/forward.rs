//! Measures the cost of forwarding: the same sessions are polled at their owner, through another
//! node, and through a minimal relay. See `docs/internals/benchmarks.md`.

use std::fmt;
use std::time::Duration;

use clap::Args;
use sluice_tests::{ApiClient, Error, TestKafka, TestNode};
use tokio::time::Instant;

use crate::common::{
    DirectCluster, FilledTopic, MeasuredPolls, PollOptions, Poller, Relay, Summary, Table, millis,
    percentile, turns,
};

/// Measures what it costs to send a request to another node than the session's owner
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of polls of a single record for each path
    #[arg(long, env = "BENCH_POLLS", default_value_t = 5_000)]
    polls: usize,
    /// The number of rounds of the other cases. In each round, every path is measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 7)]
    rounds: usize,
    /// The duration of a measurement with many sessions in seconds, for each path
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// The number of sessions that are read at the same time
    #[arg(long, default_value_t = 16)]
    sessions: usize,
    /// The number of records of 1 KiB that are read in responses of 1 MiB
    #[arg(long, default_value_t = 100_000)]
    large_records: u64,
}

/// The path of a request to the owner of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestPath {
    Direct,
    Forwarded,
    /// To the owner, through a relay that only receives and sends.
    ViaRelay,
}

const PATHS: [RequestPath; 3] = [
    RequestPath::Direct,
    RequestPath::Forwarded,
    RequestPath::ViaRelay,
];

impl fmt::Display for RequestPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Direct => "direct to the owner",
            Self::Forwarded => "through another node",
            Self::ViaRelay => "through a relay",
        })
    }
}

/// The nodes, and HTTP clients that reach them through a relay.
struct RequestPaths {
    cluster: DirectCluster,
    relay_clients: Vec<ApiClient>,
}

impl RequestPaths {
    fn new(cluster: DirectCluster) -> Result<Self, Error> {
        let relays = cluster.nodes().iter().map(Relay::start);
        let relayed = relays.map(|relay| Ok(ApiClient::new(relay?.url())));
        Ok(Self {
            relay_clients: relayed.collect::<Result<_, Error>>()?,
            cluster,
        })
    }
}

/// A session and the number of its owner.
struct BenchSession {
    poller: Poller,
    owner: usize,
}

impl BenchSession {
    async fn subscribe(ways: &RequestPaths, topic: &str, options: PollOptions) -> Self {
        let poller = Poller::subscribe(&ways.cluster.nodes()[0], topic, options).await;
        let owner = ways.cluster.owner(poller.id()).await;
        Self { poller, owner }
    }

    /// Sends all further polls on this path.
    fn use_path(&mut self, ways: &RequestPaths, way: RequestPath) {
        let nodes = ways.cluster.clients();
        self.poller.use_client(match way {
            RequestPath::Direct => &nodes[self.owner],
            RequestPath::Forwarded => &nodes[(self.owner + 1) % nodes.len()],
            RequestPath::ViaRelay => &ways.relay_clients[self.owner],
        });
    }
}

/// The results of one path.
#[derive(Debug, Default)]
struct PathMeasurements {
    /// The durations of the polls in milliseconds.
    poll_ms: Vec<f64>,
    /// The throughput of each round.
    rates: Vec<f64>,
    /// The CPU time of all nodes in microseconds per poll or per MB, for each round.
    cpu_micros: Vec<f64>,
}

/// Polls one record at a time. The paths alternate with each poll, so the conditions are the same.
async fn measure_small_polls(
    ways: &RequestPaths,
    topic: &FilledTopic<'_>,
    polls: usize,
) -> [PathMeasurements; PATHS.len()] {
    let records = topic.records();
    let topic = topic.name();
    let mut reading = BenchSession::subscribe(ways, topic, poll_options(1, 0)).await;
    let mut figures: [PathMeasurements; PATHS.len()] = Default::default();
    let warm = 200.min(polls);
    let mut left = records;
    for round in 0..polls + warm {
        if left < PATHS.len() as u64 {
            reading.poller.rewind(topic).await;
            reading.poller.poll().await;
            left = records - 1;
        }
        for turn in 0..PATHS.len() {
            let way = (round + turn) % PATHS.len();
            reading.use_path(ways, PATHS[way]);
            let began = Instant::now();
            assert_eq!(reading.poller.poll().await, 1, "there is a record");
            left -= 1;
            if round >= warm {
                figures[way].poll_ms.push(millis(began.elapsed()));
            }
        }
    }
    reading.poller.delete_session().await;
    figures
}

/// Polls many sessions at the same time, one record per poll and without a pause. The figures are
/// per poll.
async fn measure_many_sessions(
    ways: &RequestPaths,
    topic: &FilledTopic<'_>,
    options: &Options,
) -> [PathMeasurements; PATHS.len()] {
    let mut figures: [PathMeasurements; PATHS.len()] = Default::default();
    let duration = Duration::from_secs(options.seconds);
    let mut all = Vec::new();
    for _ in 0..options.sessions {
        all.push(BenchSession::subscribe(ways, topic.name(), poll_options(1, 0)).await);
    }
    for (_, way) in turns(options.rounds, PATHS.len()) {
        for reading in &mut all {
            reading.use_path(ways, PATHS[way]);
        }
        let pollers = all.iter_mut().map(|reading| &mut reading.poller);
        let mut polls = MeasuredPolls::default();
        polls
            .poll_for(duration, &ways.cluster, pollers, topic)
            .await;
        figures[way].rates.push(polls.rate());
        figures[way].cpu_micros.push(polls.cpu_micros_per_poll());
        figures[way].poll_ms.extend(polls.times_ms);
    }
    for reading in all {
        reading.poller.delete_session().await;
    }
    figures
}

/// Reads a topic to its end in responses of 1 MiB. The figures are per MB of keys and values.
async fn measure_large_polls(
    ways: &RequestPaths,
    topic: &str,
    options: &Options,
) -> [PathMeasurements; PATHS.len()] {
    const MIB: u64 = 1 << 20;
    let mut reading = BenchSession::subscribe(ways, topic, poll_options(10_000, 1024)).await;
    let mut figures: [PathMeasurements; PATHS.len()] = Default::default();
    // The first pass warms up all processes and counts the bytes.
    let mut bytes = 0;
    let mut left = options.large_records;
    while left > 0 {
        left -= reading.poller.poll().await;
        bytes += reading.poller.check();
    }
    assert!(
        bytes >= MIB * options.large_records / 1024,
        "the records are complete"
    );
    for (_, way) in turns(options.rounds, PATHS.len()) {
        reading.use_path(ways, PATHS[way]);
        reading.poller.rewind(topic).await;
        // The session had fetched the first records before the first poll, so the first response
        // does not count.
        let first = reading.poller.poll().await;
        let mut left = options.large_records - first;
        let cost = ways.cluster.cpu_seconds();
        let began = Instant::now();
        while left > 0 {
            let asked = Instant::now();
            let came = reading.poller.poll().await;
            assert!(came > 0, "no more records of {topic}");
            left -= came;
            figures[way].poll_ms.push(millis(asked.elapsed()));
        }
        let counted = (options.large_records - first) as f64 / options.large_records as f64;
        let megabytes = bytes as f64 * counted / 1e6;
        let seconds = began.elapsed().as_secs_f64();
        figures[way].rates.push(megabytes / seconds);
        figures[way]
            .cpu_micros
            .push(1e6 * (ways.cluster.cpu_seconds() - cost) / megabytes);
    }
    reading.poller.delete_session().await;
    figures
}

fn poll_options(max_records: u32, least_record: usize) -> PollOptions {
    PollOptions {
        max_records,
        max_bytes: 1 << 20,
        timeout_ms: 10_000,
        sends_cursor: true,
        min_record_bytes: least_record,
    }
}

fn add_rows(
    table: &mut Table,
    what: &str,
    unit: &str,
    mut figures: [PathMeasurements; PATHS.len()],
) {
    for own in &mut figures {
        own.poll_ms.sort_by(f64::total_cmp);
    }
    let p50 = figures.each_ref().map(|own| percentile(&own.poll_ms, 0.5));
    for (index, (way, own)) in PATHS.iter().zip(&figures).enumerate() {
        let ratios = own.rates.iter().zip(&figures[0].rates);
        let ratios = Summary::of(ratios.map(|(own, direct)| own / direct));
        let in_rounds = |text: String| {
            if own.rates.is_empty() {
                String::new()
            } else {
                text
            }
        };
        table.row([
            what.to_owned(),
            way.to_string(),
            format!("{:.2}", p50[index]),
            format!("{:+.2}", p50[index] - p50[0]),
            format!("{:.2}", percentile(&own.poll_ms, 0.99)),
            in_rounds(format!("{:.0} {unit}/s", Summary::of(own.rates.clone()))),
            in_rounds(format!("{ratios:.2}")),
            in_rounds(format!("{:.0}", Summary::of(own.cpu_micros.clone()).median)),
        ]);
    }
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    // Otherwise the sessions would move to their entry node.
    let settings = TestNode::builder().env("SLUICE_CLUSTER__FOLLOW_CLIENTS", "false");
    let cluster = DirectCluster::start(3, settings.kafka(kafka)).await?;
    let ways = RequestPaths::new(cluster)?;
    let small = FilledTopic::create(kafka, 1, 10_000, 100).await?;
    let large = FilledTopic::create(kafka, 8, options.large_records, 1024).await?;
    let mut table = Table::new([
        "polls",
        "path",
        "p50 ms",
        "added ms",
        "p99 ms",
        "throughput",
        "x direct",
        "node CPU, µs per poll or MB",
    ]);
    eprintln!("one session, small polls");
    let figures = measure_small_polls(&ways, &small, options.polls).await;
    add_rows(&mut table, "one record of 100 B", "polls", figures);
    eprintln!("{} sessions, small polls", options.sessions);
    let figures = measure_many_sessions(&ways, &small, &options).await;
    let what = format!("one record of 100 B, {} sessions", options.sessions);
    add_rows(&mut table, &what, "polls", figures);
    eprintln!("one session, large polls");
    let figures = measure_large_polls(&ways, large.name(), &options).await;
    add_rows(&mut table, "1 MiB of records of 1 KiB", "MB", figures);
    println!(
        "{} polls per path in the first case, {} rounds in the others: median (min-max)\n",
        options.polls, options.rounds
    );
    println!("{table}");
    Ok(())
}
