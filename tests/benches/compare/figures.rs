//! The figures that a node and librdkafka both have.

use sluice_tests::bench::{Figure, ProduceResult, ReadRun, percentile};

/// Returns the figures of writers with one record in each request.
pub(crate) fn of_writes(result: ProduceResult) -> Vec<Figure> {
    vec![
        Figure::rate("requests/s", result.records_per_second),
        Figure::cost("p50 ms", result.p50_ms),
        Figure::cost("CPU µs per request", result.cpu_seconds_per_million),
    ]
}

/// Returns the figures of records that have reached waiting clients.
pub(crate) fn of_delays(mut delays_ms: Vec<f64>) -> Vec<Figure> {
    delays_ms.sort_by(f64::total_cmp);
    vec![
        Figure::cost("p50 ms", percentile(&delays_ms, 0.5)),
        Figure::cost("p99 ms", percentile(&delays_ms, 0.99)),
    ]
}

/// Returns the figures of a topic that was read several times.
pub(crate) fn of_reads(runs: &[ReadRun]) -> Vec<Figure> {
    let total = |part: fn(&ReadRun) -> f64| runs.iter().map(part).sum::<f64>();
    let records = total(ReadRun::records);
    let seconds = total(|run| run.result.seconds);
    let cpu_seconds = total(|run| run.result.cpu_seconds);
    vec![
        Figure::rate("records/s", records / seconds),
        Figure::cost("CPU µs per record", 1e6 * cpu_seconds / records),
    ]
}
