//! Compares every count and state that look-ups and repairs report with a model, in random runs with
//! two topics of two partitions, skewed timestamps, keys in several encodings, deleted records and crashes.
//!
//! One step follows the other, so the model knows each result exactly. `random.rs` has the races.

use std::collections::BTreeMap;

use sluice_types::Timestamp;

use super::lookups::search;
use super::*;
use crate::MessageState::{self, Acknowledged, Dead, Delayed, Discarded, Lost, Retrying, Waiting};
use crate::{OffsetRange, ReplaySelection, ReplayState, SelectedKey};

/// Longer than any run.
const LONG: Duration = Duration::from_secs(30 * 24 * 3_600);
const TOPICS: [&str; 2] = [TOPIC, kafka::OTHER_TOPIC];
const PARTITIONS: i32 = 2;
const MAX_SKEW_MS: i64 = 1_800_000;

/// The way by which an unfinished job has entered the queue.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Path {
    Produced,
    Redriven,
    Replayed { before: MessageState },
}

/// A job. Its index is its [number](number_of).
#[derive(Debug)]
struct ModelJob {
    position: Position,
    key: String,
    tenant: String,
    timestamp: Timestamp,
    has_delay: bool,
    state: MessageState,
    path: Path,
    reason: Option<String>,
    is_in_topic: bool,
    has_dead_letter: bool,
    /// Whether its last ending is a dead letter that Kafka has deleted.
    has_lost_dead_letter: bool,
}

impl ModelJob {
    fn is_unfinished(&self) -> bool {
        matches!(self.state, Waiting | Delayed | Retrying)
    }

    fn is_replayed(&self) -> bool {
        self.is_unfinished() && matches!(self.path, Path::Replayed { .. })
    }

    fn can_be_found(&self) -> bool {
        self.is_in_topic
            || !self.state.has_ended()
            || (matches!(self.state, Discarded | Acknowledged) && self.has_dead_letter)
    }

    fn is_in(&self, range: &OffsetRange) -> bool {
        self.position.at == range.first.at
            && (range.first.offset..range.until).contains(&self.position.offset)
    }

    fn matches(&self, selector: &Selector) -> bool {
        let reason = self.reason.as_deref().unwrap_or_default();
        selector
            .key
            .as_ref()
            .is_none_or(|key| key.as_bytes() == self.key.as_bytes())
            && selector
                .tenant
                .as_ref()
                .is_none_or(|tenant| *tenant == self.tenant)
            && selector
                .job
                .as_ref()
                .is_none_or(|job| job.position == self.position)
            && selector
                .range
                .as_ref()
                .is_none_or(|range| self.is_in(range))
            && selector.from.is_none_or(|from| from <= self.timestamp)
            && selector.until.is_none_or(|until| self.timestamp < until)
            && selector
                .reason
                .as_deref()
                .is_none_or(|start| reason.starts_with(start))
            && selector.state.is_none_or(|state| state == self.state)
    }

    fn enter(&mut self, path: Path) {
        self.path = path;
        self.state = Waiting;
        self.reason = None;
    }

    fn forget_ending(&mut self) {
        let before = MessageState::Ended;
        if self.is_replayed() {
            self.path = Path::Replayed { before };
        } else {
            self.state = before;
        }
    }

    fn end_undelivered(&mut self, state: MessageState) {
        self.state = match self.path {
            Path::Replayed { before } => before,
            Path::Produced | Path::Redriven => state,
        };
    }
}

struct Run {
    world: Arc<World>,
    jobs: Vec<ModelJob>,
    has_schema_keys: bool,
    lost: u64,
    lost_in_replay: u64,
    replays: u32,
    is_replay_stopped: bool,
}

impl Run {
    fn random_time(&self) -> Timestamp {
        let skew = fastrand::i64(-MAX_SKEW_MS..MAX_SKEW_MS);
        Timestamp::from_millis(self.world.broker.now().as_millis() + skew)
    }

    fn random_position(&self) -> Position {
        fastrand::choice(&self.jobs).unwrap().position.clone()
    }

    fn random_range(&self) -> OffsetRange {
        let first = self.random_position();
        let until = Offset::new(first.offset.get() + fastrand::i64(1..20)).unwrap();
        OffsetRange { first, until }
    }

    fn index_of(&self, position: &Position) -> usize {
        self.jobs
            .iter()
            .position(|job| job.position == *position)
            .unwrap()
    }

    fn random_selector(&self) -> Selector {
        if chance(6) {
            return Selector {
                job: Some(self.random_position().into()),
                ..Selector::default()
            };
        }
        Selector {
            range: chance(4).then(|| self.random_range()),
            key: chance(3).then(|| SelectedKey::Text(fastrand::u32(..3).to_string())),
            tenant: chance(3).then(|| fastrand::u32(..2).to_string()),
            from: chance(3).then(|| self.random_time()),
            until: chance(3).then(|| self.random_time()),
            ..Selector::default()
        }
    }

    fn selector_with_reason(&self) -> Selector {
        Selector {
            reason: chance(3).then(|| "declined".to_owned()),
            ..self.random_selector()
        }
    }

    /// Returns the indexes of the selected jobs that meet a further condition.
    fn selected(&self, selector: &Selector, condition: impl Fn(&ModelJob) -> bool) -> Vec<usize> {
        let is_selected = |index: &usize| {
            let job = &self.jobs[*index];
            job.matches(selector) && condition(job)
        };
        (0..self.jobs.len()).filter(is_selected).collect()
    }

    fn in_state(&self, state: MessageState) -> Vec<usize> {
        self.selected(&Selector::default(), |job| job.state == state)
    }

    fn produce(&mut self) {
        for _ in 0..fastrand::usize(1..60) {
            let key = fastrand::u32(..3);
            let tenant = fastrand::u32(..2);
            let has_delay = chance(2);
            let delay = if has_delay { LONG } else { Duration::ZERO };
            let mut record = self.world.new_record(Job {
                topic: fastrand::choice(TOPICS).unwrap(),
                partition: fastrand::i32(0..PARTITIONS),
                delay,
                ..of_tenant(tenant)
            });
            let encoded = match fastrand::u8(..4) {
                0 => format!("\"{key}\""),
                1 => format!("\"\\u003{key}\""),
                2 if self.has_schema_keys => format!("{}{key}", kafka::SCHEMA_PREFIX),
                _ => key.to_string(),
            };
            record.key = Some(encoded.into());
            let timestamp = self.random_time();
            let at = record.to.clone();
            let offset = Offset::new(self.world.broker.append_at(record, timestamp)).unwrap();
            self.jobs.push(ModelJob {
                position: Position { at, offset },
                key: key.to_string(),
                tenant: tenant.to_string(),
                timestamp,
                has_delay,
                state: if has_delay { Delayed } else { Waiting },
                path: Path::Produced,
                reason: None,
                is_in_topic: true,
                has_dead_letter: false,
                has_lost_dead_letter: false,
            });
        }
    }

    /// Checks that each waiting job comes once, and no other.
    async fn work(&mut self) {
        while let Some(message) = self.world.receive(secs(3)).await {
            let number = number_of(&message);
            let job = &mut self.jobs[number as usize];
            assert_eq!(job.state, Waiting, "job {number} is delivered");
            let kind = if chance(2) { "declined" } else { "timeout" };
            let reason = format!("{kind} at /orders/{number}");
            job.reason = Some(reason.clone());
            job.state =
                fastrand::choice([Acknowledged, Acknowledged, Dead, Dead, Retrying]).unwrap();
            job.has_dead_letter |= job.state == Dead;
            job.has_lost_dead_letter &= job.state == Retrying;
            let reason = Some(reason.into());
            let action = match job.state {
                Dead => Action::Reject(reason),
                Retrying => Action::Fail {
                    min_delay: LONG,
                    reason,
                },
                _ => Action::Acknowledge,
            };
            self.world.finish(&message, &action).await;
        }
        assert_eq!(self.in_state(Waiting), [0; 0], "jobs are not delivered");
    }

    async fn cancel(&mut self) {
        let selector = Selector {
            state: fastrand::choice([None, Some(Waiting), Some(Delayed), Some(Retrying)]).unwrap(),
            ..self.selector_with_reason()
        };
        let expected = self.selected(&selector, ModelJob::is_unfinished);
        for request in [preview(&selector), bulk(&selector)] {
            assert_eq!(
                self.world.cancel_selected(request).await,
                expected.len() as u64,
                "{selector:?}"
            );
        }
        for index in expected {
            self.jobs[index].end_undelivered(MessageState::Cancelled);
        }
    }

    async fn cancel_one(&mut self) {
        let index = fastrand::usize(..self.jobs.len());
        let job = &mut self.jobs[index];
        let queue = self.world.queue().await;
        let result = queue.cancel(&job.position.clone().into()).await.unwrap();
        assert_eq!(
            result == Cancelled::Cancelled,
            job.is_unfinished(),
            "{job:?}"
        );
        assert!(result != Cancelled::Dead || job.state == Dead, "{job:?}");
        if job.is_unfinished() {
            job.end_undelivered(MessageState::Cancelled);
        }
    }

    async fn take_dead_letters(&mut self, action: DeadLetterAction) {
        let selector = self.selector_with_reason();
        let expected = self.selected(&selector, |job| job.state == Dead);
        for request in [preview(&selector), bulk(&selector)] {
            let taken = self.world.take_dead_letters(request, action).await;
            assert_eq!(taken, Ok(expected.len() as u64), "{selector:?}");
        }
        for index in expected {
            match action {
                DeadLetterAction::Redrive => self.jobs[index].enter(Path::Redriven),
                DeadLetterAction::Discard => self.jobs[index].state = Discarded,
            }
        }
        if action == DeadLetterAction::Discard && selector.is_empty() {
            for job in self.jobs.iter_mut().filter(|job| job.has_lost_dead_letter) {
                job.forget_ending();
            }
        }
    }

    async fn replay(&mut self) {
        let queue = self.world.queue().await;
        if let Some(previous) = queue.replays().first() {
            queue.stop_replay(&previous.id).await.unwrap();
        }
        for job in self.jobs.iter_mut().filter(|job| job.is_replayed()) {
            job.end_undelivered(MessageState::Ended);
            self.is_replay_stopped = true;
        }
        let selector = self.random_selector();
        let includes_cancelled = chance(2);
        let in_topic = self.selected(&selector, |job| job.is_in_topic);
        let expected = self.selected(&selector, |job| {
            let is_wanted =
                includes_cancelled || !matches!(job.state, MessageState::Cancelled | Discarded);
            job.is_in_topic && job.state.has_ended() && !job.has_delay && is_wanted
        });
        let selection = ReplaySelection {
            selector,
            includes_delayed: false,
            includes_cancelled,
        };
        self.replays += 1;
        let id = self.replays.to_string().parse().unwrap();
        let previewed = queue
            .preview_replay(&id, &selection, None, None, far_deadline())
            .await;
        let counted = previewed.unwrap().preview.unwrap();
        assert_eq!(counted.matching, expected.len() as u64, "{selection:?}");
        assert_eq!(counted.matching + counted.left_out, in_topic.len() as u64);
        let started = queue
            .start_replay(&id, &selection, None, far_deadline())
            .await;
        let range = selection.selector.range.as_ref();
        let is_cut_off =
            range.is_some_and(|range| !self.jobs[self.index_of(&range.first)].is_in_topic);
        if is_cut_off || (selection.selector.job.is_some() && expected.is_empty()) {
            assert!(matches!(started, Err(Error::NotReplayable(_))));
            return;
        }
        started.unwrap();
        self.is_replay_stopped = false;
        self.lost_in_replay = 0;
        for index in expected {
            let before = self.jobs[index].state;
            self.jobs[index].enter(Path::Replayed { before });
        }
    }

    /// Delayed and retrying jobs outlive their records, because they have copies.
    async fn delete_records(&mut self) {
        let end = self.random_position();
        self.world.broker.delete_records(&end.at, end.offset.get());
        // Otherwise the cache may still have them.
        self.world.crash().await;
        for job in &mut self.jobs {
            if job.position.at != end.at || job.position.offset >= end.offset {
                continue;
            }
            job.is_in_topic = false;
            if job.state == Waiting && job.path != Path::Redriven {
                self.lost += 1;
                self.lost_in_replay += u64::from(job.is_replayed());
                job.end_undelivered(Lost);
            }
        }
    }

    async fn delete_dead_letters(&mut self) {
        let broker = &self.world.broker;
        for number in 0..PARTITIONS {
            let at = partition(DEAD_LETTERS, number);
            broker.delete_records(&at, broker.end_of(&at));
        }
        self.world.crash().await;
        for job in &mut self.jobs {
            job.has_dead_letter = false;
            job.has_lost_dead_letter |= job.state == Dead;
            if job.state == Dead || (job.state == Waiting && job.path == Path::Redriven) {
                self.lost += 1;
                job.state = Lost;
            }
        }
    }

    async fn check_lookup(&self, selector: &Selector) {
        let expected = self.selected(selector, |job| selector.job.is_some() || job.can_be_found());
        let expected = expected
            .into_iter()
            .map(|index| (index, self.jobs[index].state));
        let (mut found, _) = search(&self.world, selector, fastrand::usize(10..100)).await;
        found.sort_by_cached_key(|message| self.index_of(&message.position));
        let found = found
            .iter()
            .map(|message| (self.index_of(&message.position), message.state));
        assert_eq!(
            Vec::from_iter(found),
            Vec::from_iter(expected),
            "{selector:?}"
        );
    }

    async fn check_counts(&self) {
        let status = self.world.status().await;
        let reported = [
            status.figures.depth.unwrap(),
            status.figures.delayed.unwrap(),
            status.figures.retrying.unwrap(),
            status.figures.dead_letters.unwrap(),
        ];
        let expected =
            [Waiting, Delayed, Retrying, Dead].map(|state| self.in_state(state).len() as u64);
        assert_eq!(reported, expected);
        assert_eq!(status.figures.lost, self.lost);
        assert_eq!(status.lost_ms.is_some(), self.lost > 0);
        for stuck in status.figures.stuck {
            let position = Position {
                at: partition(stuck.topic.as_str(), stuck.partition.get()),
                offset: Offset::new(stuck.offset).unwrap(),
            };
            assert_eq!(self.jobs[self.index_of(&position)].state, Retrying);
        }
    }

    async fn check_reasons(&self) {
        let mut expected = BTreeMap::<String, u64>::new();
        for index in self.in_state(Dead) {
            let (kind, _) = self.jobs[index]
                .reason
                .as_ref()
                .unwrap()
                .split_once('/')
                .unwrap();
            *expected.entry(format!("{kind}*")).or_default() += 1;
        }
        let page = crate::PageRequest {
            limit: 10,
            after: None,
        };
        let queue = self.world.queue().await;
        let counted = queue
            .count_dead_letters(&Selector::default(), &page, far_deadline())
            .await;
        let kinds = counted.unwrap().reasons.items.into_iter();
        assert_eq!(
            BTreeMap::from_iter(kinds.map(|kind| (kind.kind, kind.count))),
            expected
        );
    }

    async fn check_replay(&self) {
        let Some(replay) = self.world.queue().await.replays().into_iter().next() else {
            return;
        };
        let remaining = self.jobs.iter().filter(|job| job.is_replayed()).count() as u64;
        assert_eq!(
            [replay.remaining_offsets, replay.deleted_offsets],
            [remaining, self.lost_in_replay]
        );
        assert_eq!(
            replay.state == ReplayState::Finished,
            remaining + self.lost_in_replay == 0 && !self.is_replay_stopped
        );
    }
}

async fn simulate() {
    let spec = QueueSpec {
        topics: TOPICS.map(|topic| topic.parse().unwrap()).into(),
        alert_after_ms: 1_000,
        ..spec(QueueOrder::None)
    };
    let mut run = Run {
        world: World::start(spec, 400_000).await,
        jobs: Vec::new(),
        has_schema_keys: chance(2),
        lost: 0,
        lost_in_replay: 0,
        replays: 0,
        is_replay_stopped: false,
    };
    run.produce();
    for _ in 0..25 {
        run.world.scan().await;
        // Copies and dead letters are written meanwhile, and a replay is scanned.
        sleep(secs(15)).await;
        run.check_counts().await;
        run.check_reasons().await;
        run.check_replay().await;
        run.check_lookup(&run.random_selector()).await;
        let state = Some(fastrand::choice(&run.jobs).unwrap().state);
        run.check_lookup(&Selector {
            state,
            ..run.random_selector()
        })
        .await;
        match fastrand::u8(..16) {
            0..3 if run.jobs.len() < 190 => run.produce(),
            0..6 => run.work().await,
            6 | 7 => run.replay().await,
            8 | 9 => run.take_dead_letters(DeadLetterAction::Redrive).await,
            10 => run.take_dead_letters(DeadLetterAction::Discard).await,
            11 => run.cancel().await,
            12 => run.cancel_one().await,
            13 => run.delete_records().await,
            14 => run.delete_dead_letters().await,
            _ => run.world.crash().await,
        }
    }
}

#[test]
fn every_count_and_state_of_a_repair_is_that_of_the_model() {
    // A run takes far longer than one of `random.rs`.
    for seed in seeds().step_by(20) {
        let result = std::panic::catch_unwind(|| run(seed, simulate()));
        assert!(result.is_ok(), "SLUICE_SEED={seed}");
    }
}
