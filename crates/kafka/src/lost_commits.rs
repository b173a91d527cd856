//! Remembers commits from outside a group that have got no response. Kafka refuses a late commit of
//! a former member, but nothing fences these: one that arrives while the group has no members
//! overwrites all commits since.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use sluice_types::Offsets;
use tokio::time::Instant;

/// The commits of this node's manually assigned sessions and operators that may still arrive.
#[derive(Default)]
pub struct LostCommits {
    lost: Mutex<Vec<LostCommit>>,
    in_flight: Mutex<Vec<(String, Weak<Offsets>, Instant)>>,
}

struct LostCommit {
    lost_at: Instant,
    group: String,
    offsets: Offsets,
}

impl LostCommits {
    /// How long a commit may still arrive. Linux retransmits the data of a closed connection for
    /// about 100 s (`tcp_orphan_retries`).
    pub const MAX_DELAY: Duration = Duration::from_secs(120);

    pub(crate) fn add(&self, group: &str, offsets: Offsets) {
        let mut commits = self.lost.lock();
        commits.retain(|it| it.may_arrive() && !(it.group == group && it.offsets == offsets));
        commits.push(LostCommit {
            lost_at: Instant::now(),
            group: group.to_owned(),
            offsets,
        });
    }

    /// Counts a commit that awaits its response, until the result is dropped.
    pub(crate) fn begin(&self, group: &str, offsets: &Offsets) -> Arc<Offsets> {
        let offsets = Arc::new(offsets.clone());
        let mut commits = self.in_flight.lock();
        commits.retain(|it| it.1.strong_count() > 0);
        commits.push((group.to_owned(), Arc::downgrade(&offsets), Instant::now()));
        offsets
    }

    /// Returns whether no commit to any group can still arrive.
    pub fn is_empty(&self) -> bool {
        // A commit is added to the lost ones before it stops being in flight.
        let is_in_flight = self
            .in_flight
            .lock()
            .iter()
            .any(|it| it.1.strong_count() > 0);
        !is_in_flight && !self.lost.lock().iter().any(LostCommit::may_arrive)
    }

    /// Returns the offsets of each commit to this group that may still arrive: those that are lost,
    /// and those that have awaited their response for at least `min_age`.
    pub fn of_group(&self, group: &str, min_age: Duration) -> Vec<Offsets> {
        let lost = self.lost.lock();
        let in_flight = self.in_flight.lock();
        let lost = lost
            .iter()
            .filter(|it| it.group == group && it.may_arrive());
        let in_flight = in_flight
            .iter()
            .filter(|it| it.0 == group && it.2.elapsed() >= min_age);
        let in_flight = in_flight.filter_map(|it| it.1.upgrade().map(Arc::unwrap_or_clone));
        lost.map(|it| it.offsets.clone()).chain(in_flight).collect()
    }
}

impl LostCommit {
    fn may_arrive(&self) -> bool {
        self.lost_at.elapsed() < LostCommits::MAX_DELAY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_remembered_for_its_group_until_it_can_no_longer_arrive() {
        let lost = LostCommits::default();
        for _ in 0..2 {
            lost.add("a", Offsets::new());
        }
        let count = |group| lost.of_group(group, Duration::from_secs(1)).len();
        let in_flight = lost.begin("b", &Offsets::new());
        assert_eq!((count("a"), count("b")), (1, 0));
        tokio::time::advance(LostCommits::MAX_DELAY).await;
        assert_eq!((count("a"), count("b")), (0, 1));
        assert!(!lost.is_empty());
        drop(in_flight);
        assert!(lost.is_empty());
        assert_eq!(count("b"), 0);
    }
}
