//! Serves the requests about the dead letters of a queue.

use std::time::Duration;

use sluice_kafka::Record;
use sluice_types::{Offset, QueueSpec, TopicPartition};
use tokio::time::Instant;

use crate::engine::SourceRange;
use crate::state::Id;
use crate::{DeadLetterAction, Error, LastDeadLetters, Queue, Redriven};

/// A redrive begins no further step if less than this time is left.
const STEP_TIME: Duration = Duration::from_secs(2);
/// The most offsets of a partition in which a list looks for dead letters. Others can write there too.
const MAX_SEARCHED: i64 = 10_000;
const FETCH_BYTES: u64 = 512 << 10;

impl Queue {
    /// Returns the message of a dead letter, if the queue can deliver it again.
    fn redrivable(&self, spec: &QueueSpec, dead_letter: Record) -> Option<Record> {
        let message = self.0.dead_letters.message(dead_letter)?;
        spec.topics.contains(&message.topic).then_some(message)
    }

    /// Lets the queue deliver the dead letters again that exist when the redrive begins. One that is
    /// not complete continues with the next call.
    ///
    /// # Errors
    /// [`Error::Closed`], and those of Kafka. Some dead letters may have been redriven then.
    pub async fn redrive(&self, deadline: Instant) -> Result<Redriven, Error> {
        let this = &*self.0;
        let _alone = this.redriving.lock().await;
        this.refresh_metadata().await?;
        let ranges = this.lock().engine.redrive_ranges();
        let mut redriven = Redriven::default();
        for mut range in ranges {
            while !range.offsets.is_empty() {
                let is_late = redriven.messages > 0 && deadline < Instant::now() + STEP_TIME;
                if is_late || !this.lock().engine.has_memory_for_backlogs() {
                    return Ok(redriven);
                }
                redriven.messages += self.redrive_first_of(&mut range).await?;
            }
        }
        redriven.is_complete = true;
        Ok(redriven)
    }

    /// Redrives the dead letters of one fetch, and removes them from the range. Returns their number.
    async fn redrive_first_of(&self, range: &mut SourceRange) -> Result<u64, Error> {
        let this = &*self.0;
        let storage = &this.parts.storage;
        let fetching = storage.fetch_range(range.at.clone(), range.offsets.clone(), FETCH_BYTES);
        let fetched = fetching.await?;
        range.offsets.start = fetched.end.min(range.offsets.end);
        let wall = this.parts.clock.earliest();
        let mut count = 0;
        this.change(|engine| {
            for dead_letter in fetched.records {
                let id = Id {
                    source: range.source,
                    offset: dead_letter.offset.get(),
                };
                if engine.is_unread(id)
                    && let Some(message) = self.redrivable(engine.spec(), dead_letter)
                {
                    engine.redrive(id, message, wall);
                    count += 1;
                }
            }
            engine.scanned_up_to(range.source, range.offsets.start);
        });
        this.flush().await?;
        Ok(count)
    }

    /// Redrives or discards the dead letter at a position. Returns false if one of the two has
    /// happened before.
    ///
    /// # Errors
    /// [`Error::DeadLetterNotFound`], [`Error::Closed`], and those of Kafka.
    pub async fn take_dead_letter(
        &self,
        at: &TopicPartition,
        offset: Offset,
        action: DeadLetterAction,
    ) -> Result<bool, Error> {
        let this = &*self.0;
        let offset = offset.get();
        let place = format!(
            "offset {offset} of partition {} of {}",
            at.partition, at.topic
        );
        this.refresh_metadata().await?;
        let Some(id) = this.lock().engine.identify_dead_letter(at, offset) else {
            let reason = format!("there is no record at {place}");
            return Err(Error::DeadLetterNotFound(reason));
        };
        let mut message = None;
        if action == DeadLetterAction::Redrive && this.lock().engine.is_unread(id) {
            let storage = &this.parts.storage;
            let fetched = storage
                .fetch_range(at.clone(), offset..offset + 1, 0)
                .await?;
            let spec = this.lock().engine.spec().clone();
            let mut records = fetched.records.into_iter();
            message = records.find_map(|it| self.redrivable(&spec, it));
            if message.is_none() {
                return Err(Error::DeadLetterNotFound(format!(
                    "the record at {place} cannot be redriven: this queue has not written it, it lacks its message, or the queue no longer reads the topic of that message"
                )));
            }
        }
        let wall = this.parts.clock.earliest();
        let is_taken = {
            let engine = &mut this.lock().engine;
            let is_taken = engine.skip(id)?;
            if let Some(message) = message.filter(|_| is_taken) {
                engine.redrive(id, message, wall);
            }
            is_taken
        };
        this.flush().await?;
        Ok(is_taken)
    }

    /// Returns the last `max` dead letters in each partition that are not redriven or discarded.
    ///
    /// # Errors
    /// Those of Kafka.
    pub async fn last_dead_letters(&self, max: usize) -> Result<LastDeadLetters, Error> {
        self.0.refresh_metadata().await?;
        let ranges = self.0.lock().engine.dead_letter_ranges();
        let mut last = LastDeadLetters {
            positions: Vec::new(),
            is_complete: true,
        };
        for range in ranges {
            let all = range.offsets.clone();
            let lowest = all.start.max(all.end - MAX_SEARCHED);
            let mut found = Vec::new();
            let mut start = all.end;
            // It reads ever larger parts, from the end backwards.
            while found.len() < max && start > lowest {
                let length = (3 * (all.end - start)).max(max as i64);
                let part = SourceRange {
                    offsets: (start - length).max(lowest)..start,
                    ..range.clone()
                };
                start = part.offsets.start;
                found.extend(self.open_dead_letters(part).await?);
            }
            last.is_complete &= start <= all.start && found.len() <= max;
            found.sort_unstable();
            let newest = found.into_iter().rev().take(max);
            last.positions
                .extend(newest.map(|it| (range.at.partition, it)));
        }
        Ok(last)
    }

    /// Returns the offsets of the queue's dead letters in a range that are not redriven or discarded.
    async fn open_dead_letters(&self, mut range: SourceRange) -> Result<Vec<Offset>, Error> {
        let this = &*self.0;
        let storage = &this.parts.storage;
        let mut found = Vec::new();
        while !range.offsets.is_empty() {
            let fetching =
                storage.fetch_range(range.at.clone(), range.offsets.clone(), FETCH_BYTES);
            let fetched = fetching.await?;
            range.offsets.start = fetched.end;
            for record in fetched.records {
                let id = Id {
                    source: range.source,
                    offset: record.offset.get(),
                };
                if this.dead_letters.has_signed(&record) && this.lock().engine.is_unread(id) {
                    found.push(record.offset);
                }
            }
        }
        Ok(found)
    }
}
