//! Decides whether the reset of a connection takes back a response to a poll without a cursor.
//!
//! A client that closes its connection with a response unread resets it. The entry node reports that,
//! unless the request came through a proxy: haproxy, for one, also resets healthy connections.

use sluice_kafka::Cursor;

/// How many responses in a row are taken back. A proxy that does not name itself may reset every
/// connection, and its client would get the same records for ever.
const MAX_REPEATS: u8 = 2;

#[derive(Default)]
pub(super) struct Resets {
    /// The number of the latest response and the cursor before it, while it can be taken back.
    latest: Option<(u64, Cursor)>,
    /// The number of the last response that was reset.
    last_reset: u64,
    resets_in_a_row: u8,
}

impl Resets {
    /// Notes a response with records to a poll without a cursor. `cursor` is that of the response.
    pub(super) fn note_response(&mut self, number: u64, cursor: Cursor) {
        self.latest = Some((number, cursor.before_response()));
    }

    /// Lets the latest response stand, because the client has since said where it is.
    pub(super) fn forget_response(&mut self) {
        self.latest = None;
    }

    /// Notes that the connection of a response was reset. Returns the cursor after which reading must
    /// continue, if the response is taken back.
    pub(super) fn note_reset(&mut self, number: u64) -> Option<Cursor> {
        if number != self.last_reset + 1 {
            self.resets_in_a_row = 0;
        }
        self.last_reset = number;
        self.resets_in_a_row = self.resets_in_a_row.saturating_add(1);
        let (_, before) = self.latest.take_if(|(latest, _)| *latest == number)?;
        (self.resets_in_a_row <= MAX_REPEATS).then_some(before)
    }
}

#[cfg(test)]
mod tests {
    use sluice_types::CreationStamp;

    use super::*;

    fn cursor() -> Cursor {
        Cursor::initial(CreationStamp::random())
    }

    /// Each character is a response and what follows it: `r` a reset, `c` a commit and then a reset,
    /// and `-` nothing. Marks those that are taken back with `R`.
    fn repeats(responses: &str) -> String {
        let mut resets = Resets::default();
        let mark = |(number, event): (u64, char)| {
            resets.note_response(number, cursor());
            if event == 'c' {
                resets.forget_response();
            }
            let is_taken_back = event != '-' && resets.note_reset(number).is_some();
            if is_taken_back { 'R' } else { event }
        };
        (1..).zip(responses.chars()).map(mark).collect()
    }

    #[test]
    fn a_reset_takes_a_response_back_unless_it_is_committed() {
        assert_eq!(repeats("r-rr-c-r"), "R-RR-c-R");
    }

    #[test]
    fn a_client_whose_connections_are_always_reset_makes_progress() {
        assert_eq!(repeats("rrrrrcr-r"), "RRrrrcr-R");
    }

    #[test]
    fn the_reset_of_an_earlier_response_takes_nothing_back() {
        let mut resets = Resets::default();
        resets.note_response(1, cursor());
        resets.note_response(2, cursor());
        assert_eq!(resets.note_reset(1), None);
    }
}
