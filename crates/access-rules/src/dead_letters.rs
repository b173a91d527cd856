//! Knows of which topics a dead-letter topic holds copies, so that a `deny` covers the copies too.

use std::collections::{BTreeMap, BTreeSet};

use sluice_types::{QueueSpec, TopicName};

type Sources = BTreeMap<TopicName, BTreeSet<TopicName>>;

/// The topics whose records the queues copy to each dead-letter topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadLetterSources {
    current: Sources,
    /// Also those of queues that were changed or deleted since.
    all: Sources,
}

impl DeadLetterSources {
    pub fn of_queues<'a>(queues: impl IntoIterator<Item = &'a QueueSpec>) -> Self {
        let mut current = Sources::new();
        for queue in queues {
            let known = current.entry(queue.dead_letter_topic.clone()).or_default();
            known.extend(queue.topics.iter().cloned());
        }
        Self {
            all: current.clone(),
            current,
        }
    }

    /// Adds a topic whose records a queue has copied in the past.
    pub fn add_former(&mut self, dead_letter_topic: TopicName, source: TopicName) {
        self.all
            .entry(dead_letter_topic)
            .or_default()
            .insert(source);
    }

    /// Returns whether a queue writes its dead letters to a topic.
    pub(crate) fn has(&self, topic: &TopicName) -> bool {
        self.current.contains_key(topic)
    }

    /// Returns the topics whose records can reach a topic now.
    pub(crate) fn current_of(&self, topic: &TopicName) -> BTreeSet<&TopicName> {
        reaching(&self.current, topic)
    }

    /// Returns the topics whose records can reach a topic, or could in the past.
    pub(crate) fn all_of(&self, topic: &TopicName) -> BTreeSet<&TopicName> {
        reaching(&self.all, topic)
    }
}

/// A queue can read the dead letters of another, so a record can take several steps.
fn reaching<'a>(sources: &'a Sources, topic: &TopicName) -> BTreeSet<&'a TopicName> {
    let mut found = BTreeSet::new();
    let mut pending = Vec::from_iter(sources.get(topic));
    while let Some(topics) = pending.pop() {
        for source in topics {
            if found.insert(source) {
                pending.extend(sources.get(source));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rules;

    fn topic(name: &str) -> TopicName {
        name.parse().unwrap()
    }

    /// Returns whether a role may read a topic, while queues with these topics and dead letters exist.
    fn may_read(role: &str, queues: &[(&str, &str)], name: &str) -> bool {
        let specs = queues
            .iter()
            .map(|(source, letters)| QueueSpec::new([topic(source)].into(), topic(letters)));
        let mut sources = DeadLetterSources::of_queues(&Vec::from_iter(specs));
        sources.add_former(topic("once-cards"), topic("cards"));
        let file = format!("[principal.p]\nroles = ['r']\n[role.r]\n{role}");
        let rules = Rules::parse(&file).unwrap().with_dead_letters(sources);
        let identity = rules.identify_name("p".parse().unwrap());
        let rights = identity.rights();
        rights.can_read(&topic(name)) || rights.filters(&topic(name)).next().is_some()
    }

    #[test]
    fn a_denial_follows_records_through_any_number_of_queues() {
        let queues = [
            ("cards", "failed"),
            ("failed", "failed-again"),
            ("failed-again", "failed"),
            ("orders", "mail.dead-letters"),
        ];
        for reading in ["read = ['*']", "read_where = [{topics = ['*'], key = 'a'}]"] {
            let role = format!("{reading}\ndeny = ['cards']");
            assert!(!may_read(&role, &queues, "failed"), "{role}");
            assert!(!may_read(&role, &queues, "failed-again"), "{role}");
            assert!(may_read(&role, &queues, "mail.dead-letters"), "{role}");
            assert!(may_read(reading, &queues, "failed"), "{reading}");
        }
    }

    #[test]
    fn a_denial_covers_the_dead_letters_of_a_former_source_unless_they_are_named() {
        let role = "read = ['*']\ndeny = ['cards']";
        assert!(!may_read(role, &[], "once-cards"));
        assert!(!may_read(role, &[("orders", "once-cards")], "once-cards"));
        assert!(!may_read(role, &[("once-cards", "later")], "later"));
        let naming = "read = ['once-cards']\ndeny = ['cards']";
        assert!(may_read(naming, &[], "once-cards"));
    }

    #[test]
    fn with_a_denial_the_dead_letters_of_a_deleted_queue_must_be_named() {
        let name = "pay.dead-letters";
        assert!(may_read("read = ['*']", &[], name));
        assert!(!may_read("read = ['*']\ndeny = ['cards']", &[], name));
        let naming = "read = ['pay.dead-letters']\ndeny = ['cards']";
        assert!(may_read(naming, &[], name));
        assert!(!may_read(naming, &[("cards", name)], name));
    }
}
