//! Stores the leaky buckets of the principals that have a rate limit, and measures their use.

use std::collections::HashMap;
use std::mem;
use std::time::Duration;

use sluice_access_rules::{Bucket, Fraction, NodeShare};

use crate::rate_usage::{BucketKey, OtherNodes};

/// The most buckets in a table, which takes about a megabyte then.
const MAX_TABLE_SIZE: usize = 4_096;

/// The use of a limit is the mean of this many rounds. With fewer, a client that sends in bursts
/// would seem idle between them, and get its whole limit on every node.
const MEASURED_ROUNDS: usize = 5;

/// The rate limit buckets of some of the principals.
#[derive(Default)]
pub(crate) struct BucketTable(HashMap<BucketKey, MeasuredBucket>);

/// A bucket, and how much of its limit it has used recently.
///
/// The use is what has been paid back. A large body thus counts evenly for as long as it delays
/// others, instead of only in the round in which it arrived.
struct MeasuredBucket {
    bucket: Bucket,
    /// The share with which it was last updated.
    share: NodeShare,
    /// What has been paid back in this round: see [`Bucket::pay_back`].
    paid_back: Duration,
    /// The use in the last rounds, the newest first.
    rounds: [Fraction; MEASURED_ROUNDS],
}

impl MeasuredBucket {
    fn new(share: NodeShare) -> Self {
        Self {
            bucket: Bucket::default(),
            share,
            paid_back: Duration::ZERO,
            rounds: Default::default(),
        }
    }

    fn update(&mut self, share: NodeShare, now: Duration) {
        self.share = share;
        self.paid_back += self.bucket.pay_back(share, now);
    }

    fn empty_at(&self) -> Duration {
        self.bucket.empty_at(self.share)
    }
}

impl BucketTable {
    /// Returns a bucket that is paid back until `now`. It is new if there was none.
    pub(crate) fn bucket(
        &mut self,
        key: &BucketKey,
        share: NodeShare,
        now: Duration,
    ) -> &mut Bucket {
        if self.0.len() >= MAX_TABLE_SIZE && !self.0.contains_key(key) {
            self.free_capacity(now);
        }
        let entry = self.0.entry(key.clone());
        let measured = entry.or_insert_with(|| MeasuredBucket::new(share));
        measured.update(share, now);
        &mut measured.bucket
    }

    /// Ends a round of this `length`, and forgets idle buckets. Returns the use of the others.
    pub(crate) fn end_round(
        &mut self,
        others: &OtherNodes,
        length: Duration,
        now: Duration,
    ) -> Vec<(BucketKey, Fraction)> {
        let mut usage = Vec::new();
        self.0.retain(|key, measured| {
            measured.update(others.share(key, measured.share.rate()), now);
            measured.rounds.rotate_right(1);
            measured.rounds[0] = Fraction::of(mem::take(&mut measured.paid_back), length);
            let used = Fraction::mean(measured.rounds);
            let is_in_use = used > Fraction::ZERO || measured.empty_at() > now;
            if is_in_use {
                usage.push((key.clone(), used));
            }
            is_in_use
        });
        usage
    }

    /// Forgets the empty buckets. If there are none, forgets the one that would be empty next.
    fn free_capacity(&mut self, now: Duration) {
        self.0.retain(|_, measured| measured.empty_at() > now);
        if self.0.len() < MAX_TABLE_SIZE {
            return;
        }
        let next = self.0.iter().min_by_key(|(_, it)| it.empty_at());
        if let Some(key) = next.map(|(key, _)| key.clone()) {
            self.0.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rate_usage::Counted;

    const SECOND: Duration = Duration::from_secs(1);

    fn key(number: usize) -> BucketKey {
        BucketKey {
            principal: format!("p{number}").parse().unwrap(),
            counted: Counted::Requests,
        }
    }

    #[test]
    fn the_number_of_buckets_is_limited_and_idle_ones_are_forgotten() {
        let mut table = BucketTable::default();
        let share = NodeShare::new("10000/s".parse().unwrap(), Vec::new());
        let last = MAX_TABLE_SIZE + 10;
        for number in 1..=last {
            let bucket = table.bucket(&key(number), share, Duration::ZERO);
            bucket.use_more(number as u64, share, Duration::ZERO);
        }
        assert_eq!(table.0.len(), MAX_TABLE_SIZE);
        assert!(table.0.contains_key(&key(last)));
        assert!(!table.0.contains_key(&key(1)));

        let others = OtherNodes::default();
        for round in 1..=MEASURED_ROUNDS as u32 + 1 {
            assert!(!table.0.is_empty());
            table.end_round(&others, SECOND, round * SECOND);
        }
        assert!(table.0.is_empty());
    }
}
