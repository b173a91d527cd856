//! Limits repeated warnings in the node's log. If a thousand clients are refused for the same
//! reason, the log needs only the first ones.

use std::collections::HashMap;
use std::fmt::{Debug, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::dropped_lines;

/// The maximum number of warnings of one kind in a second.
const MAX_PER_KIND: u64 = 10;

/// The limiter of repeated warnings in the log of this process.
pub(super) static REPEAT_LIMITER: LazyLock<RepeatLimiter> = LazyLock::new(RepeatLimiter::default);

/// The counts of the warnings and errors of each kind since the last call of
/// [`take_suppressed`](Self::take_suppressed). Less severe lines are never left out: each is about
/// one session or request, or was enabled on purpose.
#[derive(Default)]
pub(super) struct RepeatLimiter(Mutex<HashMap<(Identifier, String), WarningCount>>);

struct WarningCount {
    message: String,
    lines: u64,
}

/// The kind of a warning: its place in the code, which also determines its message, and its error
/// code.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct WarningKind {
    pub(super) message: String,
    pub(super) code: String,
}

impl RepeatLimiter {
    fn allows(&self, event: &Event<'_>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::WARN || metadata.target() == dropped_lines::TARGET {
            return true;
        }
        let mut kind = WarningKind::default();
        event.record(&mut kind);
        let mut counts = self.0.lock();
        let count = counts.entry((metadata.callsite(), kind.code));
        let count = count.or_insert_with(|| WarningCount {
            message: kind.message,
            lines: 0,
        });
        count.lines += 1;
        count.lines <= MAX_PER_KIND
    }

    /// Resets the counters of repeated warnings. Returns how many lines of each kind were left out.
    pub(super) fn take_suppressed(&self) -> Vec<(WarningKind, u64)> {
        let counts = std::mem::take(&mut *self.0.lock());
        let left_out = counts
            .into_iter()
            .filter(|(_, count)| count.lines > MAX_PER_KIND);
        let suppressed = left_out.map(|((_, code), WarningCount { message, lines })| {
            (WarningKind { message, code }, lines - MAX_PER_KIND)
        });
        suppressed.collect()
    }
}

impl Visit for WarningKind {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = match field.name() {
            "message" => &mut self.message,
            "code" => &mut self.code,
            _ => return,
        };
        text.clear();
        // Writing to a string cannot fail.
        let _ = write!(text, "{value:?}");
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }
}

impl<S: Subscriber> Layer<S> for &'static RepeatLimiter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        self.allows(event)
    }
}

/// How long the same is not logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(600);

/// The maximum number of different lines that are remembered.
const MAX_LINES: usize = 10_000;

/// The lines that were logged in the last ten minutes.
#[derive(Debug, Default)]
pub struct RecentLines(Mutex<HashMap<u64, Instant>>);

impl RecentLines {
    /// Returns whether a line should be logged, because it was not logged recently. While there are
    /// too many different lines, nothing new is logged.
    pub fn add(&self, line: &impl Hash) -> bool {
        let mut hasher = DefaultHasher::new();
        line.hash(&mut hasher);
        let hash = hasher.finish();
        let now = Instant::now();
        let mut logged = self.0.lock();
        let is_recent = |at: &Instant| now.duration_since(*at) < REPEAT_INTERVAL;
        if logged.get(&hash).is_some_and(is_recent) {
            return false;
        }
        if logged.len() >= MAX_LINES {
            logged.retain(|_, at| is_recent(at));
        }
        let has_capacity = logged.len() < MAX_LINES;
        if has_capacity {
            logged.insert(hash, now);
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tracing::subscriber::with_default;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    struct CountingLayer(Arc<AtomicUsize>);

    impl<S: Subscriber> Layer<S> for CountingLayer {
        fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn repeated_warnings_are_limited_and_counted() {
        static COUNTED: LazyLock<RepeatLimiter> = LazyLock::new(RepeatLimiter::default);
        let written = Arc::new(AtomicUsize::new(0));
        let log = tracing_subscriber::registry().with(CountingLayer(written.clone()));
        let refuse = |code: &str, times: u64| {
            for request in 0..times {
                tracing::warn!(request, code, "refused");
            }
            written.swap(0, Ordering::Relaxed)
        };
        with_default(log.with(&*COUNTED), || {
            assert_eq!(refuse("full", 1_000), 10);
            assert_eq!(refuse("away", 3), 3, "one kind hides no other");
            let kind = WarningKind {
                message: "refused".to_owned(),
                code: "full".to_owned(),
            };
            assert_eq!(COUNTED.take_suppressed(), [(kind, 990)]);
            assert_eq!(refuse("full", 1), 1);
            for _ in 0..100 {
                tracing::info!("one of many");
            }
            assert_eq!(written.load(Ordering::Relaxed), 100);
        });
    }

    #[tokio::test(start_paused = true)]
    async fn the_same_line_is_logged_once_in_ten_minutes() {
        let lines = RecentLines::default();
        assert!(lines.add(&"a"));
        assert!(lines.add(&"b"));
        tokio::time::advance(REPEAT_INTERVAL - Duration::from_secs(1)).await;
        assert!(!lines.add(&"a"));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(lines.add(&"a"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_remembered_lines_is_limited() {
        let lines = RecentLines::default();
        assert!((0..MAX_LINES).all(|line| lines.add(&line)));
        assert!(!lines.add(&"one more"));
        tokio::time::advance(REPEAT_INTERVAL).await;
        assert!(lines.add(&"one more"));
    }
}
