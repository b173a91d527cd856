//! Defines the deadline of a request.

use std::time::Duration;

use tokio::time::Instant;

/// The time at which the client stops waiting for the response to its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(Instant);

impl Deadline {
    /// Returns the deadline of a request whose client waits for `wait` from now.
    pub fn after(wait: Duration) -> Self {
        Self(Instant::now() + wait)
    }

    /// Returns the deadline of a request whose client waits until `end`.
    pub fn at(end: Instant) -> Self {
        Self(end)
    }

    /// Returns the instant at which the client stops waiting.
    pub fn instant(self) -> Instant {
        self.0
    }

    /// Returns how long the client still waits, or zero if the deadline has passed.
    pub fn remaining(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }
}
