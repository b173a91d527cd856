//! Measures how long a record takes to reach a client that waits for it over HTTP, compared with a
//! librdkafka consumer, and the CPU time of the wait.
//!
//! Records are written one by one, each with the time of writing as its value. See
//! `docs/internals/benchmarks.md`.

use std::fmt;
use std::time::Duration;

use clap::Args;
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::time::{sleep, timeout};

use crate::common::{
    HoldConsumersTask, Joined, NativeProcess, NativeSettings, NativeTask, PollOptions, Poller,
    Summary, Table, TimedRecords, percentile, turns,
};

/// Measures how long a record takes to reach a waiting client, compared with a librdkafka consumer
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The duration for each side in seconds, over all rounds
    #[arg(long, env = "BENCH_SECONDS", default_value_t = 30)]
    seconds: u32,
    /// The number of rounds. In each round, every side is measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 3)]
    rounds: u32,
    /// The number of records per second
    #[arg(long, default_value_t = 100)]
    rate: u32,
    /// The duration of the measurement of idle CPU time in seconds
    #[arg(long, env = "BENCH_REST_SECONDS", default_value_t = 20)]
    rest_seconds: u64,
}

/// The client that waits for records: one side of the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WaitingClient {
    Native(NativeSettings),
    Sluice,
}

const CLIENTS: [WaitingClient; 3] = [
    WaitingClient::Native(NativeSettings::Default),
    WaitingClient::Sluice,
    WaitingClient::Native(NativeSettings::Tuned),
];

impl fmt::Display for WaitingClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Native(NativeSettings::Default) => "librdkafka, default settings",
            Self::Native(NativeSettings::Tuned) => "librdkafka, Sluice's settings",
            Self::Sluice => "Sluice, long poll",
        })
    }
}

/// The Kafka cluster, the node and the options that all measurements share.
struct LatencyBenchmark<'a> {
    kafka: &'a TestKafka,
    node: &'a TestNode,
    options: &'a Options,
}

impl LatencyBenchmark<'_> {
    /// Measures one side and returns the latency of each record in milliseconds.
    async fn run_round(&self, side: WaitingClient) -> Result<Vec<f64>, Error> {
        let records = self.options.rate * self.options.seconds / self.options.rounds;
        let records = TimedRecords {
            kafka: self.kafka,
            rate: self.options.rate,
            records: records as usize,
            clients: 1,
        };
        let delays = match side {
            WaitingClient::Native(settings) => records.deliver_natively(settings).await?,
            WaitingClient::Sluice => records.deliver_over_http(self.node).await?.delays,
        };
        Ok(delays.delivered_ms)
    }

    /// Returns the CPU usage of one side while no records are written, in percent of one CPU.
    async fn measure_idle_cpu(&self, side: WaitingClient) -> Result<f64, Error> {
        let topic = unique("rest");
        self.kafka.create_topic(&topic, 1).await?;
        let wait = Duration::from_secs(self.options.rest_seconds);
        let cost = match side {
            WaitingClient::Native(settings) => {
                let mut child =
                    NativeProcess::start(&NativeTask::HoldConsumers(HoldConsumersTask {
                        bootstrap: self.kafka.bootstrap().to_owned(),
                        topic: topic.clone(),
                        consumers: 1,
                        settings,
                    }));
                let _: Joined = child.read_result().await;
                let before = CpuTime::of(child.pid());
                sleep(wait).await;
                CpuTime::of(child.pid()) - before
            }
            WaitingClient::Sluice => {
                let mut poller = Poller::subscribe(self.node, &topic, PollOptions::LONG_POLL).await;
                let before = CpuTime::of(self.node.pid());
                let _ = timeout(wait, async {
                    loop {
                        poller.poll().await;
                    }
                })
                .await;
                let cost = CpuTime::of(self.node.pid()) - before;
                poller.delete_session().await;
                cost
            }
        };
        self.kafka.delete_topic(&topic).await?;
        Ok(100.0 * cost.seconds() / wait.as_secs_f64())
    }
}

/// The latencies of one side.
#[derive(Debug, Default, Clone)]
struct Latencies {
    rounds: Vec<Vec<f64>>,
    idle_cpu_percent: f64,
}

impl Latencies {
    fn sorted(&self) -> Vec<f64> {
        let mut all: Vec<f64> = self.rounds.iter().flatten().copied().collect();
        all.sort_by(f64::total_cmp);
        all
    }

    fn medians(&self) -> Summary {
        let medians = self.rounds.iter().map(|round| {
            let mut sorted = round.clone();
            sorted.sort_by(f64::total_cmp);
            percentile(&sorted, 0.5)
        });
        Summary::of(medians)
    }
}

fn table(sides: &[Latencies; CLIENTS.len()]) -> Table {
    let mut table = Table::new([
        "side",
        "p50 ms",
        "p99 ms",
        "max ms",
        "p50 of the rounds",
        "idle CPU, %",
    ]);
    const SHARES: [f64; 3] = [0.5, 0.99, 1.0];
    let figures = sides.each_ref().map(|late| {
        let sorted = late.sorted();
        SHARES.map(|share| percentile(&sorted, share))
    });
    for ((side, late), [p50, p99, most]) in CLIENTS.iter().zip(sides).zip(figures) {
        table.row([
            side.to_string(),
            format!("{p50:.2}"),
            format!("{p99:.2}"),
            format!("{most:.2}"),
            late.medians().to_string(),
            format!("{:.2}", late.idle_cpu_percent),
        ]);
    }
    let [native, sluice, _] = figures;
    let more = |index: usize| format!("{:+.2}", sluice[index] - native[index]);
    table.row([
        "Sluice minus librdkafka, default settings".to_owned(),
        more(0),
        more(1),
        more(2),
        String::new(),
        format!(
            "{:+.2}",
            sides[1].idle_cpu_percent - sides[0].idle_cpu_percent
        ),
    ]);
    table
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let node = TestNode::builder().kafka(kafka).start().await;
    let bench = LatencyBenchmark {
        kafka,
        node: &node,
        options: &options,
    };
    let mut sides: [Latencies; CLIENTS.len()] = Default::default();
    for (round, index) in turns(options.rounds as usize, CLIENTS.len()) {
        eprintln!("round {}: {}", round + 1, CLIENTS[index]);
        sides[index]
            .rounds
            .push(bench.run_round(CLIENTS[index]).await?);
    }
    for (side, late) in CLIENTS.iter().zip(&mut sides) {
        eprintln!("idle: {side}");
        late.idle_cpu_percent = bench.measure_idle_cpu(*side).await?;
    }
    println!(
        "{} records per second, {} s per side in {} rounds; idle: {} s\n",
        options.rate, options.seconds, options.rounds, options.rest_seconds
    );
    println!("{}", table(&sides));
    Ok(())
}
