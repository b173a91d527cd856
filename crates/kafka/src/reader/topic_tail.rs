//! Finds the ends of a topic's logs, and reads them.

use std::cell::OnceCell;
use std::num::NonZeroUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sluice_formats::{
    CachedSchemaRegistry, DetachedRecord, KnownSchemas, MessageFormat, PayloadWriter, SchemaId,
};
use sluice_runtime::work::{Allowance, Stop};
use sluice_runtime::{Deadline, Headroom, HeldBytes, ResponseBudget, WaitingShare};
use sluice_types::{
    KafkaIdentity, Limit, Partitions, PrincipalName, ReadFilter, RecordRef, TopicName,
};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::partition_tail::PartitionTail;
use super::selection::{TailSelection, select_newest};
use crate::accounts::KafkaAccount;
use crate::client::{OffsetRange, PartitionReader, require_all};
use crate::{Error, Kafka};

/// The maximum number of topics that are read at the same time. Each needs a Kafka consumer and a
/// thread.
const MAX_CONCURRENT_READS: usize = 8;
/// How long a request waits for one of these places, and for free memory.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many idle Kafka consumers are kept for the next request.
const MAX_IDLE_READERS: usize = 2;
/// How long after its creation a Kafka consumer is used again. librdkafka keeps every topic that it
/// has read, and its events pile up in a consumer that is not polled.
const READER_LIFETIME: Duration = Duration::from_secs(10);
/// The maximum number of bytes in a response, and in the keys and values that it contains.
const MAX_RESPONSE_BYTES: u64 = 16 * 1024 * 1024;
/// How many offsets of a partition are read first, at least.
const MIN_SPAN: usize = 8;
/// How long a read with a filter searches backwards, at most. It also leaves half of its time.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(5);

/// A reader of the newest records of topics. Clones share everything.
#[derive(Clone)]
pub struct TopicTail(Arc<TopicTailInner>);

struct TopicTailInner {
    kafka: Arc<Kafka>,
    /// The budget for all responses of the node, and one of half the size for these responses. So
    /// clients that read them slowly cannot use the memory that sessions need.
    response_budgets: [ResponseBudget; 2],
    read_permits: Arc<Semaphore>,
    /// The limit that keeps one principal from taking all permits. Each read counts as one byte.
    read_shares: ResponseBudget,
    idle_readers: Mutex<Vec<ReusableReader>>,
}

/// A Kafka consumer that can serve further requests with the same login.
struct ReusableReader {
    expires_at: Instant,
    reader: PartitionReader,
}

/// A writer of the response with the newest records of a topic, in the shape of an API.
pub trait TailWriter: Send + 'static {
    fn format(&self) -> MessageFormat;

    /// Returns which records count; by default all.
    fn filter(&self) -> ReadFilter {
        ReadFilter::default()
    }

    /// Returns a body with the last of these records: as many as fit into `max_bytes`, and at least
    /// one. It runs on the pool, and can be called again if that needs more memory.
    fn write(
        &self,
        records: &[RecordRef<'_>],
        payloads: PayloadWriter<'_>,
        max_bytes: u64,
    ) -> TailBody;
}

/// What a [`TailWriter`] has written.
#[derive(Debug, Default)]
pub struct TailBody {
    pub bytes: Vec<u8>,
    pub record_count: usize,
}

/// The newest records of a topic, as a response for the client.
#[derive(Debug)]
pub struct TailRecords {
    pub body: Bytes,
    pub record_count: usize,
    /// The memory that the response uses in the node's budget. Drop it when the client has received
    /// the response.
    pub held: [HeldBytes; 2],
    /// Whether the search for matching records has ended before the beginning of the log, because
    /// its time was over.
    pub is_partial: bool,
}

/// The records that were selected from the ends of the partitions' logs.
struct NewestRecords {
    tails: Vec<PartitionTail>,
    /// The selected records, the oldest first. Each is given by the index of its partition and its
    /// index there.
    selected: Vec<(usize, usize)>,
    is_partial: bool,
}

impl NewestRecords {
    fn iter(&self) -> impl Iterator<Item = RecordRef<'_>> {
        let selected = self.selected.iter();
        selected.map(|(tail, place)| self.tails[*tail].record(*place))
    }

    async fn fetch_schemas(
        &self,
        registry: Option<&CachedSchemaRegistry>,
        format: MessageFormat,
        deadline: Deadline,
    ) -> Result<KnownSchemas, Error> {
        let mut schemas = KnownSchemas::default();
        for record in self.iter() {
            let missing = |schemas: &_| PayloadWriter { format, schemas }.missing_schema(&record);
            while let Some(id) = missing(&schemas) {
                fetch(&mut schemas, id, registry, deadline).await?;
            }
        }
        Ok(schemas)
    }
}

async fn fetch(
    schemas: &mut KnownSchemas,
    id: SchemaId,
    registry: Option<&CachedSchemaRegistry>,
    deadline: Deadline,
) -> Result<(), Error> {
    let registry = registry.ok_or(Error::SchemaRegistryNotConfigured)?;
    let stored = schemas.store(id, registry.by_id(id, deadline).await);
    stored.map_err(Error::SchemaRegistryUnavailable)
}

impl TopicTail {
    /// Creates a reader whose responses can use half of `response_budget`.
    pub fn new(kafka: &Arc<Kafka>, response_budget: &ResponseBudget) -> Self {
        Self(Arc::new(TopicTailInner {
            kafka: Arc::clone(kafka),
            response_budgets: [response_budget.clone(), response_budget.half()],
            read_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_READS)),
            read_shares: ResponseBudget::new(MAX_CONCURRENT_READS as u64),
            idle_readers: Mutex::default(),
        }))
    }

    /// Returns the budget for all responses of the node.
    pub fn response_budget(&self) -> &ResponseBudget {
        &self.0.response_budgets[0]
    }

    /// Returns the newest `limit` records of all partitions together, the oldest first. There are
    /// fewer if they have more than 16 MiB. Records of open or aborted transactions are left out.
    /// The topic is read as `identity`, within the share that `principal` has of the node's limits.
    ///
    /// If the future is dropped, reading stops soon.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::LimitReached`], [`Error::AccessDenied`],
    /// [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`], [`Error::KafkaUserUnavailable`],
    /// [`Error::PartitionUnavailable`], [`Error::LimitReached`]. With schemas also
    /// [`Error::SchemaRegistryNotConfigured`] and [`Error::SchemaRegistryUnavailable`].
    pub async fn read_newest(
        &self,
        topic: TopicName,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        limit: NonZeroUsize,
        writer: impl TailWriter,
        deadline: Deadline,
    ) -> Result<TailRecords, Error> {
        let registry = self.0.kafka.schemas.as_ref().map(|it| it.of(principal));
        let registry = registry.as_ref();
        let format = writer.format();
        if format.needs_schemas() && registry.is_none() {
            return Err(Error::SchemaRegistryNotConfigured);
        }
        self.0.kafka.accounts.breaker().check()?;
        let account = self.0.kafka.accounts.get(identity).await?;
        let permit = async {
            let share = match principal {
                Some(_) => Some(self.0.read_shares.of(principal).hold_when_free(1).await),
                None => None,
            };
            (
                share,
                Arc::clone(&self.0.read_permits).acquire_owned().await,
            )
        };
        let until = Instant::now() + WAIT_TIMEOUT.min(deadline.remaining());
        let Ok((share, Ok(permit))) = timeout_at(until, permit).await else {
            return Err(Error::LimitReached(Limit::TopicReads));
        };
        let budgets = self
            .0
            .response_budgets
            .each_ref()
            .map(|budget| budget.of(principal));
        let free_bytes = budgets
            .each_ref()
            .map(|budget| budget.max_response_bytes().get());
        let max_bytes = free_bytes.into_iter().fold(MAX_RESPONSE_BYTES, u64::min);
        let [all, own] = &budgets;
        let Ok(own_hold) = timeout_at(until, own.hold_when_free(max_bytes)).await else {
            return Err(Error::LimitReached(Limit::InflightResponseBytes));
        };
        let reading_holds = [all.hold(max_bytes), own_hold];
        let caller = Arc::new(());
        let memory = all.waiting_share(principal);
        let reading = TailRead {
            inner: Arc::clone(&self.0),
            account,
            topic,
            limit: limit.get(),
            filter: writer.filter(),
            format,
            registry: registry.cloned(),
            runtime: Handle::current(),
            memory: memory.clone(),
            max_bytes,
            deadline,
            caller: Arc::downgrade(&caller),
            _permit: permit,
            _share: share,
        };
        let (reader, newest) = self.0.kafka.blocking.run(move || reading.run()).await??;
        if let Some(reader) = reader {
            self.keep_reader(reader);
        }
        let schemas = newest.fetch_schemas(registry, format, deadline).await?;
        let is_partial = newest.is_partial;
        let encoding = memory.convert(Stop::Steps, move |allowance| {
            let records: Vec<_> = newest.iter().collect();
            let schemas = &schemas;
            let payloads = PayloadWriter { format, schemas };
            allowance.run(|| writer.write(&records, payloads, max_bytes))
        });
        let encoded = timeout_at(deadline.instant(), encoding).await;
        let (body, _reserved) = encoded.map_err(|_| Error::LimitReached(Limit::Conversions))??;
        let bytes = body.bytes.len() as u64;
        let held = budgets.each_ref().map(|budget| budget.hold(bytes));
        drop(reading_holds);
        Ok(TailRecords {
            body: body.bytes.into(),
            record_count: body.record_count,
            held,
            is_partial,
        })
    }

    /// Keeps a Kafka consumer for the next request, until it expires.
    fn keep_reader(&self, reader: ReusableReader) {
        let expires_at = reader.expires_at;
        let mut idle = self.0.idle_readers.lock();
        if idle.len() >= MAX_IDLE_READERS || expires_at <= Instant::now() {
            return;
        }
        idle.push(reader);
        drop(idle);
        let kept = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            tokio::time::sleep_until(expires_at).await;
            if let Some(inner) = kept.upgrade() {
                inner
                    .idle_readers
                    .lock()
                    .retain(|idle| idle.expires_at > expires_at);
            }
        });
    }
}

/// One read, which runs on a thread that may block.
struct TailRead {
    inner: Arc<TopicTailInner>,
    account: Arc<KafkaAccount>,
    topic: TopicName,
    limit: usize,
    filter: ReadFilter,
    format: MessageFormat,
    registry: Option<CachedSchemaRegistry>,
    /// The runtime that fetches the schemas that the filter needs.
    runtime: Handle,
    /// For large records that the filter must decode.
    memory: WaitingShare,
    max_bytes: u64,
    deadline: Deadline,
    /// The read stops when its caller has dropped this.
    caller: Weak<()>,
    _permit: OwnedSemaphorePermit,
    _share: Option<HeldBytes>,
}

impl TailRead {
    /// Returns a Kafka consumer that can be used again, and the newest records.
    fn run(self) -> Result<(Option<ReusableReader>, NewestRecords), Error> {
        let mut tails = self.open_tails()?;
        let mut reader: Option<ReusableReader> = None;
        let mut schemas = KnownSchemas::new(self.registry.is_some());
        let search_time = MAX_SEARCH_TIME.min(self.deadline.remaining() / 2);
        let search_end = (!self.filter.is_empty()).then(|| Deadline::after(search_time));
        let mut is_partial = false;
        loop {
            match select_newest(&tails, self.limit, self.max_bytes) {
                TailSelection::Complete(selected) => {
                    return Ok((
                        reader,
                        NewestRecords {
                            tails,
                            selected,
                            is_partial,
                        },
                    ));
                }
                TailSelection::NeedsMore(unread) => {
                    // The first read must succeed, or an outage would look like a topic without
                    // matches.
                    let search_end = search_end.filter(|_| reader.is_some());
                    let reader = match &mut reader {
                        Some(taken) => &mut taken.reader,
                        none => &mut none.insert(self.take_reader()?).reader,
                    };
                    self.read_further(reader, &mut tails, &unread, &mut schemas, search_end)?;
                    if is_over(search_end) {
                        is_partial = true;
                        tails.iter_mut().for_each(PartitionTail::end_search);
                    } else {
                        for tail in unread {
                            tails[tail].finish_read(self.limit);
                        }
                    }
                }
            }
            if self.caller.strong_count() == 0 {
                return Err(Error::KafkaTimeout);
            }
        }
    }

    /// Returns the ends of all partitions that are not empty, sorted by partition number.
    fn open_tails(&self) -> Result<Vec<PartitionTail>, Error> {
        let topics = [self.topic.clone()];
        let counts = self
            .account
            .cluster()
            .describe_topics(&topics, self.deadline)?;
        let Some(count) = counts.get(&self.topic) else {
            return Err(Error::TopicNotFound(topics.to_vec()));
        };
        let partitions = Partitions::all_of([(&self.topic, count)]);
        let cluster = self.account.cluster();
        let logs = cluster.offset_lookup();
        let bounds = logs.bounds(&partitions, self.deadline.remaining())?;
        let bounds = require_all(bounds, &partitions)?;
        let filled: Vec<_> = bounds
            .iter()
            .filter(|(_, bounds)| bounds.first < bounds.end)
            .collect();
        // Twice the share of a partition, so that one read is enough if the partitions are about
        // equal.
        let share = (2 * self.limit).div_ceil(filled.len().max(1));
        let span = share.max(MIN_SPAN).min(self.limit) as u64;
        Ok(filled
            .into_iter()
            .map(|(topic_partition, bounds)| {
                PartitionTail::new(topic_partition, bounds.first.get(), bounds.end.get(), span)
            })
            .collect())
    }

    fn take_reader(&self) -> Result<ReusableReader, Error> {
        let login = self.account.login();
        let mut idle = self.inner.idle_readers.lock();
        let is_own = |idle: &ReusableReader| idle.reader.login == login;
        if let Some(index) = idle.iter().position(is_own) {
            return Ok(idle.swap_remove(index));
        }
        drop(idle);
        let reader = PartitionReader::create(
            &self.inner.kafka.config,
            &login,
            self.inner.kafka.closer.clone(),
            &[],
            Headroom::NEW,
        )?;
        Ok(ReusableReader {
            expires_at: Instant::now() + READER_LIFETIME,
            reader,
        })
    }

    /// Reads some of the partitions further back.
    fn read_further(
        &self,
        reader: &mut PartitionReader,
        tails: &mut [PartitionTail],
        unread: &[usize],
        schemas: &mut KnownSchemas,
        search_end: Option<Deadline>,
    ) -> Result<(), Error> {
        let ranges: Vec<OffsetRange> = unread
            .iter()
            .map(|tail| {
                let tail = &mut tails[*tail];
                let (from, until) = tail.extend_back();
                OffsetRange {
                    partition: tail.topic_partition.partition,
                    from,
                    until,
                }
            })
            .collect();
        let mut held: u64 = tails.iter().map(PartitionTail::bytes).sum();
        let failure = OnceCell::new();
        let is_wanted =
            || self.caller.strong_count() > 0 && failure.get().is_none() && !is_over(search_end);
        reader.read(
            &self.topic,
            &ranges,
            self.deadline,
            is_wanted,
            |place, record| {
                let tail = &mut tails[unread[place]];
                held -= tail.bytes();
                match self.matches(record, schemas) {
                    Ok(true) => tail.add_record(record, self.limit),
                    Ok(false) => {}
                    Err(error) => drop(failure.set(error)),
                }
                held += tail.bytes();
                // There are so many newer records that the oldest one is not among the newest.
                while held > 2 * self.max_bytes
                    && tails.iter().map(PartitionTail::record_count).sum::<usize>() > 1
                {
                    held -= truncate_oldest(tails);
                }
            },
        )?;
        failure.into_inner().map_or(Ok(()), Err)
    }

    fn matches(&self, record: &RecordRef<'_>, schemas: &mut KnownSchemas) -> Result<bool, Error> {
        if self.filter.is_empty() {
            return Ok(true);
        }
        let registry = self.registry.as_ref();
        let format = self.format;
        loop {
            let selected = self.select(record, PayloadWriter { format, schemas });
            schemas.release();
            let id = match selected? {
                Ok(matches) => return Ok(matches),
                Err(missing) => missing,
            };
            self.runtime
                .block_on(fetch(schemas, id, registry, self.deadline))?;
        }
    }

    fn select(
        &self,
        record: &RecordRef<'_>,
        payloads: PayloadWriter<'_>,
    ) -> Result<Result<bool, SchemaId>, Error> {
        let mut inline = Allowance::INLINE;
        inline
            .run(|| payloads.select(record, &self.filter))
            .or_else(|stop| {
                let it = DetachedRecord::new(record, payloads);
                let filter = self.filter.clone();
                let selecting = self.memory.convert(stop, move |allowance| {
                    allowance.run(|| it.payloads().select(&it.record(), &filter))
                });
                let until = Instant::now() + WAIT_TIMEOUT.min(self.deadline.remaining());
                let selected = self
                    .runtime
                    .block_on(async { timeout_at(until, selecting).await });
                Ok(selected
                    .map_err(|_| Error::LimitReached(Limit::Conversions))??
                    .0)
            })
    }
}

fn is_over(end: Option<Deadline>) -> bool {
    end.is_some_and(|end| end.remaining().is_zero())
}

/// Drops the oldest record of all partitions, and returns its bytes.
fn truncate_oldest(tails: &mut [PartitionTail]) -> u64 {
    let oldest = tails
        .iter_mut()
        .filter_map(|tail| Some((tail.oldest_timestamp()?, tail)))
        .min_by_key(|(time, _)| *time);
    match oldest {
        Some((_, tail)) => {
            let before = tail.bytes();
            tail.truncate_oldest();
            before - tail.bytes()
        }
        None => 0,
    }
}
