//! Measures whether the node of the working tree is faster or slower than that of an earlier
//! commit. The nodes of both run in turn with the same Kafka. See `docs/internals/benchmarks.md`.

mod benchmark;
mod figures;
mod forwarded_polls;
mod native_side;
mod node_side;
mod workload;

use std::num::{NonZeroU32, NonZeroUsize};

use clap::Args;
use sluice_tests::{Error, TestKafka};

use crate::common::{ComparisonTable, Figure, NodeVersion, SourceCommit};
use benchmark::CompareBenchmark;
use workload::{WORKLOADS, Workload};

/// Measures whether this tree is faster or slower than an earlier commit
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The commit to compare with, for example HEAD~1
    #[arg(long, value_name = "COMMIT")]
    base: SourceCommit,
    /// Runs only the workloads whose name contains this text, for example "write"
    #[arg(long, value_name = "TEXT", value_parser = parse_only)]
    only: Option<String>,
    /// Also compares this tree with librdkafka
    #[arg(long)]
    native: bool,
    /// The number of rounds. In each round, every side is measured once
    #[arg(long, env = "BENCH_ROUNDS", default_value = "9")]
    rounds: NonZeroUsize,
    /// The duration of each measurement in seconds
    #[arg(long, env = "BENCH_SECONDS", default_value = "3")]
    seconds: NonZeroU32,
}

/// Accepts a text that selects at least one workload.
fn parse_only(text: &str) -> Result<String, String> {
    let names = WORKLOADS.map(|workload| workload.to_string());
    if names.iter().any(|name| name.contains(text)) {
        Ok(text.to_owned())
    } else {
        Err(format!("it must be part of one of {names:?}"))
    }
}

/// A side of the comparison: a version of the node, or librdkafka.
struct ComparedSide {
    name: &'static str,
    node: Option<NodeVersion>,
}

impl ComparedSide {
    /// Measures a workload once. The result is empty if this side cannot do this work.
    async fn measure(
        &self,
        benchmark: &CompareBenchmark<'_>,
        workload: Workload,
    ) -> Result<Vec<Figure>, Error> {
        match &self.node {
            Some(version) => benchmark.measure_node(workload, version).await,
            None => benchmark.measure_native(workload).await,
        }
    }
}

/// Builds the nodes. The first side is this tree, and the others are compared with it.
async fn prepare_sides(options: &Options) -> Result<Vec<ComparedSide>, Error> {
    eprintln!("building the node of this tree");
    let this_tree = NodeVersion::of_working_tree().await?;
    eprintln!("building the node of {}", options.base);
    let base = NodeVersion::of_commit(&options.base)?;
    let nodes = [("this tree", this_tree), ("base", base)];
    let nodes = nodes.map(|(name, version)| ComparedSide {
        name,
        node: Some(version),
    });
    let native = ComparedSide {
        name: "librdkafka",
        node: None,
    };
    let sides = nodes.into_iter().chain(options.native.then_some(native));
    Ok(sides.collect())
}

/// A workload and its figures: for each side, those of all rounds.
struct WorkloadResults {
    workload: Workload,
    figures: Vec<Vec<Vec<Figure>>>,
}

/// Measures the workloads in alternating rounds.
async fn measure(
    benchmark: &CompareBenchmark<'_>,
    sides: &[ComparedSide],
    options: &Options,
) -> Result<Vec<WorkloadResults>, Error> {
    let only = options.only.as_deref().unwrap_or_default();
    let is_asked_for = |workload: &Workload| workload.to_string().contains(only);
    let mut results = Vec::new();
    for workload in WORKLOADS.into_iter().filter(is_asked_for) {
        // This warms up the broker, and does not count.
        eprintln!("warm-up: {workload}");
        sides[0].measure(benchmark, workload).await?;
        results.push(WorkloadResults {
            workload,
            figures: vec![Vec::new(); sides.len()],
        });
    }
    for round in 0..options.rounds.get() {
        for WorkloadResults { workload, figures } in &mut results {
            eprintln!("round {} of {}: {workload}", round + 1, options.rounds);
            for turn in 0..sides.len() {
                // Each round begins with another side, so the order of the sides has no influence.
                let side = (round + turn) % sides.len();
                figures[side].push(sides[side].measure(benchmark, *workload).await?);
            }
        }
    }
    Ok(results)
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let sides = prepare_sides(&options).await?;
    let benchmark = CompareBenchmark::prepare(kafka, options.seconds.get()).await?;
    let results = measure(&benchmark, &sides, &options).await?;
    println!(
        "base: {}; {} rounds of {} s: median (min-max)\n",
        options.base, options.rounds, options.seconds
    );
    for (number, side) in sides.iter().enumerate().skip(1) {
        let mut table = ComparisonTable::new(side.name);
        for WorkloadResults { workload, figures } in &results {
            table.add(&workload.to_string(), &figures[number], &figures[0]);
        }
        println!("{table}");
    }
    Ok(())
}
