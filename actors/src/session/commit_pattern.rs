//! Notices that a client without cursors has lost a response.
//!
//! Such a client does not say what it has received, and its connection can take a response that it
//! never reads. But if it has committed after each response, and then polls without a commit, it has
//! probably lost the latest one. That response is delivered once more.
//!
//! ```text
//!   response ─► commit ─► response ─► commit ─► response ─► poll ─► the same records
//!   response ─► poll ─► the next records, and never a repeat
//! ```

/// How many responses in a row a client must commit before a missing commit means a loss. With one, a
/// client that commits every other response would get repeats.
const REQUIRED_COMMITS: u8 = 2;

/// Whether the client of a session commits after each response with records.
pub(super) struct CommitPattern {
    /// How many more responses the client must commit before a missing commit means a loss. `None`
    /// once it has continued without a commit before that: a client that commits on a timer would
    /// otherwise get a repeat whenever its traffic grows.
    missing_commits: Option<u8>,
    /// Whether the latest response went to a poll without a cursor, and nothing has followed it.
    awaits_commit: bool,
}

impl Default for CommitPattern {
    fn default() -> Self {
        Self {
            missing_commits: Some(REQUIRED_COMMITS),
            awaits_commit: false,
        }
    }
}

impl CommitPattern {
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
        self.missing_commits = self.missing_commits.and(Some(REQUIRED_COMMITS));
    }

    /// Notes a poll without a cursor, and returns whether the latest response must be repeated.
    pub(super) fn note_poll(&mut self) -> bool {
        if !std::mem::take(&mut self.awaits_commit) {
            return false;
        }
        let is_lost = self.missing_commits == Some(0);
        // The count begins again, so a client that has only changed its rhythm gets a single repeat.
        self.missing_commits = is_lost.then_some(REQUIRED_COMMITS);
        is_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a response and what follows it before the next poll: `c` a commit, `-`
    /// nothing, `s` a seek, and `t` a commit and a change of topics. Marks repeated ones with `R`.
    fn repeats(responses: &str) -> String {
        let mut pattern = CommitPattern::default();
        let mark = |event| {
            pattern.note_response();
            match event {
                'c' => pattern.note_commit(),
                's' => pattern.forget_response(),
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
        assert_eq!(repeats("cc-cc-ccc-"), "ccRccRcccR");
        assert_eq!(repeats("ccs-c"), "ccsRc");
    }

    #[test]
    fn a_client_that_commits_at_intervals_gets_no_repeat() {
        for responses in ["-c-c-c-c", "--c--c--c", "-ccc-ccc-", "ct-ccc-", "c-c-c-c-"] {
            assert_eq!(repeats(responses), responses);
        }
    }

    #[test]
    fn a_client_that_stops_committing_each_response_gets_one_repeat() {
        assert_eq!(repeats("cc--ccc-"), "ccR-ccc-");
        assert_eq!(repeats("cc-c-ccc-"), "ccRc-ccc-");
    }
}
