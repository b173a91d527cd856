//! Decides from the entry nodes of a session's requests where its client is. It reads no clock.

use sluice_types::NodeName;

/// The fewest requests in a period with which a session counts as busy.
const MIN_REQUESTS: u64 = 100;
/// The share of them that must come through one other node.
const MIN_PERCENT: u64 = 90;
/// For how many periods in a row that must hold. A client that changes its node sooner moves nothing.
const PERIODS: u32 = 3;

/// The recent requests of a session, by entry node.
#[derive(Debug, Default)]
pub(super) struct Entries {
    /// All requests of the current period, also those that were not forwarded.
    total: u64,
    forwarded: Vec<(NodeName, u64)>,
    streak: Option<Streak>,
}

/// The node through which nearly all requests came in the last periods.
#[derive(Debug)]
struct Streak {
    node: NodeName,
    periods: u32,
}

impl Entries {
    /// Counts a request. `entry` is `None` if its client has sent it to this node.
    pub(super) fn count(&mut self, entry: Option<&NodeName>) {
        self.total += 1;
        let Some(entry) = entry else { return };
        match self.forwarded.iter_mut().find(|(node, _)| node == entry) {
            Some((_, count)) => *count += 1,
            None => self.forwarded.push((entry.clone(), 1)),
        }
    }

    /// Ends the period. Returns whether anything is left to remember.
    pub(super) fn end_period(&mut self) -> bool {
        let total = std::mem::take(&mut self.total);
        let is_main = |count: u64| total >= MIN_REQUESTS && count * 100 >= total * MIN_PERCENT;
        let main = self.forwarded.drain(..).find(|(_, count)| is_main(*count));
        let earlier = self.streak.take();
        let Some((node, _)) = main else {
            return false;
        };
        let periods = match earlier {
            Some(earlier) if earlier.node == node => earlier.periods.saturating_add(1),
            _ => 1,
        };
        self.streak = Some(Streak { node, periods });
        true
    }

    /// Returns the node to which the session should move.
    pub(super) fn destination(&self) -> Option<&NodeName> {
        let streak = self.streak.as_ref()?;
        (streak.periods >= PERIODS).then_some(&streak.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the destination after periods with so many requests at the owner, through `a` and
    /// through `b`.
    fn destination_after(periods: &[[u64; 3]]) -> Option<String> {
        let nodes: [Option<NodeName>; 3] = [None, "a".parse().ok(), "b".parse().ok()];
        let mut entries = Entries::default();
        for counts in periods {
            for (node, count) in nodes.iter().zip(counts) {
                (0..*count).for_each(|_| entries.count(node.as_ref()));
            }
            entries.end_period();
        }
        entries.destination().map(ToString::to_string)
    }

    #[test]
    fn only_a_busy_session_whose_requests_keep_coming_through_one_other_node_moves() {
        let through_a = [5, 90, 5];
        let through_b = [0, 0, 100];
        assert_eq!(destination_after(&[through_a; 3]).as_deref(), Some("a"));
        for (why, periods) in [
            ("too short", &[through_a; 2][..]),
            ("round-robin", &[[500; 3]; 9]),
            ("at the owner", &[[500, 0, 0]; 9]),
            ("not busy", &[[0, 99, 0]; 9]),
            (
                "reconnects",
                &[through_a, through_a, through_b, through_b, through_a],
            ),
            ("idle now", &[through_a, through_a, through_a, [0; 3]]),
        ] {
            assert_eq!(destination_after(periods), None, "{why}");
        }
    }
}
