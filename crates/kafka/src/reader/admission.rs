//! Reads without a session share the node's limits: a few Kafka consumers and threads, and the memory
//! for responses. A read is admitted, and then runs on a thread that may block.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::{Deadline, Headroom, Permit, Permits, ResponseBudget};
use sluice_types::{KafkaIdentity, Limit, PrincipalName, TopicName};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::range_reader::RangeReader;
use super::topic_log::TopicLog;
use crate::accounts::KafkaAccount;
use crate::client::PartitionReader;
use crate::{Error, Kafka};

/// The maximum number of topics that are read at the same time. Each needs a Kafka consumer and a
/// thread.
const MAX_CONCURRENT_READS: usize = 8;
const MAX_READS_OF_PRINCIPAL: usize = MAX_CONCURRENT_READS / 2;
/// How long a request waits for one of these places, and for free memory.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many idle Kafka consumers are kept for the next request.
const MAX_IDLE_READERS: usize = 2;
/// How long after its creation a Kafka consumer is used again. librdkafka keeps every topic that it
/// has read, and its events pile up in a consumer that is not polled. This also limits how long its
/// records are served without a check of Kafka's ACLs.
const READER_LIFETIME: Duration = Duration::from_secs(10);
/// How long the description of a topic is recent.
const RECENT_TIME: Duration = Duration::from_secs(1);
/// librdkafka requires an order among these. If the operator has set one, a read changes none.
const RESPONSE_LIMITS: [&str; 3] = [
    "message.max.bytes",
    "fetch.max.bytes",
    "receive.message.max.bytes",
];

/// The properties of a Kafka consumer, besides those of every [`PartitionReader`].
pub(super) type Properties = &'static [(&'static str, &'static str)];

/// The reader for requests without a session. Clones share everything.
#[derive(Clone)]
pub struct TopicReader(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub(super) kafka: Arc<Kafka>,
    /// The budget for all responses of the node, and one of half the size for these responses. So
    /// clients that read them slowly cannot use the memory that sessions need.
    pub(super) response_budgets: [ResponseBudget; 2],
    read_permits: Permits,
    /// The least recently used first.
    idle_readers: Mutex<Vec<ReusableReader>>,
}

/// A Kafka consumer that can serve further requests with the same login.
pub(super) struct ReusableReader {
    expires_at: Instant,
    properties: Properties,
    pub(super) reader: RangeReader,
}

impl TopicReader {
    /// Creates a reader whose responses can use half of `response_budget`.
    pub fn new(kafka: &Arc<Kafka>, response_budget: &ResponseBudget) -> Self {
        Self(Arc::new(Shared {
            kafka: Arc::clone(kafka),
            response_budgets: [response_budget.clone(), response_budget.half()],
            read_permits: Permits::new(MAX_CONCURRENT_READS, MAX_READS_OF_PRINCIPAL),
            idle_readers: Mutex::default(),
        }))
    }

    /// Returns the budget for all responses of the node.
    pub fn response_budget(&self) -> &ResponseBudget {
        &self.0.response_budgets[0]
    }

    /// Returns the description of a topic that an earlier search has used, if it is at most a second old.
    pub fn recent_log(&self, topic: &TopicName, identity: &KafkaIdentity) -> Option<Arc<TopicLog>> {
        let idle = self.0.idle_readers.lock();
        let mut logs = idle.iter().filter_map(|idle| idle.reader.log.clone());
        logs.rfind(|log| {
            let is_recent = log.described_at.elapsed() < RECENT_TIME && !log.is_outdated();
            is_recent && log.topic == *topic && log.identity == *identity
        })
    }

    /// Waits until a read as `identity` can begin, within the share that `principal` has of the node's
    /// limits. The read stops soon after the [`Waiting`] is dropped.
    pub(super) async fn admit(
        &self,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<(AdmittedRead, Waiting), Error> {
        self.0.kafka.accounts.breaker().check()?;
        let account = self.0.kafka.accounts.get(identity).await?;
        let acquiring = self.0.read_permits.acquire(principal);
        let Ok(permit) = timeout_at(wait_end(deadline), acquiring).await else {
            return Err(Error::LimitReached(Limit::TopicReads));
        };
        let caller = Arc::new(());
        let read = AdmittedRead {
            shared: Arc::clone(&self.0),
            account,
            runtime: Handle::current(),
            deadline,
            caller: Arc::downgrade(&caller),
            _permit: permit,
        };
        Ok((read, Waiting { _caller: caller }))
    }

    /// Runs a read on a thread that may block. It can return its Kafka consumer for the next request.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<(Option<ReusableReader>, T), Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (reader, result) = self.0.kafka.blocking.run(read).await??;
        let mut idle = self.0.idle_readers.lock();
        idle.extend(reader.filter(|reader| reader.expires_at > Instant::now()));
        if idle.len() > MAX_IDLE_READERS {
            idle.remove(0);
        }
        Ok(result)
    }
}

pub(super) fn wait_end(deadline: Deadline) -> Instant {
    Instant::now() + WAIT_TIMEOUT.min(deadline.remaining())
}

/// The caller of a read holds this for as long as it wants the result.
pub(super) struct Waiting {
    _caller: Arc<()>,
}

/// One read. Its methods *block*.
pub(super) struct AdmittedRead {
    shared: Arc<Shared>,
    account: Arc<KafkaAccount>,
    pub(super) runtime: Handle,
    pub(super) deadline: Deadline,
    caller: Weak<()>,
    _permit: Permit,
}

impl AdmittedRead {
    /// Fails if the caller no longer waits for the result.
    pub(super) fn check_wanted(&self) -> Result<(), Error> {
        if self.deadline.remaining().is_zero() || self.caller.strong_count() == 0 {
            return Err(Error::KafkaTimeout);
        }
        Ok(())
    }

    /// Returns a Kafka consumer, if possible one that has just read `log`.
    pub(super) fn take_reader(
        &self,
        properties: Properties,
        log: Option<&TopicLog>,
    ) -> Result<ReusableReader, Error> {
        let login = self.account.login();
        let mut idle = self.shared.idle_readers.lock();
        let fitting = (0..idle.len()).filter(|index| {
            idle[*index].reader.consumer.login == login && idle[*index].properties == properties
        });
        let has_read = |index: &usize| log.is_some_and(|log| idle[*index].reader.reads(log));
        if let Some(index) = fitting.max_by_key(has_read) {
            return Ok(idle.remove(index));
        }
        drop(idle);
        let Kafka { config, closer, .. } = &*self.shared.kafka;
        let is_set = |name: &&str| {
            config.properties.contains_key(*name) || config.consumer_properties.contains_key(*name)
        };
        let mut applied = properties.to_vec();
        if RESPONSE_LIMITS.iter().any(is_set) {
            applied.retain(|(name, _)| !RESPONSE_LIMITS.contains(name));
        }
        let consumer =
            PartitionReader::create(config, &login, closer.clone(), &applied, Headroom::NEW)?;
        let expires_at = Instant::now() + READER_LIFETIME;
        let shared = Arc::downgrade(&self.shared);
        self.runtime.spawn(async move {
            sleep_until(expires_at).await;
            if let Some(shared) = shared.upgrade() {
                let mut idle = shared.idle_readers.lock();
                idle.retain(|idle| idle.expires_at > expires_at);
            }
        });
        Ok(ReusableReader {
            expires_at,
            properties,
            reader: RangeReader::new(consumer),
        })
    }
}
