//! Cancels the messages that a selector selects.
//!
//! A cancel visits the places in the order in which messages move: unread records, memory, pages, and
//! then what has left a page meanwhile. It can thus take many requests beside live work, and miss
//! nothing.

use std::collections::BTreeSet;
use std::mem;

use sluice_kafka::Error as KafkaError;
use sluice_types::Limit;
use tokio::time::Instant;

use crate::search::SearchPart::{self, Memory, Pages, Unpaged, Unread};
use crate::state::Id;
use crate::unfinished::{Purpose, ReadPage, Search};
use crate::{BulkRequest, CancelledMessages, Error, MessageState, PreviewBound, Queue};

/// Messages move while a cancel runs. It visits their places in the same direction, so that it misses none.
const PARTS: &[SearchPart] = &[Unread, Memory, Pages, Unpaged];
/// A preview removes nothing, so it would count messages twice in the last part.
const PARTS_OF_PREVIEW: &[SearchPart] = &[Unread, Memory, Pages];
/// How many messages in memory are ended at once. Each time can cost a snapshot.
const BATCH: usize = 20_000;

/// One request of a cancel.
struct Cancel<'a> {
    search: Search<'a>,
    is_preview: bool,
    /// The only messages that may be ended.
    bound: Option<&'a PreviewBound>,
    /// The messages that the requests of a preview have counted.
    counted: PreviewBound,
    /// The messages that were selected, and are not ended yet.
    pending: BTreeSet<Id>,
    result: CancelledMessages,
}

impl Queue {
    /// Ends the selected unfinished messages that are not in flight, as far as one request can.
    ///
    /// # Errors
    /// Those of [`find_messages`](Self::find_messages) and [`Error::AmbiguousPosition`]. Only after
    /// [`Error::Closed`] may it have cancelled some.
    pub async fn cancel_selected(
        &self,
        request: &BulkRequest,
        deadline: Instant,
    ) -> Result<CancelledMessages, Error> {
        let BulkRequest {
            selector,
            after,
            is_preview,
            bound,
        } = request;
        let parts = if *is_preview { PARTS_OF_PREVIEW } else { PARTS };
        let search = Search::new(
            &self.0,
            selector,
            Purpose::Acting,
            parts,
            after.as_ref(),
            deadline,
        );
        let mut cancel = Cancel {
            search: search.await?,
            is_preview: *is_preview,
            bound: bound.as_ref().filter(|_| !is_preview),
            counted: bound.clone().filter(|_| *is_preview).unwrap_or_default(),
            pending: BTreeSet::new(),
            result: CancelledMessages::default(),
        };
        self.0.check_selector_of_action(selector)?;
        if let Some(bound) = cancel.bound.filter(|_| after.is_none()) {
            let engine = &self.0.lock().engine;
            cancel.result.already_cancelled = bound.count_cancelled(&engine.view().state.endings);
        }
        let outcome = cancel.run(parts).await;
        cancel.end_pending();
        let is_over = match outcome {
            Ok(is_over) => is_over,
            // The error would tell the client that nothing has changed.
            Err(_) if cancel.result.count > 0 => false,
            Err(error) => return Err(error),
        };
        self.0.flush().await?;
        let cursor = cancel.search.cursor;
        cancel.counted.shorten();
        Ok(CancelledMessages {
            is_complete: is_over && !cursor.is_partial,
            next: (!is_over).then_some(cursor),
            bound: is_preview.then_some(cancel.counted),
            undecodable_keys: cancel.search.undecodable_keys,
            ..cancel.result
        })
    }
}

impl Cancel<'_> {
    /// Returns whether it has reached the end of the last part.
    async fn run(&mut self, parts: &[SearchPart]) -> Result<bool, Error> {
        loop {
            if self.step().await? && !self.search.cursor.begin_next_part(parts) {
                return Ok(true);
            }
            if self.search.budget.is_spent() {
                return Ok(false);
            }
            // A step without I/O must not keep the queue's tasks from running.
            tokio::task::yield_now().await;
        }
    }

    /// Returns whether the part has no more messages.
    async fn step(&mut self) -> Result<bool, Error> {
        let queue = self.search.queue;
        let before = self.search.cursor.clone();
        let step = self.search.step(usize::MAX).await?;
        let needs_memory = before.part == Unread && !self.is_preview && !step.selected.is_empty();
        if needs_memory && queue.lock().engine.capacity().free_repair_bytes() == 0 {
            self.search.cursor = before;
            return Err(KafkaError::LimitReached(Limit::QueueStateBytes).into());
        }
        for found in step.selected {
            match found.message.state {
                MessageState::Dead => {}
                state if self.bound.is_some_and(|bound| !bound.contains(found.id)) => {
                    let is_counted = state == MessageState::InFlight && before.part == Unpaged;
                    self.result.in_flight += u64::from(is_counted);
                }
                _ if !self.is_preview => {
                    self.pending.insert(found.id);
                }
                MessageState::InFlight => self.result.in_flight += 1,
                // The scan can move a message from one part to the next.
                _ => self.result.count += u64::from(self.counted.insert(found.id)),
            }
        }
        if let Some(ReadPage { stored, entries }) = step.page
            && !self.pending.is_empty()
        {
            queue.change(|engine| {
                engine.pager().unpage(stored, &entries, |entry| {
                    self.pending.contains(&entry.message.id)
                })
            });
        }
        if before.part != Memory || step.is_last || self.pending.len() >= BATCH {
            self.end_pending();
        }
        Ok(step.is_last)
    }

    fn end_pending(&mut self) {
        let ids = mem::take(&mut self.pending);
        let cancelled = self
            .search
            .queue
            .change(|engine| engine.repairs().cancel_all(ids));
        self.result.count += cancelled.count;
        // The last part sees all messages in flight again.
        if self.search.cursor.part == Unpaged {
            self.result.in_flight += cancelled.in_flight;
        }
    }
}
