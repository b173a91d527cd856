//! Decides which values of placeholders allow something, so that no two values get the same name.

use std::collections::BTreeSet;

use crate::template::Template;

/// The rule for the values of placeholders. It comes from all roles of the access file, because
/// principals with different roles must not get each other's names either.
#[derive(Clone, Debug, Default)]
pub(crate) struct ValueRule {
    /// The characters that follow a placeholder.
    separators: BTreeSet<char>,
    /// What one entry has before its placeholder beyond another: `test-` for `{name}.*` and
    /// `test-{name}.*`.
    prefixes: BTreeSet<String>,
}

/// The reason why a value allows nothing.
#[derive(Debug)]
pub(crate) enum Conflict<'a> {
    /// With `{name}.*`, the names of `shop.eu` would be among those of `shop`.
    Character(char),
    /// With `{name}.*`, `test-shop` would get what `test-{name}.*` gives `shop`, and `test` what
    /// `test.{name}.*` gives everybody.
    Prefix(&'a str),
}

impl ValueRule {
    /// Creates the rule for these entries with a placeholder.
    pub(crate) fn new(templates: &[&Template]) -> Self {
        let beginnings = BTreeSet::from_iter(templates.iter().map(|it| it.before.as_str()));
        let mut prefixes = BTreeSet::new();
        for longer in &beginnings {
            let rests = beginnings.iter().filter_map(|it| longer.strip_prefix(*it));
            prefixes.extend(rests.filter(|rest| !rest.is_empty()).map(str::to_owned));
        }
        Self {
            separators: templates.iter().filter_map(|it| it.separator()).collect(),
            prefixes,
        }
    }

    /// Returns why a value allows nothing; `None` if it can be filled in.
    pub(crate) fn conflict(&self, value: &str) -> Option<Conflict<'_>> {
        let is_separator = |it: char| self.separators.contains(&it);
        if let Some(character) = value.chars().find(|it| *it == '*' || is_separator(*it)) {
            return Some(Conflict::Character(character));
        }
        let overlaps = |prefix: &&str| {
            let rest = prefix.strip_prefix(value);
            value.starts_with(*prefix) || rest.is_some_and(|rest| rest.starts_with(is_separator))
        };
        let mut prefixes = self.prefixes.iter().map(String::as_str);
        prefixes.find(overlaps).map(Conflict::Prefix)
    }
}
