//! Reads a topic once for all clients that have the same Kafka user.
//!
//! A feed asks Kafka regularly what the topic looks like. If that has changed, or its reader has
//! stopped, it begins a new *epoch*: with a new reader, and each client checks its position.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use sluice_kafka::admin::Admin;
use sluice_kafka::{AclOperation, Error as KafkaError, Kafka, LogEvent, TopicLog, TopicReader};
use sluice_runtime::{Budget, Count, Deadline, Headroom, Reservation, ResponseBudget};
use sluice_types::{KafkaIdentity, PrincipalName, TopicName};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::Error;
use crate::buffer::{Batch, Buffer};
use crate::catch_up::CatchUp;
use crate::compaction::Compaction;
use crate::convert::JsonInFlight;
use crate::metrics::Metrics;
use crate::record::Record;

/// How often a feed asks for new partitions, and whether the topic was created again.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(5);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often it asks while it has no reader, and checks whether it is still used.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a feed goes on without clients, so that it is still there when they reconnect.
const LINGER: Duration = Duration::from_secs(10);
/// How long streams wait for a deleted topic to be created again.
const DELETED_TIMEOUT: Duration = Duration::from_secs(60);

/// The most memory for the newest records of one topic.
const MAX_BUFFER_BYTES: u64 = 32 << 20;
const FETCH_WAIT: Duration = Duration::from_millis(500);
/// How often an idle reader checks whether its epoch has ended.
const POLL_WAIT: Duration = Duration::from_millis(200);
/// After it has woken clients, the reader collects records for this long for each of them, up to a
/// limit. A write costs much more than a record in it. With few clients or few records, nothing is
/// delayed.
const PAUSE_PER_CLIENT: Duration = Duration::from_micros(50);
const MAX_PAUSE: Duration = Duration::from_millis(40);

/// The limits of all topic streams of a node.
#[derive(Clone, Copy, Debug)]
pub struct StreamsConfig {
    /// The most topics that are read, each counted once for each Kafka user.
    pub max_topics: usize,
    /// The memory for records, in bytes.
    pub buffer_bytes: u64,
}

/// The streams of topics. Clones share everything.
#[derive(Clone)]
pub struct TopicStreams(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    config: StreamsConfig,
    pub(crate) kafka: Arc<Kafka>,
    pub(crate) reader: TopicReader,
    pub(crate) catch_up: CatchUp,
    /// The streams that need a catch-up reader. It has no limit, and only feeds their gauge.
    pub(crate) catching_up: Budget<Count>,
    pub(crate) in_flight: JsonInFlight,
    pub(crate) metrics: Metrics,
    feeds: Mutex<Vec<Weak<Feed>>>,
    /// Each feed counts for the principal that has needed it first.
    places: Budget<Count>,
    last_id: AtomicU64,
    runtime: Handle,
}

impl TopicStreams {
    /// Must be called within the tokio runtime on which the topics are watched.
    ///
    /// # Errors
    /// If the registry already has the metrics.
    pub fn new(
        config: StreamsConfig,
        kafka: &Arc<Kafka>,
        reader: TopicReader,
        registry: &prometheus::Registry,
    ) -> Result<Self, prometheus::Error> {
        let metrics = Metrics::register(registry)?;
        Ok(Self(Arc::new(Shared {
            config,
            kafka: Arc::clone(kafka),
            reader,
            catch_up: CatchUp::new(ResponseBudget::new(config.buffer_bytes / 2)),
            catching_up: Budget::count(u64::MAX).with_gauge(metrics.catching_up.clone()),
            in_flight: JsonInFlight::default(),
            feeds: Mutex::default(),
            places: Budget::count(config.max_topics as u64).with_gauge(metrics.topics.clone()),
            metrics,
            last_id: AtomicU64::new(0),
            runtime: Handle::current(),
        })))
    }

    /// Returns how many streams need a catch-up reader.
    pub fn catching_up(&self) -> u64 {
        self.0.catching_up.used()
    }

    /// Returns the feed of a topic, and creates it if necessary.
    pub(crate) fn feed(
        &self,
        topic: &TopicName,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
    ) -> Result<Arc<Feed>, Error> {
        let mut feeds = self.0.feeds.lock();
        feeds.retain(|feed| feed.strong_count() > 0);
        let mut open = feeds.iter().filter_map(Weak::upgrade);
        if let Some(feed) = open.find(|feed| feed.topic == *topic && feed.identity == *identity) {
            return Ok(feed);
        }
        let share = self.0.places.of(principal);
        let limit = self.0.config.max_topics;
        let place = share
            .try_reserve(1)
            .map_err(|_| Error::TooManyTopics { limit })?;
        let feed = Arc::new(Feed {
            shared: Arc::clone(&self.0),
            topic: topic.clone(),
            identity: identity.clone(),
            state: Mutex::default(),
            described: tokio::sync::Mutex::default(),
            refill_failed_at: tokio::sync::Mutex::default(),
            compaction: tokio::sync::Mutex::default(),
            _place: place,
        });
        feeds.push(Arc::downgrade(&feed));
        Ok(feed)
    }
}

impl Shared {
    /// Returns a number that no other call returns, and that is not 0.
    pub(crate) fn new_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns how many bytes the buffer of each feed may have now.
    pub(crate) fn max_buffer_bytes(&self) -> u64 {
        (self.config.buffer_bytes / 2 / self.places.used().max(1)).min(MAX_BUFFER_BYTES)
    }
}

pub(crate) struct Feed {
    pub(crate) shared: Arc<Shared>,
    pub(crate) topic: TopicName,
    identity: KafkaIdentity,
    pub(crate) state: Mutex<FeedState>,
    /// When Kafka was last asked, and its response. Locked while it is asked.
    described: tokio::sync::Mutex<Option<(Instant, Result<Description, KafkaError>)>>,
    /// When a [refill](Self::refill) has last failed. Locked during one.
    pub(crate) refill_failed_at: tokio::sync::Mutex<Option<Instant>>,
    /// Locked while Kafka is asked for it.
    pub(crate) compaction: tokio::sync::Mutex<Option<Compaction>>,
    _place: Reservation<Count>,
}

/// What Kafka has said about a topic, and the epoch to which that belongs.
#[derive(Clone)]
pub(crate) struct Description {
    pub(crate) log: Arc<TopicLog>,
    pub(crate) epoch: u64,
}

#[derive(Default)]
pub(crate) struct FeedState {
    /// Unique among all feeds.
    pub(crate) epoch: u64,
    pub(crate) log: Option<Arc<TopicLog>>,
    pub(crate) buffer: Buffer,
    /// Why the streams must end.
    pub(crate) failure: Option<KafkaError>,
    reader: Reader,
    missing_since: Option<Instant>,
    /// When the feed has last had a client.
    used_at: Option<Instant>,
}

#[derive(Default, PartialEq)]
enum Reader {
    /// All clients stop at the end of the log.
    #[default]
    NotNeeded,
    Running,
    /// The log no longer has its position.
    Lost,
    Failed(KafkaError),
}

impl Feed {
    /// Returns what Kafka says about the topic at some moment after this call. Calls at the same
    /// time share one request.
    pub(crate) async fn describe(self: &Arc<Self>) -> Result<Description, KafkaError> {
        let called_at = Instant::now();
        let mut described = self.described.lock().await;
        if let Some((_, response)) = described.as_ref().filter(|last| last.0 > called_at) {
            return response.clone();
        }
        let asked_at = Instant::now();
        let deadline = Deadline::after(DESCRIBE_TIMEOUT);
        let log = TopicLog::describe(&self.shared.kafka, &self.topic, &self.identity, deadline);
        let response = match log.await {
            Ok(log) => Ok(self.apply(Arc::new(log))),
            Err(error) => {
                self.note_error(&error);
                Err(error)
            }
        };
        described.insert((asked_at, response)).1.clone()
    }

    fn apply(self: &Arc<Self>, log: Arc<TopicLog>) -> Description {
        let state = &mut *self.state.lock();
        let before = state.log.replace(Arc::clone(&log));
        let was_deleted = state.missing_since.take().is_some();
        let Some(before) = before else {
            self.shared.runtime.spawn(Arc::clone(self).watch());
            let epoch = self.begin_epoch(state);
            return Description { log, epoch };
        };
        let is_new_topic = match (before.id, log.id) {
            (Some(before), Some(now)) => before != now,
            _ => was_deleted || log.offsets.len() < before.offsets.len(),
        };
        state.failure = match &state.reader {
            Reader::Failed(error) if !is_new_topic => Some(error.clone()),
            _ => None,
        };
        if is_new_topic || state.reader == Reader::Lost {
            state.buffer.clear();
        }
        if is_new_topic
            || log.id != before.id
            || matches!(state.reader, Reader::Lost | Reader::Failed(_))
            || log.offsets.len() > before.offsets.len()
            || !log.has_same_login(&before)
        {
            self.begin_epoch(state);
        }
        let epoch = state.epoch;
        Description { log, epoch }
    }

    fn note_error(&self, error: &KafkaError) {
        let mut state = self.state.lock();
        let ends_streams = match error {
            KafkaError::TopicNotFound(_) => {
                let since = state.missing_since.get_or_insert_with(Instant::now);
                since.elapsed() > DELETED_TIMEOUT
            }
            // While one partition has no leader, the others are read.
            KafkaError::KafkaUnavailable(_) | KafkaError::KafkaTimeout => {
                self.shared.kafka.check_circuit_breaker().is_err()
            }
            _ => true,
        };
        if ends_streams {
            state.failure = Some(error.clone());
            state.buffer.wake_all();
        }
    }

    fn begin_epoch(self: &Arc<Self>, state: &mut FeedState) -> u64 {
        state.epoch = self.shared.new_id();
        if state.reader != Reader::NotNeeded {
            self.start_reader(state);
        }
        state.buffer.wake_all();
        state.epoch
    }

    /// Starts the reader at the end of the log, unless the feed has one.
    pub(crate) fn follow(self: &Arc<Self>, state: &mut FeedState) {
        state.used_at = Some(Instant::now());
        if state.reader == Reader::NotNeeded {
            self.start_reader(state);
        }
    }

    /// Makes sure that the feed reads the topic. Kafka is asked only if it does not do so already.
    pub(crate) async fn start(self: &Arc<Self>, deadline: Deadline) -> Result<(), KafkaError> {
        let is_reading = {
            let state = self.state.lock();
            let is_well = state.failure.is_none() && state.missing_since.is_none();
            let is_outdated = state.log.as_deref().is_some_and(TopicLog::is_outdated);
            is_well && !is_outdated && state.reader == Reader::Running
        };
        if !is_reading {
            self.describe_until(deadline).await?;
        }
        self.follow(&mut self.state.lock());
        // Kafka cannot refuse a read that the buffer serves.
        if self.identity.user.is_some() {
            let admin = Admin {
                kafka: &self.shared.kafka,
                identity: self.identity.clone(),
                deadline,
            };
            let topics = std::slice::from_ref(&self.topic);
            let checked = Box::pin(admin.require_topic_acl(topics, AclOperation::Read)).await;
            if let Err(refusal @ KafkaError::AccessDenied(_)) = checked {
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Like [`describe`](Self::describe), for a request with a deadline.
    pub(crate) async fn describe_until(
        self: &Arc<Self>,
        deadline: Deadline,
    ) -> Result<Description, KafkaError> {
        let described = timeout_at(deadline.instant(), Box::pin(self.describe())).await;
        described.unwrap_or(Err(KafkaError::KafkaTimeout))
    }

    fn start_reader(self: &Arc<Self>, state: &mut FeedState) {
        let Some(log) = state.log.clone() else { return };
        state.buffer.extend(log.offsets.iter().map(|log| log.end));
        let positions: Vec<_> = state.buffer.ends().enumerate().collect();
        let feed = Arc::downgrade(self);
        let epoch = state.epoch;
        let thread = std::thread::Builder::new().name("sluice-stream".to_owned());
        let started = thread.spawn(move || {
            let stopped = match read(&feed, epoch, &log, &positions) {
                Ok(()) | Err(KafkaError::TopicNotFound(_)) => Reader::Lost,
                Err(error) => Reader::Failed(error),
            };
            let Some(feed) = feed.upgrade() else { return };
            let mut state = feed.state.lock();
            if state.epoch == epoch {
                state.reader = stopped;
            }
        });
        state.reader = match started {
            Ok(_) => Reader::Running,
            Err(error) => Reader::Failed(KafkaError::Internal(error.to_string())),
        };
    }

    /// Keeps the feed up to date, until it has no clients.
    async fn watch(self: Arc<Self>) {
        let mut described_at = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            self.shared.catch_up.close_idle_readers();
            let (has_reader, has_stopped) = {
                let mut state = self.state.lock();
                // Records grow when they are encoded, and the share shrinks with more feeds.
                state.buffer.trim(self.shared.max_buffer_bytes());
                let has_stopped = matches!(state.reader, Reader::Lost | Reader::Failed(_));
                (state.reader == Reader::Running, has_stopped)
            };
            {
                // No client can find the feed meanwhile.
                let mut feeds = self.shared.feeds.lock();
                let mut state = self.state.lock();
                if Arc::strong_count(&self) > 1 {
                    state.used_at = Some(Instant::now());
                } else if !has_reader || state.used_at.is_none_or(|at| at.elapsed() > LINGER) {
                    feeds.retain(|feed| feed.as_ptr() != Arc::as_ptr(&self));
                    return self.shared.catch_up.close_readers_of(&self.topic);
                }
            }
            if has_stopped || described_at.elapsed() >= DESCRIBE_INTERVAL {
                described_at = Instant::now();
                if let Err(error) = self.describe().await {
                    tracing::debug!(%error, topic = %self.topic, "cannot describe a streamed topic");
                }
            }
        }
    }
}

/// Appends records to the buffer until the epoch ends, or the log no longer has a position.
fn read(
    feed: &Weak<Feed>,
    epoch: u64,
    log: &TopicLog,
    positions: &[(usize, i64)],
) -> Result<(), KafkaError> {
    let mut reader = log.open_reader(FETCH_WAIT, Headroom::NEW)?;
    reader.assign(positions)?;
    let mut pause_end = Instant::now();
    let mut max_bytes = 1;
    loop {
        let mut batch = Batch::default();
        let mut bytes = 0;
        let mut wait = POLL_WAIT;
        while bytes < max_bytes {
            match reader.poll(wait, Record::copy)? {
                Some(LogEvent::Record(record)) => {
                    bytes += record.size;
                    batch.records.push_back(record);
                }
                Some(LogEvent::End { partition, offset }) => batch.ends.push((partition, offset)),
                Some(LogEvent::OutOfRange) => return Ok(()),
                None => break,
            }
            wait = pause_end.saturating_duration_since(Instant::now());
        }
        let Some(feed) = feed.upgrade() else {
            return Ok(());
        };
        let shared = &feed.shared;
        let fetched = batch.records.len() as u64;
        let buffer_bytes = shared.max_buffer_bytes();
        let woken = {
            let mut state = feed.state.lock();
            if state.epoch != epoch {
                return Ok(());
            }
            // First, so that clients can take a record that is larger than the whole buffer.
            if bytes > 0 {
                state.buffer.trim(buffer_bytes.saturating_sub(bytes));
            }
            state.buffer.append(batch)
        };
        if !woken.is_empty() {
            pause_end = Instant::now() + (PAUSE_PER_CLIENT * woken.len() as u32).min(MAX_PAUSE);
        }
        woken.iter().for_each(|wake| wake.notify_one());
        let counter = shared.metrics.fetched.with_label_values(&["shared"]);
        counter.inc_by(fetched);
        max_bytes = (buffer_bytes / 16).max(1);
    }
}
