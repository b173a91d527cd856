//! Hands the Kafka group of a queue over to consumers.
//!
//! The caller [finishes the gaps](Queue::finish_gaps), pauses the queue as
//! [`HandedOver`](QueueGroup::HandedOver), [commits](Queue::commit_handover), and deletes the queue unless
//! it has changed since the pause. The first step stores nothing, so a caller that gives up leaves nothing
//! to undo. Only the check under the pause decides.
//!
//! A consumer would run a delayed message at once, so such a message prevents the handover. The scan does not
//! find those behind an open transaction, or beyond its memory. Each check therefore reads what the scan has
//! not, up to where the partitions end when the request arrives. That can take many requests, so the workers
//! get all messages until a check has passed for the first time.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_kafka::{Error as KafkaError, ReadPattern, Record};
use sluice_types::{IsolationLevel, Offsets, QueueGroup};
use tokio::time::{Instant, sleep, sleep_until};

use crate::delivery_time::DeliveryTime;
use crate::engine::SourceRange;
use crate::search::{Batch, FETCH_BYTES};
use crate::shared::Inner;
use crate::state::SourceId;
use crate::{AwaitedMessage, Error, MessageState, Queue};

/// For how long after a request the queue delivers only the gaps.
const HOLD_TIME: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The state of a handover.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandoverState {
    /// A consumer that continues at these offsets neither skips nor repeats a message.
    Ready(Offsets),
    Waiting(HandoverGaps),
}

/// The messages that must end before a handover.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverGaps {
    /// How many are known.
    pub count: u64,
    /// The one that is expected to take longest.
    pub slowest: Option<AwaitedMessage>,
    /// The open dead letters. A consumer would skip them, and only the queue can redrive them.
    pub dead_letters: u64,
    /// How many unread offsets have yet to be searched for delayed messages.
    pub unchecked: u64,
}

/// What an owner remembers between the requests of a handover.
#[derive(Default)]
pub(crate) struct HandoverProgress {
    /// Until when the queue delivers only the gaps.
    hold_until: Option<Instant>,
    /// The offsets before which no unread record is delayed.
    checked: BTreeMap<SourceId, i64>,
}

impl HandoverProgress {
    fn renew(&mut self) {
        self.hold_until = Some(Instant::now() + HOLD_TIME);
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.hold_until.is_some_and(|end| end <= Instant::now())
    }
}

/// The result of a search in the records that were not scanned.
struct UnreadRecords {
    delayed: Option<AwaitedMessage>,
    unchecked: u64,
}

impl UnreadRecords {
    fn allows_handover(&self) -> bool {
        self.delayed.is_none() && self.unchecked == 0
    }

    fn into_gaps(self) -> HandoverGaps {
        HandoverGaps {
            count: u64::from(self.delayed.is_some()),
            slowest: self.delayed,
            dead_letters: 0,
            unchecked: self.unchecked,
        }
    }

    fn add_to(self, state: HandoverState) -> HandoverState {
        match state {
            HandoverState::Ready(_) if self.allows_handover() => state,
            HandoverState::Ready(_) => HandoverState::Waiting(self.into_gaps()),
            HandoverState::Waiting(gaps) => HandoverState::Waiting(HandoverGaps {
                unchecked: self.unchecked,
                ..gaps
            }),
        }
    }
}

impl Queue {
    /// Delivers only the messages that a consumer would skip, and waits until they have ended or the time
    /// is over. Ten seconds after the last call, the queue delivers all messages again. It begins only once
    /// the unread records are known to have no delayed message.
    ///
    /// # Errors
    /// [`Error::ForeignConsumers`], [`Error::GroupAhead`], [`Error::Closed`], and those of Kafka.
    pub async fn finish_gaps(&self, wait_until: Instant) -> Result<HandoverState, Error> {
        let this = &*self.0;
        this.require_all_partitions().await?;
        this.group.lock().await.require_unused(this).await?;
        let unread = this.check_unread(wait_until).await?;
        if !unread.allows_handover() && !this.lock().engine.sources().is_handing_over() {
            // The client repeats its request at once.
            sleep_until(wait_until).await;
            let mut shared = this.lock();
            shared.handover.renew();
            return Ok(HandoverState::Waiting(HandoverGaps {
                dead_letters: shared.engine.sources().open_dead_letters(),
                ..unread.into_gaps()
            }));
        }
        loop {
            let state = this.advance_handover();
            let is_ready = matches!(state, HandoverState::Ready(_)) && unread.allows_handover();
            if is_ready || Instant::now() >= wait_until {
                this.flush().await?;
                return Ok(unread.add_to(state));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Commits the offsets for consumers, unless there are gaps or the unread records cannot be checked in
    /// time. The queue must be paused.
    ///
    /// # Errors
    /// [`Error::ForeignConsumers`], [`Error::GroupAhead`], [`Error::Closed`], and those of Kafka.
    pub async fn commit_handover(&self, read_until: Instant) -> Result<HandoverState, Error> {
        let this = &*self.0;
        this.require_all_partitions().await?;
        let unread = this.check_unread(read_until).await?;
        let mut group = this.group.lock().await;
        group.require_unused(this).await?;
        let state = unread.add_to(this.advance_handover());
        this.flush().await?;
        if let HandoverState::Ready(offsets) = &state {
            group
                .commit(this, offsets.clone(), QueueGroup::HandedOver)
                .await?;
        }
        Ok(state)
    }
}

impl Inner {
    /// Refreshes the metadata. A consumer would apply its reset policy to a partition without an offset.
    async fn require_all_partitions(&self) -> Result<(), Error> {
        self.refresh_metadata().await?;
        let shared = self.lock();
        if !shared.knows_ends || !shared.engine.sources().knows_dead_letter_ends() {
            let reason = "it does not tell where all partitions of the queue end".to_owned();
            return Err(KafkaError::KafkaUnavailable(reason).into());
        }
        let missing = shared.engine.sources().missing_topics();
        if !missing.is_empty() {
            return Err(KafkaError::TopicNotFound(missing).into());
        }
        Ok(())
    }

    fn advance_handover(&self) -> HandoverState {
        self.lock().handover.renew();
        self.change(|engine| engine.handover().advance())
    }

    /// Searches the records that were not scanned, up to the first delayed one. It must precede
    /// [`advance_handover`](Self::advance_handover), which sees those that the scan takes meanwhile.
    async fn check_unread(&self, read_until: Instant) -> Result<UnreadRecords, Error> {
        let ranges = self.lock().engine.sources().topic_ranges();
        let mut delayed = None;
        loop {
            let left = self.unchecked_parts(&ranges);
            if left.is_empty() || delayed.is_some() || Instant::now() >= read_until {
                let counts = left
                    .iter()
                    .map(|it| it.offsets.end.abs_diff(it.offsets.start));
                let unchecked = counts.sum();
                return Ok(UnreadRecords { delayed, unchecked });
            }
            delayed = self.check_next_records(&left).await?;
        }
    }

    fn unchecked_parts(&self, ranges: &[SourceRange]) -> Vec<SourceRange> {
        let shared = self.lock();
        let mut parts = ranges.to_vec();
        for part in &mut parts {
            let scanned = shared.engine.view().state.sources[&part.source].next;
            let checked = shared.handover.checked.get(&part.source).copied();
            part.offsets.start = checked.unwrap_or(0).max(scanned).max(part.offsets.start);
        }
        parts.retain(|part| !part.offsets.is_empty());
        parts
    }

    /// Checks the records of one fetch from all these ranges. Returns one that is delayed.
    async fn check_next_records(
        &self,
        ranges: &[SourceRange],
    ) -> Result<Option<AwaitedMessage>, Error> {
        let _turn = self.searching.lock().await;
        let _memory = self.parts.memory.reserve_in_transit(FETCH_BYTES);
        let pattern = ReadPattern::Search(self.isolation_of_check());
        let wanted = ranges.iter().map(SourceRange::wanted).collect();
        let storage = &self.parts.storage;
        let fetched = storage
            .fetch_partitions(pattern, wanted, FETCH_BYTES)
            .await?;
        match fetched.error {
            // An open transaction may hold the records back. They stay unchecked.
            None | Some(KafkaError::KafkaTimeout) => {}
            Some(error) => return Err(error.into()),
        }

        let now_ms = self.parts.clock.earliest().as_millis();
        let mut shared = self.lock();
        let mut delayed = None;
        for (range, fetched) in ranges.iter().zip(fetched.partitions) {
            let batch = Batch::new(range, fetched);
            let sources = shared.engine.sources();
            let first = batch
                .records
                .iter()
                .filter(|record| sources.is_unread(batch.id_of(record)))
                .find_map(|record| describe_if_delayed(record, now_ms));
            let checked = first.as_ref().map_or(batch.offsets.end, |it| it.offset);
            shared.handover.checked.insert(batch.source, checked);
            delayed = delayed.or(first);
        }
        shared.handover.renew();
        Ok(delayed)
    }

    /// Reading past an open transaction also returns aborted records. They prevent the handover until the scan
    /// has passed them, which it does only if it has memory.
    fn isolation_of_check(&self) -> IsolationLevel {
        let shared = self.lock();
        if shared.engine.capacity().has_memory_to_read_ahead() {
            IsolationLevel::ReadUncommitted
        } else {
            shared.engine.spec().isolation_level
        }
    }
}

/// A record with an invalid time counts as delayed, because any delivery could be too early.
fn describe_if_delayed(record: &Record, now_ms: i64) -> Option<AwaitedMessage> {
    let due_in_ms = match DeliveryTime::of(&record.headers) {
        DeliveryTime::At(time) if time > now_ms => Some(time.abs_diff(now_ms)),
        DeliveryTime::Invalid => None,
        DeliveryTime::At(_) | DeliveryTime::Unset => return None,
    };
    Some(AwaitedMessage {
        topic: record.topic.clone(),
        partition: record.partition,
        offset: record.offset.get(),
        state: MessageState::Delayed,
        due_in_ms,
    })
}
