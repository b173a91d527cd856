//! Gives one client the records that follow its cursor.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus::IntGauge;
use sluice_formats::{KnownSchemas, PayloadWriter, SchemaId, needs_schema, write_record};
use sluice_kafka::Error as KafkaError;
use sluice_runtime::Deadline;
use sluice_types::TopicName;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, Sleep, sleep};

use crate::buffer::{Batch, Subscriber};
use crate::cursor::Cursor;
use crate::feed::{Description, Feed};
use crate::record::{Record, hash_text};
use crate::start::topic_id;
use crate::{Error, StreamSpec};

/// How long a cursor that has moved without a record for the client stays unsent, at most.
const POSITION_INTERVAL: Duration = Duration::from_secs(5);
/// How many bytes of records are looked at before the events are sent.
const STEP_BYTES: u64 = 128 * 1024;
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a position that Kafka has refused is checked.
const REFUSED_DELAY: Duration = Duration::from_millis(200);

/// After so many turns in a row without progress, about a minute, a stream ends. One is not enough:
/// librdkafka drops aborted records without an event.
const MAX_EMPTY_TURNS: u8 = 6;

/// Tells a client something that is not a record.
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

/// Writes the events of a stream in the shape of an API. Each comes with the cursor behind it.
pub trait EventWriter {
    /// `json` is an object without line breaks.
    fn record(&mut self, cursor: &[u8], json: &Bytes);

    fn notice(&mut self, cursor: &[u8], notice: Notice);
}

/// Reads topics for one client.
pub struct TopicStream {
    spec: StreamSpec,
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
    wake: Arc<Notify>,
    /// Whether the cursor has moved since the last event, and when that was.
    has_moved: bool,
    sent_at: Instant,
    position_timer: Pin<Box<Sleep>>,
}

/// Follows one topic of a stream.
struct Follower {
    feed: Arc<Feed>,
    subscriber: Subscriber,
    /// Against which the position was checked. `None` if it must be checked again.
    checked: Option<Description>,
    /// Where each partition stops; `None` if the stream goes on.
    stops: Option<Vec<i64>>,
    empty_turns: u8,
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
        let mut stream = Self {
            spec,
            cursor,
            topics: Vec::with_capacity(feeds.len()),
            current: 0,
            batch: Batch::default(),
            first_partition: 0,
            notices: VecDeque::new(),
            has_ended: false,
            schemas: KnownSchemas::default(),
            wake: Arc::default(),
            has_moved: false,
            sent_at: Instant::now(),
            position_timer: Box::pin(sleep(POSITION_INTERVAL)),
        };
        stream.notify(Notice::Position);
        for (index, (feed, description)) in feeds.into_iter().enumerate() {
            let spec = &stream.spec;
            // The index has the bytes of keys, and the filter compares what a schema makes of them.
            let keys = spec.filter.exact_keys(feed.topic.as_str());
            let keys = keys.filter(|_| !needs_schema(spec.format.key));
            let subscriber = Subscriber {
                id: feed.shared.new_id(),
                keys: keys.map(|keys| keys.iter().map(|key| hash_text(key.as_bytes())).collect()),
                wake: Arc::clone(&stream.wake),
            };
            if !spec.stops_at_end {
                let mut state = feed.state.lock();
                feed.follow(&mut state);
                state.buffer.subscribe(&subscriber);
            }
            stream.topics.push(Follower {
                feed,
                subscriber,
                checked: None,
                stops: spec.stops_at_end.then(|| ends(&description)),
                empty_turns: 0,
            });
            stream.check_position(index, description);
        }
        stream
    }

    /// Waits for events, and writes some. Returns `false` and writes none if the stream has ended.
    /// If the future is dropped, the stream must be dropped too.
    ///
    /// # Errors
    /// Kafka or the schema registry has failed. No record was skipped.
    pub async fn next(&mut self, writer: &mut impl EventWriter) -> Result<bool, Error> {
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
                let written = self.write_batch(writer);
                self.schemas.release();
                match written {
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
                    Available::Unchecked => match Box::pin(self.describe()).await {
                        true => idle_topics = 0,
                        false => idle_topics += 1,
                    },
                }
            } else if self.spec.stops_at_end && self.topics.iter().all(|t| t.checked.is_some()) {
                self.has_ended = true;
                self.notify(Notice::End);
            } else {
                idle_topics = 0;
                self.wait().await;
            }
        }
        self.sent_at = Instant::now();
        Ok(true)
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
        let selected = numbers.filter(|number| self.spec.selection.has(*number));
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
            return Ok(match self.positions(0).all(|at| at.1 >= stops[at.0]) {
                true => Available::Nothing,
                false => Available::InKafka(checked.clone(), stops.clone()),
            });
        }
        let positions = self.positions(self.first_partition);
        Ok(match state.buffer.pull(&topic.subscriber, positions) {
            None => Available::InKafka(checked.clone(), state.buffer.ends().collect()),
            Some(batch) if batch.ends.is_empty() => Available::Nothing,
            Some(batch) => {
                self.first_partition = batch.records.back().map_or(0, |last| last.partition + 1);
                Available::Batch(batch)
            }
        })
    }

    /// Reads the next batch of the current topic from Kafka.
    async fn catch_up(&mut self) -> Result<(), KafkaError> {
        let feed = Arc::clone(&self.topics[self.current].feed);
        let (shared, principal) = (&feed.shared, self.spec.principal.as_ref());
        let _counted = Counted::new(&shared.metrics.catching_up);
        let turn = shared.catch_up.wait_for_turn(principal).await;
        // Another client may have put the records into the buffer meanwhile.
        let (description, until) = match self.available()? {
            Available::InKafka(description, until) => (description, until),
            Available::Batch(batch) => {
                self.batch = batch;
                return Ok(());
            }
            Available::Nothing | Available::Unchecked => return Ok(()),
        };
        let (epoch, stops) = (description.epoch, self.spec.stops_at_end);
        let from = self.positions(0);
        let from: Vec<_> = from.filter(|at| !stops || at.1 < until[at.0]).collect();
        let reading = turn.read(shared, description, from.clone(), until.clone());
        let Some(mut batch) = reading.await? else {
            self.topics[self.current].checked = None;
            sleep(REFUSED_DELAY).await;
            return Ok(());
        };
        let empty_turns = &mut self.topics[self.current].empty_turns;
        *empty_turns = match batch.ends == from {
            true => *empty_turns + 1,
            false => 0,
        };
        if *empty_turns >= MAX_EMPTY_TURNS {
            return Err(KafkaError::KafkaTimeout);
        }
        let mut state = feed.state.lock();
        if state.epoch != epoch {
            return Ok(());
        }
        if stops {
            (batch.records).retain(|record| record.offset() < until[record.partition]);
            for (partition, end) in &mut batch.ends {
                *end = until[*partition].min(*end);
            }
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
        let Ok(description) = self.topics[self.current].feed.describe().await else {
            return false;
        };
        self.check_position(self.current, description);
        self.topics[self.current].checked.is_some()
    }

    /// Moves the position in a topic into its log, and tells the client what it has missed.
    fn check_position(&mut self, index: usize, description: Description) {
        let (log, position) = (&description.log, self.cursor.position(index));
        let (id, count) = (topic_id(log), log.offsets.len());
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
        let known = self.cursor.position(index).offsets.len();
        if let Some(stops) = &mut self.topics[index].stops {
            if is_recreated {
                *stops = ends(&description);
            }
            stops.resize(known, 0);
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
        self.topics[index].checked = (known == count).then_some(description);
    }

    /// Writes a part of the batch. Returns whether it has written an event, and the schema that it
    /// lacks to go on.
    fn write_batch(&mut self, writer: &mut impl EventWriter) -> (bool, Option<SchemaId>) {
        let (spec, feed) = (&self.spec, &self.topics[self.current].feed);
        let payloads = PayloadWriter {
            format: spec.format,
            schemas: &self.schemas,
        };
        let (mut has_written, mut bytes) = (false, 0);
        while bytes < STEP_BYTES && !self.batch.ends.is_empty() {
            let mut json = None;
            if let Some(record) = self.batch.records.front() {
                let borrowed = record.borrow(feed.topic.as_str());
                let encode = || encode(feed, record, payloads, spec);
                json = match payloads.select(&borrowed, &spec.filter) {
                    Err(missing) => return (has_written, Some(missing)),
                    Ok(false) => None,
                    Ok(true) if !payloads.has_schemas(&borrowed) => Some(encode()),
                    Ok(true) => Some(record.json((spec.format, spec.headers), encode)),
                };
                bytes += record.size;
                let next = record.offset() + 1;
                self.has_moved |= self.cursor.advance(self.current, record.partition, next);
                self.batch.records.pop_front();
            }
            if self.batch.records.is_empty() {
                for (partition, end) in std::mem::take(&mut self.batch).ends {
                    self.has_moved |= self.cursor.advance(self.current, partition, end);
                }
            }
            if let Some(json) = json {
                writer.record(self.cursor.text(), &json);
                (has_written, self.has_moved) = (true, false);
            }
        }
        (has_written, None)
    }

    async fn fetch_schema(&mut self, id: SchemaId) -> Result<(), KafkaError> {
        let feed = &self.topics[self.current].feed;
        let registry = feed.shared.kafka.schemas.as_ref();
        let registry = registry.ok_or(KafkaError::SchemaRegistryNotConfigured)?;
        let registry = registry.of(self.spec.principal.as_ref());
        let found = registry.by_id(id, Deadline::after(SCHEMA_TIMEOUT)).await;
        let stored = self.schemas.store(id, found);
        self.schemas.release();
        stored.map_err(KafkaError::SchemaRegistryUnavailable)
    }
}

fn ends(description: &Description) -> Vec<i64> {
    description.log.offsets.iter().map(|log| log.end).collect()
}

fn encode(feed: &Feed, record: &Record, payloads: PayloadWriter<'_>, spec: &StreamSpec) -> Bytes {
    thread_local!(static SCRATCH: RefCell<Vec<u8>> = RefCell::default());
    feed.shared.metrics.encoded.inc();
    SCRATCH.with_borrow_mut(|json| {
        json.clear();
        json.shrink_to(STEP_BYTES as usize);
        let record = record.borrow(feed.topic.as_str());
        write_record(json, &record, payloads, spec.headers);
        // A value that is JSON is copied as it is. Its line breaks are only white space.
        let one_line = |byte: &u8| {
            if matches!(byte, b'\n' | b'\r') {
                b' '
            } else {
                *byte
            }
        };
        json.iter().map(one_line).collect::<Vec<_>>().into()
    })
}

/// Counts itself in a gauge while it exists.
struct Counted<'a>(&'a IntGauge);

impl<'a> Counted<'a> {
    fn new(gauge: &'a IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}
