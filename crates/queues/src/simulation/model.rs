//! Judges what the clients of a queue see, by its promises. A request takes effect at some time after
//! it has begun, or possibly never if its outcome is not known.

use sluice_kafka::Record;
use sluice_types::QueueOrder;
use tokio::time::Instant;

use super::{MAX_DELIVERIES, VISIBILITY, key_of, number_of, secs};
use crate::{Action, Intervention, Message, Outcome, Receipt};

/// A time in which a message is not for other workers.
#[derive(Debug)]
struct Reserved {
    /// It applies to requests that begin after this time.
    since: Instant,
    until: Instant,
}

#[derive(Debug)]
struct Job {
    partition: i32,
    key: Option<u32>,
    was_delayed: bool,
    reserved: Reserved,
    last: Option<Receipt>,
    /// The deliveries that may have counted.
    deliveries: u16,
    /// Whether a request was sent that can end it.
    may_be_acknowledged: bool,
    may_be_cancelled: bool,
    may_be_rejected: bool,
    /// Whether an operator may have ended its delay, its backoff or a delivery.
    may_be_hurried: bool,
    /// Whether Kafka has lost its record.
    may_be_lost: bool,
    /// When its end was reported.
    done_at: Option<Instant>,
    /// The receipt whose acknowledgement was confirmed.
    acknowledged_by: Option<Receipt>,
}

impl Job {
    fn is_certainly_open(&self) -> bool {
        let may_have_ended = self.may_be_acknowledged
            || self.may_be_cancelled
            || self.may_be_rejected
            || self.may_be_lost;
        !may_have_ended && self.deliveries < MAX_DELIVERIES
    }
}

pub(super) struct Model {
    order: QueueOrder,
    /// By their numbers.
    jobs: Vec<Job>,
    /// Whether a topic was created again or truncated. The queue may then not know which records were
    /// written before the topic gained a partition.
    has_lost_records: bool,
    violation: Option<String>,
}

impl Model {
    pub(super) fn new(order: QueueOrder) -> Self {
        Self {
            order,
            jobs: Vec::new(),
            has_lost_records: false,
            violation: None,
        }
    }

    fn require(&mut self, holds: bool, number: u32, otherwise: &str) {
        if !holds && self.violation.is_none() {
            let job = &self.jobs[number as usize];
            self.violation = Some(format!("job {number} {otherwise}: {job:?}"));
        }
    }

    fn job(&mut self, number: u32) -> &mut Job {
        &mut self.jobs[number as usize]
    }

    /// Notes the next job. Returns its number.
    pub(super) fn produced(&mut self, job: &super::Job) -> u32 {
        let now = Instant::now();
        self.jobs.push(Job {
            partition: job.partition,
            key: job.key,
            was_delayed: !job.delay.is_zero(),
            reserved: Reserved {
                since: now - secs(3_600),
                until: now + job.delay,
            },
            last: None,
            deliveries: 0,
            may_be_acknowledged: false,
            may_be_cancelled: false,
            may_be_rejected: false,
            may_be_hurried: false,
            may_be_lost: false,
            done_at: None,
            acknowledged_by: None,
        });
        self.jobs.len() as u32 - 1
    }

    pub(super) fn kafka_has_lost(&mut self, records: &[Record]) {
        self.has_lost_records = true;
        for record in records {
            self.job(number_of(record)).may_be_lost = true;
        }
    }

    /// Notes a message in the response to a request that `began` then.
    pub(super) fn delivered(&mut self, message: &Message, began: Instant) {
        let number = number_of(message);
        let now = Instant::now();
        let job = self.job(number);
        let is_unchanged = key_of(message) == job.key;
        let is_over = job.done_at.is_some_and(|it| it < began);
        let is_reserved = job.reserved.since < began && now < job.reserved.until;
        let is_early = is_reserved && !job.may_be_hurried;
        self.require(is_unchanged, number, "has changed");
        self.require(!is_over, number, "comes after its end");
        self.require(!is_early, number, "comes early");
        let is_counted = message.delivery_count <= MAX_DELIVERIES;
        self.require(is_counted, number, "has a wrong count");
        // The response of a stale owner can arrive after those of its successor.
        if self.order == QueueOrder::Key && message.key.is_some() && now < began + VISIBILITY {
            self.check_order(number, began);
        }
        let job = self.job(number);
        job.last = Some(message.receipt);
        job.deliveries += 1;
        job.reserved = Reserved {
            since: now,
            until: began + VISIBILITY,
        };
    }

    fn check_order(&mut self, number: u32, began: Instant) {
        let Job { key, partition, .. } = *self.job(number);
        let is_ordered_across_partitions = !self.has_lost_records;
        for other in (0..self.jobs.len() as u32).filter(|it| *it != number) {
            let job = self.job(other);
            if job.key == key && job.is_certainly_open() {
                let is_comparable = job.partition == partition || is_ordered_across_partitions;
                let is_earlier = other < number && !job.was_delayed && is_comparable;
                let has_begun = job.last.is_some() && job.reserved.since < began;
                self.require(!is_earlier, number, &format!("overtakes job {other}"));
                self.require(!has_begun, number, &format!("comes beside job {other}"));
            }
        }
    }

    pub(super) fn requested(&mut self, message: &Message, action: &Action) {
        let job = self.job(number_of(message));
        match action {
            Action::Acknowledge => job.may_be_acknowledged = true,
            Action::Reject(_) => job.may_be_rejected = true,
            Action::Extend(_) => {}
            Action::Fail { .. } | Action::Unavailable { .. } | Action::Postpone { .. } => {
                self.given_back(message);
            }
        }
    }

    /// Notes that the message may be delivered again before its visibility timeout.
    pub(super) fn given_back(&mut self, message: &Message) {
        let job = self.job(number_of(message));
        if job.last == Some(message.receipt) {
            job.reserved.until = Instant::now();
        }
    }

    pub(super) fn finished(
        &mut self,
        message: &Message,
        action: &Action,
        began: Instant,
        outcome: Outcome,
    ) {
        let number = number_of(message);
        let now = Instant::now();
        let job = self.job(number);
        let is_latest = job.last == Some(message.receipt);
        match outcome {
            Outcome::Confirmed => self.confirmed(message, action, began),
            Outcome::Finished => job.done_at = job.done_at.or(Some(now)),
            Outcome::Expired => {
                let is_early = is_latest
                    && now < job.reserved.until
                    && !job.may_be_acknowledged
                    && !job.may_be_hurried;
                self.require(!is_early, number, "has expired early");
            }
            Outcome::NotConfirmed => {}
        }
    }

    fn confirmed(&mut self, message: &Message, action: &Action, began: Instant) {
        let number = number_of(message);
        let job = self.job(number);
        if let Action::Unavailable { .. } | Action::Postpone { .. } = action {
            job.deliveries -= 1;
        }
        match action {
            Action::Acknowledge => {
                job.done_at = job.done_at.or(Some(Instant::now()));
                let first = *job.acknowledged_by.get_or_insert(message.receipt);
                self.require(
                    first == message.receipt,
                    number,
                    "is confirmed to two workers",
                );
            }
            Action::Reject(_) => job.done_at = job.done_at.or(Some(Instant::now())),
            Action::Fail {
                min_delay: time, ..
            }
            | Action::Unavailable {
                min_delay: time, ..
            }
            | Action::Postpone { delay: time, .. }
            | Action::Extend(time) => {
                if job.last == Some(message.receipt) {
                    job.reserved.until = began + *time;
                }
            }
        }
    }

    pub(super) fn intervening(&mut self, number: u32, intervention: &Intervention) {
        let job = self.job(number);
        job.may_be_hurried = true;
        job.may_be_rejected |= matches!(intervention, Intervention::Reject(_));
    }

    /// Notes an intervention that was applied.
    pub(super) fn intervened(&mut self, number: u32, intervention: &Intervention) {
        if let Intervention::Reject(_) = intervention {
            self.job(number).done_at.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn cancelling(&mut self, number: u32) {
        self.job(number).may_be_cancelled = true;
    }

    pub(super) fn cancelled(&mut self, number: u32, is_cancelled: bool) {
        let job = self.job(number);
        job.may_be_cancelled = is_cancelled;
        job.done_at = job.done_at.or(is_cancelled.then(Instant::now));
    }

    /// Checks that nothing was broken, and that every message is done or a dead letter with a cause. The
    /// queue has counted `lost` messages as lost.
    pub(super) fn check_end(&self, dead_letters: &[Record], lost: u64) -> Result<(), String> {
        self.violation.clone().map_or(Ok(()), Err)?;
        let with_record = dead_letters.iter().filter(|it| it.value.is_some());
        let dead = Vec::from_iter(with_record.map(number_of));
        for (number, job) in (0..).zip(&self.jobs) {
            if !dead.contains(&number) {
                if !job.may_be_acknowledged && !job.may_be_cancelled && !job.may_be_lost {
                    return Err(format!("job {number} is lost: {job:?}"));
                }
            } else if job.acknowledged_by.is_some() {
                return Err(format!("job {number} is confirmed, but a dead letter"));
            } else if !job.may_be_rejected && job.deliveries < MAX_DELIVERIES {
                return Err(format!("job {number} is a dead letter without a cause"));
            }
        }
        let destroyed = self.jobs.iter().filter(|it| it.may_be_lost).count();
        if lost > destroyed as u64 {
            return Err(format!(
                "{lost} are counted as lost, but Kafka lost {destroyed}"
            ));
        }
        Ok(())
    }
}
