//! Stores the leaky buckets of the principals that have a rate limit.

use std::collections::HashMap;
use std::time::Duration;

use sluice_access_rules::Bucket;
use sluice_types::PrincipalName;

/// A table looks for idle principals when it has at least this many.
const MIN_SWEEP_SIZE: usize = 64;

/// The most principals in a table, which takes less than a megabyte then.
const MAX_TABLE_SIZE: usize = 4_096;

/// The rate limit buckets of some of the principals.
#[derive(Default)]
pub(crate) struct BucketTable {
    by_principal: HashMap<PrincipalName, PrincipalBuckets>,
    /// At which size idle principals are looked for again.
    sweep_size: usize,
}

/// The rate limit buckets of one principal.
#[derive(Default)]
pub(crate) struct PrincipalBuckets {
    pub(crate) requests: Bucket,
    pub(crate) produce: Bucket,
    /// When earlier requests no longer count in either bucket, so that both can be removed.
    pub(crate) idle_at: Duration,
}

impl BucketTable {
    pub(crate) fn len(&self) -> usize {
        self.by_principal.len()
    }

    /// Returns the buckets of a principal, which are new if it has none.
    pub(crate) fn buckets_of(
        &mut self,
        principal: &PrincipalName,
        now: Duration,
    ) -> &mut PrincipalBuckets {
        if self.len() >= self.sweep_size.max(MIN_SWEEP_SIZE)
            && !self.by_principal.contains_key(principal)
        {
            self.free_capacity(now);
        }
        self.by_principal.entry(principal.clone()).or_default()
    }

    /// Forgets idle principals. If there are still too many, forgets the one that would be idle
    /// next.
    fn free_capacity(&mut self, now: Duration) {
        self.by_principal.retain(|_, buckets| buckets.idle_at > now);
        if self.len() >= MAX_TABLE_SIZE {
            let buckets = self.by_principal.iter();
            let next = buckets.min_by_key(|(_, buckets)| buckets.idle_at);
            if let Some(principal) = next.map(|(principal, _)| principal.clone()) {
                self.by_principal.remove(&principal);
            }
        }
        // The table must double before the next search, so searches take little time on average.
        self.sweep_size = (2 * self.len()).min(MAX_TABLE_SIZE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_buckets_is_limited_and_idle_principals_are_forgotten() {
        let mut table = BucketTable::default();
        let use_bucket = |table: &mut BucketTable, number: usize, idle_at| {
            let principal = format!("p{number}").parse().unwrap();
            table.buckets_of(&principal, Duration::ZERO).idle_at = idle_at;
        };
        for number in 0..MAX_TABLE_SIZE + 100 {
            use_bucket(&mut table, number, Duration::from_secs(number as u64 + 1));
        }
        assert_eq!(table.len(), MAX_TABLE_SIZE);
        let last: PrincipalName = format!("p{}", MAX_TABLE_SIZE + 99).parse().unwrap();
        assert!(table.by_principal.contains_key(&last));
        let new = "new".parse().unwrap();
        table.buckets_of(&new, Duration::from_secs(u64::MAX / 2));
        assert_eq!(table.len(), 1);
    }
}
