//! Reads without a session share the node's limits: a few Kafka consumers and threads, and the memory
//! for responses. A read is admitted, runs on a thread that may block, and then writes its response.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use sluice_formats::{
    CachedSchemaRegistry, DetachedRecord, KnownSchemas, MessageFormat, PayloadWriter, SchemaId,
    SchemaRights,
};
use sluice_runtime::work::{Allowance, Stop};
use sluice_runtime::{Deadline, Headroom, HeldBytes, ResponseBudget, WaitingShare};
use sluice_types::{KafkaIdentity, Limit, PrincipalName, ReadFilter, RecordRef};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::accounts::KafkaAccount;
use crate::client::PartitionReader;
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
/// How long a read searches for matching records, at most. It also leaves half of its time.
const MAX_SEARCH_TIME: Duration = Duration::from_secs(5);

/// The properties of a Kafka consumer, besides those of every [`PartitionReader`].
pub(super) type Properties = &'static [(&'static str, &'static str)];

/// The reader for requests without a session. Clones share everything.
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
pub(super) struct ReusableReader {
    expires_at: Instant,
    properties: Properties,
    pub(super) reader: PartitionReader,
}

/// The body of a response, and how many records it has.
#[derive(Debug, Default)]
pub struct TailBody {
    pub bytes: Vec<u8>,
    pub record_count: usize,
}

/// Records of a topic, as a response for the client.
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

    /// Waits until a read as `identity` can begin, within the share that `principal` has of the node's
    /// limits. The read stops soon after the [`Waiting`] is dropped.
    pub(super) async fn admit(
        &self,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        schema_rights: SchemaRights,
        deadline: Deadline,
    ) -> Result<(AdmittedRead, Waiting), Error> {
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
        let Ok((share, Ok(permit))) = timeout_at(wait_end(deadline), permit).await else {
            return Err(Error::LimitReached(Limit::TopicReads));
        };
        let caller = Arc::new(());
        let read = AdmittedRead {
            inner: Arc::clone(&self.0),
            account,
            registry: self.0.kafka.schemas.as_ref().map(|it| it.of(principal)),
            schema_rights,
            runtime: Handle::current(),
            memory: self.response_budget().waiting_share(principal),
            deadline,
            caller: Arc::downgrade(&caller),
            _permit: permit,
            _share: share,
        };
        Ok((read, Waiting { _caller: caller }))
    }

    /// Waits for the memory of a response in this format.
    pub(super) async fn reserve_response(
        &self,
        read: &AdmittedRead,
        principal: Option<&PrincipalName>,
        format: MessageFormat,
    ) -> Result<ReservedResponse, Error> {
        if format.needs_schemas() && read.registry.is_none() {
            return Err(Error::SchemaRegistryNotConfigured);
        }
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
        let holding = timeout_at(wait_end(read.deadline), own.hold_when_free(max_bytes));
        let Ok(own_hold) = holding.await else {
            return Err(Error::LimitReached(Limit::InflightResponseBytes));
        };
        let holds = [all.hold(max_bytes), own_hold];
        Ok(ReservedResponse {
            max_bytes,
            format,
            registry: read.registry.clone(),
            schema_rights: read.schema_rights.clone(),
            memory: read.memory.clone(),
            deadline: read.deadline,
            budgets,
            _holds: holds,
        })
    }

    /// Runs a read on a thread that may block. It can return its Kafka consumer for the next request.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<(Option<ReusableReader>, T), Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reader, result) = self.0.kafka.blocking.run(read).await??;
        if let Some(reader) = reader {
            self.keep_reader(reader);
        }
        Ok(result)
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

fn wait_end(deadline: Deadline) -> Instant {
    Instant::now() + WAIT_TIMEOUT.min(deadline.remaining())
}

/// The caller of a read holds this for as long as it wants the result.
pub(super) struct Waiting {
    _caller: Arc<()>,
}

/// One read. Its methods *block*.
pub(super) struct AdmittedRead {
    inner: Arc<TopicTailInner>,
    pub(super) account: Arc<KafkaAccount>,
    registry: Option<CachedSchemaRegistry>,
    schema_rights: SchemaRights,
    /// The runtime that fetches the schemas that a filter needs.
    runtime: Handle,
    /// For large records that a filter must decode.
    memory: WaitingShare,
    pub(super) deadline: Deadline,
    caller: Weak<()>,
    _permit: OwnedSemaphorePermit,
    _share: Option<HeldBytes>,
}

impl AdmittedRead {
    pub(super) fn is_wanted(&self) -> bool {
        self.caller.strong_count() > 0
    }

    /// Returns when a search that begins now must end.
    pub(super) fn search_end(&self) -> Deadline {
        Deadline::after(MAX_SEARCH_TIME.min(self.deadline.remaining() / 2))
    }

    pub(super) fn take_reader(&self, properties: Properties) -> Result<ReusableReader, Error> {
        let login = self.account.login();
        let mut idle = self.inner.idle_readers.lock();
        let fits =
            |idle: &ReusableReader| idle.reader.login == login && idle.properties == properties;
        if let Some(index) = idle.iter().position(fits) {
            return Ok(idle.swap_remove(index));
        }
        drop(idle);
        let reader = PartitionReader::create(
            &self.inner.kafka.config,
            &login,
            self.inner.kafka.closer.clone(),
            properties,
            Headroom::NEW,
        )?;
        Ok(ReusableReader {
            expires_at: Instant::now() + READER_LIFETIME,
            properties,
            reader,
        })
    }

    pub(super) fn matcher<'a>(
        &'a self,
        filter: &'a ReadFilter,
        format: MessageFormat,
    ) -> Matcher<'a> {
        Matcher {
            read: self,
            filter,
            format,
            schemas: KnownSchemas::new(self.registry.is_some()),
        }
    }
}

/// A filter, with the schemas that it has fetched.
pub(super) struct Matcher<'a> {
    read: &'a AdmittedRead,
    filter: &'a ReadFilter,
    format: MessageFormat,
    schemas: KnownSchemas,
}

impl Matcher<'_> {
    /// *Blocks.*
    pub(super) fn matches(&mut self, record: &RecordRef<'_>) -> Result<bool, Error> {
        if self.filter.is_empty() {
            return Ok(true);
        }
        let read = self.read;
        loop {
            let selected = self.select(record);
            self.schemas.release();
            let id = match selected? {
                Ok(matches) => return Ok(matches),
                Err(missing) => missing,
            };
            let fetching = fetch(
                &mut self.schemas,
                id,
                read.registry.as_ref(),
                &read.schema_rights,
                read.deadline,
            );
            read.runtime.block_on(fetching)?;
        }
    }

    fn select(&self, record: &RecordRef<'_>) -> Result<Result<bool, SchemaId>, Error> {
        let read = self.read;
        let payloads = PayloadWriter {
            format: self.format,
            schemas: &self.schemas,
        };
        let mut inline = Allowance::INLINE;
        inline
            .run(|| payloads.select(record, self.filter))
            .or_else(|stop| {
                let it = DetachedRecord::new(record, payloads);
                let filter = self.filter.clone();
                let selecting = read.memory.convert(stop, move |allowance| {
                    allowance.run(|| it.payloads().select(&it.record(), &filter))
                });
                let selected = read
                    .runtime
                    .block_on(async { timeout_at(wait_end(read.deadline), selecting).await });
                Ok(selected
                    .map_err(|_| Error::LimitReached(Limit::Conversions))??
                    .0)
            })
    }
}

/// The records that a read has selected for its response.
pub(super) trait Selected: Send + Sync + 'static {
    fn records(&self) -> Vec<RecordRef<'_>>;
}

/// The memory for a response, while its records are read.
pub(super) struct ReservedResponse {
    pub(super) max_bytes: u64,
    format: MessageFormat,
    registry: Option<CachedSchemaRegistry>,
    schema_rights: SchemaRights,
    memory: WaitingShare,
    deadline: Deadline,
    budgets: [ResponseBudget; 2],
    _holds: [HeldBytes; 2],
}

impl ReservedResponse {
    /// Fetches the schemas of the records, and calls `write` on the pool. That is repeated if it needs
    /// more memory.
    pub(super) async fn write(
        self,
        selected: impl Selected,
        write: impl Fn(&[RecordRef<'_>], PayloadWriter<'_>) -> TailBody + Send + 'static,
    ) -> Result<TailRecords, Error> {
        let format = self.format;
        let mut schemas = KnownSchemas::default();
        for record in selected.records() {
            let missing = |schemas: &_| PayloadWriter { format, schemas }.missing_schema(&record);
            while let Some(id) = missing(&schemas) {
                fetch(
                    &mut schemas,
                    id,
                    self.registry.as_ref(),
                    &self.schema_rights,
                    self.deadline,
                )
                .await?;
            }
        }
        let encoding = self.memory.convert(Stop::Steps, move |allowance| {
            let records = selected.records();
            let schemas = &schemas;
            let payloads = PayloadWriter { format, schemas };
            allowance.run(|| write(&records, payloads))
        });
        let encoded = timeout_at(self.deadline.instant(), encoding).await;
        let (body, _reserved) = encoded.map_err(|_| Error::LimitReached(Limit::Conversions))??;
        let bytes = body.bytes.len() as u64;
        Ok(TailRecords {
            held: self.budgets.each_ref().map(|budget| budget.hold(bytes)),
            body: body.bytes.into(),
            record_count: body.record_count,
            is_partial: false,
        })
    }
}

async fn fetch(
    schemas: &mut KnownSchemas,
    id: SchemaId,
    registry: Option<&CachedSchemaRegistry>,
    rights: &SchemaRights,
    deadline: Deadline,
) -> Result<(), Error> {
    let registry = registry.ok_or(Error::SchemaRegistryNotConfigured)?;
    let stored = schemas.store(id, registry.for_reader(id, rights, deadline).await);
    stored.map_err(Error::SchemaRegistryUnavailable)
}
