//! Finds the pattern that matches the name of a topic or group, quickly even in a long list.

use std::collections::HashSet;

use sluice_types::TopicName;

use crate::Pattern;

/// The patterns for topics or groups under one key of a role.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PatternList {
    /// All patterns, in the order of the access file.
    patterns: Vec<Pattern>,
    /// The names of the exact ones.
    names: HashSet<String>,
    /// The prefixes of the others, sorted. Those that begin with another one are left out.
    prefixes: Vec<String>,
}

impl PatternList {
    /// Returns whether a pattern includes this name of a topic or group.
    pub(crate) fn includes(&self, name: &str) -> bool {
        // A prefix of the name can only be the last one that is not greater: any other one in between
        // would begin with it.
        let not_greater = self
            .prefixes
            .partition_point(|prefix| prefix.as_str() <= name);
        let last = self.prefixes[..not_greater].last();
        last.is_some_and(|prefix| name.starts_with(prefix)) || self.names.contains(name)
    }

    /// Returns whether [a pattern grants](Pattern::grants_topic) this topic.
    pub(crate) fn grants_topic(&self, topic: &TopicName) -> bool {
        if topic.is_internal() {
            self.iter().any(|it| it.grants_topic(topic.as_str()))
        } else {
            self.includes(topic.as_str())
        }
    }

    /// Returns all patterns for topic or group names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Pattern> {
        self.patterns.iter()
    }
}

impl From<Vec<Pattern>> for PatternList {
    fn from(patterns: Vec<Pattern>) -> Self {
        let mut names = HashSet::new();
        let mut prefixes = Vec::new();
        for pattern in patterns.iter().cloned() {
            match pattern {
                Pattern::Exact(name) => {
                    names.insert(name);
                }
                Pattern::Prefix(prefix) => prefixes.push(prefix),
            }
        }
        prefixes.sort_unstable();
        prefixes.dedup_by(|prefix, before| prefix.starts_with(before.as_str()));
        Self {
            patterns,
            names,
            prefixes,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_list_includes_exactly_what_one_of_its_patterns_includes(
            patterns in prop::collection::vec(r"[ab]{1,4}|[ab]{0,3}\*", 0..8),
            name in "[ab]{1,5}",
        ) {
            let patterns = patterns.iter().map(|text| text.parse().unwrap());
            let list = PatternList::from(patterns.collect::<Vec<Pattern>>());
            let is_included = list.iter().any(|pattern| pattern.matches(&name));
            prop_assert_eq!(list.includes(&name), is_included);
        }
    }
}
