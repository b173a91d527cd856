//! Measures every interface that writes or reads records, with each format, on small and on large
//! records. Each case differs from the baseline of its direction in as little as possible, so that
//! a slow path shows as a ratio. See `docs/internals/benchmarks.md`.
//!
//! ```text
//! cases.rs      the rows of the table
//! orders.rs     the records
//! formats.rs    how they appear in requests, and their schemas
//! fixture.rs    the node and the topic of a measurement
//! meter.rs      counts records, time and CPU time
//! task.rs       what the client of a measurement gets
//! writes.rs, reads.rs, queues.rs    the clients that send HTTP requests themselves
//! programs.rs   the libraries and the commands, in processes of their own
//! ```

mod cases;
mod fixture;
mod formats;
mod meter;
mod orders;
mod programs;
mod queues;
mod reads;
mod task;
mod writes;

use clap::Args;
use sluice_tests::{Error, TestKafka};

use crate::common::{Summary, Table};
use cases::Case;
use fixture::Fixture;
use meter::Cost;
use orders::Size;

/// All ratios depend on the baseline, so it gets this many times the rounds of other cases.
const BASELINE_ROUNDS_FACTOR: usize = 3;

/// Measures every interface and format, on small and on large records (Python, Node)
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Runs only the cases whose names contain this text, and their baselines. Can be repeated
    #[arg(long, default_value = "")]
    only: Vec<String>,
    /// The sizes of the records
    #[arg(long, value_enum, value_delimiter = ',', default_value = "small,large")]
    sizes: Vec<Size>,
    /// How often each case is measured. The table has the median
    #[arg(long, env = "BENCH_ROUNDS", default_value_t = 1)]
    rounds: usize,
}

impl Options {
    fn selects(&self, case: &Case) -> bool {
        self.only.iter().any(|text| case.name.contains(text))
    }
}

/// Returns the median cost of a case for each size.
async fn measure(
    fixture: &mut Fixture<'_>,
    case: &Case,
    sizes: &[Size],
    rounds: usize,
) -> Result<Vec<Cost>, Error> {
    let mut medians = Vec::new();
    for size in sizes {
        let mut costs = Vec::new();
        for _ in 0..rounds {
            let cost = fixture.measure(case, *size).await?;
            eprintln!("{}, {size}: {cost:.1?}", case.name);
            costs.push(cost);
        }
        let median = |figure: fn(&Cost) -> f64| Summary::of(costs.iter().map(figure)).median;
        medians.push(Cost {
            records_per_second: median(|cost| cost.records_per_second),
            node_micros: median(|cost| cost.node_micros),
            client_micros: median(|cost| cost.client_micros),
        });
    }
    Ok(medians)
}

fn format_micros(micros: f64) -> String {
    let digits = usize::from(micros < 100.0);
    format!("{micros:.digits$}")
}

fn row(case: &Case, costs: &[Cost], baselines: &[Cost]) -> Vec<String> {
    let mut row = vec![case.name.to_owned()];
    for (cost, baseline) in costs.iter().zip(baselines) {
        let rate = cost.records_per_second;
        let rate_ratio = rate / baseline.records_per_second;
        row.push(format!("{rate:.0} ({rate_ratio:.2})"));
        let node = format_micros(cost.node_micros);
        let node_ratio = cost.node_micros / baseline.node_micros;
        row.push(format!("{node} ({node_ratio:.1})"));
        let has_own_process = cost.client_micros > 0.0;
        let client = has_own_process.then(|| format_micros(cost.client_micros));
        row.push(client.unwrap_or_default());
    }
    row
}

pub(crate) async fn run(kafka: &TestKafka, options: Options) -> Result<(), Error> {
    let sizes = &options.sizes;
    let mut headings = vec!["case".to_owned()];
    for size in sizes {
        let figures = ["records/s", "node µs", "client µs"];
        headings.extend(figures.map(|figure| format!("{size}: {figure}")));
    }
    let mut table = Table::new(headings.iter().map(String::as_str));
    let mut fixture = Fixture::new(kafka)?;
    for cases in [cases::writes(), cases::reads()] {
        if !cases.iter().any(|case| options.selects(case)) {
            continue;
        }
        let (baseline, others) = cases.split_first().expect("each list has a baseline");
        // The broker's JVM compiles its code meanwhile.
        measure(&mut fixture, baseline, sizes, 1).await?;
        let rounds = BASELINE_ROUNDS_FACTOR * options.rounds;
        let baselines = measure(&mut fixture, baseline, sizes, rounds).await?;
        table.row(row(baseline, &baselines, &baselines));
        for case in others.iter().filter(|case| options.selects(case)) {
            let costs = measure(&mut fixture, case, sizes, options.rounds).await?;
            table.row(row(case, &costs, &baselines));
        }
    }
    println!("{table}");
    Ok(())
}
