//! The session limits the size of its answers, so that its client receives each within seconds.
//!
//! Over a slow connection, a large answer would take minutes. Other clients that share the session
//! would wait for its end, and its bytes would be missing from the node's answer budget. A client
//! with a timeout for the whole request would abort the same answer again and again.

use std::time::Duration;

use tokio::time::Instant;

use super::delivery::AnswerOutcome;

/// If the delivery of an answer takes longer than this, the next answer is smaller.
const TARGET_TIME: Duration = Duration::from_secs(2);
/// Lowest limit, in bytes. Any connection takes this much at once.
const MIN_BYTES: u64 = 64 * 1024;

/// Limits the answers of a session to what its client receives in [`TARGET_TIME`].
#[derive(Debug)]
pub(super) struct AnswerSizeLimit {
    max_bytes: u64,
    sent: Option<SentAnswer>,
}

/// The latest answer, while it is in flight.
#[derive(Debug)]
struct SentAnswer {
    number: u64,
    bytes: u64,
    sent_at: Instant,
}

impl Default for AnswerSizeLimit {
    fn default() -> Self {
        Self {
            max_bytes: u64::MAX,
            sent: None,
        }
    }
}

impl AnswerSizeLimit {
    /// Returns the maximum bytes of keys, values and headers in the next answer. Its first record
    /// may exceed it.
    pub(super) fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// Starts to measure the delivery of an answer. `bytes` counts its keys, values and headers.
    pub(super) fn record_sent(&mut self, number: u64, bytes: u64) {
        let sent_at = Instant::now();
        self.sent = Some(SentAnswer {
            number,
            bytes,
            sent_at,
        });
    }

    /// Adapts the limit to the time that the delivery took. A lost answer lowers it: the answer may
    /// have been too large for its client.
    pub(super) fn adapt(&mut self, number: u64, outcome: AnswerOutcome) {
        let Some(sent) = self.sent.take_if(|sent| sent.number == number) else {
            return;
        };
        let elapsed = outcome.completed_at.saturating_duration_since(sent.sent_at);
        let next_max = if !outcome.is_delivered {
            sent.bytes / 4
        } else if elapsed > TARGET_TIME {
            let next_max = u128::from(sent.bytes) * TARGET_TIME.as_millis() / elapsed.as_millis();
            u64::try_from(next_max).unwrap_or(u64::MAX)
        } else if sent.bytes >= self.max_bytes / 2 {
            self.max_bytes.saturating_mul(2)
        } else {
            return;
        };
        self.max_bytes = next_max.max(MIN_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// The outcome of an answer that was delivered or lost just now.
    fn outcome(is_delivered: bool) -> AnswerOutcome {
        AnswerOutcome {
            is_delivered,
            completed_at: Instant::now(),
        }
    }

    /// Simulates a client that receives `rate` bytes per second. Each answer has the largest size
    /// that the limit allows, up to 16 MiB.
    async fn take_answers(limit: &mut AnswerSizeLimit, answers: u64, rate: u64) {
        for number in 1..=answers {
            let bytes = limit.max_bytes().min(16 * MIB);
            limit.record_sent(number, bytes);
            sleep(Duration::from_millis(bytes * 1000 / rate)).await;
            limit.adapt(number, outcome(true));
        }
    }

    // INV-171
    #[tokio::test(start_paused = true)]
    async fn a_client_gets_as_much_as_it_takes_in_two_seconds() {
        let mut limit = AnswerSizeLimit::default();
        take_answers(&mut limit, 9, 100 * MIB).await;
        assert_eq!(limit.max_bytes(), u64::MAX);
        for answers in 1..6 {
            take_answers(&mut limit, answers, MIB / 2).await;
            assert!(
                (MIB / 2..=2 * MIB).contains(&limit.max_bytes()),
                "{limit:?}"
            );
        }
        take_answers(&mut limit, 3, 1_000).await;
        assert_eq!(limit.max_bytes(), MIN_BYTES);
        take_answers(&mut limit, 9, 100 * MIB).await;
        assert!(limit.max_bytes() >= 16 * MIB, "{limit:?}");
    }

    // The session may notice the delivery only at the client's next request.
    #[tokio::test(start_paused = true)]
    async fn the_time_after_the_delivery_does_not_count() {
        let mut limit = AnswerSizeLimit::default();
        limit.record_sent(1, MIB);
        let delivered = outcome(true);
        sleep(10 * TARGET_TIME).await;
        limit.adapt(1, delivered);
        assert_eq!(limit.max_bytes(), u64::MAX);
    }

    // INV-171
    #[tokio::test(start_paused = true)]
    async fn an_answer_that_was_lost_is_followed_by_smaller_ones() {
        let mut limit = AnswerSizeLimit::default();
        for (number, next) in [
            (1, 4 * MIB),
            (2, MIB),
            (3, MIB / 4),
            (4, MIN_BYTES),
            (5, MIN_BYTES),
        ] {
            limit.record_sent(number, limit.max_bytes().min(16 * MIB));
            limit.adapt(number - 1, outcome(false));
            limit.adapt(number, outcome(false));
            assert_eq!(limit.max_bytes(), next);
        }
    }
}
