//! Remembers valid tokens, because checking a signature takes longer than most requests.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use sluice_access_rules::{Identity, KeyHash, KeySet, Rules};
use sluice_types::Timestamp;

/// The maximum number of tokens that are remembered.
const MAX_TOKENS: usize = 8192;

/// A cache of the senders of the tokens that were used last, by the hash of the token.
#[derive(Default)]
pub(crate) struct VerifiedTokens(Mutex<RecentlyUsed<CachedToken>>);

/// The result of checking a token, with the rules and keys on which the result depends.
pub(crate) struct CachedToken {
    pub(crate) identity: Identity,
    /// When the token stops being valid.
    pub(crate) end: Timestamp,
    /// The rules that gave the identity its rights.
    pub(crate) rules: Weak<Rules>,
    /// The keys with which the token was checked. They are dropped when the issuer's keys change.
    pub(crate) keys: Weak<KeySet>,
}

impl VerifiedTokens {
    /// Returns who sends a token, if it is known and still valid: it has not expired, and neither
    /// the rules nor the keys of the issuer have changed.
    pub(crate) fn get(
        &self,
        hash: &KeyHash,
        rules: &Arc<Rules>,
        now: Timestamp,
    ) -> Option<(Identity, Timestamp)> {
        let mut tokens = self.0.lock();
        let token = tokens.get(hash)?;
        let has_same_rules = token.rules.as_ptr() == Arc::as_ptr(rules);
        let has_same_keys = token.keys.strong_count() > 0;
        let is_valid = has_same_rules && has_same_keys && now < token.end;
        is_valid.then(|| (token.identity.clone(), token.end))
    }

    /// Remembers a valid token.
    pub(crate) fn insert(&self, hash: KeyHash, token: CachedToken) {
        let mut tokens = self.0.lock();
        tokens.insert(hash, token);
    }
}

/// A map that forgets entries that were not used for a while. An entry moves to the newer half when
/// it is used. When that half is full, it becomes the older one.
struct RecentlyUsed<T> {
    newer: HashMap<KeyHash, T>,
    older: HashMap<KeyHash, T>,
}

impl<T> RecentlyUsed<T> {
    fn get(&mut self, hash: &KeyHash) -> Option<&T> {
        if let Some(value) = self.older.remove(hash) {
            self.insert(*hash, value);
        }
        self.newer.get(hash)
    }

    fn insert(&mut self, hash: KeyHash, value: T) {
        if self.newer.len() >= MAX_TOKENS / 2 {
            self.older = mem::take(&mut self.newer);
        }
        self.newer.insert(hash, value);
    }
}

impl<T> Default for RecentlyUsed<T> {
    fn default() -> Self {
        Self {
            newer: HashMap::new(),
            older: HashMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recently_used_entries_are_remembered() {
        let mut entries = RecentlyUsed::default();
        let hash = |number: usize| KeyHash::of(&number.to_string());
        for number in 0..3 * MAX_TOKENS {
            entries.insert(hash(number), number);
            assert_eq!(entries.get(&hash(0)), Some(&0));
            assert!(entries.newer.len() + entries.older.len() <= MAX_TOKENS);
        }
        assert_eq!(entries.get(&hash(1)), None);
    }
}
