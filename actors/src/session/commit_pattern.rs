//! Notices that a client without cursors has lost a response.
//!
//! Such a client does not say what it has received, and its connection can take a response that it
//! never reads. But if it has committed after each response, and then polls without a commit, it has
//! probably lost the latest one. That response is delivered once more.
//!
//! ```text
//!   response ─► commit ─► response ─► poll ─► the same records
//!   response ─► poll ─► the next records, and never a repeat
//! ```
//!
//! A connection that is reset is no such sign. A client that closes its connection with the response
//! unread resets it, but so does haproxy, within a millisecond of a response that it has passed on.

/// How many responses in a row a client must commit after a repeat, a move or a change of topics, before
/// a missing commit means a loss again. With one, a client that commits every other response would get
/// repeats without end, or at each restart of a node.
const COMMITS_TO_RESUME: u8 = 2;

/// Whether the client of a session commits after each response with records.
pub(super) struct CommitPattern {
    /// How many more responses the client must commit before a missing commit means a loss. `None`
    /// once it has continued without a commit.
    missing_commits: Option<u8>,
    /// Whether the latest response went to a poll without a cursor, and nothing has followed it.
    awaits_commit: bool,
}

impl CommitPattern {
    /// A session that has run before does not know what its client did then.
    pub(super) fn new(is_takeover: bool) -> Self {
        Self {
            missing_commits: Some(if is_takeover { COMMITS_TO_RESUME } else { 1 }),
            awaits_commit: false,
        }
    }

    /// Notes a response with records to a poll without a cursor.
    pub(super) fn note_response(&mut self) {
        self.awaits_commit = true;
    }

    /// Notes a commit request, whatever its offsets and its result are.
    pub(super) fn note_commit(&mut self) {
        if std::mem::take(&mut self.awaits_commit) {
            self.missing_commits = self.missing_commits.map(|count| count.saturating_sub(1));
        }
    }

    /// Expects no commit of the latest response, because something else decides where reading
    /// continues: a cursor, a seek, a subscribe, or the known loss of the response.
    pub(super) fn forget_response(&mut self) {
        self.awaits_commit = false;
    }

    /// Notes a change of what the session reads. The REST Proxy's API commits before that, which
    /// proves nothing about its client.
    pub(super) fn note_subscription_change(&mut self) {
        self.missing_commits = self.missing_commits.and(Some(COMMITS_TO_RESUME));
    }

    /// Notes a poll without a cursor, and returns whether the latest response must be repeated.
    pub(super) fn note_poll(&mut self) -> bool {
        if !std::mem::take(&mut self.awaits_commit) {
            return false;
        }
        let is_lost = self.missing_commits == Some(0);
        // The count begins again, so a client that has only changed its rhythm gets a single repeat.
        self.missing_commits = is_lost.then_some(COMMITS_TO_RESUME);
        is_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a response and what follows it before the next poll: `c` a commit, `-`
    /// nothing, `s` a seek, `m` a move, and `t` a commit and a change of topics. Marks repeated ones
    /// with `R`.
    fn repeats(responses: &str) -> String {
        let mut pattern = CommitPattern::new(false);
        let mark = |event| {
            pattern.note_response();
            match event {
                'c' => pattern.note_commit(),
                's' => pattern.forget_response(),
                'm' => pattern = CommitPattern::new(true),
                't' => {
                    pattern.note_commit();
                    pattern.note_subscription_change();
                }
                _ => {}
            }
            if pattern.note_poll() { 'R' } else { event }
        };
        responses.chars().map(mark).collect()
    }

    #[test]
    fn a_missing_commit_repeats_a_response_if_all_earlier_ones_were_committed() {
        assert_eq!(repeats("c-cc-ccc-"), "cRccRcccR");
        assert_eq!(repeats("cmcc-"), "cmccR");
        assert_eq!(repeats("ccs-c"), "ccsRc");
    }

    #[test]
    fn a_client_that_commits_at_intervals_gets_no_repeat() {
        for responses in ["-c-c-c-c", "--c--c--c", "-ccc-ccc-", "ct-ccc-", "-cmc-c-"] {
            assert_eq!(repeats(responses), responses);
        }
    }

    #[test]
    fn a_client_that_stops_committing_each_response_gets_one_repeat() {
        assert_eq!(repeats("c-c-c-c-"), "cRc-c-c-");
        assert_eq!(repeats("cc--ccc-"), "ccR-ccc-");
        assert_eq!(repeats("cc-c-ccc-"), "ccRc-ccc-");
    }
}
