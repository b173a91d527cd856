//! Reads a topic page by page. A page begins where a stream would, and ends with the same kind of cursor.
//!
//! A page that waits is a client of the topic's feed, like a stream. It searches in Kafka only if its
//! position is outside the feed's buffer, and the buffer cannot be refilled up to it.

use std::future::pending;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use sluice_formats::write_record;
use sluice_kafka::member::DeletedRecords;
use sluice_kafka::{
    Error as KafkaError, Found, OffsetRanges, REFUSED_DELAY, RecordSlice, Search, TailRecords,
    TimeRange, TopicLog,
};
use sluice_runtime::Deadline;
use sluice_types::{Offset, Partition, TopicName};
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, sleep_until, timeout};

use crate::buffer::{Buffer, PullSize, Subscriber};
use crate::convert::STEP_BYTES;
use crate::cursor::{Cursor, Position};
use crate::feed::Feed;
use crate::start::{check_offset, topic_id};
use crate::{Error, Start, StreamSpec, TopicStreams};

/// How long a page waits for a refill, at most. It also leaves half of its time to its own search.
const MAX_REFILL_TIME: Duration = Duration::from_secs(5);

/// What a client wants of a page.
pub struct PageSpec {
    /// The stream of one topic, whose first records the page has.
    pub stream: StreamSpec,
    pub times: TimeRange,
    pub max_records: NonZeroUsize,
    /// How long the page searches and waits for its first record. With zero, it searches once.
    pub wait: Duration,
}

pub struct Page {
    /// Its body is a JSON array.
    pub records: TailRecords,
    pub cursor: String,
    /// Whether offsets may remain before the end of the log.
    pub has_more: bool,
    /// Offsets at which the page would have begun.
    pub gaps: Vec<DeletedRecords>,
}

impl Page {
    pub fn is_empty(&self) -> bool {
        self.records.record_count == 0
    }
}

impl TopicStreams {
    /// Reads a page, in the order of [`sluice_kafka::TopicReader::find_earliest`]. The deadline must leave
    /// some time after the wait.
    ///
    /// # Errors
    /// [`Error::TopicRecreated`], and those of [`open`](Self::open).
    pub async fn read_page(&self, spec: &PageSpec, deadline: Deadline) -> Result<Page, Error> {
        self.read_page_until(spec, deadline, pending()).await
    }

    /// Like [`read_page`](Self::read_page), and the wait also ends with `stop`.
    ///
    /// # Errors
    /// Those of [`read_page`](Self::read_page).
    pub async fn read_page_until(
        &self,
        spec: &PageSpec,
        deadline: Deadline,
        stop: impl Future<Output = ()>,
    ) -> Result<Page, Error> {
        let Some(topic) = spec.stream.selection.topics.first() else {
            return Err(KafkaError::Internal("a page has no topic".to_owned()).into());
        };
        let mut search = spec.stream.search(topic, spec.max_records, deadline);
        search.times = spec.times;
        let position = match &spec.stream.start {
            Start::After(cursor) => Some(cursor.position(0).clone()),
            _ => None,
        };
        let mut reader = PageReader {
            streams: self,
            spec,
            search,
            position,
            gaps: Vec::new(),
            has_old_ends: false,
        };
        // Boxed, so that a page needs little memory while it waits.
        let found = if spec.wait.is_zero() {
            Box::pin(reader.find_now()).await?
        } else {
            reader.find_or_wait(stop).await?
        };
        Box::pin(reader.finish(found)).await
    }
}

struct PageReader<'a> {
    streams: &'a TopicStreams,
    spec: &'a PageSpec,
    search: Search,
    /// Where the next search begins. `None` until Kafka has said where the start is.
    position: Option<Position>,
    gaps: Vec<DeletedRecords>,
    /// Whether the logs may have grown since they were described.
    has_old_ends: bool,
}

/// The place of a waiting page among the clients of a feed.
struct Subscription {
    feed: Arc<Feed>,
    subscriber: Subscriber,
    /// The epoch of the feed in which the position was checked against the log.
    checked_epoch: u64,
}

impl Subscription {
    /// Returns the first buffered records within these offsets; `None` if the buffer begins later.
    /// A slice is small, because no budget counts it.
    fn pull(&self, buffer: &mut Buffer, offsets: &OffsetRanges) -> Option<RecordSlice> {
        let unread = offsets.values().filter(|range| !range.is_empty()).count();
        // Each partition contributes, because any of them can have the earliest record.
        let size = PullSize {
            total: u64::MAX,
            each: STEP_BYTES.div_ceil(unread.max(1) as u64),
        };
        let starts = offsets.iter();
        let starts = starts.map(|(partition, range)| (*partition as usize, range.start));
        let batch = buffer.pull(&self.subscriber, starts, size)?;
        let records = batch.records.iter();
        let records = records.map(|it| (it.partition as i32, Arc::clone(&it.content)));
        Some(RecordSlice {
            records: records.collect(),
            ends: batch.ends,
        })
    }

    /// Returns a further slice for a search, unless the buffer has lost these offsets meanwhile.
    fn pull_more(&self, offsets: &OffsetRanges) -> Option<RecordSlice> {
        let mut state = self.feed.state.lock();
        if state.epoch != self.checked_epoch {
            return None;
        }
        let slice = self.pull(&mut state.buffer, offsets);
        // The search ignores records that have arrived since it began, so the next one must pull them.
        state.buffer.rewind(&self.subscriber);
        self.subscriber.wake.notify_one();
        slice.filter(|slice| !slice.ends.is_empty())
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.feed.state.lock().buffer.unsubscribe(&self.subscriber);
    }
}

impl PageReader<'_> {
    async fn find_now(&mut self) -> Result<Found, Error> {
        let shared = &self.streams.0;
        let identity = &self.spec.stream.identity;
        let deadline = self.search.deadline;
        // To describe the topic takes longer than to read a page of a backlog.
        let recent = shared.reader.recent_log(&self.search.topic, identity);
        if let Some(log) = recent.filter(|log| self.has_backlog_in(log))
            && let Some(found) = self.find_in_kafka(&log).await?
        {
            self.has_old_ends = true;
            return Ok(found);
        }
        while !deadline.remaining().is_zero() {
            let log = TopicLog::describe(&shared.kafka, &self.search.topic, identity, deadline);
            let log = Arc::new(log.await?);
            if let Some(found) = self.find_in_kafka(&log).await? {
                return Ok(found);
            }
            sleep(REFUSED_DELAY).await;
        }
        Err(KafkaError::KafkaTimeout.into())
    }

    async fn find_or_wait(&mut self, stop: impl Future<Output = ()>) -> Result<Found, Error> {
        let deadline = self.search.deadline;
        let wait_end = Deadline::after(self.spec.wait).min(deadline);
        let mut subscription = Box::pin(self.subscribe()).await?;
        let mut stop = pin!(stop);
        let mut is_last = false;
        loop {
            let Some(found) = Box::pin(self.find_next(&mut subscription)).await? else {
                if deadline.remaining().is_zero() {
                    return Err(KafkaError::KafkaTimeout.into());
                }
                sleep(REFUSED_DELAY).await;
                continue;
            };
            if !found.is_empty() || is_last || wait_end.remaining().is_zero() {
                return Ok(found);
            }
            let has_more = self.advance(&found.rest_after(0));
            drop(found);
            let subscriber = &subscription.subscriber;
            if has_more {
                subscription.feed.state.lock().buffer.rewind(subscriber);
                subscriber.wake.notify_one();
                consume_budget().await;
            }
            // One more search follows the end of the wait, so that the cursor passes the records of others.
            is_last = tokio::select! {
                biased;
                () = &mut stop => true,
                () = sleep_until(wait_end.instant()) => true,
                () = subscriber.wake.notified() => false,
            };
        }
    }

    async fn subscribe(&self) -> Result<Subscription, Error> {
        let stream = &self.spec.stream;
        let topic = &self.search.topic;
        let principal = stream.principal.as_ref();
        let feed = self.streams.feed(topic, &stream.identity, principal)?;
        feed.start(self.search.deadline).await?;
        let mut state = feed.state.lock();
        let subscriber = Subscriber {
            id: feed.shared.new_id(),
            terms: state.buffer.terms_for(&stream.filter, topic.as_str()),
            wake: Arc::default(),
        };
        state.buffer.subscribe(&subscriber);
        drop(state);
        Ok(Subscription {
            feed,
            subscriber,
            checked_epoch: 0,
        })
    }

    /// Searches the buffer, or else Kafka. Returns `None` if that must be repeated after a pause.
    async fn find_next(&mut self, subscription: &mut Subscription) -> Result<Option<Found>, Error> {
        let mut pulled = self.pull(subscription)?;
        if pulled.is_none()
            && let Some(position) = &self.position
        {
            let patience = MAX_REFILL_TIME.min(self.search.deadline.remaining() / 2);
            let refilling = subscription.feed.refill(position, &self.spec.stream);
            let _ = timeout(patience, refilling).await;
            pulled = self.pull(subscription)?;
        }
        if let Some((offsets, first)) = pulled {
            let reader = &self.streams.0.reader;
            let next = |rest: &OffsetRanges| subscription.pull_more(rest);
            let finding = reader.find_among(&self.search, &offsets, first, next);
            return Ok(Some(finding.await?));
        }
        let description = subscription.feed.describe_until(self.search.deadline);
        let description = description.await?;
        let found = self.find_in_kafka(&description.log).await?;
        if found.is_some() {
            subscription.checked_epoch = description.epoch;
        }
        // The buffer may have got records meanwhile, and only a pull asks to be woken for the next ones.
        subscription.subscriber.wake.notify_one();
        Ok(found)
    }

    /// Returns the offsets from the position to the end of the buffer, and their first records. Returns
    /// `None` if Kafka must be asked.
    fn pull(
        &mut self,
        subscription: &mut Subscription,
    ) -> Result<Option<(OffsetRanges, RecordSlice)>, KafkaError> {
        let mut state = subscription.feed.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        let (Some(position), Some(log)) = (&mut self.position, &state.log) else {
            return Ok(None);
        };
        let mut offsets = OffsetRanges::new();
        let mut is_within_log = true;
        for (number, (end, range)) in state.buffer.ends().zip(&log.offsets).enumerate() {
            if self.spec.stream.selection.has(number) {
                // New partitions are read from their beginning.
                let from = position.offsets.get(number).copied().unwrap_or(0);
                is_within_log &= (range.start..=end).contains(&from);
                offsets.insert(number as i32, from..end.max(from));
            }
        }
        let is_checked = subscription.checked_epoch == state.epoch;
        let is_plausible = is_within_log && !offsets.is_empty();
        if is_of_other_topic(position, log) || !(is_checked || is_plausible) {
            state.buffer.rewind(&subscription.subscriber);
            return Ok(None);
        }
        subscription.checked_epoch = state.epoch;
        let count = log.offsets.len().max(position.offsets.len());
        position.offsets.resize(count, 0);
        let slice = subscription.pull(&mut state.buffer, &offsets);
        Ok(slice.map(|slice| (offsets, slice)))
    }

    /// Returns whether the position is within this log, and more than a page before its end.
    fn has_backlog_in(&self, log: &TopicLog) -> bool {
        let Some(position) = &self.position else {
            return false;
        };
        let mut backlog = 0;
        for (number, (from, range)) in position.offsets.iter().zip(&log.offsets).enumerate() {
            if self.spec.stream.selection.has(number) {
                if !(range.start..=range.end).contains(from) {
                    return false;
                }
                backlog += range.end - from;
            }
        }
        !is_of_other_topic(position, log) && backlog > self.spec.max_records.get() as i64
    }

    /// Returns `None` if the log has changed since it was described.
    async fn find_in_kafka(&mut self, log: &Arc<TopicLog>) -> Result<Option<Found>, Error> {
        let stream = &self.spec.stream;
        let deadline = self.search.deadline;
        let mut position = match &self.position {
            Some(position) => position.clone(),
            None => self.streams.position(stream, 0, log, deadline).await?,
        };
        if is_of_other_topic(&position, log) {
            return Err(Error::TopicRecreated);
        }
        // New partitions are read from their beginning.
        let count = log.offsets.len().max(position.offsets.len());
        position.offsets.resize(count, 0);
        let mut offsets = OffsetRanges::new();
        let mut gaps = Vec::new();
        for (number, range) in log.offsets.iter().enumerate() {
            if !stream.selection.has(number) {
                continue;
            }
            let partition = number as i32;
            let from = position.offsets[number];
            check_offset(log, number, from)?;
            let to = from.max(range.start);
            if to > from {
                gaps.extend(gap(&log.topic, partition, from, to));
            }
            offsets.insert(partition, to..range.end);
        }
        let reader = &self.streams.0.reader;
        let found = reader.find_earliest(&self.search, log, offsets).await?;
        if found.is_some() {
            self.position = Some(position);
            self.gaps.extend(gaps);
        }
        Ok(found)
    }

    /// Moves the position to these offsets. Returns whether there are any.
    fn advance(&mut self, rest: &OffsetRanges) -> bool {
        if let Some(position) = &mut self.position {
            for (partition, range) in rest {
                position.offsets[*partition as usize] = range.start;
            }
        }
        rest.values().any(|range| !range.is_empty())
    }

    async fn finish(mut self, mut found: Found) -> Result<Page, Error> {
        let headers = self.spec.stream.headers;
        let writing = found.write(move |out, record, payloads| {
            write_record(out, record, payloads, headers);
        });
        let records = writing.await?;
        let has_more = self.advance(&found.rest_after(records.record_count));
        let position = self.position.unwrap_or_default();
        let mut cursor = Cursor::new(&self.spec.stream.selection, vec![position]);
        if cursor.text_len() > Cursor::MAX_BYTES {
            return Err(Error::TooManyPartitions);
        }
        Ok(Page {
            records,
            cursor: String::from_utf8_lossy(cursor.text()).into_owned(),
            has_more: has_more || self.has_old_ends,
            gaps: self.gaps,
        })
    }
}

/// Returns whether the position is from an earlier topic with the same name.
fn is_of_other_topic(position: &Position, log: &TopicLog) -> bool {
    let ids = [position.topic_id, topic_id(log)];
    !ids.contains(&0) && ids[0] != ids[1]
}

fn gap(topic: &TopicName, partition: i32, from: i64, to: i64) -> Option<DeletedRecords> {
    Some(DeletedRecords {
        topic: topic.clone(),
        partition: Partition::new(partition).ok()?,
        from: Offset::new(from).ok()?,
        to: Offset::new(to).ok()?,
    })
}
