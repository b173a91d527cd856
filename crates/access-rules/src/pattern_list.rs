//! Finds the pattern that matches the name of a topic or group, quickly even in a long list.

use std::collections::HashSet;
use std::sync::Arc;

use sluice_types::TopicName;

use crate::Pattern;
use crate::pattern_template::PatternTemplate;
use crate::template::Template;

/// The patterns for topics or groups under one key of a role. An entry with a placeholder matches
/// nothing until the list is filled in for a principal.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PatternList {
    entries: Arc<Entries>,
    filled: Vec<FilledPattern>,
}

/// The entries in the access file, which all principals with the role share.
#[derive(Debug, Default, PartialEq)]
struct Entries {
    /// The patterns without a placeholder, in the order of the access file.
    patterns: Vec<Pattern>,
    /// The names of the exact ones.
    names: HashSet<String>,
    /// The prefixes of the others, sorted. Those that begin with another one are left out.
    prefixes: Vec<String>,
    /// The entries with a placeholder.
    templates: Vec<PatternTemplate>,
}

/// A pattern of one principal.
#[derive(Clone, Debug, PartialEq)]
struct FilledPattern {
    pattern: Pattern,
    /// The index of its entry in `templates`.
    template: usize,
}

impl PatternList {
    /// Returns whether a pattern includes this name of a topic or group.
    pub(crate) fn includes(&self, name: &str) -> bool {
        let Entries {
            names, prefixes, ..
        } = &*self.entries;
        // A prefix of the name can only be the last one that is not greater: any other one in between
        // would begin with it.
        let not_greater = prefixes.partition_point(|prefix| prefix.as_str() <= name);
        let last = prefixes[..not_greater].last();
        last.is_some_and(|prefix| name.starts_with(prefix))
            || names.contains(name)
            || self.filled.iter().any(|it| it.pattern.matches(name))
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
        let filled = self.filled.iter().map(|it| &it.pattern);
        self.entries.patterns.iter().chain(filled)
    }

    /// Returns whether the access file has no entry in this list.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.patterns.is_empty() && self.entries.templates.is_empty()
    }

    /// Returns the first entry that has such a pattern, as it is written in the access file.
    pub(crate) fn find_entry(&self, is_wanted: impl Fn(&Pattern) -> bool) -> Option<String> {
        if let Some(pattern) = self.entries.patterns.iter().find(|it| is_wanted(it)) {
            return Some(pattern.to_string());
        }
        let filled = self.filled.iter().find(|it| is_wanted(&it.pattern))?;
        Some(self.entries.templates[filled.template].to_string())
    }

    /// Returns the texts of the entries that have a placeholder.
    pub(crate) fn templates(&self) -> impl Iterator<Item = &Template> {
        self.entries.templates.iter().map(|it| &it.text)
    }

    /// Returns the list with the patterns that `fill_in` makes of each entry with a placeholder.
    pub(crate) fn filled_in(&self, fill_in: impl Fn(&PatternTemplate) -> Vec<Pattern>) -> Self {
        let mut filled = Vec::new();
        for (template, entry) in self.entries.templates.iter().enumerate() {
            let patterns = fill_in(entry).into_iter();
            filled.extend(patterns.map(|pattern| FilledPattern { pattern, template }));
        }
        Self {
            entries: Arc::clone(&self.entries),
            filled,
        }
    }

    pub(crate) fn new(written: Vec<PatternTemplate>) -> Self {
        let mut entries = Entries::default();
        for entry in written {
            match entry.fixed() {
                Some(pattern) => entries.patterns.push(pattern),
                None => entries.templates.push(entry),
            }
        }
        for pattern in entries.patterns.iter().cloned() {
            match pattern {
                Pattern::Exact(name) => {
                    entries.names.insert(name);
                }
                Pattern::Prefix(prefix) => entries.prefixes.push(prefix),
            }
        }
        let prefixes = &mut entries.prefixes;
        prefixes.sort_unstable();
        prefixes.dedup_by(|prefix, before| prefix.starts_with(before.as_str()));
        Self {
            entries: Arc::new(entries),
            filled: Vec::new(),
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
            let list = PatternList::new(patterns.collect());
            let is_included = list.iter().any(|pattern| pattern.matches(&name));
            prop_assert_eq!(list.includes(&name), is_included);
        }
    }
}
