//! Looks up messages: first the unfinished ones, then the dead letters, and finally the topics.

use std::collections::{BTreeMap, BTreeSet};

use sluice_kafka::Record;
use sluice_types::IsolationLevel;
use tokio::time::Instant;

use crate::engine::{Match, SourceRange, Unfinished};
use crate::search::{BackwardScan, SearchPart, default_partition};
use crate::state::{Ending, Id};
use crate::unfinished::{Purpose, Search};
use crate::{
    Error, InspectedMessage, JobPosition, MessageState, Omissions, PageRequest, Queue, ResultPage,
    SelectedKey, Selector,
};

/// One request of a look-up. Each `find_` method returns whether its part has no more messages.
struct Lookup<'a> {
    search: Search<'a>,
    limit: usize,
    /// The state of the messages that are returned. The selector of the search may not have it.
    state: Option<MessageState>,
    messages: Vec<InspectedMessage>,
}

fn parts_for(selector: &Selector) -> &'static [SearchPart] {
    use SearchPart::{DeadLetters, Memory, Pages, Topics, Unread};
    match selector.state {
        None if selector.matches_reason(None) => &[Memory, Pages, DeadLetters, Topics],
        None => &[Memory, Pages, DeadLetters],
        Some(MessageState::Dead) => &[Memory, DeadLetters],
        Some(_) => &[Memory, Pages, Unread],
    }
}

impl Queue {
    /// Returns a page of the selected messages. Those at a position have their records.
    ///
    /// # Errors
    /// [`Error::MessageNotFound`], [`Error::NoTenants`], [`Error::InvalidCursor`], [`Error::Closed`], and
    /// those of Kafka.
    pub async fn find_messages(
        &self,
        selector: &Selector,
        page: &PageRequest,
        deadline: Instant,
    ) -> Result<ResultPage<InspectedMessage>, Error> {
        // A job has ended if the earlier parts do not have it, in whichever state.
        let searched = Selector {
            state: selector.state.filter(|state| !state.has_ended()),
            ..selector.clone()
        };
        let parts = parts_for(&searched);
        let search = Search::new(
            &self.0,
            &searched,
            Purpose::Listing,
            parts,
            page.after.as_ref(),
            deadline,
        );
        let mut lookup = Lookup {
            search: search.await?,
            limit: page.limit,
            state: selector.state,
            messages: Vec::new(),
        };
        self.0.check_selector(selector)?;
        let is_over = lookup.find_in_parts(parts).await?;
        let Search {
            cursor,
            budget,
            undecodable_keys,
            ..
        } = lookup.search;
        // Only a search of the topics shows the jobs whose dead letters are lost.
        let lacks_lost = parts.last() == Some(&SearchPart::DeadLetters)
            && self
                .0
                .lost_dead_letters(selector, !lookup.messages.is_empty())
                > 0;
        Ok(ResultPage {
            items: lookup.messages,
            is_complete: is_over && !cursor.is_partial && !lacks_lost,
            next: (!is_over).then_some(cursor),
            searched: budget.searched,
            omissions: Omissions {
                undecodable_keys,
                ..Omissions::default()
            },
        })
    }
}

impl Lookup<'_> {
    fn room(&self) -> usize {
        self.limit.saturating_sub(self.messages.len())
    }

    fn add(&mut self, message: InspectedMessage) {
        if self.state.is_none_or(|state| state == message.state) {
            self.messages.push(message);
        }
    }

    /// Adds a message, unless an earlier part has listed its job.
    fn add_once(&mut self, job: Id, message: InspectedMessage) {
        if !self.search.cursor.has_listed(job) {
            self.search.cursor.note_listed(job);
            self.add(message);
        }
    }

    async fn find_in_parts(&mut self, parts: &[SearchPart]) -> Result<bool, Error> {
        let selector = self.search.selector;
        loop {
            let is_part_over = match (self.search.cursor.part, &selector.job) {
                (SearchPart::DeadLetters, _) => self.find_in_dead_letters().await?,
                (SearchPart::Topics, Some(job)) => self.find_at(job).await?,
                (SearchPart::Topics, None) => self.find_in_topics().await?,
                _ => self.find_unfinished().await?,
            };
            if is_part_over && !self.search.cursor.begin_next_part(parts) {
                return Ok(true);
            }
            if self.room() == 0 || self.search.budget.is_spent() {
                return Ok(false);
            }
        }
    }

    async fn find_unfinished(&mut self) -> Result<bool, Error> {
        let step = self.search.step(self.room()).await?;
        for found in step.selected {
            self.add_once(found.job, found.message);
        }
        Ok(step.is_last)
    }

    /// Returns false if the look-up is for a position, and no dead letter can add anything to it.
    fn needs_dead_letters(&self) -> Result<bool, Error> {
        let Some(selected) = &self.search.selector.job else {
            return Ok(true);
        };
        let engine = &self.search.queue.lock().engine;
        let jobs = engine.jobs().at(&selected.position)?;
        Ok(jobs.into_iter().any(|job| {
            !self.search.cursor.has_listed(job)
                && matches!(
                    engine.jobs().ending(job),
                    None | Some(Ending::Dead | Ending::Discarded)
                )
        }))
    }

    async fn find_in_dead_letters(&mut self) -> Result<bool, Error> {
        let queue = self.search.queue;
        let ranges = match self.state {
            Some(MessageState::Dead) => queue.lock().engine.sources().dead_letter_ranges(),
            _ => queue.lock().engine.sources().all_dead_letter_ranges(),
        };
        self.search
            .cursor
            .dead_letters_end
            .get_or_insert(sum_of_ends(&ranges));
        let ranges = self.search.cursor.resume(ranges)?;
        let mut scan = BackwardScan::new(queue, IsolationLevel::ReadUncommitted, ranges);
        'batches: loop {
            if !self.needs_dead_letters()? {
                return Ok(true);
            }
            self.search.cursor.is_partial |=
                !queue.lock().engine.sources().knows_dead_letter_ends();
            let Some(batch) = scan.next(&mut self.search.budget).await? else {
                break;
            };
            for record in &batch.records {
                if self.room() == 0 {
                    scan.go_back_to(record);
                    break 'batches;
                }
                self.add_dead_letter(batch.id_of(record), record).await?;
            }
        }
        Ok(self.search.cursor.continue_with(scan.rest()))
    }

    /// Adds a record of the dead-letter topic if it is selected, and its job is dead, discarded or done.
    async fn add_dead_letter(&mut self, id: Id, record: &Record) -> Result<(), Error> {
        let Search {
            queue, selector, ..
        } = self.search;
        let Some((dead_letter, matches)) = queue.match_dead_letter(selector, record).await? else {
            return Ok(());
        };
        if !self.search.accepts_record(matches) {
            return Ok(());
        }
        let job = dead_letter.job;
        let mut message = InspectedMessage::from(dead_letter);
        if !queue.lock().engine.sources().is_unread(id) {
            message.state = queue.lock().engine.jobs().final_state(job);
            match message.state {
                MessageState::Discarded => {}
                // It shows why the job once failed, but not how often it was delivered since.
                MessageState::Acknowledged if self.search.cursor.remembers_all() => {
                    message.delivery_count = None
                }
                _ => return Ok(()),
            }
        }
        if queue.reads(&message.position.at.topic)
            && let Some(original) = queue.dead_letters.message(record.clone())
        {
            message.show_record(&original, &self.search.spec, selector);
        }
        self.add_once(job, message);
        Ok(())
    }

    /// Adds the jobs at a position that the other parts lack, even if Kafka no longer has their records.
    async fn find_at(&mut self, selected: &JobPosition) -> Result<bool, Error> {
        let queue = self.search.queue;
        let mut jobs = queue.lock().engine.jobs().at(&selected.position)?;
        let has_match = jobs.iter().any(|job| self.search.cursor.has_listed(*job));
        if has_match && selected.timestamp.is_some() {
            return Ok(true);
        }
        jobs.retain(|job| !self.search.cursor.has_listed(*job));
        let unfinished = queue.unfinished_of(&jobs).await?;
        // The newest comes first, because only its record can confirm a timestamp.
        for job in jobs.into_iter().rev() {
            if self.room() == 0 {
                return Ok(false);
            }
            let mut record = None;
            if queue.lock().engine.jobs().is_in_topic(job) {
                record = queue.record_at(&selected.position).await?;
            }
            if let Some(message) = self.describe(job, record.as_ref(), &unfinished).await?
                && message
                    .timestamp
                    .is_none_or(|time| self.search.selector.matches_time(time))
            {
                let is_confirmed = selected.timestamp.is_some() && message.timestamp.is_some();
                self.add_once(job, message);
                if is_confirmed {
                    break;
                }
            }
        }
        Ok(true)
    }

    async fn find_in_topics(&mut self) -> Result<bool, Error> {
        let queue = self.search.queue;
        // Without the whole list, a job whose dead letter is lost looks like one that was listed as dead.
        let has_lost_dead_letters = queue.lock().engine.view().state.losses.dead_letters > 0;
        self.search.cursor.is_partial |=
            has_lost_dead_letters && self.state.is_none() && !self.search.cursor.remembers_all();
        let mut ranges = queue.lock().engine.sources().searchable_ranges();
        queue.narrow(&mut ranges, self.search.selector).await?;
        if let Some(key) = &self.search.selector.key {
            sort_by_likelihood(&mut ranges, key);
        }
        let ranges = self.search.cursor.resume(ranges)?;
        let mut scan = BackwardScan::new(queue, self.search.spec.isolation_level, ranges);
        'batches: while let Some(batch) = scan.next(&mut self.search.budget).await? {
            let mut candidates = BTreeMap::new();
            for record in &batch.records {
                let matches = self.search.compare_record(record).await?;
                if matches != Match::No {
                    let job = queue.lock().engine.jobs().of_record(batch.id_of(record));
                    candidates.insert(job, (record, matches));
                }
            }
            candidates.retain(|job, _| !self.search.cursor.has_listed(*job));
            let jobs: BTreeSet<Id> = candidates
                .iter()
                .filter(|(_, (_, matches))| *matches == Match::Yes)
                .map(|(job, _)| *job)
                .collect();
            let unfinished = queue.unfinished_of(&jobs).await?;
            for (job, (record, matches)) in candidates.into_iter().rev() {
                if self.room() == 0 {
                    scan.go_back_to(record);
                    break 'batches;
                }
                if self.search.accepts_record(matches)
                    && let Some(message) = self.describe(job, Some(record), &unfinished).await?
                {
                    self.add(message);
                }
            }
        }
        Ok(self.search.cursor.continue_with(scan.rest()))
    }

    /// Returns the state of a job that the cursor does not remember; `None` if an earlier part has listed
    /// it nevertheless.
    async fn describe(
        &self,
        job: Id,
        record: Option<&Record>,
        unfinished: &[Unfinished],
    ) -> Result<Option<InspectedMessage>, Error> {
        let search = &self.search;
        let mut message = match (unfinished.iter().find(|found| found.job == job), record) {
            (Some(found), _) if found.meta.is_some() => {
                search.cursor.remembers_all().then(|| found.message.clone())
            }
            (Some(found), Some(record)) if search.queue.takes(found.id.source, record).await? => {
                let unread = search.queue.describe_unread(found.id, record).await?;
                Some(unread.map_or_else(|| found.message.clone(), |unread| unread.message))
            }
            _ => self.describe_ended(job),
        };
        if let (Some(message), Some(record)) = (&mut message, record) {
            message.show_record(record, &search.spec, search.selector);
        }
        Ok(message)
    }

    fn describe_ended(&self, job: Id) -> Option<InspectedMessage> {
        let cursor = &self.search.cursor;
        let engine = &self.search.queue.lock().engine;
        let has_had_dead_letter = matches!(
            engine.jobs().ending(job),
            Some(Ending::Dead | Ending::Discarded)
        );
        if has_had_dead_letter && !cursor.remembers_all() {
            return None;
        }
        let dead_letters_end = sum_of_ends(&engine.sources().dead_letter_ranges());
        let state = match engine.jobs().final_state(job) {
            // Otherwise its dead letter may be newer than the search.
            MessageState::Ended
                if !cursor.is_partial && cursor.dead_letters_end == Some(dead_letters_end) =>
            {
                engine.jobs().final_state_without_dead_letter(job)
            }
            state => state,
        };
        Some(InspectedMessage::new(engine.jobs().position(job)?, state))
    }
}

fn sum_of_ends(ranges: &[SourceRange]) -> i64 {
    ranges.iter().map(|range| range.offsets.end).sum()
}

/// Puts the partitions first in which most producers put a key, as it is or as a JSON string.
fn sort_by_likelihood(ranges: &mut [SourceRange], key: &SelectedKey) {
    let plain = key.as_bytes().to_vec();
    let quoted = [b"\"".as_slice(), &plain, b"\""].concat();
    let mut counts = BTreeMap::new();
    for range in ranges.iter() {
        *counts.entry(range.at.topic.clone()).or_insert(0) += 1;
    }
    ranges.sort_by_cached_key(|range| {
        let likely = [&plain, &quoted].map(|key| default_partition(key, counts[&range.at.topic]));
        !likely.contains(&(range.at.partition.get() as usize))
    });
}
