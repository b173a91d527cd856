//! Cursors refer to topics by numbers, which are much shorter than names.

use std::collections::{BTreeMap, BTreeSet};

use sluice_types::TopicName;

/// The topics of a session, and their numbers.
#[derive(Debug)]
pub(super) struct TopicNumbers {
    by_name: BTreeMap<TopicName, u32>,
    by_number: BTreeMap<u32, TopicName>,
}

impl TopicNumbers {
    pub(super) fn new(by_name: BTreeMap<TopicName, u32>) -> Self {
        let reversed = by_name.iter().map(|(name, number)| (*number, name.clone()));
        let by_number = reversed.collect();
        Self { by_name, by_number }
    }

    /// Numbers topics in the order of their names.
    pub(super) fn in_order<'a>(topics: impl IntoIterator<Item = &'a TopicName>) -> Self {
        let sorted: BTreeSet<TopicName> = topics.into_iter().cloned().collect();
        Self::new(sorted.into_iter().zip(0..).collect())
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &TopicName> {
        self.by_name.keys()
    }

    pub(super) fn number_of(&self, topic: &TopicName) -> Option<u32> {
        self.by_name.get(topic).copied()
    }

    pub(super) fn name_of(&self, number: u32) -> Option<&TopicName> {
        self.by_number.get(&number)
    }
}
