//! Forwards the log of librdkafka, and limits how often the same warning is logged.
//!
//! While a broker cannot be reached, each client tries to connect several times a second, and logs
//! each failure.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use tokio::time::Instant;

/// Parts of messages that are expected in a takeover: another member has replaced a Kafka consumer,
/// or a delivery log is read from offset 0. Sessions and queues report real problems themselves.
const EXPECTED: [&str; 2] = ["Static consumer fenced", "offset reset (at offset 0 "];

/// The text that identifies librdkafka's log messages about a bootstrap server whose metadata are
/// not known yet.
const BOOTSTRAP_SERVER: &str = "/bootstrap: ";

/// The time between two log lines with the same warning.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// How long a bootstrap server must have problems before the first log line. If no other broker
/// answers either, the node reports this before, with its settings and a hint.
const BOOTSTRAP_DELAY: Duration = Duration::from_secs(10);

/// The maximum number of different warnings that are remembered.
const MAX_WARNINGS: usize = 1_000;

/// The warnings of all clients of this process. If several clients have the same problem, one line
/// is enough.
static WARNINGS: LazyLock<RecentWarnings> = LazyLock::new(RecentWarnings::default);

/// Forwards a log line of librdkafka. `level` is a syslog level. Most errors of librdkafka are lost
/// connections that it opens again itself, so they are logged as warnings. Repetitions are logged
/// at the level `debug`.
pub(crate) fn forward_log(level: i32, facility: &str, message: &str) {
    let is_expected = EXPECTED.iter().any(|it| message.contains(it));
    let is_warning = level <= RDKafkaLogLevel::Warning as i32 && !is_expected;
    if is_warning && let Some(repeated) = WARNINGS.add(message, Instant::now()) {
        tracing::warn!(facility, text = message, repeated, "librdkafka warning");
    } else {
        tracing::debug!(facility, text = message, "librdkafka message");
    }
}

/// Returns a message of librdkafka without the details at its end, which are different each time:
/// `(after 3ms in state CONNECT)`.
pub(super) fn without_details(message: &str) -> &str {
    let details = message.rfind(" (after ");
    details.map_or(message, |start| &message[..start])
}

/// The last warnings, by their texts.
#[derive(Default)]
struct RecentWarnings(Mutex<HashMap<String, RecentWarning>>);

struct RecentWarning {
    /// From when on it is logged again.
    next_line_at: Instant,
    /// How often it came since the last log line.
    repeated: u64,
}

impl RecentWarnings {
    /// Returns `None` if a warning should not be logged now, otherwise how often it was left out
    /// before.
    fn add(&self, message: &str, now: Instant) -> Option<u64> {
        let text = without_details(message);
        let mut warnings = self.0.lock();
        if warnings.len() >= MAX_WARNINGS && !warnings.contains_key(text) {
            warnings.clear();
        }
        let delay = if text.contains(BOOTSTRAP_SERVER) {
            BOOTSTRAP_DELAY
        } else {
            Duration::ZERO
        };
        let warning = warnings.entry(text.to_owned());
        let warning = warning.or_insert_with(|| RecentWarning {
            next_line_at: now + delay,
            repeated: 0,
        });
        if now < warning.next_line_at {
            warning.repeated += 1;
            return None;
        }
        warning.next_line_at = now + REPEAT_INTERVAL;
        Some(std::mem::take(&mut warning.repeated))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a failed connection is logged in these seconds, and how often it was left
    /// out before.
    fn lines(broker: &str, seconds: &[u64]) -> Vec<Option<u64>> {
        let warnings = RecentWarnings::default();
        let start = Instant::now();
        let lines = seconds.iter().map(|second| {
            let message = format!(
                "[thrd:{broker}]: {broker}: Failed to resolve 'kafka:9092': Name or service not \
                 known (after {second}ms in state CONNECT)"
            );
            warnings.add(&message, start + Duration::from_secs(*second))
        });
        lines.collect()
    }

    #[test]
    fn the_same_warning_is_logged_once_a_minute_with_the_number_of_repetitions() {
        let logged = lines("kafka:9092/1", &[0, 1, 2, 59, 60, 61, 300]);
        assert_eq!(logged, [Some(0), None, None, None, Some(3), None, Some(1)]);
        let warnings = RecentWarnings::default();
        let now = Instant::now();
        for text in ["one", "another"] {
            assert_eq!(warnings.add(text, now), Some(0), "one hides no other");
        }
    }

    #[test]
    fn a_bootstrap_server_is_reported_only_if_its_problem_lasts() {
        let logged = lines("kafka:9092/bootstrap", &[0, 3, 9, 10, 11, 70]);
        assert_eq!(logged, [None, None, None, Some(3), None, Some(1)]);
    }
}
