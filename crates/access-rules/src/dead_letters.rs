//! Knows of which topics a dead-letter topic holds copies, so that a `deny` covers the copies too.

use std::collections::{BTreeMap, BTreeSet};

use sluice_types::{QueueSpec, TopicName};

/// The topics whose records the queues can copy to each dead-letter topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadLetterSources(BTreeMap<TopicName, BTreeSet<TopicName>>);

impl DeadLetterSources {
    pub fn of_queues<'a>(queues: impl IntoIterator<Item = &'a QueueSpec>) -> Self {
        let mut sources = BTreeMap::<TopicName, BTreeSet<TopicName>>::new();
        for queue in queues {
            let known = sources.entry(queue.dead_letter_topic.clone()).or_default();
            known.extend(queue.topics.iter().cloned());
        }
        Self(sources)
    }

    /// Returns whether a queue writes its dead letters to a topic.
    pub(crate) fn has(&self, topic: &TopicName) -> bool {
        self.0.contains_key(topic)
    }

    /// Returns the topics whose records can reach a topic. A queue can read the dead letters of
    /// another, so this can take several steps.
    pub(crate) fn of(&self, topic: &TopicName) -> BTreeSet<&TopicName> {
        let mut found = BTreeSet::new();
        let mut pending = Vec::from_iter(self.0.get(topic));
        while let Some(sources) = pending.pop() {
            for source in sources {
                if found.insert(source) {
                    pending.extend(self.0.get(source));
                }
            }
        }
        found
    }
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
        let sources = DeadLetterSources::of_queues(&Vec::from_iter(specs));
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
    fn with_a_denial_the_dead_letters_of_a_deleted_queue_must_be_named() {
        let name = "pay.dead-letters";
        assert!(may_read("read = ['*']", &[], name));
        assert!(!may_read("read = ['*']\ndeny = ['cards']", &[], name));
        let naming = "read = ['pay.dead-letters']\ndeny = ['cards']";
        assert!(may_read(naming, &[], name));
        assert!(!may_read(naming, &[("cards", name)], name));
    }
}
