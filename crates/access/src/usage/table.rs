//! Lets each thread count on its own, and collects the counts of all threads.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::counts::Counts;
use super::ledger::{Label, Ledger};

/// With more threads than this, some share their pending counts.
const SHARDS: usize = 64;

/// The most names in the pending counts of a thread.
const MAX_PENDING: usize = 256;

/// The counts of a node for all principals, or for all topics.
pub(super) struct Table<Name: Label> {
    shards: Vec<Shard<Name>>,
    /// A thread that locks a shard too locks that first.
    ledger: Mutex<Ledger<Name>>,
}

/// The counts of a thread that are not in the ledger yet. The alignment keeps the locks of two
/// threads out of one cache line.
#[repr(align(128))]
struct Shard<Name>(Mutex<HashMap<Name, Counts>>);

impl<Name: Label> Table<Name> {
    pub(super) fn new(max_series: usize) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Shard(Mutex::default())).collect(),
            ledger: Mutex::new(Ledger::new(max_series)),
        }
    }

    /// Lets `add` increase the counts of a name.
    pub(super) fn count(&self, name: &Name, add: impl FnOnce(&mut Counts)) {
        let mut pending = self.shards[own_shard()].0.lock();
        // `entry` would clone the name, whose reference count all threads share.
        if let Some(counts) = pending.get_mut(name) {
            add(counts);
            return;
        }
        if pending.len() >= MAX_PENDING {
            self.flush(&mut pending);
        }
        add(pending.entry(name.clone()).or_default());
    }

    /// Returns the ledger, with everything that has been counted so far.
    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger<Name>> {
        for shard in &self.shards {
            self.flush(&mut shard.0.lock());
        }
        self.ledger.lock()
    }

    fn flush(&self, pending: &mut HashMap<Name, Counts>) {
        let mut ledger = self.ledger.lock();
        for (name, counts) in pending.drain() {
            ledger.add(&name, &counts);
        }
    }
}

fn own_shard() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static SHARD: usize = THREADS.fetch_add(1, Ordering::Relaxed) % SHARDS;
    }
    SHARD.with(|shard| *shard)
}

#[cfg(test)]
mod tests {
    use sluice_types::PrincipalName;

    use super::*;

    #[test]
    fn the_counts_of_all_threads_arrive_and_few_are_pending() {
        let table = Table::<PrincipalName>::new(10);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for number in 0..3_000 {
                        let name = format!("user-{}", number / 3).parse().unwrap();
                        table.count(&name, |counts| counts.requests += 1);
                    }
                });
            }
        });
        for shard in &table.shards {
            assert!(shard.0.lock().len() <= MAX_PENDING);
        }
        let totals = table.ledger().totals();
        let requests: u64 = totals.iter().map(|it| it.counts.requests).sum();
        assert_eq!(requests, 12_000);
    }
}
