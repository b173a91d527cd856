//! Serves the requests about the dead letters of a queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use rangemap::RangeSet;
use sluice_kafka::{Error as KafkaError, Record};
use sluice_types::{IsolationLevel, Limit, Offset, TopicPartition};
use tokio::time::Instant;

use crate::engine::SourceRange;
use crate::search::{BackwardScan, SearchBudget, SearchPart, resume};
use crate::state::Id;
use crate::{
    DeadLetter, DeadLetterAction, DeadLetterFilter, Error, PageRequest, Queue, ReasonCount,
    ReasonCounts, ResultPage, SearchCursor, TakenDeadLetters,
};

const PART: SearchPart = SearchPart::DeadLetters;
/// A redrive begins no further step if less than this time is left.
const STEP_TIME: Duration = Duration::from_secs(2);
/// The most reasons that one request counts. It ends at the first dead letter with another one.
const MAX_REASONS: usize = 10_000;
const FETCH_BYTES: u64 = 512 << 10;

impl Queue {
    /// Returns the dead letter in a record, if the queue has written it and it matches a filter.
    fn matching(&self, filter: &DeadLetterFilter, record: &Record) -> Option<DeadLetter> {
        let record = Some(record).filter(|it| filter.may_match(it))?;
        let dead_letter = self.0.visible_dead_letter(record)?;
        let has_key = filter.key.is_none() || dead_letter.key.is_some();
        let has_reason = filter
            .reason
            .as_ref()
            .is_none_or(|it| *it == dead_letter.reason);
        (has_key && has_reason).then_some(dead_letter)
    }

    /// Returns the offsets of the dead-letter topic that may be open, from a cursor on.
    async fn open_ranges(
        &self,
        after: Option<&SearchCursor>,
    ) -> Result<VecDeque<SourceRange>, Error> {
        self.0.refresh_metadata().await?;
        let ranges = self.0.lock().engine.sources().dead_letter_ranges();
        resume(ranges, PART, after)
    }

    /// Calls `visit` with the open dead letters that match, the newest first in each partition, until it
    /// returns `Break` or the request has read enough. The page has no items.
    async fn visit_dead_letters<T>(
        &self,
        filter: &DeadLetterFilter,
        after: Option<&SearchCursor>,
        deadline: Instant,
        mut visit: impl FnMut(DeadLetter) -> ControlFlow<()>,
    ) -> Result<ResultPage<T>, Error> {
        let ranges = self.open_ranges(after).await?;
        let mut scan = BackwardScan::new(&self.0, IsolationLevel::ReadUncommitted, ranges);
        let mut budget = SearchBudget::new(deadline);
        'batches: while let Some(batch) = scan.next(&mut budget).await? {
            for record in &batch.records {
                let id = Id {
                    source: batch.source,
                    offset: record.offset.get(),
                };
                let is_open = self.0.lock().engine.sources().is_unread(id);
                if is_open
                    && let Some(dead_letter) = self.matching(filter, record)
                    && visit(dead_letter).is_break()
                {
                    scan.go_back_to(record);
                    break 'batches;
                }
            }
        }
        Ok(ResultPage {
            items: Vec::new(),
            next: scan.cursor(PART),
            searched: budget.searched,
        })
    }

    /// Returns a page of the open dead letters that match, the newest first in each partition.
    ///
    /// # Errors
    /// [`Error::InvalidCursor`], and those of Kafka.
    pub async fn list_dead_letters(
        &self,
        filter: &DeadLetterFilter,
        page: &PageRequest,
        deadline: Instant,
    ) -> Result<ResultPage<DeadLetter>, Error> {
        let mut items = Vec::new();
        let add = |dead_letter| {
            if items.len() == page.limit {
                return ControlFlow::Break(());
            }
            items.push(dead_letter);
            ControlFlow::Continue(())
        };
        let visiting = self.visit_dead_letters(filter, page.after.as_ref(), deadline, add);
        let page = visiting.await?;
        Ok(ResultPage { items, ..page })
    }

    /// Counts the open dead letters that match by their reasons, as far as one request can read.
    ///
    /// # Errors
    /// [`Error::InvalidCursor`], and those of Kafka.
    pub async fn count_dead_letters(
        &self,
        filter: &DeadLetterFilter,
        page: &PageRequest,
        deadline: Instant,
    ) -> Result<ReasonCounts, Error> {
        let mut counts = BTreeMap::new();
        let count = |DeadLetter {
                         reason, dead_at, ..
                     }| {
            if counts.len() >= MAX_REASONS && !counts.contains_key(&reason) {
                return ControlFlow::Break(());
            }
            let counted = counts.entry(reason.clone()).or_insert(ReasonCount {
                reason,
                count: 0,
                first_at: dead_at,
                last_at: dead_at,
            });
            counted.count += 1;
            counted.first_at = counted.first_at.min(dead_at);
            counted.last_at = counted.last_at.max(dead_at);
            ControlFlow::Continue(())
        };
        let visiting = self.visit_dead_letters(filter, page.after.as_ref(), deadline, count);
        let mut reasons = visiting.await?;
        reasons.items.extend(counts.into_values());
        reasons
            .items
            .sort_by_key(|it: &ReasonCount| Reverse(it.count));
        let other = reasons
            .items
            .iter()
            .skip(page.limit)
            .map(|it| it.count)
            .sum();
        reasons.items.truncate(page.limit);
        Ok(ReasonCounts { reasons, other })
    }

    /// Redrives or discards the open dead letters that match, the oldest first. In each partition it ends
    /// where the dead letters end when it gets there, so it ends even if they fail again at once.
    ///
    /// # Errors
    /// [`Error::InvalidCursor`] and those of Kafka, if it has taken none. After [`Error::Closed`], it may
    /// have taken some.
    pub async fn take_dead_letters(
        &self,
        filter: &DeadLetterFilter,
        action: DeadLetterAction,
        after: Option<&SearchCursor>,
        deadline: Instant,
    ) -> Result<TakenDeadLetters, Error> {
        let this = &*self.0;
        let _alone = this.redriving.lock().await;
        let mut taken = TakenDeadLetters::default();
        let mut has_advanced = false;
        for mut range in self.open_ranges(after).await? {
            while !range.offsets.is_empty() {
                let is_late = deadline < Instant::now() + STEP_TIME;
                let is_full = !self.has_memory_to_take(filter, action);
                if has_advanced && (is_late || is_full) {
                    taken.next = Some(SearchCursor::of_range(PART, &range));
                    return Ok(taken);
                }
                if is_full {
                    return Err(KafkaError::LimitReached(Limit::QueueStateBytes).into());
                }
                match self.take_first_of(&mut range, filter, action).await {
                    Ok(count) => taken.count += count,
                    // This error would tell the client that nothing has changed.
                    Err(Error::Kafka(_)) if has_advanced => {
                        taken.next = Some(SearchCursor::of_range(PART, &range));
                        return Ok(taken);
                    }
                    Err(error) => return Err(error),
                }
                has_advanced = true;
            }
        }
        Ok(taken)
    }

    fn has_memory_to_take(&self, filter: &DeadLetterFilter, action: DeadLetterAction) -> bool {
        let shared = self.0.lock();
        let capacity = shared.engine.capacity();
        // Without a filter, it leaves no open dead letter behind, so it needs to remember only one offset.
        let can_close = *filter == DeadLetterFilter::default() || capacity.free_repair_bytes() > 0;
        let can_deliver = action != DeadLetterAction::Redrive || capacity.has_memory_for_backlogs();
        can_close && can_deliver
    }

    /// Takes the matching dead letters of one fetch, and shortens the range. Returns their number.
    async fn take_first_of(
        &self,
        range: &mut SourceRange,
        filter: &DeadLetterFilter,
        action: DeadLetterAction,
    ) -> Result<u64, Error> {
        let this = &*self.0;
        let storage = &this.parts.storage;
        let fetching = storage.fetch_range(range.at.clone(), range.offsets.clone(), FETCH_BYTES);
        let fetched = fetching.await?;
        let covered = range.offsets.start..fetched.end.min(range.offsets.end);
        range.offsets.start = covered.end;
        let mut matching = Vec::new();
        for record in fetched.records {
            if let Some(dead_letter) = self.matching(filter, &record) {
                matching.push((record, dead_letter.origin));
            }
        }
        let wall = this.parts.clock.earliest();
        let mut count = 0;
        this.change(|engine| {
            let mut closed = RangeSet::new();
            closed.extend(Some(covered).filter(|it| !it.is_empty()));
            for (dead_letter, origin) in matching {
                let id = Id {
                    source: range.source,
                    offset: dead_letter.offset.get(),
                };
                if !engine.sources().is_unread(id) {
                    continue;
                }
                if engine.sources().is_removed(&origin.at.topic) {
                    closed.remove(id.offset..id.offset + 1);
                    continue;
                }
                if action == DeadLetterAction::Redrive {
                    let Some(message) = this.dead_letters.message(dead_letter) else {
                        continue;
                    };
                    engine.scanner().redrive(id, message, wall);
                }
                engine
                    .repairs()
                    .close_dead_letters(id.source, id.offset..id.offset + 1);
                count += 1;
            }
            // Otherwise records that are not the queue's would be counted for good.
            if *filter == DeadLetterFilter::default() {
                for offsets in closed {
                    engine.repairs().close_dead_letters(range.source, offsets);
                }
            }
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
        let Some(id) = this
            .lock()
            .engine
            .sources()
            .identify_dead_letter(at, offset)
        else {
            let reason = format!("there is no record at {place}");
            return Err(Error::DeadLetterNotFound(reason));
        };
        if !this.lock().engine.sources().is_unread(id) {
            this.flush().await?;
            return Ok(false);
        }
        let storage = &this.parts.storage;
        let fetching = storage.fetch_range(at.clone(), offset..offset + 1, 0);
        let record = fetching.await?.records.pop();
        if let Some(record) = &record
            && let Some(DeadLetter { origin, .. }) = this.dead_letters.describe(record)
            && this.lock().engine.sources().is_removed(&origin.at.topic)
        {
            return Err(Error::DeadLetterNotFound(format!(
                "the dead letter at {place} is from a topic that the queue no longer reads"
            )));
        }
        let mut message = None;
        if action == DeadLetterAction::Redrive {
            message = record.and_then(|record| this.dead_letters.message(record));
            if message.is_none() {
                return Err(Error::DeadLetterNotFound(format!(
                    "the record at {place} cannot be redriven: this queue has not written it, or it lacks its message"
                )));
            }
        }
        let wall = this.parts.clock.earliest();
        let is_taken = {
            let engine = &mut this.lock().engine;
            let is_taken = engine.repairs().skip(id)?;
            if let Some(message) = message.filter(|_| is_taken) {
                engine.scanner().redrive(id, message, wall);
            }
            is_taken
        };
        this.flush().await?;
        Ok(is_taken)
    }
}
