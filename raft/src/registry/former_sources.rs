//! Remembers which topics a queue has read before it was changed or deleted.
//!
//! Its dead-letter topic still has copies of their records, and a `deny` for a topic must keep covering
//! them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sluice_types::{PrincipalName, QueueSpec, TopicName};

/// Short-lived queues must not fill the registry.
const MAX_SOURCES: usize = 20_000;

/// A topic whose records a queue may have copied to a dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerSource {
    pub topic: TopicName,
    pub dead_letter_topic: TopicName,
    /// The principal that had created the queue.
    creator: Option<PrincipalName>,
}

/// The oldest comes first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct FormerSources(Vec<FormerSource>);

impl FormerSources {
    pub(super) fn iter(&self) -> impl Iterator<Item = &FormerSource> {
        self.0.iter()
    }

    /// Adds the sources that a queue has lost. `new` is `None` if it was deleted.
    pub(super) fn note_change(
        &mut self,
        creator: Option<&PrincipalName>,
        old: &QueueSpec,
        new: Option<&QueueSpec>,
    ) {
        let dead_letter_topic = &old.dead_letter_topic;
        let kept = new.filter(|new| new.dead_letter_topic == *dead_letter_topic);
        let is_lost = |topic: &TopicName| {
            old.topics.contains(topic) && kept.is_none_or(|new| !new.topics.contains(topic))
        };
        self.0.retain(|known| {
            known.dead_letter_topic != *dead_letter_topic || !is_lost(&known.topic)
        });
        for topic in old.topics.iter().filter(|topic| is_lost(topic)) {
            self.0.push(FormerSource {
                topic: topic.clone(),
                dead_letter_topic: dead_letter_topic.clone(),
                creator: creator.cloned(),
            });
        }
        self.enforce_limit();
    }

    /// Forgets the oldest sources of the creator that has the most, so that it cannot push out those of
    /// others. That is always enough: it has at least as many as were just added.
    fn enforce_limit(&mut self) {
        let mut excess = self.0.len().saturating_sub(MAX_SOURCES);
        if excess == 0 {
            return;
        }
        let mut counts = BTreeMap::new();
        for source in &self.0 {
            *counts.entry(&source.creator).or_insert(0) += 1;
        }
        let largest = counts.into_iter().max_by_key(|(_, count)| *count);
        let largest = largest.and_then(|(creator, _)| creator.clone());
        self.0.retain(|source| {
            let is_forgotten = excess > 0 && source.creator == largest;
            excess -= usize::from(is_forgotten);
            !is_forgotten
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(topics: &[&str], dead_letter_topic: &str) -> QueueSpec {
        let topics = topics.iter().map(|topic| topic.parse().unwrap());
        QueueSpec::new(topics.collect(), dead_letter_topic.parse().unwrap())
    }

    fn pairs(sources: &FormerSources) -> Vec<(&str, &str)> {
        let all = sources.iter();
        all.map(|it| (it.topic.as_str(), it.dead_letter_topic.as_str()))
            .collect()
    }

    #[test]
    fn each_source_that_a_dead_letter_topic_loses_is_remembered_once() {
        let mut sources = FormerSources::default();
        let both = spec(&["a", "b"], "x");
        sources.note_change(None, &both, Some(&both));
        assert_eq!(pairs(&sources), []);
        sources.note_change(None, &both, Some(&spec(&["a"], "x")));
        assert_eq!(pairs(&sources), [("b", "x")]);
        sources.note_change(None, &both, Some(&spec(&["a", "b"], "y")));
        sources.note_change(None, &spec(&["a"], "y"), None);
        assert_eq!(pairs(&sources), [("a", "x"), ("b", "x"), ("a", "y")]);
    }

    #[test]
    fn the_oldest_sources_of_the_creator_with_the_most_make_room() {
        let mut sources = FormerSources::default();
        let [quiet, busy]: [PrincipalName; 2] = ["quiet", "busy"].map(|it| it.parse().unwrap());
        sources.note_change(Some(&quiet), &spec(&["cards"], "x"), None);
        sources.note_change(Some(&busy), &spec(&["oldest", "second"], "y"), None);
        let names = Vec::from_iter((2..MAX_SOURCES).map(|number| number.to_string()));
        let names = Vec::from_iter(names.iter().map(String::as_str));
        sources.note_change(Some(&busy), &spec(&names, "z"), None);
        assert_eq!(pairs(&sources).len(), MAX_SOURCES);
        assert_eq!(pairs(&sources)[..2], [("cards", "x"), ("second", "y")]);
    }
}
