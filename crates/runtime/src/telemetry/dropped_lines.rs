//! Reports lines that are missing in the log, in the log itself and as a metric.

use std::sync::LazyLock;

use prometheus::{IntCounterVec, Opts, Registry};

use super::output::{LogOutput, OutputObserver};
use super::repeat_limiter::REPEAT_LIMITER;

/// The target of the log lines that this module writes. They are never left out.
pub(super) const TARGET: &str = module_path!();

const UNWRITTEN: &str = "unwritten";
const REPEATED: &str = "repeated";

static DROPPED_LINES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let options = Opts::new(
        "sluice_log_lines_dropped_total",
        "Lines that are missing in the log, because they were not read in time or repeated others",
    );
    let counters = IntCounterVec::new(options, &["reason"]).expect("name and label are valid");
    // The counters start at 0, because Prometheus does not see an increase from nothing to 1.
    for cause in [UNWRITTEN, REPEATED] {
        counters.with_label_values(&[cause]);
    }
    counters
});

/// Registers the metric for missing lines.
///
/// # Errors
/// If a metric with this name is already registered.
pub fn register(registry: &Registry) -> prometheus::Result<()> {
    registry.register(Box::new(DROPPED_LINES.clone()))
}

/// An observer that reports missing lines of the log of this process.
pub(super) struct LogObserver;

impl OutputObserver for LogObserver {
    fn count_dropped(&self) {
        DROPPED_LINES.with_label_values(&[UNWRITTEN]).inc();
    }

    /// Returns no line if the filter of the log excludes warnings.
    fn gap_notice(&self, output: &LogOutput, lines: u64, cause: &str) -> Vec<u8> {
        output.capture_lines(|| tracing::warn!(lines, cause, "lines are missing here"))
    }

    fn tick(&self) {
        for (kind, lines) in REPEAT_LIMITER.take_suppressed() {
            DROPPED_LINES.with_label_values(&[REPEATED]).inc_by(lines);
            let repeated = kind.message;
            let code = kind.code;
            tracing::warn!(lines, repeated, code, "more such lines were left out");
        }
    }
}
