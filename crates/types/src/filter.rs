//! Defines filters, which select records by key, header or a part of the value.
//!
//! These types are stored with sessions. `sluice-formats` compares records with them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::TopicName;

/// The part of a record that a filter compares with texts. Append-only. The cheapest comparison
/// comes first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FilterField {
    Key,
    /// The beginning of the key.
    KeyPrefix,
    /// The value of the last header with this name.
    Header(String),
    /// The string, number, boolean or null at this place in the value.
    Value(JsonPointer),
}

/// A JSON Pointer (RFC 6901), such as `/customer/id`. The empty one means the whole value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JsonPointer(String);

/// The error for a text that is not a JSON Pointer that a filter can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a JSON Pointer of at most {} levels, such as /customer/id, with ~0 for ~ and ~1 for / in a name",
    JsonPointer::MAX_LEVELS
)]
pub struct InvalidJsonPointer;

impl JsonPointer {
    /// Each level costs one pass over a part of the value.
    const MAX_LEVELS: usize = 16;

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the member names and array indexes, from the outside in.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let escaped = self.0.split('/').skip(1);
        escaped.map(|name| name.replace("~1", "/").replace("~0", "~"))
    }
}

impl std::str::FromStr for JsonPointer {
    type Err = InvalidJsonPointer;

    fn from_str(text: &str) -> Result<Self, InvalidJsonPointer> {
        let mut after_tildes = text.split('~').skip(1);
        let is_valid = (text.is_empty() || text.starts_with('/'))
            && after_tildes.all(|rest| rest.starts_with(['0', '1']))
            && text.matches('/').count() <= Self::MAX_LEVELS;
        is_valid
            .then(|| Self(text.to_owned()))
            .ok_or(InvalidJsonPointer)
    }
}

/// A filter for the records in which every field has one of its texts. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "StoredFilter", into = "StoredFilter")]
pub struct Filter(BTreeMap<FilterField, BTreeSet<String>>);

/// A list, because the registry is also exported as JSON, whose keys are strings.
type StoredFilter = Vec<(FilterField, BTreeSet<String>)>;

impl From<StoredFilter> for Filter {
    fn from(fields: StoredFilter) -> Self {
        Self(fields.into_iter().collect())
    }
}

impl From<Filter> for StoredFilter {
    fn from(filter: Filter) -> Self {
        filter.0.into_iter().collect()
    }
}

impl Filter {
    /// Accepts one more text for a field.
    pub fn add(&mut self, field: FilterField, text: impl Into<String>) {
        self.0.entry(field).or_default().insert(text.into());
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn fields(&self) -> impl Iterator<Item = (&FilterField, &BTreeSet<String>)> {
        self.0.iter()
    }

    /// Returns whether `other` has no condition that this filter lacks, so that it selects at least
    /// the same records.
    pub fn is_within(&self, other: &Self) -> bool {
        other.fields().all(|(field, allowed)| {
            let texts = self.0.get(field);
            texts.is_some_and(|texts| texts.is_subset(allowed))
        })
    }

    fn keys(&self) -> Option<BTreeSet<&str>> {
        let keys = self.0.get(&FilterField::Key)?;
        Some(keys.iter().map(String::as_str).collect())
    }
}

/// The filter for the records that a client gets: those that it asks for, among those that the
/// access rules allow it. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReadFilter {
    pub requested: Filter,
    /// The topics that the client may read only in part. A record must match one of the filters of
    /// its topic.
    pub required: BTreeMap<TopicName, BTreeSet<Filter>>,
}

impl ReadFilter {
    pub fn is_empty(&self) -> bool {
        self.requested.is_empty() && self.required.is_empty()
    }

    /// Returns keys of which a record of this topic must have one; `None` if any key can match.
    pub fn exact_keys(&self, topic: &str) -> Option<BTreeSet<&str>> {
        let required = self.required.get(topic).and_then(|filters| {
            let keys: Option<Vec<_>> = filters.iter().map(Filter::keys).collect();
            Some(keys?.into_iter().flatten().collect::<BTreeSet<_>>())
        });
        match (self.requested.keys(), required) {
            (Some(requested), Some(required)) => Some(&requested & &required),
            (requested, required) => requested.or(required),
        }
    }
}

impl From<Filter> for ReadFilter {
    fn from(requested: Filter) -> Self {
        Self {
            requested,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(field: &FilterField, texts: &[&str]) -> Filter {
        let mut filter = Filter::default();
        for text in texts {
            filter.add(field.clone(), *text);
        }
        filter
    }

    #[test]
    fn pointers_follow_rfc_6901() {
        let pointer: JsonPointer = "/a~1b/~01//0".parse().unwrap();
        assert_eq!(Vec::from_iter(pointer.names()), ["a/b", "~1", "", "0"]);
        assert_eq!("".parse::<JsonPointer>().unwrap().names().count(), 0);
        for wrong in ["a", "/a~", "/~2", &"/a".repeat(17)] {
            assert_eq!(wrong.parse::<JsonPointer>(), Err(InvalidJsonPointer));
        }
    }

    #[test]
    fn exact_keys_are_those_that_both_the_client_and_the_rules_allow() {
        let keys = |texts| filter(&FilterField::Key, texts);
        let mut read = ReadFilter::from(keys(&["a", "b", "c"]));
        let prefix = filter(&FilterField::KeyPrefix, &["a"]);
        read.required = BTreeMap::from([
            (
                "own".parse().unwrap(),
                [keys(&["a"]), keys(&["c", "d"])].into(),
            ),
            ("mixed".parse().unwrap(), [keys(&["a"]), prefix].into()),
        ]);
        assert_eq!(read.exact_keys("own"), Some(["a", "c"].into()));
        assert_eq!(read.exact_keys("mixed"), Some(["a", "b", "c"].into()));
        read.requested = Filter::default();
        assert_eq!(read.exact_keys("own"), Some(["a", "c", "d"].into()));
        assert_eq!(read.exact_keys("mixed"), None);
    }
}
