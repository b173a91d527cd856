//! A leaky bucket measures how much of its rate limit a principal has used.
//!
//! ```text
//!   used
//!     |        /\       a large request passes, and is paid for afterwards
//!     |       /  \
//!     |------/----\-------------- the allowance of one second: from here on, requests are refused
//!     | /\/\/      \      /\
//!     |/            \/\/\/  \___
//!     +----------------------------> time: what was used decreases steadily, by the limit
//! ```
//! A request passes if at least one whole request or byte of the allowance is left. So a body may
//! be larger than the allowance of one second, but a fraction of a request's allowance admits no
//! request. There is no fixed second at whose end many requests could pass at once.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Rate;

const ONE_SECOND: Duration = Duration::from_secs(1);

/// One request or byte. Amounts are measured in billionths of it, so no rounding error adds up.
const ONE: u128 = 1_000_000_000;

const MILLION: u32 = 1_000_000;

/// A part of a rate limit, in millionths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fraction(u32);

impl Fraction {
    pub const ZERO: Self = Self(0);
    pub const WHOLE: Self = Self(MILLION);

    /// Returns `part / whole`, at most [`WHOLE`](Self::WHOLE).
    pub fn of(part: Duration, whole: Duration) -> Self {
        let millionths = part.as_nanos() * u128::from(MILLION) / whole.as_nanos().max(1);
        Self(u32::try_from(millionths).unwrap_or(MILLION).min(MILLION))
    }

    pub fn mean<const N: usize>(fractions: [Self; N]) -> Self {
        let sum: u32 = fractions.iter().map(|fraction| fraction.0).sum();
        Self(sum / N as u32)
    }
}

/// The part of a rate limit that one node allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeShare {
    /// The limit for the whole cluster.
    rate: Rate,
    /// Never zero.
    fraction: Fraction,
}

impl NodeShare {
    /// Returns the max-min fair share of a node, given what each other node uses: those that use
    /// less than an equal share keep what they use, and the rest is divided equally.
    ///
    /// The result is at least an equal share, and does not depend on what this node uses. A client
    /// that moves to it is therefore served at once.
    pub fn new(rate: Rate, mut used_by_others: Vec<Fraction>) -> Self {
        used_by_others.sort_unstable();
        let mut rest = MILLION;
        let mut nodes = used_by_others.len() as u32 + 1;
        for Fraction(used) in used_by_others {
            if used >= rest / nodes {
                break;
            }
            rest -= used;
            nodes -= 1;
        }
        let fraction = Fraction(rest.div_ceil(nodes));
        Self { rate, fraction }
    }

    /// Returns the limit for the whole cluster.
    pub fn rate(self) -> Rate {
        self.rate
    }

    fn millionths_per_second(self) -> u128 {
        u128::from(self.rate.per_second()) * u128::from(self.fraction.0)
    }

    /// Returns how much is allowed in this time.
    fn allowance(self, time: Duration) -> u128 {
        time.as_nanos().saturating_mul(self.millionths_per_second()) / u128::from(MILLION)
    }

    /// Returns how much can be used at once: the allowance of one second. It is at least one
    /// request or byte. Otherwise, nothing would pass if there are more nodes than requests per
    /// second.
    fn burst(self) -> u128 {
        self.allowance(ONE_SECOND).max(ONE)
    }

    /// Returns the shortest time in which this amount is allowed.
    fn time_for(self, amount: u128) -> Duration {
        let scaled = amount.saturating_mul(u128::from(MILLION));
        saturating_nanos(scaled.div_ceil(self.millionths_per_second()))
    }
}

fn saturating_nanos(nanos: u128) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// A leaky bucket: how much of a rate limit for requests or produced bytes was used. Times are
/// relative to an arbitrary epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bucket {
    /// The amount that was used and is not paid back yet, in billionths.
    used: u128,
    /// Until when it is paid back.
    updated_at: Duration,
}

impl Bucket {
    /// Takes an amount from the rate limit, however large it is, if at least one request or byte of
    /// the allowance is left. With an amount of 0, this only checks.
    ///
    /// # Errors
    /// After which time it can be tried again. Nothing was used.
    pub fn try_use(
        &mut self,
        amount: u64,
        share: NodeShare,
        now: Duration,
    ) -> Result<(), Duration> {
        self.pay_back(share, now);
        let most_used = share.burst() - ONE;
        if self.used > most_used {
            return Err(share.time_for(self.used - most_used));
        }
        self.add(amount);
        Ok(())
    }

    /// Takes an amount from the rate limit in any case, because the request has already been
    /// accepted.
    pub fn use_more(&mut self, amount: u64, share: NodeShare, now: Duration) {
        self.pay_back(share, now);
        self.add(amount);
    }

    /// Returns the time at which earlier requests no longer count against the limit, and the bucket
    /// is empty. From then on, the bucket is like a new one.
    pub fn empty_at(&self, share: NodeShare) -> Duration {
        self.updated_at.saturating_add(share.time_for(self.used))
    }

    fn add(&mut self, amount: u64) {
        let amount = u128::from(amount) * ONE;
        self.used = self.used.saturating_add(amount);
    }

    /// Pays back what the share has allowed since the last call. Returns this amount as the time in
    /// which the limit of the whole cluster allows it.
    pub fn pay_back(&mut self, share: NodeShare, now: Duration) -> Duration {
        let elapsed = now.saturating_sub(self.updated_at);
        let paid = share.allowance(elapsed).min(self.used);
        self.used -= paid;
        self.updated_at = self.updated_at.max(now);
        saturating_nanos(paid / u128::from(share.rate.per_second()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Returns an equal share.
    fn share(rate: &str, nodes: usize) -> NodeShare {
        NodeShare::new(rate.parse().unwrap(), vec![Fraction::WHOLE; nodes - 1])
    }

    fn any_share() -> impl Strategy<Value = NodeShare> {
        (1..3_000_u64, 1..6_usize).prop_map(|(rate, nodes)| share(&format!("{rate}/s"), nodes))
    }

    /// Returns how many of many requests pass at the same time.
    fn passing(bucket: &mut Bucket, share: NodeShare, now: Duration) -> usize {
        let passes = |_: &_| bucket.try_use(1, share, now).is_ok();
        (0..1_000).take_while(passes).count()
    }

    #[test]
    fn a_node_gets_what_the_others_leave_and_at_least_an_equal_share() {
        let percent = |others: [u32; 3]| {
            let used = others.map(|percent| Fraction(percent * 10_000));
            let share = NodeShare::new("1/s".parse().unwrap(), used.to_vec());
            share.fraction.0 / 10_000
        };
        assert_eq!(percent([0, 0, 0]), 100);
        assert_eq!(percent([10, 0, 20]), 70);
        assert_eq!(percent([90, 0, 10]), 45);
        assert_eq!(percent([90, 10, 35]), 30);
        assert_eq!(percent([100, 100, 100]), 25);
    }

    #[test]
    fn the_allowance_of_a_second_can_be_used_at_once_and_then_comes_back_steadily() {
        let mut bucket = Bucket::default();
        let share = share("200/s", 1);
        assert_eq!(passing(&mut bucket, share, Duration::ZERO), 200);
        assert_eq!(passing(&mut bucket, share, Duration::from_millis(50)), 10);
        assert_eq!(passing(&mut bucket, share, Duration::from_secs(60)), 200);
    }

    #[test]
    fn a_part_of_a_request_is_not_enough_for_a_whole_one() {
        let mut bucket = Bucket::default();
        let share = share("3/s", 1);
        let mut passes = |millis| {
            let now = Duration::from_millis(millis);
            bucket.try_use(1, share, now).is_ok()
        };
        assert_eq!((0..8).filter(|millis| passes(*millis)).count(), 3);
        assert!(!passes(333) && passes(334));
    }

    #[test]
    fn each_node_allows_one_request_if_there_are_more_nodes_than_requests_per_second() {
        let mut bucket = Bucket::default();
        let share = share("1/s", 5);
        assert_eq!(passing(&mut bucket, share, Duration::ZERO), 1);
        assert_eq!(passing(&mut bucket, share, Duration::from_millis(4_999)), 0);
        assert_eq!(passing(&mut bucket, share, Duration::from_secs(5)), 1);
    }

    #[test]
    fn a_request_larger_than_the_allowance_of_a_second_passes_and_is_paid_for_afterwards() {
        let mut bucket = Bucket::default();
        let share = share("1MiB/s", 1);
        assert_eq!(bucket.try_use(5 << 20, share, Duration::ZERO), Ok(()));
        let wait = bucket.try_use(0, share, Duration::ZERO).unwrap_err();
        assert_eq!(wait.as_secs(), 4);
        assert_eq!(bucket.try_use(5 << 20, share, wait), Ok(()));
        assert_eq!(bucket.empty_at(share).as_secs(), 10);
    }

    #[test]
    fn a_new_limit_or_number_of_nodes_counts_at_once() {
        let mut bucket = Bucket::default();
        let small = share("10/s", 1);
        bucket.use_more(1_000, small, Duration::ZERO);
        let wait = |bucket: &mut Bucket, share| {
            let refused = bucket.try_use(1, share, Duration::ZERO);
            refused.map_err(|wait| wait.as_secs())
        };
        assert_eq!(wait(&mut bucket, small), Err(99));
        assert_eq!(wait(&mut bucket, share("10/s", 2)), Err(199));
        assert_eq!(wait(&mut bucket, share("100/s", 1)), Err(9));
        assert_eq!(wait(&mut bucket, share("2000/s", 1)), Ok(()));
    }

    proptest! {
        #[test]
        fn no_interval_has_more_requests_than_its_allowance_and_that_of_a_second(
            (rate, nodes) in (1..20_u64, 1..6_usize),
            pauses_ms in vec(0..200_u64, 1..100),
        ) {
            let share = share(&format!("{rate}/s"), nodes);
            let mut bucket = Bucket::default();
            let mut now = Duration::ZERO;
            let mut passed = Vec::new();
            for pause_ms in pauses_ms {
                now += Duration::from_millis(pause_ms);
                if bucket.try_use(1, share, now).is_ok() {
                    passed.push(now);
                }
            }
            for (first, start) in passed.iter().enumerate() {
                for (count, end) in (1..).zip(&passed[first..]) {
                    let allowance = share.allowance(*end - *start) + share.burst();
                    prop_assert!(count * ONE <= allowance);
                }
            }
        }

        #[test]
        fn only_the_last_request_of_an_interval_can_exceed_its_allowance_and_that_of_a_second(
            share in any_share(),
            requests in vec((0..300_u64, 0..4_000_u64), 1..60),
        ) {
            let mut bucket = Bucket::default();
            let mut now = Duration::ZERO;
            let mut passed = Vec::new();
            for (pause_ms, amount) in requests {
                now += Duration::from_millis(pause_ms);
                if bucket.try_use(amount, share, now).is_ok() {
                    passed.push((now, amount));
                }
            }
            prop_assert!(!passed.is_empty());
            for (first, (start, _)) in passed.iter().enumerate() {
                let mut used_before = 0;
                for (end, amount) in &passed[first..] {
                    let allowance = share.allowance(*end - *start + ONE_SECOND);
                    prop_assert!(used_before < allowance);
                    used_before += u128::from(*amount) * ONE;
                }
            }
        }

        #[test]
        fn a_refused_request_passes_after_exactly_the_time_that_it_was_told(
            share in any_share(),
            used in 0..100_000_u64,
        ) {
            let mut bucket = Bucket::default();
            bucket.use_more(used, share, Duration::ZERO);
            if let Err(wait) = bucket.try_use(1, share, Duration::ZERO) {
                let mut earlier = bucket;
                let just_before = wait - Duration::from_nanos(1);
                prop_assert!(earlier.try_use(1, share, just_before).is_err());
                prop_assert_eq!(bucket.try_use(1, share, wait), Ok(()));
            }
        }

        #[test]
        fn an_empty_bucket_is_like_a_new_one(share in any_share(), used in 0..100_000_u64) {
            let mut bucket = Bucket::default();
            bucket.use_more(used, share, Duration::ZERO);
            let now = bucket.empty_at(share);
            let mut new = Bucket::default();
            prop_assert_eq!(bucket.try_use(7, share, now), new.try_use(7, share, now));
            prop_assert_eq!(bucket, new);
        }
    }
}
