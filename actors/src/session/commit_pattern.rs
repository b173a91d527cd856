//! Notices that a client without cursors has lost a response.
//!
//! Such a client does not say what it has received, and its connection can take a response that it
//! never reads. But if it has committed after each response, and then polls without a commit, it has
//! probably lost the latest one. That response is delivered once more.
//!
//! ```text
//!   response ─► commit ─► response ─► poll ─► the same records ─► commit   the pattern holds
//!                                                              └► poll     the pattern has ended
//! ```
//!
//! A connection that is reset is no such sign. A client that closes its connection with the response
//! unread resets it, but so does haproxy, within a millisecond of a response that it has passed on.

/// Whether the client of a session commits after each response with records.
pub(super) struct CommitPattern {
    /// How many more responses the client must commit before a missing commit means a loss. `None`
    /// once it has continued without a commit.
    missing_proof: Option<u8>,
    /// Whether the latest response went to a poll without a cursor, and nothing has followed it.
    awaits_commit: bool,
    /// Whether a response was repeated since the last commit.
    has_repeated: bool,
}

impl CommitPattern {
    pub(super) fn of_new_client() -> Self {
        Self {
            missing_proof: Some(1),
            awaits_commit: false,
            has_repeated: false,
        }
    }

    /// The client may commit at intervals, one of which ends with this owner's first response.
    pub(super) fn after_earlier_owner() -> Self {
        Self {
            missing_proof: Some(2),
            ..Self::of_new_client()
        }
    }

    /// Notes a response with records to a poll without a cursor.
    pub(super) fn note_response(&mut self) {
        self.awaits_commit = true;
    }

    /// Notes a commit request, whatever its offsets and its result are.
    pub(super) fn note_commit(&mut self) {
        if std::mem::take(&mut self.awaits_commit) {
            self.missing_proof = self.missing_proof.map(|count| count.saturating_sub(1));
        }
        self.has_repeated = false;
    }

    /// Expects no commit of the latest response, because something else decides where reading
    /// continues: a cursor, a seek, a subscribe, or the known loss of the response.
    pub(super) fn forget_response(&mut self) {
        self.awaits_commit = false;
    }

    /// Notes a change of what the session reads. The REST Proxy's API commits before that, which
    /// proves nothing about its client.
    pub(super) fn note_subscription_change(&mut self) {
        self.missing_proof = self.missing_proof.map(|count| count.max(1));
    }

    /// Notes a poll without a cursor, and returns whether the latest response must be repeated.
    pub(super) fn note_poll(&mut self) -> bool {
        if !std::mem::take(&mut self.awaits_commit) {
            return false;
        }
        let is_lost = self.missing_proof == Some(0) && !self.has_repeated;
        if is_lost {
            self.has_repeated = true;
        } else {
            self.missing_proof = None;
        }
        is_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is a response and what follows it before the next poll: `c` a commit, `-`
    /// nothing, `s` a seek, and `t` a commit and a change of topics. Marks repeated ones with `R`.
    fn repeats(mut pattern: CommitPattern, responses: &str) -> String {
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
    fn a_missing_commit_repeats_a_response_once_if_all_earlier_ones_were_committed() {
        for (responses, expected) in [
            ("c-cc-c", "cRccRc"),
            ("cs-c", "csRc"),
            ("c---c-", "cR--c-"),
            ("-cc-c-", "-cc-c-"),
            ("t-c-", "t-c-"),
        ] {
            assert_eq!(repeats(CommitPattern::of_new_client(), responses), expected);
        }
    }

    #[test]
    fn a_client_that_commits_at_intervals_gets_no_repeat_from_the_next_owner() {
        let repeats = |responses| repeats(CommitPattern::after_earlier_owner(), responses);
        assert_eq!(repeats("c--c--"), "c--c--");
        assert_eq!(repeats("cc-c"), "ccRc");
    }
}
