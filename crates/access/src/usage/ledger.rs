//! Decides which names have series of their own, and keeps their totals and the recent counts.

use std::collections::HashMap;
use std::hash::Hash;
use std::mem;

use sluice_types::{PrincipalName, TopicName};
use tokio::time::Instant;

use super::counts::{Counts, CountsByName};

/// The label of all names that have no series of their own.
const OTHER: &str = "other";

/// The most names that get the series of another name at the end of a period. Prometheus stores
/// every series that it has ever scraped, so the number of new ones needs a limit too.
const MAX_REPLACED: usize = 5;

/// The most names whose counts a period keeps. When it has that many, it forgets the lighter half,
/// so a heavy name stays among any number of light ones. That half is the highest value that
/// `metrics.max_principals` and `metrics.max_topics` can have.
const MAX_RECENT: usize = 10_000;

/// A name that can be the value of a label.
pub(super) trait Label: Clone + Ord + Hash {
    fn text(&self) -> &str;
}

impl Label for PrincipalName {
    fn text(&self) -> &str {
        self.as_str()
    }
}

impl Label for TopicName {
    fn text(&self) -> &str {
        self.as_str()
    }
}

/// The counts of all principals, or of all topics, in bounded memory.
pub(super) struct Ledger<Name: Label> {
    max_series: usize,
    series: HashMap<Name, Series>,
    /// What names did while they had no series. It only grows, as a counter must.
    other: Counts,
    current: Period<Name>,
    previous: Period<Name>,
}

struct Series {
    /// The counts since the name got the series.
    total: Counts,
    /// The start of the last period in which the name was counted.
    active_at: Instant,
}

struct Period<Name: Label> {
    started_at: Instant,
    counts: CountsByName<Name>,
}

/// The total counts that the series with one label have.
pub(super) struct Total {
    pub(super) label: String,
    pub(super) counts: Counts,
}

impl<Name: Label> Period<Name> {
    fn start() -> Self {
        Self {
            started_at: Instant::now(),
            counts: CountsByName::default(),
        }
    }
}

impl<Name: Label> Ledger<Name> {
    pub(super) fn new(max_series: usize) -> Self {
        Self {
            max_series,
            series: HashMap::new(),
            other: Counts::default(),
            current: Period::start(),
            previous: Period::start(),
        }
    }

    pub(super) fn add(&mut self, name: &Name, counts: &Counts) {
        if self.series.len() < self.max_series && self.needs_series(name) {
            self.start_series(name);
        }
        match self.series.get_mut(name) {
            Some(series) => {
                series.total.add(counts);
                series.active_at = self.current.started_at;
            }
            None => self.other.add(counts),
        }
        let recent = &mut self.current.counts;
        if recent.0.len() >= MAX_RECENT {
            recent.keep_heaviest(MAX_RECENT / 2);
        }
        recent.add(name, counts);
    }

    /// Gives the series of the lightest names to heavier ones, and starts the next period.
    pub(super) fn end_period(&mut self) {
        let newcomers = self.heaviest_without_series();
        let holders = self.lightest_with_series();
        for (newcomer, holder) in newcomers.iter().zip(&holders) {
            let counts = &self.current.counts;
            if counts.load_of(newcomer) > counts.load_of(holder) {
                self.series.remove(holder);
                self.start_series(newcomer);
            }
        }
        self.previous = mem::replace(&mut self.current, Period::start());
    }

    /// Returns the totals of the names that have series, and that of all others.
    pub(super) fn totals(&self) -> Vec<Total> {
        let named = self.series.iter().map(|(name, series)| Total {
            label: name.text().to_owned(),
            counts: series.total,
        });
        let other = Total {
            label: OTHER.to_owned(),
            counts: self.other,
        };
        named.chain([other]).collect()
    }

    /// Returns the counts per minute of the `limit` heaviest names, in this period and the previous one.
    pub(super) fn per_minute(&self, limit: usize) -> CountsByName<Name> {
        let mut recent = self.previous.counts.clone();
        recent.add_all(&self.current.counts);
        recent.keep_heaviest(limit);
        let time = self.previous.started_at.elapsed();
        for counts in recent.0.values_mut() {
            *counts = counts.per_minute(time);
        }
        recent
    }

    /// A principal or a topic can be called `other` too. It is counted with the others.
    fn needs_series(&self, name: &Name) -> bool {
        !self.series.contains_key(name) && name.text() != OTHER
    }

    fn start_series(&mut self, name: &Name) {
        let series = Series {
            total: Counts::default(),
            active_at: self.current.started_at,
        };
        self.series.insert(name.clone(), series);
    }

    fn heaviest_without_series(&self) -> Vec<Name> {
        let all = self.current.counts.heaviest(MAX_RECENT);
        let names = all.into_iter().map(|(name, _)| name);
        let newcomers = names.filter(|name| self.needs_series(name));
        newcomers.take(MAX_REPLACED).cloned().collect()
    }

    /// Of several idle names, the one that has been idle for the longest time is first.
    fn lightest_with_series(&self) -> Vec<Name> {
        let counts = &self.current.counts;
        let mut all = Vec::from_iter(&self.series);
        all.sort_by_cached_key(|(name, series)| (counts.load_of(name), series.active_at));
        let names = all.into_iter().map(|(name, _)| name);
        names.take(MAX_REPLACED).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tokio::time::advance;

    use super::super::PERIOD;
    use super::*;

    fn send(ledger: &mut Ledger<PrincipalName>, name: &str, requests: u64) {
        let mut counts = Counts::default();
        counts.requests = requests;
        ledger.add(&name.parse().unwrap(), &counts);
    }

    async fn end_period(ledger: &mut Ledger<PrincipalName>) {
        advance(PERIOD).await;
        ledger.end_period();
    }

    fn requests(ledger: &Ledger<PrincipalName>) -> BTreeMap<String, u64> {
        let totals = ledger.totals().into_iter();
        totals.map(|it| (it.label, it.counts.requests)).collect()
    }

    /// Returns the series as a text such as `a=1 other=0`.
    fn series(ledger: &Ledger<PrincipalName>) -> String {
        let all = requests(ledger).into_iter();
        Vec::from_iter(all.map(|(label, count)| format!("{label}={count}"))).join(" ")
    }

    #[tokio::test(start_paused = true)]
    async fn a_heavier_name_replaces_the_lightest_and_no_counter_falls() {
        let ledger = &mut Ledger::new(2);
        send(ledger, "other", 100);
        send(ledger, "a", 5);
        send(ledger, "b", 3);
        send(ledger, "c", 3);
        end_period(ledger).await;
        assert_eq!(series(ledger), "a=5 b=3 other=103", "c is not heavier");

        send(ledger, "b", 1);
        end_period(ledger).await;
        send(ledger, "c", 1);
        end_period(ledger).await;
        assert_eq!(series(ledger), "b=4 c=0 other=104", "a was idle longest");

        send(ledger, "a", 7);
        send(ledger, "b", 6);
        send(ledger, "c", 8);
        end_period(ledger).await;
        assert_eq!(series(ledger), "a=0 c=8 other=111");
    }

    #[tokio::test(start_paused = true)]
    async fn any_number_of_principals_has_bounded_series_and_hides_no_heavy_one() {
        const USERS: usize = 5 * MAX_RECENT;
        let ledger = &mut Ledger::new(20);
        for number in 0..20 {
            send(ledger, &format!("idle-{number}"), 1);
        }
        end_period(ledger).await;
        for number in 0..USERS {
            send(ledger, &format!("user-{number}"), 1);
            if number % 1_000 == 999 {
                send(ledger, "heavy", 1);
            }
            assert!(ledger.current.counts.0.len() <= MAX_RECENT);
        }
        assert_eq!(requests(ledger)[OTHER], 50_050);
        end_period(ledger).await;

        let series = requests(ledger);
        assert_eq!(series.len(), 21);
        assert!(series.contains_key("heavy"), "{series:?}");
        let idle = series.keys().filter(|label| label.starts_with("idle-"));
        assert_eq!(idle.count(), 20 - MAX_REPLACED);
    }

    #[tokio::test(start_paused = true)]
    async fn rates_cover_two_periods_and_names_without_series() {
        let ledger = &mut Ledger::new(0);
        let rates = |ledger: &Ledger<PrincipalName>| {
            let recent = ledger.per_minute(2);
            let heaviest = recent.heaviest(10).into_iter();
            Vec::from_iter(heaviest.map(|(name, it)| format!("{name}={}", it.requests)))
        };
        send(ledger, "a", 30);
        send(ledger, "light", 1);
        end_period(ledger).await;
        send(ledger, "b", 90);
        advance(PERIOD / 2).await;
        assert_eq!(rates(ledger), ["b=120", "a=40"]);
        advance(PERIOD / 2).await;
        ledger.end_period();
        assert_eq!(rates(ledger), ["b=180"]);
    }
}
