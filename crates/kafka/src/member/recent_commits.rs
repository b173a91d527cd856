//! A cursor has a position for each partition, and so has the auto-commit of manually assigned ones.
//! Usually few of them have changed. Kafka would write a record for each, so a member leaves out those
//! that Kafka has recently confirmed to it.
//!
//! The first partition of each topic is always sent. Kafka therefore still checks the member, its rights
//! and the topic, and its response stands for the partitions that were left out.

use std::time::Duration;

use sluice_types::{Offsets, SeekSeq};
use tokio::time::Instant;

use super::commits::RENEWAL_INTERVAL;

/// How long a confirmed offset is not sent again. It is short enough that a renewal sends all offsets,
/// before they can expire.
const MAX_AGE: Duration = Duration::from_secs(RENEWAL_INTERVAL.as_secs() / 2);

/// The offsets that Kafka has confirmed to one Kafka consumer, and that it has not replaced since.
#[derive(Default)]
pub(super) struct RecentCommits {
    offsets: Offsets,
    /// The last seek before these commits, and the time of the first.
    since: Option<(SeekSeq, Instant)>,
}

impl RecentCommits {
    /// Forgets all offsets, because something else may have committed.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// After a seek, even an unchanged offset must be sent: its metadata end the seek's start override.
    fn clear_if_outdated(&mut self, seek_seq: SeekSeq) {
        let is_outdated =
            |(seq, at): (SeekSeq, Instant)| seq != seek_seq || at.elapsed() >= MAX_AGE;
        if self.since.is_some_and(is_outdated) {
            self.clear();
        }
    }

    /// Notes a commit that is sent. Until it is confirmed, Kafka may have the old or the new offsets.
    pub(super) fn note_sent(&mut self, offsets: &Offsets) {
        for (at, _) in offsets.iter() {
            self.offsets.remove(&at);
        }
    }

    pub(super) fn note_confirmed(&mut self, offsets: Offsets, seek_seq: SeekSeq) {
        self.clear_if_outdated(seek_seq);
        self.since.get_or_insert((seek_seq, Instant::now()));
        self.offsets.append(offsets);
    }

    /// Removes from `offsets` those that Kafka must get, and returns them.
    pub(super) fn take_changed(&mut self, offsets: &mut Offsets, seek_seq: SeekSeq) -> Offsets {
        self.clear_if_outdated(seek_seq);
        let mut changed = Offsets::new();
        offsets.retain(|at, offset| {
            let is_first = !changed.topics().contains_key(&at.topic);
            let must_send = is_first || self.offsets.get(at) != Some(offset);
            if must_send {
                changed.insert(at, *offset);
            }
            !must_send
        });
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::tests::offsets;

    fn all() -> Offsets {
        offsets([(0, 5), (1, 6), (2, 7)])
    }

    fn after_commit_of_all() -> RecentCommits {
        let mut recent = RecentCommits::default();
        recent.note_confirmed(all(), SeekSeq::NONE);
        recent
    }

    #[test]
    fn an_offset_is_sent_again_after_another_one_whose_outcome_is_unknown() {
        let mut recent = after_commit_of_all();
        recent.note_sent(&offsets([(2, 9)]));
        let sent = recent.take_changed(&mut all(), SeekSeq::NONE);
        assert_eq!(sent, offsets([(0, 5), (2, 7)]));
    }

    #[test]
    fn all_offsets_are_sent_after_a_seek() {
        let sent = after_commit_of_all().take_changed(&mut all(), SeekSeq::from_number(1));
        assert_eq!(sent, all());
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_commits_of_one_partition_do_not_let_the_others_expire() {
        let mut recent = after_commit_of_all();
        tokio::time::advance(MAX_AGE / 2).await;
        let sent = recent.take_changed(&mut all(), SeekSeq::NONE);
        assert_eq!(sent, offsets([(0, 5)]));
        recent.note_confirmed(sent, SeekSeq::NONE);
        tokio::time::advance(MAX_AGE / 2).await;
        assert_eq!(recent.take_changed(&mut all(), SeekSeq::NONE), all());
    }
}
