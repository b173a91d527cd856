//! Remembers a fact for each of many names that clients choose, without letting them fill the registry.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sluice_types::PrincipalName;

/// Replicas of all versions must agree on this.
const MAX_ENTRIES: usize = 10_000;

/// A map that forgets the oldest entry of the principal that has the most, so that no principal can push
/// out those of others. The oldest entry comes first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct BoundedMap<K, V>(Vec<Entry<K, V>>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Entry<K, V> {
    key: K,
    value: V,
    principal: Option<PrincipalName>,
}

impl<K, V> Default for BoundedMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: PartialEq, V> BoundedMap<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let entry = self.0.iter().find(|entry| entry.key == *key)?;
        Some(&entry.value)
    }

    pub(super) fn insert(&mut self, key: K, value: V, principal: Option<PrincipalName>) {
        self.remove(&key);
        self.0.push(Entry {
            key,
            value,
            principal,
        });
        if self.0.len() > MAX_ENTRIES
            && let Some(index) = self.index_to_forget()
        {
            self.0.remove(index);
        }
    }

    pub(super) fn remove(&mut self, key: &K) {
        self.0.retain(|entry| entry.key != *key);
    }

    fn index_to_forget(&self) -> Option<usize> {
        let mut counts = BTreeMap::new();
        for entry in &self.0 {
            *counts.entry(&entry.principal).or_insert(0_usize) += 1;
        }
        let (largest, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        self.0.iter().position(|entry| entry.principal == *largest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entry_of_the_principal_with_the_most_makes_room() {
        let [quiet, busy]: [PrincipalName; 2] = ["quiet", "busy"].map(|it| it.parse().unwrap());
        let mut map = BoundedMap::default();
        map.insert(0, "replaced", Some(quiet.clone()));
        map.insert(0, "of quiet", Some(quiet));
        for key in 1..=MAX_ENTRIES {
            map.insert(key, "of busy", Some(busy.clone()));
        }
        assert_eq!(map.0.len(), MAX_ENTRIES);
        assert_eq!(map.get(&0), Some(&"of quiet"));
        assert_eq!(map.get(&1), None);
        assert_eq!(map.get(&2), Some(&"of busy"));
    }
}
