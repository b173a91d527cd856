//! Runs the rules against simulated endpoints, in steps of a millisecond.

use std::collections::{BTreeMap, VecDeque};

use super::FailureKind::{Other, Overloaded, TimedOut, Unavailable, Unreachable};
use super::*;

/// Gets the millisecond, the message and the number of open requests. Returns how many milliseconds
/// the response takes, and its failure.
trait Endpoint: FnMut(u64, u128, usize) -> (u64, Option<FailureKind>) {}

impl<F: FnMut(u64, u128, usize) -> (u64, Option<FailureKind>)> Endpoint for F {}

#[derive(Debug, Default)]
struct Results {
    /// The milliseconds at which messages have succeeded, and at which they have become dead letters.
    succeeded: BTreeMap<u128, u64>,
    dead: BTreeMap<u128, u64>,
    failures: usize,
    down_ms: u64,
}

impl Results {
    fn rate_between(&self, from_ms: u64, to_ms: u64) -> f64 {
        let count = self
            .succeeded
            .values()
            .filter(|it| (from_ms..to_ms).contains(*it))
            .count();
        count as f64 * 1_000.0 / (to_ms - from_ms) as f64
    }
}

const DEFAULTS: Settings = Settings {
    concurrency: 10,
    max_rate: f64::INFINITY,
    max_deliveries: 5,
    backoff: Backoff::new(Duration::from_secs(1), Duration::from_secs(300)),
};
const SHORT_BACKOFF: Settings = Settings {
    backoff: Backoff::new(Duration::from_millis(300), Duration::from_millis(300)),
    ..DEFAULTS
};
/// The time in which the delivery log stores a failure, and then the next delivery.
const WRITE_MS: u64 = 20;

fn push(arrivals: impl IntoIterator<Item = u64>, seconds: u64, endpoint: impl Endpoint) -> Results {
    fastrand::seed(1);
    push_keys(DEFAULTS, 1, arrivals, seconds, endpoint)
}

/// At each of these milliseconds, `per_key` messages of a new key arrive, of which each waits for
/// the previous one.
fn push_keys(
    settings: Settings,
    per_key: u128,
    arrivals: impl IntoIterator<Item = u64>,
    seconds: u64,
    mut endpoint: impl Endpoint,
) -> Results {
    let (start, mut results) = (Instant::now(), Results::default());
    let mut rules = Rules::new(settings, start);
    let new = |number| Attempt {
        id: Uuid::from_u128(number),
        sent_at: start,
        delivery_count: 1,
        postponements: 0,
    };
    let firsts = arrivals.into_iter().zip((0..).map(|key| key * per_key));
    let mut waiting = BTreeMap::from_iter(firsts.map(|it| (it, new(it.1))));
    let (mut ready, mut open) = (
        [VecDeque::new(), VecDeque::new()],
        BTreeMap::<_, (Attempt, Option<FailureKind>)>::new(),
    );
    // As in a queue, new messages and retries have the same chance to be next.
    let (mut ms, mut turn) = (0, 0);
    while ms < seconds * 1_000 {
        let now = start + Duration::from_millis(ms);
        while let Some(ended) = open.first_entry().filter(|it| it.key() < &(ms + 1, 0)) {
            let ((_, number), (mut attempt, failure)) = ended.remove_entry();
            let next = ((number + 1) % per_key != 0).then(|| ((ms, number + 1), new(number + 1)));
            let Some(kind) = failure else {
                rules.succeeded(attempt, now);
                results.succeeded.insert(number, ms);
                waiting.extend(next);
                continue;
            };
            results.failures += 1;
            let delay = match rules.failed(attempt, (kind, Duration::ZERO), open.len(), now) {
                Retry::Counted(_) if attempt.delivery_count == rules.settings.max_deliveries => {
                    results.dead.insert(number, ms);
                    waiting.extend(next);
                    continue;
                }
                Retry::Counted(delay) => (attempt.delivery_count += 1, delay).1,
                Retry::Uncounted(delay, count) => (attempt.postponements = count, delay).1,
                Retry::AtOnce => Duration::ZERO,
            };
            waiting.insert((ms + WRITE_MS + delay.as_millis() as u64, number), attempt);
        }
        while let Some(due) = waiting.first_entry().filter(|it| it.key().0 <= ms) {
            ready[usize::from(due.get().earlier_failures() > 0)].push_back(due.remove());
        }
        while open.len() < rules.limit(now)
            && let Some(class) = [turn, 1 - turn]
                .into_iter()
                .find(|it| !ready[*it].is_empty() && rules.send_at(*it == 1) <= now)
        {
            let attempt = Attempt {
                sent_at: now,
                ..ready[class].pop_front().unwrap()
            };
            let busy = open.values().filter(|it| it.1.is_none()).count();
            let (time, failure) = endpoint(ms, attempt.id.as_u128(), busy);
            rules.sent(now);
            turn = fastrand::usize(..2);
            open.insert((ms + time, attempt.id.as_u128()), (attempt, failure));
        }
        let step = match open.is_empty() && ready.iter().all(VecDeque::is_empty) {
            true => waiting.keys().next().map_or(seconds * 1_000, |it| it.0) - ms,
            false => 1,
        };
        results.down_ms += step * u64::from(rules.is_down());
        ms += step;
    }
    results
}

fn backlog(count: usize) -> Vec<u64> {
    vec![0; count]
}

#[track_caller]
fn assert_adapts(results: &Results, limit: f64) {
    let (rate, refused) = (results.rate_between(0, 60_000), results.failures as f64);
    assert!(results.dead.is_empty(), "{:?}", results.dead);
    assert!(rate >= 0.88 * limit, "{rate} of {limit} a second");
    assert!(
        refused < 0.1 * (refused + 60.0 * rate),
        "{refused} refused at {rate} a second"
    );
}

#[test]
fn the_rate_follows_an_endpoint_with_a_rate_limit_and_grows_when_that_is_lifted() {
    for (interval, time) in [(50, 2), (50, 200), (200, 2)] {
        let mut free_at = 0;
        let results = push(backlog(30_000), 100, |ms, _, _| {
            match ms >= free_at || ms > 60_000 {
                true => (free_at = ms + interval, (time, None)).1,
                false => (1, Some(Overloaded)),
            }
        });
        assert_adapts(&results, 1_000.0 / interval as f64);
        let is_unlimited = results.rate_between(90_000, 100_000) > 9_000.0 / time as f64;
        assert!(
            is_unlimited || results.succeeded.len() == 30_000,
            "{interval} {time}"
        );
    }
}

#[test]
fn the_rate_follows_an_endpoint_that_counts_the_requests_of_each_second() {
    let mut counts = [0; 60];
    let results = push(backlog(2_000), 60, |ms, _, _| {
        let count = &mut counts[ms as usize / 1_000];
        *count += 1;
        match *count <= 20 {
            true => (20, None),
            false => (1, Some(Overloaded)),
        }
    });
    assert_adapts(&results, 20.0);
}

#[test]
fn the_rate_follows_a_low_limit_although_a_single_key_waits_for_its_backoff() {
    let mut free_at = 0;
    let results = push_keys(DEFAULTS, 1_000, [0], 600, |ms, _, _| match ms >= free_at {
        true => (free_at = ms + 1_000, (50, None)).1,
        false => (2, Some(Overloaded)),
    });
    assert!(results.succeeded.len() > 500 && results.failures < 50);
}

#[test]
fn a_limit_makes_no_dead_letter_of_messages_that_have_failed_often() {
    for (count, limit, window_ms) in [(1_000, 2, 100), (120, 12, 60_000)] {
        let (mut attempts, mut accepted) = (vec![0; count], BTreeMap::new());
        let results = push_keys(SHORT_BACKOFF, 1, backlog(count), 1_000, |ms, number, _| {
            attempts[number as usize] += 1;
            let accepted = accepted.entry(ms / window_ms).or_insert(0);
            match attempts[number as usize] {
                _ if number % 2 == 0 => (1, None),
                1..=3 => (1, Some(Other)),
                _ if *accepted == limit => (1, Some(Overloaded)),
                _ => (*accepted += 1, (1, None)).1,
            }
        });
        assert_eq!(results.succeeded.len(), count, "{:?}", results.dead);
    }
}

#[test]
fn probes_leave_time_for_the_requests_that_have_timed_out() {
    let mut free_at = 0;
    let results = push(backlog(100), 6_000, |ms, _, _| {
        free_at = free_at.max(ms) + 20_000;
        let time = free_at - ms;
        (time.min(30_000), (time > 30_000).then_some(TimedOut))
    });
    assert_eq!(results.succeeded.len(), 100);
}

#[test]
fn the_full_rate_returns_after_an_endpoint_has_refused_everything() {
    let results = push(backlog(5_000), 60, |ms, _, _| {
        (100, (5_000..35_000).contains(&ms).then_some(Overloaded))
    });
    assert!(results.rate_between(50_000, 60_000) > 90.0);
}

#[test]
fn the_concurrency_follows_an_endpoint_that_takes_a_few_requests_at_a_time() {
    for (slots, time) in [(2, 100), (1, 20), (5, 500)] {
        let results = push(backlog(5_000), 60, |_, _, open| match open < slots {
            true => (time, None),
            false => (1, Some(Overloaded)),
        });
        assert_adapts(&results, slots as f64 * 1_000.0 / time as f64);
    }
}

#[test]
fn occasional_refusals_that_do_not_depend_on_the_rate_do_not_keep_it_low() {
    for one_of in [10, 25] {
        let results = push(backlog(30_000), 300, |_, _, _| {
            (100, (fastrand::u8(..one_of) == 0).then_some(Overloaded))
        });
        let rate = results.rate_between(0, 300_000);
        assert!(rate > 30.0, "{rate} a second if one of {one_of} is refused");
    }
}

#[test]
fn a_slow_request_does_not_stop_the_others_at_a_lowered_rate() {
    let mut free_at = 0;
    let results = push(backlog(2_000), 60, |ms, number, _| match ms >= free_at {
        true => {
            (
                free_at = ms + 50,
                (if number == 400 { 30_000 } else { 5 }, None),
            )
                .1
        }
        false => (1, Some(Overloaded)),
    });
    assert!(results.rate_between(25_000, 45_000) > 9.0);
}

#[test]
fn slow_endpoints_get_every_message() {
    let mut free_at = 0;
    let one_at_a_time = push(backlog(200), 1_500, |ms, _, _| {
        free_at = free_at.max(ms) + 4_000;
        (
            (free_at - ms).min(30_000),
            (free_at > ms + 30_000).then_some(TimedOut),
        )
    });
    let mut free_at = 0;
    let twelve_a_minute = push(backlog(200), 1_500, |ms, _, _| match ms >= free_at {
        true => (free_at = ms + 5_000, (5, None)).1,
        false => (1, Some(Overloaded)),
    });
    for results in [one_at_a_time, twelve_a_minute] {
        assert_eq!(results.succeeded.len(), 200);
        assert!(results.failures < 100, "{}", results.failures);
    }
}

#[test]
fn an_endpoint_that_begins_to_refuse_a_trickle_of_messages_is_down() {
    let results = push((0..20).map(|it| it * 20_000), 600, |ms, _, _| {
        (5, (ms > 10_000).then_some(Other))
    });
    assert!(results.dead.is_empty() && results.down_ms > 0);
}

#[test]
fn a_replica_that_fails_makes_no_dead_letter() {
    // A backlog, steady traffic, bursts and a trickle.
    for (burst, interval) in [(1_000, 0), (1, 45), (100, 5_000), (1, 5_000)] {
        for (kind, replicas) in [(Unavailable, 2), (Other, 2), (Other, 3), (TimedOut, 2)] {
            let arrivals = (0..1_000).map(|it| it / burst * interval);
            let results = push(arrivals, 50_000, |ms, _, _| {
                let is_broken = ms > 200 && (kind != TimedOut || ms < 45_000);
                (
                    5,
                    (is_broken && fastrand::u8(..replicas) == 0).then_some(kind),
                )
            });
            assert_eq!(
                results.succeeded.len(),
                1_000,
                "{kind:?} {burst} {interval}: {:?}",
                results.dead
            );
        }
    }
}

#[test]
fn a_replica_that_fails_behind_a_round_robin_balancer_makes_no_dead_letter() {
    for (per_key, keys, good_ms) in [(1, 2_000, 100), (1, 2_000, 3), (50, 40, 100)] {
        let mut requests = 0;
        fastrand::seed(1);
        let results = push_keys(DEFAULTS, per_key, backlog(keys), 50_000, |_, _, _| {
            requests += 1;
            [(good_ms, None), (3, Some(Other))][requests % 2]
        });
        assert_eq!(results.succeeded.len(), 2_000, "{:?}", results.dead);
    }
}

#[test]
fn successes_that_failures_have_overtaken_are_no_streak() {
    let start = Instant::now();
    let mut rules = Rules::new(DEFAULTS, start);
    let attempt = |number, delivery_count| Attempt {
        id: Uuid::from_u128(number),
        sent_at: start,
        delivery_count,
        postponements: 0,
    };
    let (failure, later) = ((Other, Duration::ZERO), start + MIN_PAUSE);
    rules.failed(attempt(0, 1), failure, STREAK, later);
    (1..=STREAK).for_each(|it| rules.succeeded(attempt(it as u128, 1), later));
    let last = Attempt {
        sent_at: later,
        ..attempt(100, 5)
    };
    let retry = rules.failed(last, failure, 0, later);
    assert!(matches!(retry, Retry::Uncounted(..)), "{retry:?}");
}

#[test]
fn on_a_busy_queue_bad_messages_end_after_their_last_delivery_whether_they_are_few_or_many() {
    for one_of in [500, 50, 10, 4] {
        let mut rng = fastrand::Rng::with_seed(1);
        let is_bad = Vec::from_iter((0..10_000).map(|_| rng.u16(..one_of) == 0));
        let results = push((0..10_000).map(|it| it * 10), 100, |_, number, _| {
            (5, is_bad[number as usize].then_some(Other))
        });
        let is_in_time = |it: &(&u128, &u64)| *it.1 < *it.0 as u64 * 10 + 16_000;
        let in_time = results.dead.range(..8_000).filter(is_in_time).count();
        let share = in_time as f64 / is_bad[..8_000].iter().filter(|it| **it).count() as f64;
        assert!(share > 0.8, "{share} if one of {one_of} is bad");
    }
}

#[test]
fn a_replica_that_fails_makes_no_dead_letter_of_a_good_message_among_many_bad_ones() {
    let results = push(
        (0..10_000).map(|it| it / 100 * 10_000),
        1_000,
        |_, number, _| (5, (number % 3 == 0 || fastrand::bool()).then_some(Other)),
    );
    assert_eq!(results.dead.keys().find(|it| *it % 3 != 0), None);
    assert!(results.succeeded.len() > 6_000);
}

#[test]
fn scattered_bad_messages_are_no_outage_even_if_they_block_all_keys() {
    let results = push_keys(DEFAULTS, 50, backlog(20), 5_400, |_, number, _| {
        (5, (number % 51 == 10).then_some(Other))
    });
    assert_eq!(
        (results.succeeded.len(), results.dead.len(), results.down_ms),
        (980, 20, 0)
    );
}

#[test]
fn an_outage_while_only_retries_wait_makes_no_dead_letter() {
    let results = push((0..1_000).map(|it| it * 10), 3_000, |ms, _, _| {
        (
            5,
            (ms < 1_800_000 && (ms > 10_000 || fastrand::bool())).then_some(Other),
        )
    });
    assert_eq!(results.succeeded.len(), 1_000);
}

#[test]
fn a_bad_rollout_is_an_outage_although_all_keys_wait_for_a_retry() {
    for seed in 0..10 {
        fastrand::seed(seed);
        let results = push_keys(DEFAULTS, 500, backlog(40), 7_200, |ms, _, _| {
            (5, (ms > 8_000 || fastrand::bool()).then_some(Other))
        });
        assert!(results.dead.is_empty(), "seed {seed}: {:?}", results.dead);
        assert!(results.down_ms > 7_100_000, "{}", results.down_ms);
    }
}

#[test]
fn with_a_short_backoff_a_bad_rollout_is_an_outage_before_the_repetitions_are_used_up() {
    let start = Instant::now();
    let mut rules = Rules::new(SHORT_BACKOFF, start);
    let retry = |number, sent_at| Attempt {
        id: Uuid::from_u128(number),
        sent_at,
        delivery_count: 2,
        postponements: 0,
    };
    rules.succeeded(retry(0, start), start);
    let later = start + Duration::from_secs(1);
    for number in 1..=5 {
        rules.failed(retry(number, later), (Other, Duration::ZERO), 0, later);
    }
    assert!(rules.is_down());
}

#[test]
fn a_bad_rollout_is_an_outage_even_if_it_is_quicker_than_the_backoff() {
    for (keys, half_broken_ms) in [(10, 8_000), (20, 200), (40, 100), (40, 8_000)] {
        for (seed, backoff) in (0..10).zip(
            [DEFAULTS.backoff, SHORT_BACKOFF.backoff]
                .into_iter()
                .cycle(),
        ) {
            fastrand::seed(seed);
            let settings = Settings {
                backoff,
                ..DEFAULTS
            };
            let results = push_keys(settings, 500, backlog(keys), 100, |ms, _, _| {
                (
                    5,
                    (ms > half_broken_ms || fastrand::bool()).then_some(Other),
                )
            });
            let case = format!("{keys} keys, {half_broken_ms} ms, seed {seed}");
            assert!(results.dead.is_empty(), "{case}: {:?}", results.dead);
            assert!(results.down_ms > 50_000, "{case}: {}", results.down_ms);
        }
    }
}

#[test]
fn a_sudden_outage_that_hits_five_keys_makes_no_dead_letter_with_any_settings() {
    for seed in 0..200 {
        fastrand::seed(seed);
        let pick = |values: &[u64]| fastrand::choice(values).copied().unwrap();
        let [first, max] = [pick(&[10, 300, 1_000]), 1_000].map(Duration::from_millis);
        let settings = Settings {
            concurrency: pick(&[1, 10, 100]) as usize,
            max_deliveries: pick(&[1, 2, 5]) as u16,
            backoff: Backoff::new(first, max),
            ..DEFAULTS
        };
        let (keys, good_ms, bad_ms) = (pick(&[5, 8, 40]), pick(&[4, 50, 900]), pick(&[2, 50]));
        let results = push_keys(settings, 500, 0..keys, 30, |ms, _, _| match ms {
            0..500 => (fastrand::u64(1..good_ms), None),
            _ => (bad_ms, Some(Other)),
        });
        assert!(results.dead.is_empty(), "seed {seed}: {:?}", results.dead);
        assert!(results.down_ms > 20_000, "seed {seed}: {}", results.down_ms);
    }
}

#[test]
fn bad_messages_that_fail_after_the_others_have_succeeded_are_no_outage() {
    let results = push(0..30, 6_000, |_, number, _| match number % 5 {
        0 => (1_000, Some(Other)),
        _ => (1, None),
    });
    assert_eq!((results.dead.len(), results.down_ms), (6, 0));
}

#[test]
fn slow_successes_do_not_hide_an_outage_at_the_end_of_a_backlog() {
    let results = push(0..20, 7_200, |ms, _, _| match ms {
        0..7 => (100 + 100 * ms, None),
        _ => (2, Some(Other)),
    });
    assert!(results.dead.is_empty(), "{:?}", results.dead);
}

#[test]
fn a_long_outage_uses_up_neither_the_backoff_nor_the_repetitions_of_its_probes() {
    for kind in [Unavailable, Other] {
        fastrand::seed(1);
        let results = push_keys(DEFAULTS, 2, backlog(10), 11_000, |ms, _, _| {
            (5, (ms < 10_000_000).then_some(kind))
        });
        assert_eq!(results.succeeded.len(), 20);
        assert!(results.succeeded.values().all(|at| *at < 10_015_000));
    }
}

#[test]
fn bad_messages_that_remain_at_an_endpoint_with_a_limit_are_no_outage() {
    let mut free_at = 0;
    let results = push(backlog(1_000), 5_400, |ms, number, _| match ms >= free_at {
        true => (free_at = ms + 50, (5, (number % 10 == 5).then_some(Other))).1,
        false => (1, Some(Overloaded)),
    });
    assert_eq!((results.succeeded.len(), results.dead.len()), (900, 100));
}

#[test]
fn a_replica_that_fails_slowly_makes_no_dead_letter_in_bursts() {
    let settings = Settings {
        concurrency: 100,
        ..DEFAULTS
    };
    fastrand::seed(1);
    let bursts = (0..2_000).map(|it| it / 100 * 45_000);
    let results = push_keys(settings, 1, bursts, 4_000, |_, _, _| {
        match fastrand::bool() {
            true => (5_000, Some(Other)),
            false => (fastrand::u64(25..75), None),
        }
    });
    assert!(results.dead.is_empty(), "{:?}", results.dead);
}

#[test]
fn a_gateway_that_times_out_for_all_messages_is_down() {
    let results = push(backlog(1_000), 100, |ms, _, _| match ms {
        0..1_000 => (50, None),
        _ => (29_000, Some(Overloaded)),
    });
    assert!(results.down_ms > 60_000, "{}", results.down_ms);
}

#[test]
fn a_bad_message_on_a_quiet_queue_does_not_keep_the_rate_low() {
    for failure in [(2, Some(Overloaded)), (30_000, Some(TimedOut))] {
        let arrivals = [0, 1_000].into_iter().chain([1_000_000; 1_000]);
        let results = push(arrivals, 1_020, |_, number, _| match number {
            1 => failure,
            _ => (50, None),
        });
        assert_eq!(results.succeeded.len(), 1_001, "{failure:?}");
    }
}

#[test]
fn a_replica_that_hangs_does_not_lower_the_rate() {
    let results = push(backlog(10_000), 60, |_, _, _| match fastrand::u8(..10) {
        0 => (1_000, Some(TimedOut)),
        _ => (5, None),
    });
    assert!(
        results.rate_between(30_000, 60_000) > 40.0,
        "{}",
        results.succeeded.len()
    );
}

#[test]
fn an_outage_makes_no_dead_letter_and_ends_soon_after_the_endpoint_is_back() {
    for kind in [Unreachable, Unavailable, Overloaded, TimedOut, Other] {
        for begins_at in [0, 500] {
            let outage = begins_at..120_000;
            let results = push((0..100).map(|it| it * 10), 500, |ms, _, _| {
                (5, outage.contains(&ms).then_some(kind))
            });
            assert_eq!(results.succeeded.len(), 100, "{kind:?}");
            assert!(
                (100_000..131_000).contains(&results.down_ms),
                "{kind:?}: {}",
                results.down_ms
            );
            assert!(results.failures < 150, "{kind:?}: {}", results.failures);
        }
    }
}

#[test]
fn a_single_bad_message_stops_no_other_and_ends_in_the_stated_time() {
    for arrivals in [vec![0], vec![0, 60_000]] {
        let results = push(arrivals, 5_400, |_, number, _| {
            (5, (number == 0).then_some(Other))
        });
        assert_eq!((results.dead.len(), results.down_ms), (1, 0));
        assert!(results.succeeded.values().all(|at| *at == 60_005));
    }
}

#[test]
fn a_single_bad_message_does_not_keep_a_restarted_endpoint_down() {
    let results = push([0], 5_400, |ms, _, _| {
        (5, Some(if ms < 1_000 { Unreachable } else { Other }))
    });
    assert!(
        results.dead.len() == 1 && results.down_ms < 2_000,
        "{results:?}"
    );
}

#[test]
fn every_message_arrives_after_any_sequence_of_limits_and_faults() {
    for seed in 0..40 {
        fastrand::seed(seed);
        let (keys, phase_ms) = (
            [1, 3, 20, 3_000][seed as usize % 4],
            fastrand::u64(500..20_000),
        );
        let (mut phases, mut free_at) = ([0, 1, 2, 3, 4, 5, 6, 7], 0);
        fastrand::shuffle(&mut phases);
        let results = push_keys(
            DEFAULTS,
            3_000 / keys as u128,
            backlog(keys),
            1_000,
            |ms, _, open| {
                let failure = match phases.get((ms / phase_ms) as usize) {
                    Some(0) if ms < free_at => Overloaded,
                    Some(1) if open >= 2 => Overloaded,
                    Some(2) if fastrand::bool() => Overloaded,
                    Some(3) if fastrand::bool() => Unavailable,
                    Some(4) => Unreachable,
                    Some(5) => Other,
                    Some(6) => Overloaded,
                    Some(7) if fastrand::bool() => Other,
                    _ => return (free_at = ms + 50, (40, None)).1,
                };
                (2, Some(failure))
            },
        );
        assert_eq!(
            results.succeeded.len(),
            3_000,
            "seed {seed}: {:?}",
            results.dead
        );
    }
}

#[test]
fn a_gateway_error_or_an_overload_counts_only_if_other_messages_succeed() {
    for (kind, others, dead) in [
        (Unavailable, 0, 0),
        (Unavailable, 55, 1),
        (Overloaded, 0, 0),
        (Overloaded, 55, 1),
    ] {
        let results = push(
            (0..=others).map(|it| it * 100_000),
            5_500,
            |_, number, _| (5, (number == 0).then_some(kind)),
        );
        assert_eq!(results.dead.len(), dead, "{kind:?}");
    }
}

#[test]
fn good_messages_get_past_a_run_of_bad_ones() {
    let arrivals = backlog(100)
        .into_iter()
        .chain((0..2_000).map(|it| it * 100));
    let results = push(arrivals, 200, |_, number, _| {
        (5, (number < 100).then_some(Other))
    });
    assert!(
        results.succeeded[&100] < 15_000,
        "{}",
        results.succeeded[&100]
    );
    assert!(
        results.succeeded.len() > 1_900 && results.dead.len() > 90,
        "{:?}",
        results.dead
    );
}
