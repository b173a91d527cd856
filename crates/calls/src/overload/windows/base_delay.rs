//! Estimates how long the writes of a flow would take if they did not wait for each other.

use std::time::Duration;

use tokio::time::Instant;

use super::STANDING_AFTER;

/// The part of a write's time that refusals cannot shorten, such as the latency of the most distant
/// broker (RFC 6817).
#[derive(Default)]
pub(super) struct BaseDelay {
    time: Duration,
    last_response_at: Option<Instant>,
    faster_run: Option<FasterRun>,
}

/// A time in which every write has taken less than the base delay.
struct FasterRun {
    since: Instant,
    longest_write_time: Duration,
}

impl BaseDelay {
    pub(super) fn time(&self) -> Duration {
        self.time
    }

    /// Returns the longest time of a write without a queue. It may have to wait for the produce request
    /// in flight before its own round trip begins.
    pub(super) fn longest_write_time(&self) -> Duration {
        2 * self.time
    }

    pub(super) fn set(&mut self, time: Duration) {
        self.time = time;
        self.faster_run = None;
    }

    /// A queue yields responses all the time. A pause before this one is therefore no wait for other
    /// requests: the broker has become slower.
    pub(super) fn raise_to_pause(&mut self, write_time: Duration, now: Instant) {
        if let Some(previous) = self.last_response_at {
            let pause = write_time.min(now - previous);
            self.time = self.time.max(pause);
        }
    }

    pub(super) fn note_write(&mut self, write_time: Duration, now: Instant) {
        self.last_response_at = Some(now);
        if write_time >= self.time {
            self.faster_run = None;
            return;
        }
        // One fast write says nothing about the other brokers.
        let run = self.faster_run.get_or_insert(FasterRun {
            since: now,
            longest_write_time: write_time,
        });
        run.longest_write_time = run.longest_write_time.max(write_time);
        if now - run.since >= self.time + STANDING_AFTER {
            self.time = run.longest_write_time;
            self.faster_run = None;
        }
    }
}
