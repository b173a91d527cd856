//! Judges what the clients of a queue see, by its promises. A request takes effect at some time after
//! it has begun, or possibly never if its outcome is not known.

use std::collections::BTreeMap;
use std::time::Duration;

use sluice_kafka::Record;
use sluice_types::QueueOrder;
use tokio::time::Instant;

use super::VISIBILITY;
use crate::{Action, Message, Outcome, Receipt};

type Position = (i32, i64);

#[derive(Debug)]
struct Job {
    key: Option<u8>,
    was_delayed: bool,
    /// A request that begins after the first time must not get it before the second.
    reserved: (Instant, Instant),
    last: Option<Receipt>,
    /// The deliveries that may have counted.
    deliveries: u16,
    /// Whether a request was sent that can end it.
    may_be_done: bool,
    may_be_cancelled: bool,
    may_be_rejected: bool,
    /// When its end was confirmed.
    done_at: Option<Instant>,
}

pub(super) struct Model {
    order: QueueOrder,
    jobs: BTreeMap<Position, Job>,
    violation: Option<String>,
}

fn position(message: &Record) -> Position {
    (message.partition.get(), message.offset.get())
}

impl Model {
    pub(super) fn new(order: QueueOrder) -> Self {
        Self {
            order,
            jobs: BTreeMap::new(),
            violation: None,
        }
    }

    pub(super) fn fail(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    fn job(&mut self, at: Position) -> &mut Job {
        self.jobs.get_mut(&at).unwrap()
    }

    pub(super) fn produced(&mut self, at: Position, key: Option<u8>, delay: Duration) {
        let now = Instant::now();
        let job = Job {
            key,
            was_delayed: !delay.is_zero(),
            reserved: (now - Duration::from_secs(3_600), now + delay),
            last: None,
            deliveries: 0,
            may_be_done: false,
            may_be_cancelled: false,
            may_be_rejected: false,
            done_at: None,
        };
        self.jobs.insert(at, job);
    }

    /// Notes a message in the response to a request that `began` then.
    pub(super) fn delivered(&mut self, message: &Message, began: Instant) {
        let (at, now) = (position(message), Instant::now());
        let job = &self.jobs[&at];
        let mut broken = vec![
            (
                "has changed",
                message.key.as_deref().map(|it| it[0]) != job.key,
            ),
            (
                "comes after its end",
                job.done_at.is_some_and(|it| it < began),
            ),
            (
                "comes early",
                job.reserved.0 < began && now < job.reserved.1,
            ),
            ("has a wrong count", message.delivery_count > 3),
        ];
        let line = self
            .jobs
            .iter()
            .filter(|(other, it)| other.0 == at.0 && **other != at && it.key == job.key);
        for (other, it) in line.filter(|_| self.order == QueueOrder::Key && job.key.is_some()) {
            let is_open = !(it.may_be_done
                || it.may_be_cancelled
                || it.may_be_rejected
                || it.deliveries >= 3);
            // The response of a stale owner can arrive after those of its successor.
            let is_timely = now < began + VISIBILITY;
            let is_earlier = other.1 < at.1 && !it.was_delayed;
            let has_begun = it.last.is_some() && it.reserved.0 < began;
            broken.push((
                "overtakes an earlier message",
                is_open && is_earlier && is_timely,
            ));
            broken.push((
                "comes while its key is taken",
                is_open && has_begun && is_timely,
            ));
        }
        if let Some((what, _)) = broken.into_iter().find(|it| it.1) {
            self.fail(format!("{at:?} {what}: {:?}", self.jobs[&at]));
        }
        let job = self.job(at);
        (job.last, job.deliveries) = (Some(message.receipt), job.deliveries + 1);
        job.reserved = (now, began + VISIBILITY);
    }

    pub(super) fn requested(&mut self, message: &Message, action: &Action) {
        let job = self.job(position(message));
        match action {
            Action::Acknowledge => job.may_be_done = true,
            Action::Reject(_) => job.may_be_rejected = true,
            Action::Release { .. } => self.given_back(message),
            _ => {}
        }
    }

    /// Notes that the message may be delivered again before its visibility timeout.
    pub(super) fn given_back(&mut self, message: &Message) {
        let job = self.job(position(message));
        if job.last == Some(message.receipt) {
            job.reserved.1 = Instant::now();
        }
    }

    pub(super) fn finished(
        &mut self,
        message: &Message,
        action: &Action,
        began: Instant,
        outcome: Outcome,
    ) {
        let (at, now) = (position(message), Instant::now());
        let job = self.job(at);
        let is_latest = job.last == Some(message.receipt);
        if let (Outcome::Confirmed, Action::Postpone { .. }) = (outcome, action) {
            job.deliveries -= 1;
        }
        match (outcome, action) {
            (Outcome::Confirmed, Action::Acknowledge | Action::Reject(_)) => {
                job.done_at = job.done_at.or(Some(now));
            }
            (
                Outcome::Confirmed,
                Action::Release { delay: time, .. }
                | Action::Postpone { delay: time, .. }
                | Action::Extend(time),
            ) if is_latest => {
                job.reserved = (job.reserved.0, began + *time);
            }
            (Outcome::Expired, _) if is_latest && now < job.reserved.1 && !job.may_be_done => {
                let violation = format!("{at:?} has expired early: {job:?}");
                self.fail(violation);
            }
            _ => {}
        }
    }

    pub(super) fn cancelling(&mut self, at: Position) {
        self.job(at).may_be_cancelled = true;
    }

    pub(super) fn cancelled(&mut self, at: Position, is_cancelled: bool) {
        let job = self.job(at);
        job.may_be_cancelled = is_cancelled;
        job.done_at = job.done_at.or(is_cancelled.then(Instant::now));
    }

    /// Checks that nothing was broken, and that every message is done or a dead letter with a cause.
    pub(super) fn check_end(&self, dead_letters: &[Record]) -> Result<(), String> {
        self.violation.clone().map_or(Ok(()), Err)?;
        let number = |dead_letter: &Record, name: &str| {
            let found = dead_letter
                .headers
                .iter()
                .find(|it| it.name == name.as_bytes())
                .unwrap();
            str::from_utf8(found.value.unwrap())
                .unwrap()
                .parse::<i64>()
                .unwrap()
        };
        let dead = dead_letters.iter().map(|it| {
            (
                number(it, "sluice-partition") as i32,
                number(it, "sluice-offset"),
            )
        });
        let dead = Vec::from_iter(dead);
        for (at, job) in &self.jobs {
            match dead.contains(at) {
                true if !job.may_be_rejected && job.deliveries < 3 => {
                    return Err(format!("{at:?} is a dead letter without a cause"));
                }
                false if !job.may_be_done && !job.may_be_cancelled => {
                    return Err(format!("{at:?} is lost: {job:?}"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
