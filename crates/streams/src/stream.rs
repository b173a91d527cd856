//! Gives one client the records that follow its cursor.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sluice_formats::{KnownSchemas, PayloadWriter, SchemaId};
use sluice_kafka::{Error as KafkaError, REFUSED_DELAY};
use sluice_runtime::work::{self, Allowance, Stop};
use sluice_runtime::{Deadline, HeldBytes, ResponseBudget, WaitingShare};
use sluice_types::TopicName;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, Sleep, sleep};

use crate::buffer::{Batch, PullSize, Subscriber};
use crate::convert::{MIN_STEP_BYTES, STEP_BYTES, Step, StepSize};
use crate::cursor::Cursor;
use crate::feed::{Description, Feed};
use crate::start::topic_id;
use crate::{Error, StreamSpec};

/// How long a cursor that has moved without a record for the client stays unsent, at most.
const POSITION_INTERVAL: Duration = Duration::from_secs(5);
/// A stream may keep so many bytes of records from the buffer without counting them.
const MAX_UNCOUNTED_BYTES: u64 = 2 * STEP_BYTES;
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(10);
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// After so many reads in a row without progress, about a minute, a stream ends. One is not enough:
/// librdkafka drops aborted records without an event.
const MAX_EMPTY_READS: u8 = 6;

/// A notice to a client that is not a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Only the cursor is new. A stream begins with this.
    Position,
    /// Kafka no longer has the offsets from `from` to before `to`. If `to` is less than `from`, the
    /// log has lost its end. The partition goes on at `to`.
    Gap {
        topic: TopicName,
        partition: usize,
        from: i64,
        to: i64,
    },
    /// The topic was deleted and created again. It is read from its beginning.
    Recreated(TopicName),
    /// The stream has reached the end at which it stops.
    End,
}

/// A writer of the events of a stream in the shape of an API. Each comes with the cursor behind it.
pub trait EventWriter {
    /// `json` is an object without line breaks.
    fn record(&mut self, cursor: &[u8], json: &Bytes);

    fn notice(&mut self, cursor: &[u8], notice: Notice);
}

/// A stream that reads topics for one client.
pub struct TopicStream {
    spec: Arc<StreamSpec>,
    cursor: Cursor,
    /// In the order of the cursor.
    topics: Vec<Follower>,
    /// The topic that is served now.
    current: usize,
    /// What the client gets next, from the current topic.
    batch: Batch,
    /// The partition with which the next pull begins, so that none has to wait for the others.
    first_partition: usize,
    /// The notices that are not sent yet, with the cursor behind each.
    notices: VecDeque<(Vec<u8>, Notice)>,
    has_ended: bool,
    /// Its own, so that the unknown ids of one client do not limit the lookups of another.
    schemas: KnownSchemas,
    /// Renewed only when the stream has waited for records. So a backlog is converted on the pool.
    inline: Allowance,
    /// The size of the next record's JSON, if there was no capacity for it.
    awaited_bytes: Option<u64>,
    /// The principal's share of the memory for clients that are behind.
    budget: ResponseBudget,
    /// The guard that counts the last step until the connection has taken its events.
    unsent: Option<HeldBytes>,
    wake: Arc<Notify>,
    /// Whether the cursor has moved since the last event, and when that was.
    has_moved: bool,
    sent_at: Instant,
    position_timer: Pin<Box<Sleep>>,
}

/// The reader of one topic of a stream.
struct Follower {
    feed: Arc<Feed>,
    subscriber: Subscriber,
    /// Against which the position was checked. `None` if it must be checked again.
    checked: Option<Description>,
    /// Where each partition stops; `None` if the stream goes on. Empty until the position is checked.
    stops: Option<Vec<i64>>,
    empty_reads: u8,
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.feed.state.lock().buffer.unsubscribe(&self.subscriber);
    }
}

/// What a topic has for the client now.
enum Available {
    Batch(Batch),
    Nothing,
    /// The partitions must be read from Kafka, up to these offsets.
    InKafka(Description, Vec<i64>),
    /// The topic has changed.
    Unchecked,
}

impl TopicStream {
    pub(crate) fn new(
        spec: StreamSpec,
        cursor: Cursor,
        feeds: Vec<(Arc<Feed>, Description)>,
    ) -> Self {
        let budget = feeds[0]
            .0
            .shared
            .catch_up
            .budget
            .of(spec.principal.as_ref());
        let has_registry = feeds[0].0.shared.kafka.has_schema_registry();
        let mut stream = Self {
            spec: Arc::new(spec),
            cursor,
            topics: Vec::with_capacity(feeds.len()),
            current: 0,
            batch: Batch::default(),
            first_partition: 0,
            notices: VecDeque::new(),
            has_ended: false,
            schemas: KnownSchemas::new(has_registry),
            inline: Allowance::INLINE,
            awaited_bytes: None,
            budget,
            unsent: None,
            wake: Arc::default(),
            has_moved: false,
            sent_at: Instant::now(),
            position_timer: Box::pin(sleep(POSITION_INTERVAL)),
        };
        stream.notify(Notice::Position);
        for (index, (feed, description)) in feeds.into_iter().enumerate() {
            let spec = &stream.spec;
            let mut state = feed.state.lock();
            let subscriber = Subscriber {
                id: feed.shared.new_id(),
                terms: state.buffer.terms_for(&spec.filter, feed.topic.as_str()),
                wake: Arc::clone(&stream.wake),
            };
            if !spec.stops_at_end {
                feed.follow(&mut state);
                state.buffer.subscribe(&subscriber);
            }
            drop(state);
            stream.topics.push(Follower {
                feed,
                subscriber,
                checked: None,
                stops: spec.stops_at_end.then(Vec::new),
                empty_reads: 0,
            });
            if stream.beyond_end(index, &description).is_empty() {
                stream.check_position(index, description);
            }
        }
        stream
    }

    /// Waits for events, and writes some. Returns `false` and writes none if the stream has ended.
    /// If the future is dropped, the stream must be dropped too.
    ///
    /// # Errors
    /// Kafka or the schema registry has failed. No record was skipped.
    pub async fn next(&mut self, writer: &mut impl EventWriter) -> Result<bool, Error> {
        self.unsent = None;
        let mut idle_topics = 0;
        loop {
            if !self.notices.is_empty() {
                for (cursor, notice) in std::mem::take(&mut self.notices) {
                    writer.notice(&cursor, notice);
                }
                break;
            }
            if self.has_ended {
                return Ok(false);
            }
            if !self.batch.ends.is_empty() {
                idle_topics = 0;
                let Some(step) = self.convert().await? else {
                    continue;
                };
                match self.write_step(step, writer) {
                    (true, _) => break,
                    (false, Some(missing)) => Box::pin(self.fetch_schema(missing)).await?,
                    // Lets other clients run while this one skips many records.
                    (false, None) => consume_budget().await,
                }
            } else if self.has_moved && self.sent_at.elapsed() >= POSITION_INTERVAL {
                self.notify(Notice::Position);
            } else if idle_topics < self.topics.len() {
                self.current = (self.current + 1) % self.topics.len();
                match self.available()? {
                    Available::Batch(batch) => self.batch = batch,
                    Available::Nothing => idle_topics += 1,
                    // Boxed, so that a client that waits for records needs little memory.
                    Available::InKafka(..) => {
                        idle_topics = 0;
                        Box::pin(self.catch_up()).await?;
                    }
                    Available::Unchecked => {
                        if Box::pin(self.describe()).await {
                            idle_topics = 0;
                        } else {
                            idle_topics += 1;
                        }
                    }
                }
            } else if self.spec.stops_at_end && self.topics.iter().all(|t| t.checked.is_some()) {
                self.has_ended = true;
                self.notify(Notice::End);
            } else {
                idle_topics = 0;
                self.wait().await;
                self.inline = Allowance::INLINE;
            }
        }
        self.sent_at = Instant::now();
        Ok(true)
    }

    /// Steps get smaller as slow clients use up the memory, so that no stream has to wait for it.
    fn step_size(&self) -> StepSize {
        let part = self.budget.max_response_bytes().get() / 8;
        StepSize {
            max_bytes: part.clamp(MIN_STEP_BYTES, STEP_BYTES),
            cursor_bytes: self.cursor.text_len() as u64,
        }
    }

    fn notify(&mut self, notice: Notice) {
        self.has_moved = false;
        self.notices
            .push_back((self.cursor.text().to_vec(), notice));
    }

    async fn wait(&mut self) {
        tokio::select! {
            biased;
            () = self.wake.notified() => {}
            () = &mut self.position_timer => {
                let due = self.sent_at + POSITION_INTERVAL;
                let next = Some(due).filter(|due| *due > Instant::now());
                let next = next.unwrap_or_else(|| Instant::now() + POSITION_INTERVAL);
                self.position_timer.as_mut().reset(next);
            }
        }
    }

    /// Returns the selected partitions of the current topic with their offsets, from `first` on
    /// and then those before it.
    fn positions(&self, first: usize) -> impl Iterator<Item = (usize, i64)> {
        let offsets = &self.cursor.position(self.current).offsets;
        let first = first % offsets.len().max(1);
        let numbers = (first..offsets.len()).chain(0..first);
        // The cursor may have more partitions than the topic. They are read when it has them too.
        let checked = self.topics[self.current].checked.as_ref();
        let count = checked.map_or(0, |checked| checked.log.offsets.len());
        let selected = numbers.filter(move |number| *number < count);
        let selected = selected.filter(|number| self.spec.selection.has(*number));
        selected.map(|number| (number, offsets[number]))
    }

    fn available(&mut self) -> Result<Available, KafkaError> {
        let topic = &self.topics[self.current];
        let mut state = topic.feed.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        let Some(checked) = topic.checked.as_ref().filter(|c| c.epoch == state.epoch) else {
            return Ok(Available::Unchecked);
        };
        if let Some(stops) = &topic.stops {
            return Ok(if self.positions(0).all(|at| at.1 >= stops[at.0]) {
                Available::Nothing
            } else {
                Available::InKafka(checked.clone(), stops.clone())
            });
        }
        let positions = self.positions(self.first_partition);
        let size = PullSize {
            total: self.step_size().max_bytes,
            each: u64::MAX,
        };
        Ok(
            match state.buffer.pull(&topic.subscriber, positions, size) {
                None => Available::InKafka(checked.clone(), state.buffer.ends().collect()),
                Some(batch) if batch.ends.is_empty() => Available::Nothing,
                Some(batch) => {
                    self.first_partition =
                        batch.records.back().map_or(0, |last| last.partition + 1);
                    Available::Batch(batch)
                }
            },
        )
    }

    /// Reads the next batch of the current topic from Kafka.
    async fn catch_up(&mut self) -> Result<(), KafkaError> {
        let feed = Arc::clone(&self.topics[self.current].feed);
        let shared = &feed.shared;
        let principal = self.spec.principal.as_ref();
        let _counted = shared.catching_up.clone().force_reserve(1);
        let permit = shared.catch_up.acquire(principal).await;
        // Another client may have put the records into the buffer meanwhile.
        let (description, until) = match self.available()? {
            Available::InKafka(description, until) => (description, until),
            Available::Batch(batch) => {
                self.batch = batch;
                return Ok(());
            }
            Available::Nothing | Available::Unchecked => return Ok(()),
        };
        let epoch = description.epoch;
        let stops = self.spec.stops_at_end;
        let from = self.positions(0);
        let from: Vec<_> = from.filter(|at| !stops || at.1 < until[at.0]).collect();
        let reading = permit.read(&feed, description, from.clone(), until.clone());
        let Some(mut batch) = reading.await? else {
            self.topics[self.current].checked = None;
            sleep(REFUSED_DELAY).await;
            return Ok(());
        };
        let empty_reads = &mut self.topics[self.current].empty_reads;
        *empty_reads = if batch.ends == from {
            *empty_reads + 1
        } else {
            0
        };
        if *empty_reads >= MAX_EMPTY_READS {
            return Err(KafkaError::KafkaTimeout);
        }
        let mut state = feed.state.lock();
        if state.epoch != epoch {
            return Ok(());
        }
        if stops {
            batch.truncate(&until);
        } else {
            (state.buffer).prepend(&from, &batch, shared.max_buffer_bytes());
        }
        self.batch = batch;
        Ok(())
    }

    /// Checks the position in the current topic. Returns `false` if Kafka cannot describe it now.
    /// If that lasts, the feed ends its streams.
    async fn describe(&mut self) -> bool {
        self.topics[self.current].checked = None;
        let feed = Arc::clone(&self.topics[self.current].feed);
        let mut confirmed = Vec::new();
        while let Ok(description) = feed.describe().await {
            let beyond = self.beyond_end(self.current, &description);
            if beyond.iter().all(|partition| confirmed.contains(partition)) {
                self.check_position(self.current, description);
                break;
            }
            let deadline = Deadline::after(CONFIRM_TIMEOUT);
            if !description.log.confirm_leaders(&beyond, deadline).await {
                break;
            }
            confirmed.extend(beyond);
        }
        self.topics[self.current].checked.is_some()
    }

    /// Returns the partitions whose position is after the end of the log. Either the log has lost its
    /// end, or the description is from a broker that is no longer the leader.
    fn beyond_end(&self, index: usize, description: &Description) -> Vec<usize> {
        let offsets = self.cursor.position(index).offsets.iter();
        let logs = offsets.zip(&description.log.offsets).enumerate();
        let beyond = logs.filter(|(_, (offset, log))| **offset > log.end);
        beyond.map(|(partition, _)| partition).collect()
    }

    /// Moves the position in a topic into its log, and tells the client what it has missed.
    fn check_position(&mut self, index: usize, description: Description) {
        let log = &description.log;
        let position = self.cursor.position(index);
        let id = topic_id(log);
        let count = log.offsets.len();
        let is_recreated = match (position.topic_id, id) {
            (0, _) | (_, 0) => {
                let mut offsets = position.offsets.iter().zip(&log.offsets);
                position.offsets.len() > count || offsets.any(|(offset, log)| *offset > log.end)
            }
            (before, now) => before != now,
        };
        self.cursor.change(index, |position| {
            if is_recreated {
                position.offsets.clear();
            }
            if id != 0 || is_recreated {
                position.topic_id = id;
            }
            // More partitions are kept: the broker that was asked may not know the newest ones yet.
            let count = count.max(position.offsets.len());
            position.offsets.resize(count, 0);
        });
        if let Some(stops) = &mut self.topics[index].stops {
            if is_recreated || stops.is_empty() {
                *stops = ends(&description);
            }
            stops.resize(count.max(stops.len()), 0);
        }
        if is_recreated {
            self.notify(Notice::Recreated(log.topic.clone()));
        }
        for (partition, offsets) in log.offsets.iter().enumerate() {
            let from = self.cursor.position(index).offsets[partition];
            let to = from.min(offsets.end).max(offsets.start);
            if to != from && self.spec.selection.has(partition) {
                (self.cursor).change(index, |position| position.offsets[partition] = to);
                self.topics[index].feed.shared.metrics.gaps.inc();
                let topic = log.topic.clone();
                self.notify(Notice::Gap {
                    topic,
                    partition,
                    from,
                    to,
                });
            }
        }
        let topic = &mut self.topics[index];
        // It must not skip records of a partition that it has not read so far.
        topic.feed.state.lock().buffer.rewind(&topic.subscriber);
        topic.checked = Some(description);
    }

    /// Filters and encodes the first records of the batch. Returns `None` if it has dropped the batch.
    async fn convert(&mut self) -> Result<Option<Step>, KafkaError> {
        let feed = &self.topics[self.current].feed;
        let spent = self.inline.spent();
        let size = self.step_size();
        let records = self.batch.records.iter();
        let inline = &mut self.inline;
        let converted = match self.awaited_bytes.take() {
            Some(bytes) => Err(Stop::Bytes(bytes)),
            None => Step::convert(records, feed, &self.spec, &self.schemas, size, inline),
        };
        self.schemas.release();
        match converted {
            Ok(step) => {
                work::pause(self.inline.spent() - spent + step.bytes).await;
                Ok(Some(step))
            }
            Err(stop) => Box::pin(self.convert_on_pool(stop)).await,
        }
    }

    async fn convert_on_pool(&mut self, stop: Stop) -> Result<Option<Step>, KafkaError> {
        if let Err((share, bytes)) = self.count_batch() {
            drop(share.hold(bytes).await);
            return Ok(None);
        }
        let feed = &self.topics[self.current].feed;
        let spec = Arc::clone(&self.spec);
        let feed = Arc::clone(feed);
        let size = self.step_size();
        let mut bytes = 0;
        let records = self.batch.records.iter().take_while(|record| {
            bytes += record.size;
            bytes - record.size < size.max_bytes
        });
        let records: Vec<_> = records.cloned().collect();
        let format = spec.format;
        let schemas = &self.schemas;
        let borrowed = records.iter().map(|it| it.borrow(feed.topic.as_str()));
        let schemas = PayloadWriter { format, schemas }.schemas_of(borrowed);
        let convert = move |it: &mut Allowance| {
            Step::convert(records.iter(), &feed, &spec, &schemas, size, it)
        };
        let (mut step, held) = self.response_share().convert(stop, convert).await?;
        step.reserved = Some(held).filter(|held| held.bytes() > 0);
        Ok(Some(step))
    }

    fn response_share(&self) -> WaitingShare {
        let budget = self.topics[self.current]
            .feed
            .shared
            .reader
            .response_budget();
        budget.waiting_share(self.spec.principal.as_ref())
    }

    /// Counts large records from the buffer before the stream waits, because the buffer may drop them
    /// meanwhile. If there is no capacity, this drops the batch, and returns where it lacks how much.
    fn count_batch(&mut self) -> Result<(), (WaitingShare, u64)> {
        if self.batch.held.is_some() {
            return Ok(());
        }
        let bytes = self.batch.bytes();
        if bytes <= MAX_UNCOUNTED_BYTES {
            return Ok(());
        }
        let topic = &self.topics[self.current];
        let budget = &topic.feed.shared.catch_up.budget;
        let share = budget.waiting_share(self.spec.principal.as_ref());
        self.batch.held = share.try_hold(bytes);
        if self.batch.held.is_some() {
            return Ok(());
        }
        self.batch = Batch::default();
        self.awaited_bytes = None;
        topic.feed.state.lock().buffer.rewind(&topic.subscriber);
        Err((share, bytes))
    }

    /// Writes the converted records. Returns whether it has written an event, and the schema that it
    /// lacks to go on.
    fn write_step(
        &mut self,
        step: Step,
        writer: &mut impl EventWriter,
    ) -> (bool, Option<SchemaId>) {
        let mut has_written = false;
        let mut missing = step.missing;
        self.finish_batch();
        for mut json in step.json {
            if let Some(uncounted) = json {
                let length = uncounted.len() as u64;
                let hold = |bytes| match step.reserved {
                    Some(_) => Some(self.response_share().hold_now(bytes)),
                    None => self.response_share().try_hold(bytes),
                };
                let in_flight = &self.topics[self.current].feed.shared.in_flight;
                json = in_flight.count(uncounted, self.spec.principal.as_ref(), hold);
                if json.is_none() {
                    self.awaited_bytes = Some(length);
                    missing = None;
                    break;
                }
            }
            if let Some(record) = self.batch.records.pop_front() {
                let next = record.offset() + 1;
                self.has_moved |= self.cursor.advance(self.current, record.partition, next);
            }
            self.finish_batch();
            if let Some(json) = json {
                writer.record(self.cursor.text(), &json);
                has_written = true;
                self.has_moved = false;
            }
        }
        if has_written {
            // The client may take long to read the events.
            let _ = self.count_batch();
            let bytes = step.bytes.min(self.step_size().max_bytes);
            // As much again may remain of the batch.
            self.unsent = (bytes > MIN_STEP_BYTES).then(|| self.budget.hold(2 * bytes));
        }
        (has_written, missing)
    }

    /// Moves the cursor to the ends of the batch, if it has no more records.
    fn finish_batch(&mut self) {
        if self.batch.records.is_empty() {
            for (partition, end) in std::mem::take(&mut self.batch).ends {
                self.has_moved |= self.cursor.advance(self.current, partition, end);
            }
        }
    }

    async fn fetch_schema(&mut self, id: SchemaId) -> Result<(), KafkaError> {
        let feed = &self.topics[self.current].feed;
        let registry = feed.shared.kafka.schemas.as_ref();
        let registry = registry.ok_or(KafkaError::SchemaRegistryNotConfigured)?;
        let registry = registry.of(self.spec.principal.as_ref());
        let deadline = Deadline::after(SCHEMA_TIMEOUT);
        let found = registry
            .for_reader(id, &self.spec.schema_rights, deadline)
            .await;
        let stored = self.schemas.store(id, found);
        self.schemas.release();
        stored.map_err(KafkaError::SchemaRegistryUnavailable)
    }
}

fn ends(description: &Description) -> Vec<i64> {
    description.log.offsets.iter().map(|log| log.end).collect()
}
