//! Defines the figures for requests, records and node memory that several workloads or sides
//! report.

use sluice_tests::TestNode;

use crate::common::{Figure, ProduceResult, ReadRun, RecordDelays, percentile};

/// Returns the figures of small requests, such as writes of one record.
pub(crate) fn of_requests(result: ProduceResult) -> Vec<Figure> {
    vec![
        Figure::rate("requests/s", result.records_per_second),
        Figure::cost("p50 ms", result.p50_ms),
        Figure::cost("CPU µs per request", result.cpu_seconds_per_million),
    ]
}

/// Returns the figures of records that have reached waiting clients.
pub(crate) fn of_delays(mut delays: RecordDelays) -> Vec<Figure> {
    delays.delivered_ms.sort_by(f64::total_cmp);
    delays.acknowledged_ms.sort_by(f64::total_cmp);
    let acknowledged = percentile(&delays.acknowledged_ms, 0.99);
    vec![
        Figure::cost("p50 ms", percentile(&delays.delivered_ms, 0.5)),
        Figure::cost("p99 ms", percentile(&delays.delivered_ms, 0.99)),
        Figure::cost("p99 ms of the write alone", acknowledged),
    ]
}

/// Returns the figures of a topic that was read several times.
pub(crate) fn of_reads(runs: &[ReadRun]) -> Vec<Figure> {
    let total = |part: fn(&ReadRun) -> f64| runs.iter().map(part).sum::<f64>();
    let records = total(ReadRun::records);
    let seconds = total(|run| run.result.seconds);
    let cpu_seconds = total(|run| run.result.cpu_seconds);
    let mut figures = vec![
        Figure::rate("records/s", records / seconds),
        Figure::cost("CPU µs per record", 1e6 * cpu_seconds / records),
    ];
    // A native consumer sends no polls.
    let polls = total(|run| run.polls as f64);
    if polls > 0.0 {
        figures.push(Figure::cost("mean ms per poll", 1e3 * seconds / polls));
    }
    figures
}

/// Returns the sum of the highest resident memory that each of these nodes has had since its start.
pub(crate) fn of_memory(nodes: &[TestNode]) -> Figure {
    let bytes: u64 = nodes.iter().map(TestNode::peak_rss_bytes).sum();
    Figure::cost("peak MiB", bytes as f64 / 1024.0 / 1024.0)
}
