//! Measures how fast a client can read a topic to its end over HTTP, compared with librdkafka.
//!
//! One client of one session polls without a pause on one connection. See `docs/internals/benchmarks.md`.

use std::fmt;

use clap::Args;
use sluice_tests::{Error, TestKafka, TestNode};

use crate::common::{FilledTopic, NativeSettings, PollOptions, ReadRun, Summary, Table, turns};

/// Measures how fast a client can read a topic to its end over HTTP, compared with librdkafka
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of small records
    #[arg(long, env = "BENCH_SMALL_RECORDS", default_value_t = 500_000)]
    small_records: u64,
    /// The size of a small record's value in bytes
    #[arg(long, default_value_t = 100)]
    small_bytes: usize,
    /// The number of large records
    #[arg(long, env = "BENCH_LARGE_RECORDS", default_value_t = 200_000)]
    large_records: u64,
    /// The size of a large record's value in bytes
    #[arg(long, default_value_t = 1024)]
    large_bytes: usize,
    /// The number of rounds. In each round, every side reads everything once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 9)]
    rounds: usize,
    /// The number of partitions of each topic
    #[arg(long, default_value_t = 8)]
    partitions: i32,
    /// The `max_records` of each poll
    #[arg(long, default_value_t = 10_000)]
    max_records: u32,
    /// The `max_bytes_total` of each poll
    #[arg(long, default_value_t = 64 << 20)]
    max_bytes: u64,
}

/// The client that reads: one side of the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadingClient {
    Native(NativeSettings),
    /// Whether the client sends `after`.
    Sluice {
        sends_cursor: bool,
    },
}

const CLIENTS: [ReadingClient; 4] = [
    ReadingClient::Native(NativeSettings::Default),
    ReadingClient::Sluice { sends_cursor: true },
    ReadingClient::Native(NativeSettings::Tuned),
    ReadingClient::Sluice {
        sends_cursor: false,
    },
];

impl fmt::Display for ReadingClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Native(NativeSettings::Default) => "librdkafka, default settings",
            Self::Native(NativeSettings::Tuned) => "librdkafka, Sluice's settings",
            Self::Sluice { sends_cursor: true } => "Sluice, with `after`",
            Self::Sluice {
                sends_cursor: false,
            } => "Sluice, without `after`",
        })
    }
}

/// A benchmark of one topic.
struct ReadBenchmark<'a> {
    topic: FilledTopic<'a>,
    node: &'a TestNode,
    options: &'a Options,
}

impl ReadBenchmark<'_> {
    async fn run(&self, side: ReadingClient) -> ReadRun {
        match side {
            ReadingClient::Native(settings) => self.topic.read_natively(settings).await,
            ReadingClient::Sluice { sends_cursor } => {
                self.read_over_http(sends_cursor, false).await
            }
        }
    }

    async fn read_over_http(&self, sends_cursor: bool, check: bool) -> ReadRun {
        let options = PollOptions {
            max_records: self.options.max_records,
            max_bytes: self.options.max_bytes,
            sends_cursor,
            ..PollOptions::LONG_POLL
        };
        self.topic.read_over_http(self.node, options, check).await
    }
}

async fn measure(load: &ReadBenchmark<'_>) -> Table {
    // This fills the page cache, warms up the broker's JVM, and checks the records, which are only
    // counted later.
    let warm_up = load.topic.read_natively(NativeSettings::Default).await;
    let bytes = warm_up.result.bytes;
    for after in [true, false] {
        let checked = load.read_over_http(after, true).await;
        assert_eq!(
            checked.result.bytes, bytes,
            "both sides read the same bytes"
        );
    }
    let mut runs: [Vec<ReadRun>; CLIENTS.len()] = Default::default();
    for (round, side) in turns(load.options.rounds, CLIENTS.len()) {
        let run = load.run(CLIENTS[side]).await;
        let side_name = CLIENTS[side];
        let rate = run.rate();
        eprintln!("round {}: {side_name}: {rate:.0} records/s", round + 1);
        runs[side].push(run);
    }
    table(load, bytes, &runs)
}

fn table(load: &ReadBenchmark<'_>, bytes: u64, runs: &[Vec<ReadRun>; CLIENTS.len()]) -> Table {
    let mut table = Table::new([
        "side",
        "records/s",
        "MB/s",
        "x default",
        "x same settings",
        "CPU s/M records",
        "client CPU s/M",
        "records/response",
    ]);
    let of = |wanted: ReadingClient| {
        let index = CLIENTS.iter().position(|side| *side == wanted);
        &runs[index.expect("the side is in the list")]
    };
    // Both figures are from the same round, so the load on the machine was similar.
    let ratio = |own: &[ReadRun], other: ReadingClient| {
        let pairs = own.iter().zip(of(other));
        Summary::of(pairs.map(|(own, other)| own.rate() / other.rate()))
    };
    let megabytes = bytes as f64 / load.topic.records() as f64 / 1e6;
    for (side, own) in CLIENTS.iter().zip(runs) {
        let over = |figure: &dyn Fn(&ReadRun) -> f64| Summary::of(own.iter().map(figure));
        let http_only = |figure: &dyn Fn(&ReadRun) -> f64, digits: usize| match side {
            ReadingClient::Native(_) => String::new(),
            ReadingClient::Sluice { .. } => format!("{:.digits$}", over(figure).median),
        };
        table.row([
            side.to_string(),
            format!("{:.0}", over(&ReadRun::rate)),
            format!("{:.0}", over(&|run| megabytes * run.rate()).median),
            format!(
                "{:.2}",
                ratio(own, ReadingClient::Native(NativeSettings::Default))
            ),
            format!(
                "{:.2}",
                ratio(own, ReadingClient::Native(NativeSettings::Tuned))
            ),
            format!(
                "{:.2}",
                over(&|run| 1e6 * run.result.cpu_seconds / run.records())
            ),
            http_only(&|run| 1e6 * run.client_cpu_seconds / run.records(), 2),
            http_only(&|run| run.records() / run.polls as f64, 0),
        ]);
    }
    table
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let node = TestNode::builder().kafka(kafka).start().await;
    for (records, record_bytes) in [
        (options.small_records, options.small_bytes),
        (options.large_records, options.large_bytes),
    ] {
        let load = ReadBenchmark {
            topic: FilledTopic::create(kafka, options.partitions, records, record_bytes).await?,
            node: &node,
            options: &options,
        };
        let table = measure(&load).await;
        println!(
            "{records} records of {record_bytes} B in {} partitions, {} rounds: median (min-max)\n",
            options.partitions, options.rounds
        );
        println!("{table}");
        load.topic.delete().await?;
    }
    Ok(())
}
