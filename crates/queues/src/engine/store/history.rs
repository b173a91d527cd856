//! Remembers what workers have done since this owner began. The log does not store it.

use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};

use crate::{Action, Outcome, Receipt};

/// The range for the number of actions that are remembered.
const MIN_RECENT: usize = 64;
const MAX_RECENT: usize = 2_048;

struct RecentAction {
    receipt: Receipt,
    action: Discriminant<Action>,
}

/// The counters of a queue, and its latest actions, so that a repeated one is confirmed again.
#[derive(Default)]
pub(crate) struct History {
    recent: VecDeque<RecentAction>,
    finished: u64,
    failed: u64,
}

impl History {
    pub(crate) fn size(&self) -> u64 {
        (self.recent.capacity() * size_of::<RecentAction>()) as u64
    }

    /// Returns how many messages were acknowledged.
    pub(crate) fn finished(&self) -> u64 {
        self.finished
    }

    /// Returns how many deliveries have failed, or were rejected.
    pub(crate) fn failed(&self) -> u64 {
        self.failed
    }

    pub(crate) fn count_finished(&mut self) {
        self.finished += 1;
    }

    pub(crate) fn count_failed(&mut self) {
        self.failed += 1;
    }

    pub(crate) fn remember(&mut self, receipt: Receipt, action: &Action, max_bytes: u64) {
        let fitting = max_bytes as usize / size_of::<RecentAction>();
        let most = fitting.clamp(MIN_RECENT, MAX_RECENT);
        while self.recent.len() >= most {
            self.recent.pop_front();
        }
        self.recent.shrink_to(2 * most);
        self.recent.push_back(RecentAction {
            receipt,
            action: discriminant(action),
        });
    }

    /// Returns the outcome of an action, if the last one on its message is remembered.
    pub(crate) fn outcome_of_repeat(&self, receipt: Receipt, action: &Action) -> Option<Outcome> {
        let last = self
            .recent
            .iter()
            .rfind(|recent| recent.receipt.id == receipt.id)?;
        if last.receipt == receipt && last.action == discriminant(action) {
            Some(Outcome::Confirmed)
        } else {
            Some(Outcome::Expired)
        }
    }
}
