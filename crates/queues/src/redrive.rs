//! Serves the requests about the dead letters of a queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use rangemap::RangeSet;
use sluice_kafka::{Error as KafkaError, Record};
use sluice_types::{IsolationLevel, Limit, Timestamp};
use tokio::time::Instant;

use crate::engine::{Engine, Match, SourceRange};
use crate::reason::kind_of;
use crate::search::{BackwardScan, Batch, SearchBudget, SearchPart};
use crate::shared::Inner;
use crate::state::{Ending, Id, SourceId};
use crate::window::Window;
use crate::{
    BulkRequest, DeadLetter, DeadLetterAction, Error, Omissions, PageRequest, Queue, ReasonCount,
    ReasonCounts, ResultPage, SearchCursor, Selector, TakenDeadLetters,
};

const PART: SearchPart = SearchPart::DeadLetters;
/// A redrive begins no further step if less than this time is left.
const STEP_TIME: Duration = Duration::from_secs(2);
/// The most kinds that one request counts. It ends at the first dead letter with another one.
const MAX_KINDS: usize = 10_000;
const FETCH_BYTES: u64 = 512 << 10;

/// A selected dead letter.
struct Selected {
    id: Id,
    job: Id,
    /// `None` if the job's record was gone when the dead letter was written.
    message: Option<Record>,
}

impl Selected {
    /// A dead letter can be written twice when the owner changes. Only the first that is taken counts.
    fn is_duplicate(&self, engine: &Engine) -> bool {
        engine
            .jobs()
            .ending(self.job)
            .is_some_and(|ending| ending != Ending::Dead)
    }

    fn counts_for(&self, action: DeadLetterAction, engine: &Engine) -> bool {
        !self.is_duplicate(engine)
            && (action == DeadLetterAction::Discard || self.message.is_some())
    }

    /// `wall` is a time that has passed.
    fn take(self, action: DeadLetterAction, engine: &mut Engine, wall: Timestamp) {
        let Self { id, job, .. } = self;
        if !self.is_duplicate(engine) {
            match (action, self.message) {
                (DeadLetterAction::Discard, _) => engine.repairs().note_discarded(job),
                (DeadLetterAction::Redrive, None) => engine.repairs().note_lost(job),
                (DeadLetterAction::Redrive, Some(message)) => {
                    engine.scanner().redrive(id, job, message, wall)
                }
            }
        }
        engine
            .repairs()
            .close_dead_letters(id.source, id.offset..id.offset + 1);
    }
}

/// What a redrive or a discard has found in a batch.
struct Selection {
    source: SourceId,
    dead_letters: Vec<Selected>,
    /// The other offsets that it closes.
    closed: RangeSet<i64>,
}

impl Selection {
    /// Returns the number of dead letters that count. `wall` is a time that has passed.
    fn take(
        mut self,
        request: &BulkRequest,
        action: DeadLetterAction,
        engine: &mut Engine,
        wall: Timestamp,
    ) -> u64 {
        let sources = engine.sources();
        self.dead_letters
            .retain(|found| sources.is_unread(found.id) && sources.is_active(found.job.source));
        let mut count = 0;
        for dead_letter in self.dead_letters {
            count += u64::from(dead_letter.counts_for(action, engine));
            if !request.is_preview {
                dead_letter.take(action, engine, wall);
            }
        }
        for offsets in self.closed {
            engine.repairs().close_dead_letters(self.source, offsets);
        }
        count
    }
}

impl Inner {
    /// Returns the dead letter in a record, if the queue has written it and it may be selected. The match
    /// is unknown if that depends on a key that cannot be decoded.
    ///
    /// A request is only checked against the topics that the queue has now. So a dead letter from a
    /// topic that was taken out shows neither its content nor the reason that a worker gave.
    pub(crate) async fn match_dead_letter(
        &self,
        selector: &Selector,
        record: &Record,
    ) -> Result<Option<(DeadLetter, Match)>, Error> {
        // This is cheaper than checking the signature.
        let content = self.matches_content(selector, record).await?;
        if content == Match::No {
            return Ok(None);
        }
        let Some(mut dead_letter) = self.dead_letters.describe(record) else {
            return Ok(None);
        };
        if !self.reads(&dead_letter.origin.at.topic) {
            if selector.needs_content() {
                return Ok(None);
            }
            dead_letter.key = None;
            dead_letter.reason.clone_from(&dead_letter.cause);
        }
        let origin = &dead_letter.origin;
        let is_selected = selector.matches_position(&origin.at, origin.offset.get())
            && selector.matches_time(dead_letter.timestamp)
            && selector.matches_reason(Some(&dead_letter.reason))
            && selector
                .dead_before
                .is_none_or(|end| dead_letter.dead_at < end.as_millis());
        Ok(is_selected.then_some((dead_letter, content)))
    }

    /// Returns the dead letter in a record, if it is open and selected.
    async fn select_dead_letter(
        &self,
        selector: &Selector,
        id: Id,
        record: &Record,
        cursor: &mut SearchCursor,
        omissions: &mut Omissions,
    ) -> Result<Option<DeadLetter>, Error> {
        if !self.lock().engine.sources().is_unread(id) {
            return Ok(None);
        }
        let Some((dead_letter, matches)) = self.match_dead_letter(selector, record).await? else {
            return Ok(None);
        };
        omissions.undecodable_keys += u64::from(matches == Match::Unknown);
        Ok(cursor.accepts(matches).then_some(dead_letter))
    }

    /// Returns how many lost dead letters a request may have selected. Nothing is known about them, so
    /// that is all, unless it has found the one job that it names.
    pub(crate) fn lost_dead_letters(&self, selector: &Selector, has_found: bool) -> u64 {
        if selector.job.is_some() && has_found {
            return 0;
        }
        self.lock().engine.sources().lost_dead_letters()
    }

    /// Does the same for dead letters whose write has failed. Those that are only on their way do not
    /// count, or a request could be incomplete at any time.
    fn unwritten_dead_letters(&self, selector: &Selector, has_found: bool) -> u64 {
        if selector.job.is_some() && has_found {
            return 0;
        }
        self.lock().failed_dead_letter_count()
    }
}

impl Queue {
    /// Returns the offsets of the dead-letter topic that may be open, from a cursor on.
    async fn open_ranges(&self, cursor: &SearchCursor) -> Result<VecDeque<SourceRange>, Error> {
        self.0.refresh_metadata().await?;
        let engine = &self.0.lock().engine;
        if !engine.sources().knows_dead_letter_ends() {
            let reason = "it does not tell where all partitions of the dead-letter topic end";
            return Err(KafkaError::KafkaUnavailable(reason.to_owned()).into());
        }
        cursor.resume(engine.sources().dead_letter_ranges())
    }

    /// Calls `visit` with the selected open dead letters, the newest first in each partition, until it
    /// returns `Break` or the request has read enough. The page has no items.
    pub(crate) async fn visit_dead_letters<T>(
        &self,
        selector: &Selector,
        after: Option<&SearchCursor>,
        mut budget: SearchBudget,
        mut visit: impl FnMut(DeadLetter) -> ControlFlow<()>,
    ) -> Result<ResultPage<T>, Error> {
        let mut cursor = SearchCursor::within(PART, after)?;
        let ranges = self.open_ranges(&cursor).await?;
        self.0.check_selector(selector)?;
        let mut scan = BackwardScan::new(&self.0, IsolationLevel::ReadUncommitted, ranges);
        let mut omissions = Omissions::default();
        let mut has_found = false;
        'batches: while let Some(batch) = scan.next(&mut budget).await? {
            for record in &batch.records {
                let id = batch.id_of(record);
                let selecting =
                    self.0
                        .select_dead_letter(selector, id, record, &mut cursor, &mut omissions);
                let Some(dead_letter) = selecting.await? else {
                    continue;
                };
                has_found = true;
                if visit(dead_letter).is_break() {
                    scan.go_back_to(record);
                    break 'batches;
                }
            }
        }
        let is_over = cursor.continue_with(scan.rest());
        omissions.lost = self.0.lost_dead_letters(selector, has_found);
        omissions.unwritten = self.0.unwritten_dead_letters(selector, has_found);
        let has_all = omissions.lost == 0 && omissions.unwritten == 0;
        Ok(ResultPage {
            items: Vec::new(),
            is_complete: is_over && !cursor.is_partial && has_all,
            next: (!is_over).then_some(cursor),
            searched: budget.searched,
            omissions,
        })
    }

    /// Returns a page of the selected open dead letters, the newest first in each partition.
    ///
    /// # Errors
    /// Those of [`find_messages`](Self::find_messages).
    pub async fn list_dead_letters(
        &self,
        selector: &Selector,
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
        let budget = SearchBudget::new(deadline);
        let visiting = self.visit_dead_letters(selector, page.after.as_ref(), budget, add);
        let page = visiting.await?;
        Ok(ResultPage { items, ..page })
    }

    /// Counts the selected open dead letters by the kinds of their reasons, as far as one request can read.
    ///
    /// # Errors
    /// Those of [`find_messages`](Self::find_messages).
    pub async fn count_dead_letters(
        &self,
        selector: &Selector,
        page: &PageRequest,
        deadline: Instant,
    ) -> Result<ReasonCounts, Error> {
        let mut counts = BTreeMap::new();
        let count = |dead_letter: DeadLetter| {
            let dead_at = dead_letter.dead_at;
            let kind = kind_of(&dead_letter.reason);
            if counts.len() >= MAX_KINDS && !counts.contains_key(&kind) {
                return ControlFlow::Break(());
            }
            let counted = counts.entry(kind.clone()).or_insert(ReasonCount {
                kind,
                reason: dead_letter.reason,
                count: 0,
                first_at: dead_at,
                last_at: dead_at,
            });
            counted.count += 1;
            counted.first_at = counted.first_at.min(dead_at);
            counted.last_at = counted.last_at.max(dead_at);
            ControlFlow::Continue(())
        };
        let budget = SearchBudget::new(deadline);
        let visiting = self.visit_dead_letters(selector, page.after.as_ref(), budget, count);
        let mut reasons: ResultPage<ReasonCount> = visiting.await?;
        reasons.items.extend(counts.into_values());
        reasons.items.sort_by_key(|kind| Reverse(kind.count));
        let last_at = reasons.items.iter().map(|kind| kind.last_at).max();
        let rare = reasons.items.iter().skip(page.limit);
        let other = rare.map(|kind| kind.count).sum();
        reasons.items.truncate(page.limit);
        Ok(ReasonCounts {
            reasons,
            other,
            last_at,
        })
    }

    /// Redrives or discards the selected open dead letters, the oldest first. In each partition it ends
    /// where the dead letters end when it gets there, so it ends even if they fail again at once. A discard
    /// without conditions takes the lost ones too.
    ///
    /// # Errors
    /// Those of [`find_messages`](Self::find_messages) and [`Error::AmbiguousPosition`]. Only after
    /// [`Error::Closed`] may it have taken some.
    pub async fn take_dead_letters(
        &self,
        request: &BulkRequest,
        action: DeadLetterAction,
        deadline: Instant,
    ) -> Result<TakenDeadLetters, Error> {
        let this = &*self.0;
        let _alone = this.reviving.lock().await;
        let mut cursor = SearchCursor::within(PART, request.after.as_ref())?;
        let mut ranges = Vec::from(self.open_ranges(&cursor).await?);
        ranges.retain(|range| !range.offsets.is_empty());
        this.check_selector_of_action(&request.selector)?;
        let mut taken = TakenDeadLetters::default();
        let mut has_advanced = false;
        let mut window = Window::new(FETCH_BYTES);
        while !cursor.continue_with(ranges.first()) {
            let is_late = deadline < Instant::now() + STEP_TIME;
            let is_full =
                !request.is_preview && !self.has_memory_to_take(&request.selector, action);
            if has_advanced && (is_late || is_full) {
                taken.next = Some(cursor.clone());
                break;
            }
            if is_full {
                return Err(KafkaError::LimitReached(Limit::QueueStateBytes).into());
            }
            let taking = self.take_first_of(&mut ranges, &mut window, &mut cursor, request, action);
            match taking.await {
                Ok(step) => {
                    taken.count += step.count;
                    taken.omissions.undecodable_keys += step.omissions.undecodable_keys;
                }
                // This error would tell the client that nothing has changed.
                Err(Error::Kafka(_)) if has_advanced => {
                    taken.next = Some(cursor.clone());
                    break;
                }
                Err(error) => return Err(error),
            }
            has_advanced = true;
        }
        let is_over = taken.next.is_none();
        let lost = this.lost_dead_letters(&request.selector, taken.count > 0);
        let discards_all = action == DeadLetterAction::Discard && request.selector.is_empty();
        if !discards_all {
            taken.omissions.lost = lost;
        } else if lost > 0 && is_over && !request.is_preview {
            this.change(|engine| engine.repairs().discard_lost_dead_letters());
            this.flush().await?;
        }
        taken.omissions.unwritten = this.unwritten_dead_letters(&request.selector, taken.count > 0);
        let has_all = taken.omissions.lost == 0 && taken.omissions.unwritten == 0;
        taken.is_complete = is_over && !cursor.is_partial && has_all;
        Ok(taken)
    }

    fn has_memory_to_take(&self, selector: &Selector, action: DeadLetterAction) -> bool {
        let shared = self.0.lock();
        let capacity = shared.engine.capacity();
        // If it leaves no earlier dead letter open, it needs to remember only one offset.
        let can_close = selects_all_earlier(selector) || capacity.free_repair_bytes() > 0;
        let adds_many = action == DeadLetterAction::Redrive && selector.job.is_none();
        can_close && (!adds_many || capacity.has_memory_for_backlogs())
    }

    /// Takes the selected dead letters of one fetch, and removes what it has covered from the ranges. Returns
    /// only their number and the undecodable keys.
    async fn take_first_of(
        &self,
        ranges: &mut Vec<SourceRange>,
        window: &mut Window,
        cursor: &mut SearchCursor,
        request: &BulkRequest,
        action: DeadLetterAction,
    ) -> Result<TakenDeadLetters, Error> {
        let this = &*self.0;
        let reading = this.read_forward(window, IsolationLevel::ReadUncommitted, ranges);
        let batches = reading.await?;
        if batches.iter().any(Batch::has_gaps) {
            this.refresh_metadata().await?;
        }
        let mut step = TakenDeadLetters::default();
        let mut selections = Vec::new();
        for (batch, range) in batches.into_iter().zip(ranges.iter_mut()) {
            range.offsets.start = batch.offsets.end;
            selections.push(
                self.select_in(batch, cursor, request, &mut step.omissions)
                    .await?,
            );
        }
        ranges.retain(|range| !range.offsets.is_empty());
        let wall = this.parts.clock.earliest();
        step.count = this.change(|engine| {
            let take = |selection: Selection| selection.take(request, action, engine, wall);
            selections.into_iter().map(take).sum()
        });
        this.flush().await?;
        Ok(step)
    }

    async fn select_in(
        &self,
        batch: Batch,
        cursor: &mut SearchCursor,
        request: &BulkRequest,
        omissions: &mut Omissions,
    ) -> Result<Selection, Error> {
        let this = &*self.0;
        let selector = &request.selector;
        // Records that are not the queue's would otherwise be counted for good.
        let mut closed = RangeSet::new();
        if selects_all_earlier(selector) && !request.is_preview && !batch.offsets.is_empty() {
            closed.insert(batch.offsets);
        }
        let mut selected = Vec::new();
        for record in batch.records {
            let offset = record.offset.get();
            let id = Id {
                source: batch.source,
                offset,
            };
            if selector
                .dead_before
                .is_some_and(|end| record.timestamp >= end.as_millis())
            {
                closed.remove(offset..offset + 1);
            } else if let Some(dead_letter) = this
                .select_dead_letter(selector, id, &record, cursor, omissions)
                .await?
            {
                closed.remove(offset..offset + 1);
                selected.push(Selected {
                    id,
                    job: dead_letter.job,
                    message: this.dead_letters.message(record),
                });
            }
        }
        Ok(Selection {
            source: batch.source,
            dead_letters: selected,
            closed,
        })
    }
}

/// Returns whether a selector has no other condition than `dead_before`.
fn selects_all_earlier(selector: &Selector) -> bool {
    let others = Selector {
        dead_before: None,
        ..selector.clone()
    };
    others.is_empty()
}
