//! Measures the memory, the threads and the CPU time of idle sessions, compared with the same
//! number of librdkafka consumers with the same settings in one process. See `docs/internals/benchmarks.md`.

use std::time::Duration;

use clap::Args;
use futures::future::join_all;
use sluice_tests::cpu_time::{CpuTime, threads_and_memory};
use sluice_tests::{Error, TestKafka, TestNode, unique};
use tokio::time::Instant;

use crate::common::{
    HoldConsumersTask, JoinTime, NativeProcess, NativeSettings, NativeTask, PollOptions, Poller,
    Summary, Table,
};

/// Measures what idle sessions cost, compared with librdkafka consumers
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of sessions and of native consumers. Each one has its own group
    #[arg(long, env = "BENCH_SESSIONS", default_value_t = 500)]
    sessions: usize,
    /// The duration of each measurement of CPU time in seconds
    #[arg(long, env = "BENCH_REST_SECONDS", default_value_t = 30)]
    rest_seconds: u32,
}

/// The number of intervals in a measurement of CPU time, to get a minimum and a maximum.
const PARTS: u32 = 6;

/// Returns the CPU time of a process in milliseconds per second, summarised over the intervals.
async fn measure_idle_cpu(pid: u32, seconds: u32) -> Summary {
    let mut parts = Vec::new();
    for _ in 0..PARTS {
        parts.push(CpuTime::usage(pid, Duration::from_secs(seconds.into()) / PARTS).await);
    }
    Summary::of(parts)
}

/// The threads and the memory of a process.
#[derive(Debug, Clone, Copy)]
struct ProcessUsage {
    threads: u64,
    memory: u64,
}

impl ProcessUsage {
    fn of(pid: u32) -> Self {
        let (threads, memory) = threads_and_memory(pid);
        Self { threads, memory }
    }
}

/// The measurement of a process in one state.
struct IdleMeasurement {
    label: &'static str,
    /// The process before it had any consumers.
    baseline: ProcessUsage,
    usage: ProcessUsage,
    /// The time from the first subscribe to the last assignment.
    join_time: Option<Duration>,
    idle_cpu: Summary,
}

async fn measure_native(kafka: &TestKafka, topic: &str, options: &Options) -> IdleMeasurement {
    let start = |consumers| {
        NativeProcess::start(&NativeTask::HoldConsumers(HoldConsumersTask {
            bootstrap: kafka.bootstrap().to_owned(),
            topic: topic.to_owned(),
            consumers,
            settings: NativeSettings::Tuned,
        }))
    };
    let mut none = start(0);
    let _: JoinTime = none.read_result().await;
    let mut all = start(options.sessions);
    let joined: JoinTime = all.read_result().await;
    let rest = measure_idle_cpu(all.pid(), options.rest_seconds).await;
    IdleMeasurement {
        label: "librdkafka, Sluice's settings, idle",
        baseline: ProcessUsage::of(none.pid()),
        usage: ProcessUsage::of(all.pid()),
        join_time: Some(Duration::from_secs_f64(joined.seconds)),
        idle_cpu: rest,
    }
}

async fn measure_sluice(
    kafka: &TestKafka,
    topic: &str,
    options: &Options,
) -> Result<[IdleMeasurement; 2], Error> {
    let node = TestNode::builder()
        .kafka(kafka)
        .env("SLUICE_LIMITS__MEMORY_BYTES", "16GiB")
        .env("SLUICE_LIMITS__SESSIONS_PER_NODE", options.sessions)
        .try_start()
        .await?;
    let empty = ProcessUsage::of(node.pid());
    let began = Instant::now();
    let polls = PollOptions {
        // Longer than the measurement.
        timeout_ms: 1000 * u64::from(options.rest_seconds) + 60_000,
        ..PollOptions::LONG_POLL
    };
    let mut pollers = Poller::subscribe_many(&node, topic, polls, options.sessions).await;
    let joined = began.elapsed();
    let at_rest = IdleMeasurement {
        label: "Sluice, idle",
        baseline: empty,
        idle_cpu: measure_idle_cpu(node.pid(), options.rest_seconds).await,
        usage: ProcessUsage::of(node.pid()),
        join_time: Some(joined),
    };
    let polls = join_all(pollers.iter_mut().map(Poller::poll));
    let rest = tokio::select! {
        rest = measure_idle_cpu(node.pid(), options.rest_seconds) => rest,
        _ = polls => panic!("all polls wait, because there are no records"),
    };
    let polling = IdleMeasurement {
        label: "Sluice, one waiting poll per session",
        baseline: empty,
        usage: ProcessUsage::of(node.pid()),
        join_time: None,
        idle_cpu: rest,
    };
    node.sigterm();
    node.wait_exit(Duration::from_secs(60)).await?;
    Ok([at_rest, polling])
}

fn table(states: &[IdleMeasurement], consumers: usize) -> Table {
    let mut table = Table::new([
        "side",
        "RSS MiB",
        "KiB per consumer",
        "x librdkafka",
        "threads per consumer",
        "CPU %",
        "CPU ms/s per consumer",
        "x librdkafka",
        "join time, s",
    ]);
    let count = consumers as f64;
    let memory = |state: &IdleMeasurement| {
        let own = state.usage.memory.saturating_sub(state.baseline.memory);
        own as f64 / 1024.0 / count
    };
    for state in states {
        let native = &states[0];
        let threads = state.usage.threads.saturating_sub(state.baseline.threads);
        let each = Summary {
            median: state.idle_cpu.median / count,
            min: state.idle_cpu.min / count,
            max: state.idle_cpu.max / count,
        };
        table.row([
            state.label.to_owned(),
            format!("{:.0}", state.usage.memory as f64 / 1024.0 / 1024.0),
            format!("{:.0}", memory(state)),
            format!("{:.2}", memory(state) / memory(native)),
            format!("{:.1}", threads as f64 / count),
            // Relative to one CPU: 1,000 milliseconds per second are 100 %.
            format!("{:.1}", state.idle_cpu.median / 10.0),
            format!("{each:.2}"),
            format!("{:.2}", state.idle_cpu.median / native.idle_cpu.median),
            state
                .join_time
                .map_or_else(String::new, |joined| format!("{:.1}", joined.as_secs_f64())),
        ]);
    }
    table
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let topic = unique("idle");
    kafka.create_topic(&topic, 1).await?;
    let mut states = vec![measure_native(kafka, &topic, &options).await];
    states.extend(measure_sluice(kafka, &topic, &options).await?);
    println!(
        "{} consumers of an empty topic, each in its own group; {} s each: median (min-max) of {PARTS} intervals\n",
        options.sessions, options.rest_seconds
    );
    println!("{}", table(&states, options.sessions));
    Ok(())
}
