//! Generates random numbers from a seed, so that a test with random faults of nodes can be
//! repeated.

use std::{env, thread};

use uuid::Uuid;

use crate::workspace;

/// Generates the same numbers for the same seed, for example to choose the faults of nodes. Not for
/// secrets.
#[derive(Debug, Clone)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Uses the seed in the environment variable `SLUICE_TEST_SEED`, or a new one, for a random
    /// test of nodes. It prints a command that repeats the run with this seed.
    ///
    /// # Panics
    /// If the variable is not a number.
    pub fn from_env() -> Self {
        let seed = match env::var("SLUICE_TEST_SEED") {
            Ok(seed) => seed.parse().expect("SLUICE_TEST_SEED is a number"),
            Err(_) => Uuid::new_v4().as_u64_pair().0,
        };
        let test = thread::current();
        let binary = workspace::binary_name();
        let test = test.name().unwrap_or_default();
        eprintln!(
            "repeat this run: SLUICE_TEST_SEED={seed} cargo test --workspace --test {binary} -- {test}"
        );
        Self(seed)
    }

    /// Creates a generator for one of several concurrent tasks, such as a client. So each task gets
    /// the same numbers in a repeated run, whatever the order of the tasks is.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self(self.below(u64::MAX))
    }

    /// Returns a random element, for example one of the nodes.
    ///
    /// # Panics
    /// If the slice is empty.
    pub fn choose<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.index(all.len())]
    }

    /// Returns all elements, for example nodes, in random order.
    pub fn shuffled<T: Clone>(&mut self, all: &[T]) -> Vec<T> {
        let mut order = all.to_vec();
        for last in (1..order.len()).rev() {
            order.swap(last, self.index(last + 1));
        }
        order
    }

    fn index(&mut self, length: usize) -> usize {
        let length = u64::try_from(length).expect("a length fits into a u64");
        usize::try_from(self.below(length)).expect("it is below the length")
    }

    /// Returns a number from 0 to `bound - 1`, for example that of a node.
    pub fn below(&mut self, bound: u64) -> u64 {
        // The algorithm is SplitMix64, for which every seed is good.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound.max(1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_seed_gives_the_same_numbers_and_every_value_comes() {
        let mut one = SeededRng(7);
        let mut other = SeededRng(7);
        let thrown: Vec<u64> = (0..100).map(|_| one.below(6)).collect();
        assert!(thrown.iter().all(|number| *number == other.below(6)));
        for side in 0..6 {
            assert!(thrown.contains(&side), "{thrown:?}");
        }
    }

    #[test]
    fn a_shuffle_keeps_all_elements_and_gives_every_order() {
        let mut rng = SeededRng(7);
        let orders: BTreeSet<Vec<u8>> = (0..100).map(|_| rng.shuffled(&[1, 2, 3])).collect();
        assert_eq!(orders.len(), 6, "{orders:?}");
        for mut order in orders {
            order.sort_unstable();
            assert_eq!(order, [1, 2, 3]);
        }
    }
}
