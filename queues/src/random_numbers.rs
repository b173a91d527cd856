//! Creates the numbers of receipts, which nobody must be able to guess.

use ring::rand::{SecureRandom, SystemRandom};

use crate::state::RandomNumbers;

/// How many numbers one system call returns. Each message needs one.
const NUMBERS_PER_CALL: usize = 64;

/// Returns the operating system's source of random numbers, for receipts.
pub(crate) fn system_random_numbers() -> RandomNumbers {
    let mut unused = Vec::new();
    Box::new(move || {
        loop {
            if let Some(number) = unused.pop() {
                return u64::from_ne_bytes(number);
            }
            unused.resize(NUMBERS_PER_CALL, [0; 8]);
            let filled = SystemRandom::new().fill(unused.as_flattened_mut());
            filled.expect("the operating system has random numbers");
        }
    })
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::iter::repeat_with;

    use super::*;

    #[test]
    fn no_number_is_repeated_by_later_calls_or_by_another_source() {
        let count = 3 * NUMBERS_PER_CALL;
        let numbers = || repeat_with(system_random_numbers()).take(count);
        let different: HashSet<u64> = numbers().chain(numbers()).collect();
        assert_eq!(different.len(), 2 * count);
    }
}
