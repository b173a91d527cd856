//! Keeps the lag of groups and the depth of queues that this node has measured in the last minutes.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_api_types::admin::BacklogSample;
use sluice_cluster::peers::PeerCall;
use sluice_types::{GroupId, QueueName};

use crate::{Monitor, millis};

const RETENTION_MS: i64 = 20 * 60_000;
/// Of the samples within this time, only the latest is kept.
const STEP_MS: i64 = 10_000;
/// A backlog of more records than this is an alert if it does not shrink.
pub(crate) const LARGE: u64 = 1_000;
/// The time in which a large backlog must shrink.
pub(crate) const SHRINK_TIME: Duration = Duration::from_secs(15 * 60);

/// A backlog: that of all groups, of one group, or of a queue. As a call, it asks a node for its
/// samples.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Backlog {
    AllGroups,
    Group(GroupId),
    Queue(QueueName),
}

impl PeerCall for Backlog {
    const NAME: &'static str = "backlog";

    type Response = Vec<BacklogSample>;
}

#[derive(Default)]
pub(crate) struct Backlogs(HashMap<Backlog, VecDeque<BacklogSample>>);

impl Backlogs {
    /// Adds the results of one measurement. Of equal values in a row, it keeps the first and the
    /// last, so that idle groups take little memory.
    pub(crate) fn add(&mut self, at: i64, all: impl IntoIterator<Item = (Backlog, Option<u64>)>) {
        for (backlog, records) in all {
            let samples = self.0.entry(backlog).or_default();
            let mut newest = samples.iter().rev();
            if let (Some(last), Some(before)) = (newest.next(), newest.next()) {
                let is_flat = before.records == records && last.records == records;
                if is_flat || last.at - before.at < STEP_MS {
                    samples.pop_back();
                }
            }
            samples.push_back(BacklogSample { at, records });
        }
        let start = at - RETENTION_MS;
        self.0.retain(|_, samples| {
            while let Some(old) = samples.front().copied().filter(|it| it.at < start) {
                samples.pop_front();
                if samples
                    .front()
                    .is_some_and(|it| it.records == old.records && it.at > start)
                {
                    samples.push_front(BacklogSample { at: start, ..old });
                }
            }
            !samples.is_empty()
        });
    }

    /// Returns whether a backlog has been [`LARGE`] for [`SHRINK_TIME`], and its minimum in the
    /// second half of that time is not below that in the first. Single samples vary too much.
    pub(crate) fn is_not_shrinking(&self, backlog: &Backlog) -> bool {
        let newest = || self.0.get(backlog).into_iter().flatten().rev();
        let Some(last) = newest().next() else {
            return false;
        };
        let time = millis(SHRINK_TIME).cast_signed();
        let mut minima = [u64::MAX; 2];
        let known = newest().filter_map(|it| Some((last.at - it.at, it.records?)));
        for (age, records) in known.take_while(|(_, records)| *records > LARGE) {
            let minimum = &mut minima[usize::from(age < time / 2)];
            *minimum = records.min(*minimum);
            if age >= time {
                return (minima[0]..u64::MAX).contains(&minima[1]);
            }
        }
        false
    }

    /// Returns the samples that [`is_not_shrinking`](Self::is_not_shrinking) needs on another node.
    pub(crate) fn large(&self) -> Vec<(Backlog, VecDeque<BacklogSample>)> {
        let all = self.0.iter();
        let large = all.filter(|(_, samples)| samples.iter().any(|it| it.records > Some(LARGE)));
        Vec::from_iter(large.map(|(backlog, samples)| (backlog.clone(), samples.clone())))
    }

    pub(crate) fn replace(&mut self, copied: Vec<(Backlog, VecDeque<BacklogSample>)>) {
        self.0.extend(copied);
    }
}

impl Monitor {
    /// Responds to a call of [`Backlog`], and has the lag of groups measured again.
    pub fn backlog_samples(&self, backlog: &Backlog) -> Vec<BacklogSample> {
        if self.is_first() && !matches!(backlog, Backlog::Queue(_)) {
            self.group_lags.refresh();
        }
        let all = self.backlogs.lock();
        all.0.get(backlog).into_iter().flatten().copied().collect()
    }

    /// Makes one curve of the samples of all nodes. If they end long ago, it ends with an unknown value.
    pub fn backlog_curve(&self, mut samples: Vec<BacklogSample>) -> Vec<BacklogSample> {
        let at = self.now().as_millis();
        samples.retain(|it| it.at > at - RETENTION_MS - STEP_MS);
        samples.sort_by_key(|it| it.at);
        samples.dedup();
        let max_age = self.parts.max_age_ms();
        if samples
            .last()
            .is_some_and(|it| it.at.abs_diff(at) > max_age)
        {
            samples.push(BacklogSample { at, records: None });
        }
        samples
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Measures every 30 s for so many minutes.
    fn measured(minutes: i64, records: impl Fn(u64) -> Option<u64>) -> Backlogs {
        let mut all = Backlogs::default();
        for round in 0..=2 * minutes {
            let records = records(round.cast_unsigned());
            all.add(round * 30_000, [(Backlog::AllGroups, records)]);
        }
        all
    }

    #[test]
    fn only_a_large_backlog_that_does_not_shrink_for_long_is_an_alert() {
        let found = |all: Backlogs| all.is_not_shrinking(&Backlog::AllGroups);
        assert!(found(measured(15, |it| Some(2_000 + it))));
        assert!(found(measured(60, |_| Some(2_000))));
        let with_gap = |it| (it != 10).then_some(2_000);
        assert!(found(measured(20, with_gap)));
        assert!(!found(measured(14, |it| Some(2_000 + it))));
        assert!(!found(measured(60, |it| Some(9_000 - it))));
        assert!(!found(measured(60, Some)));
        let with_recovery = |it| Some(if it == 110 { 0 } else { 2_000 });
        assert!(!found(measured(60, with_recovery)));
        for minutes in 20..30 {
            let noise = |round| round % 7 * 1_000;
            assert!(found(measured(minutes, |it| Some(5_000 + it + noise(it)))));
            assert!(!found(measured(minutes, |it| Some(5_000 - it + noise(it)))));
        }
        let mut successor = Backlogs::default();
        successor.replace(measured(14, |_| Some(2_000)).large());
        successor.add(15 * 60_000, [(Backlog::AllGroups, Some(2_000))]);
        assert!(found(successor));
    }

    #[test]
    fn samples_are_few_and_an_unknown_value_stays_unknown() {
        let all = measured(60, |it| (it < 119).then_some(701));
        let samples = all.0[&Backlog::AllGroups].iter();
        let samples: Vec<_> = samples.map(|it| (it.at / 30_000, it.records)).collect();
        let expected = [(80, Some(701)), (118, Some(701)), (119, None), (120, None)];
        assert_eq!(samples, expected);
        assert_eq!(measured(60, Some).0[&Backlog::AllGroups].len(), 41);
    }
}
