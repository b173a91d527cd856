//! Defines what the nodes tell each other about the use of rate limits, and derives a node's share
//! from it.

use std::cmp::Reverse;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sluice_access_rules::{Fraction, NodeShare, Rate};
use sluice_types::PrincipalName;

/// The most buckets that a node lists, however many principals it serves.
const MAX_LISTED: usize = 1_000;

/// What a bucket counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Counted {
    Requests,
    ProducedBytes,
    /// Requests above the limit that only finish work.
    FinishingRequests,
    /// Requests above the limit that are refused after they have finished work. A client that
    /// repeats them without a pause must not use up the bucket of its commits.
    ContinuingRequests,
    /// Requests above the limit with which a team looks at its consumers.
    InspectingRequests,
}

/// The identity of a bucket, which is the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct BucketKey {
    pub(crate) principal: PrincipalName,
    pub(crate) counted: Counted,
}

/// The parts of their rate limits that principals have recently used on one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RateUsage {
    /// The buckets that use the largest parts of their limits, sorted by key.
    listed: Vec<(BucketKey, Fraction)>,
    /// The most that any other bucket uses. It is assumed for all of them, so that a limit also
    /// holds for a principal that is not listed.
    unlisted: Fraction,
}

impl RateUsage {
    pub(crate) fn new(mut listed: Vec<(BucketKey, Fraction)>) -> Self {
        let mut unlisted = Fraction::ZERO;
        if listed.len() > MAX_LISTED {
            listed.select_nth_unstable_by_key(MAX_LISTED, |(_, used)| Reverse(*used));
            (_, unlisted) = listed[MAX_LISTED];
            listed.truncate(MAX_LISTED);
        }
        listed.sort_unstable();
        Self { listed, unlisted }
    }

    fn of(&self, key: &BucketKey) -> Fraction {
        match self.listed.binary_search_by_key(&key, |(key, _)| key) {
            Ok(index) => self.listed[index].1,
            Err(_) => self.unlisted,
        }
    }
}

/// The response of each other living node in the last round; `None` if it has not responded.
#[derive(Default)]
pub(crate) struct OtherNodes(pub(crate) Vec<Option<Arc<RateUsage>>>);

impl OtherNodes {
    /// Returns the share of a rate that the other nodes leave to this one.
    pub(crate) fn share(&self, key: &BucketKey, rate: Rate) -> NodeShare {
        let used = self.0.iter().map(|response| match response {
            Some(usage) => usage.of(key),
            // It may still serve clients, and then takes an equal share.
            None => Fraction::WHOLE,
        });
        NodeShare::new(rate, used.collect())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_list_is_bounded_and_understates_no_principal() {
        const PRINCIPALS: u64 = 3 * MAX_LISTED as u64;
        let key = |number: u64| BucketKey {
            principal: format!("issuer/{number}").parse().unwrap(),
            counted: Counted::Requests,
        };
        let used =
            |number| Fraction::of(Duration::from_secs(number), Duration::from_secs(PRINCIPALS));
        let all = (1..=PRINCIPALS).map(|number| (key(number), used(number)));
        let usage = RateUsage::new(all.collect());

        assert_eq!(usage.listed.len(), MAX_LISTED);
        let largest_unlisted = PRINCIPALS - MAX_LISTED as u64;
        for number in 1..=PRINCIPALS {
            assert_eq!(usage.of(&key(number)), used(number.max(largest_unlisted)));
        }
    }
}
