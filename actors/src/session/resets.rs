//! Decides whether the reset of a connection takes back a response to a poll without a cursor.
//!
//! A client that closes its connection with a response unread resets it. The entry node reports that,
//! unless the request came through a proxy: haproxy, for one, also resets healthy connections.
//!
//! The client's retry can overtake this notice, and so can the calls of other clients that share the
//! session. So a response can still be taken back for a moment after the next poll or commit, together
//! with all later ones. After that, a reset is that of an idle connection, by a pool or a NAT.

use std::collections::VecDeque;
use std::time::Duration;

use sluice_kafka::Cursor;
use tokio::time::Instant;

/// For how long after the next poll or commit the notice of a reset takes a response back.
pub const MAX_RESET_DELAY: Duration = Duration::from_secs(3);

/// How many responses in a row are taken back. A proxy that does not name itself may reset every
/// connection, and its client would get the same records for ever.
const MAX_REPEATS: u8 = 2;

/// How many responses a very fast session remembers.
const MAX_RESPONSES: usize = 1_024;

struct SentResponse {
    number: u64,
    /// The positions at which its records begin.
    before: Cursor,
    /// When the next poll or commit came. Only the latest response can be without one.
    followed_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Resets {
    /// The responses that can be taken back, oldest first.
    responses: VecDeque<SentResponse>,
    /// The number of the last response that was reset or taken back.
    last_lost: u64,
    repeats_in_a_row: u8,
}

impl Resets {
    /// Notes a response with records to a poll without a cursor. `cursor` is that of the response.
    pub(super) fn note_response(&mut self, number: u64, cursor: Cursor) {
        // A shared poll may have waited since before the previous response.
        self.note_request();
        if self.responses.len() == MAX_RESPONSES {
            self.responses.pop_front();
        }
        self.responses.push_back(SentResponse {
            number,
            before: cursor.before_response(),
            followed_at: None,
        });
    }

    /// Notes a poll or a commit.
    pub(super) fn note_request(&mut self) {
        if let Some(latest) = self.responses.back_mut() {
            latest.followed_at.get_or_insert_with(Instant::now);
        }
        self.forget_old_responses();
    }

    /// Notes that the latest response comes again for another reason. Once is enough.
    pub(super) fn forget_latest_response(&mut self) {
        self.responses.pop_back();
    }

    /// Lets all responses stand, because the client has since said where it continues.
    pub(super) fn forget_responses(&mut self) {
        self.responses.clear();
    }

    fn forget_old_responses(&mut self) {
        let is_old = |response: &SentResponse| {
            let followed_at = response.followed_at;
            followed_at.is_some_and(|at| at.elapsed() > MAX_RESET_DELAY)
        };
        let old_count = self.responses.partition_point(is_old);
        self.responses.drain(..old_count);
    }

    /// Notes that the connection of a response was reset. If it is taken back, returns the cursors
    /// before it and before each later response.
    pub(super) fn note_reset(&mut self, number: u64) -> Option<Vec<Cursor>> {
        if number > self.last_lost + 1 {
            self.repeats_in_a_row = 0;
        }
        self.last_lost = self.last_lost.max(number);
        self.forget_old_responses();
        let index = self.responses.iter().position(|it| it.number == number)?;
        if self.repeats_in_a_row == MAX_REPEATS {
            return None;
        }
        self.repeats_in_a_row += 1;
        self.last_lost = self.responses.back()?.number;
        Some(self.responses.drain(index..).map(|it| it.before).collect())
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::CreationStamp;
    use tokio::time::advance;

    use super::*;

    fn cursor() -> Cursor {
        Cursor::initial(CreationStamp::random())
    }

    fn after_responses(count: u64) -> Resets {
        let mut resets = Resets::default();
        for number in 1..=count {
            resets.note_response(number, cursor());
        }
        resets
    }

    /// Returns how many responses the reset of this one takes back.
    fn reset(resets: &mut Resets, number: u64) -> usize {
        resets.note_reset(number).map_or(0, |cursors| cursors.len())
    }

    /// Each character is a response and what follows it: `r` a reset, `s` a seek and then a reset,
    /// and `-` nothing. Marks those that are taken back with `R`.
    fn repeats(responses: &str) -> String {
        let mut resets = Resets::default();
        let mark = |(number, event): (u64, char)| {
            resets.note_response(number, cursor());
            if event == 's' {
                resets.forget_responses();
            }
            let is_taken_back = event != '-' && resets.note_reset(number).is_some();
            if is_taken_back { 'R' } else { event }
        };
        (1..).zip(responses.chars()).map(mark).collect()
    }

    #[test]
    fn a_reset_takes_a_response_back_unless_the_client_has_said_where_it_continues() {
        assert_eq!(repeats("r-rr-s-r"), "R-RR-s-R");
    }

    #[test]
    fn a_client_whose_connections_are_always_reset_makes_progress() {
        assert_eq!(repeats("rrrrrsr-r"), "RRrrrsr-R");
    }

    #[test]
    fn a_client_makes_progress_if_the_first_repeat_is_always_reset_late() {
        let mut resets = Resets::default();
        for (first, taken_back) in [(1, 2), (3, 2), (5, 0)] {
            resets.note_response(first, cursor());
            resets.note_response(first + 1, cursor());
            assert_eq!(reset(&mut resets, first), taken_back);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_that_was_overtaken_also_takes_the_later_responses_back() {
        let mut resets = after_responses(4);
        advance(MAX_RESET_DELAY).await;
        assert_eq!(reset(&mut resets, 2), 3);
        assert_eq!(reset(&mut resets, 3), 0, "that would skip the second one");
        assert_eq!(reset(&mut resets, 1), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reset_long_after_the_next_request_takes_nothing_back() {
        let mut resets = after_responses(2);
        advance(2 * MAX_RESET_DELAY).await;
        assert_eq!(reset(&mut resets, 1), 0);
        assert_eq!(reset(&mut resets, 2), 1, "nothing has followed it");

        let mut resets = after_responses(1);
        for _ in 0..2 {
            resets.note_request();
            advance(MAX_RESET_DELAY).await;
        }
        assert_eq!(reset(&mut resets, 1), 0);
    }
}
