//! Runs the benchmarks of `docs/internals/benchmarks.md`, one for each subcommand.
//!
//! Most benchmarks compare Sluice with a native Kafka client, or with another version of Sluice, on
//! the same broker in the same run. The two sides run in alternating rounds, so other load on the
//! machine affects both. The ratio of the two sides in one round says more than the figure of one
//! side.
//!
//! ```text
//! benchmark ──HTTP──▶ sluice (its own process) ──▶ Kafka (its own JVM)
//!     └──starts──▶ native side (its own process) ──────┘
//! ```
//!
//! The native side is this program, started again with a [`NativeTask`]. Like the node, it is a
//! separate process, so the CPU time of both can be read from `/proc`. The node is built with the
//! cargo profile of this program, so both have the same librdkafka.

#![forbid(unsafe_code)]

mod common;
mod compare;
mod failover;
mod forward;
mod idle;
mod interfaces;
mod latency;
mod load;
mod partitions;
mod queue;
mod replicated;
mod request;
mod stream;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use sluice_tests::{Error, TestKafka};

use common::{NativeTask, print_heading};

/// Measures Sluice with a real Kafka
#[derive(Debug, Parser)]
enum Command {
    #[command(flatten)]
    Benchmark(Benchmark),
    /// Runs the native side of a benchmark
    #[command(name = NativeTask::COMMAND, hide = true)]
    NativeTask {
        #[arg(value_parser = |json: &str| serde_json::from_str::<NativeTask>(json))]
        task: NativeTask,
    },
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    Replicated(replicated::Options),
    Interfaces(interfaces::Options),
    Compare(compare::Options),
    Scaling(load::scaling::Options),
    Overload(load::overload::Options),
    Latency(latency::Options),
    Idle(idle::Options),
    Partitions(partitions::Options),
    Failover(failover::Options),
    Forward(forward::Options),
    Queue(queue::Options),
    Stream(stream::Options),
    Request(request::Options),
}

// All HTTP clients use one thread, because they share the CPU with the measured processes.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let arguments = Command::command().get_matches();
    let benchmark = match Command::from_arg_matches(&arguments).unwrap_or_else(|e| e.exit()) {
        Command::Benchmark(benchmark) => benchmark,
        Command::NativeTask { task } => {
            task.run().await;
            return Ok(());
        }
    };
    let kafka = TestKafka::shared().await;
    print_heading(arguments.subcommand_name().unwrap_or_default(), kafka);
    match benchmark {
        Benchmark::Replicated(options) => replicated::run(options).await,
        Benchmark::Compare(options) => compare::run(kafka, options).await,
        Benchmark::Scaling(options) => load::scaling::run(kafka, options).await,
        Benchmark::Overload(options) => load::overload::run(kafka, options).await,
        Benchmark::Interfaces(options) => interfaces::run(kafka, options).await,
        Benchmark::Latency(options) => latency::run(kafka, options).await,
        Benchmark::Idle(options) => idle::run(kafka, options).await,
        Benchmark::Partitions(options) => partitions::run(kafka, options).await,
        Benchmark::Failover(options) => failover::run(kafka, options).await,
        Benchmark::Forward(options) => forward::run(kafka, options).await,
        Benchmark::Queue(options) => queue::run(kafka, options).await,
        Benchmark::Stream(options) => stream::run(kafka, options).await,
        Benchmark::Request(options) => request::run(kafka, options).await,
    }
}
