//! Notices that a client no longer receives its response.
//!
//! ```text
//! this node ──▶ receive buffer of the client's system ──▶ the client's program
//!        sees how much arrives here               does not see how much is read here
//! ```
//! When the receive buffer is full, the client's system accepts more only after the program has
//! read a large part of it, often all of it. So a program that reads steadily can look as if it had
//! stopped. It gets as much time as it needs at [`MIN_READ_BYTES_PER_MS`].

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::connection::client_progress::ClientProgress;

/// How long a client can receive nothing before its connection is closed.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The time between two checks of a client that its connection waits for. Clients that take their
/// responses faster are never checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The speed at which a program is expected to read what its system has received. Because of
/// [`STALL_TIMEOUT`], 8 bytes are enough if the receive buffer has 128 KiB.
const MIN_READ_BYTES_PER_MS: u64 = 10;

/// The longest time for reading what the client's system has received. It is enough for 128 KiB,
/// the receive buffer with which Linux begins. It grows only for fast clients.
const MAX_READ_TIME: Duration = Duration::from_secs(13);

/// The error for a client that has received nothing for too long.
#[derive(Debug, thiserror::Error)]
#[error("the client no longer receives its response")]
pub(crate) struct ClientStalled;

/// A timer for how long the client of a connection has received nothing.
#[derive(Debug)]
pub(crate) struct StallTimer {
    /// Whether the connection has taken nothing since it was last asked.
    is_waiting: bool,
    /// The timer that wakes the connection. It is kept after the wait, because a new one would cost
    /// more.
    next_check: Option<Pin<Box<Sleep>>>,
    /// When the client was last seen to receive something.
    received_at: Instant,
    /// [`ClientProgress::received_bytes`] at the last check.
    received_bytes: u64,
    /// When the program has read everything, if it reads at [`MIN_READ_BYTES_PER_MS`].
    read_at: Instant,
}

impl StallTimer {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self {
            is_waiting: false,
            next_check: None,
            received_at: now,
            received_bytes: 0,
            read_at: now,
        }
    }

    /// Notes that the connection has taken data.
    pub(crate) fn stop(&mut self) {
        self.is_waiting = false;
    }

    /// Returns `Ready` if the client has received nothing for too long. If not, the task is woken
    /// for the next check. Must be called when the connection takes no data.
    pub(crate) fn poll_stalled(
        &mut self,
        cx: &mut Context<'_>,
        progress: impl Fn() -> Option<ClientProgress>,
    ) -> Poll<()> {
        if !mem::replace(&mut self.is_waiting, true) {
            self.received_at = Instant::now();
        }
        let next_check = self.next_check.take();
        let mut next_check = next_check.unwrap_or_else(|| Box::pin(sleep(CHECK_INTERVAL)));
        while next_check.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            if self.is_stalled(now, progress()) {
                return Poll::Ready(());
            }
            next_check.as_mut().reset(now + CHECK_INTERVAL);
        }
        self.next_check = Some(next_check);
        Poll::Pending
    }

    fn is_stalled(&mut self, now: Instant, progress: Option<ClientProgress>) -> bool {
        let mut still_since = self.received_at;
        if let Some(progress) = progress {
            let received = progress.received_bytes.saturating_sub(self.received_bytes);
            if received > 0 {
                self.received_bytes = progress.received_bytes;
                self.received_at = now;
                let read_time = Duration::from_millis(received / MIN_READ_BYTES_PER_MS);
                let read_at = self.read_at.max(now) + read_time.min(MAX_READ_TIME);
                self.read_at = read_at.min(now + MAX_READ_TIME);
                return false;
            }
            // If data is in flight, the buffer has capacity, and the client's system does not respond.
            if !progress.has_data_in_flight {
                still_since = still_since.max(self.read_at);
            }
        }
        now >= still_since + STALL_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;

    /// Simulates a client whose connection takes nothing for a minute. `progress` gets the time in
    /// seconds. Returns the second in which the client counts as stalled.
    async fn stalled_at(progress: impl Fn(u64) -> Option<ClientProgress>) -> Option<u64> {
        let since = Instant::now();
        let mut timer = StallTimer::new();
        let stalled = poll_fn(|cx| timer.poll_stalled(cx, || progress(since.elapsed().as_secs())));
        let stalled = timeout(Duration::from_secs(60), stalled).await;
        stalled.ok().map(|()| since.elapsed().as_secs())
    }

    fn received(received_bytes: u64) -> Option<ClientProgress> {
        Some(ClientProgress {
            received_bytes,
            has_data_in_flight: false,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_receives_a_little_every_few_seconds_has_not_stalled() {
        assert_eq!(stalled_at(|second| received(1 + second)).await, None);
        assert_eq!(stalled_at(|second| received(1 + second / 4)).await, None);
    }

    /// Its system accepts more only when the whole buffer has been read.
    #[tokio::test(start_paused = true)]
    async fn a_program_that_reads_8_kb_per_second_has_not_stalled() {
        for buffer_bytes in [4_000, 64_000, 128_000] {
            let steps = |second: u64| 1 + second * 8_000 / buffer_bytes;
            let stalled = stalled_at(|second| received(steps(second) * buffer_bytes));
            assert_eq!(stalled.await, None, "{buffer_bytes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_receives_nothing_has_stalled() {
        let unknown = stalled_at(|_| None).await.unwrap();
        assert!((5..=6).contains(&unknown), "{unknown}");
        let small_buffer = stalled_at(|_| received(4_000)).await.unwrap();
        assert!((5..=7).contains(&small_buffer), "{small_buffer}");
        let full_buffer = stalled_at(|_| received(1_000_000)).await.unwrap();
        assert!((15..=20).contains(&full_buffer), "{full_buffer}");
        let unreachable = stalled_at(|_| {
            Some(ClientProgress {
                received_bytes: 1_000_000,
                has_data_in_flight: true,
            })
        });
        let unreachable = unreachable.await.unwrap();
        assert!((5..=7).contains(&unreachable), "{unreachable}");
    }
}
