//! Runs the transactions of a node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::{Histogram, IntCounter, IntCounterVec};
use prometheus_metric_storage::MetricStorage;
use rdkafka::producer::Producer;
use serde::{Deserialize, Serialize};
use sluice_runtime::telemetry::traces::{SpanKind, TraceSpan};
use sluice_runtime::{Deadline, Permits, Reservation, work};
use sluice_types::{KafkaIdentity, KafkaUserName, Limit, NodeId, PrincipalName, TopicName};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::pool::{POOL_SIZE, ProducerPool, ProducerSettings, TransactionalId};
use super::producer::{Failure, TransactionRecord, TransactionalProducer};
use super::writer_queue::WriterQueues;
use super::{ConditionalCommit, ConditionalResult, TransactionOutcome};
use crate::accounts::KafkaAccount;
use crate::producer::convert::{Converter, RefusedRecords};
use crate::producer::enqueue::{RecordSerializer, traceparent};
use crate::producer::producers::{ProducersInner, partition_count};
use crate::producer::record::{ProducerRecord, trace_cost};
use crate::{Compression, Error, Feature, ProduceRequest, Producers, RecordError, RecordMetadata};

/// The records of a transaction as their client sent them.
#[derive(Debug, Default)]
pub struct TransactionRequest {
    /// The records for each topic. All have the same compression.
    pub topics: Vec<ProduceRequest>,
    /// For each record, in the client's order: its index in `topics`, and among the records there.
    pub order: Vec<(usize, usize)>,
}

impl TransactionRequest {
    pub(super) fn compression(&self) -> Compression {
        let first = self.topics.first();
        first.map(|topic| topic.compression).unwrap_or_default()
    }
}

/// A transactional id that a node uses, and the Kafka user that may use it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsedId {
    pub user: Option<KafkaUserName>,
    pub id: String,
}

/// The id that each slot of each pool has used last.
type UsedIds = BTreeMap<(Option<KafkaUserName>, usize), UsedId>;

#[derive(MetricStorage)]
struct TransactionMetrics {
    /// Requests with a transaction, by outcome
    #[metric(name = "sluice_transactions_total", labels("outcome"))]
    outcomes: IntCounterVec,
    /// Time from the wait for a producer to the commit of a transaction
    #[metric(
        name = "sluice_transaction_seconds",
        buckets(0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5, 30)
    )]
    seconds: Histogram,
    /// Transactional ids of dead nodes that this node has fenced
    #[metric(name = "sluice_transaction_fenced_ids_total")]
    fenced: IntCounter,
}

/// The transactions of a node. Nothing is sent to Kafka before the first one, so a node needs no
/// ACLs for them otherwise. This type is cheap to clone.
#[derive(Clone)]
pub struct Transactions(Arc<TransactionsInner>);

struct TransactionsInner {
    producers: Producers,
    prefix: String,
    pools: Mutex<HashMap<Option<KafkaUserName>, Arc<ProducerPool>>>,
    /// The limit that leaves half of a pool to the other principals.
    shares: Permits,
    writers: WriterQueues,
    used_ids: watch::Sender<UsedIds>,
    metrics: TransactionMetrics,
}

impl Transactions {
    /// Prepares for transactions whose ids begin with `prefix`. They share the memory and the
    /// properties of `producers`. Call it within a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Internal`]: the name of a metric is already registered.
    pub fn start(
        producers: &Producers,
        prefix: &str,
        metrics: &prometheus::Registry,
    ) -> Result<Self, Error> {
        let metrics = TransactionMetrics::new(metrics);
        Ok(Self(Arc::new(TransactionsInner {
            producers: producers.clone(),
            prefix: prefix.to_owned(),
            pools: Mutex::default(),
            shares: Permits::per_key(POOL_SIZE / 2),
            writers: WriterQueues::new(),
            used_ids: watch::Sender::default(),
            metrics: metrics.map_err(|error| Error::Internal(error.to_string()))?,
        })))
    }

    pub(super) fn shared(&self) -> &ProducersInner {
        &self.0.producers.0
    }

    pub(super) fn producers(&self) -> &Producers {
        &self.0.producers
    }

    pub(super) fn writers(&self) -> &WriterQueues {
        &self.0.writers
    }

    pub(super) fn prefix(&self) -> &str {
        &self.0.prefix
    }

    /// Returns the Kafka account of an identity, if Kafka can run transactions now.
    pub(super) async fn account(&self, of: &KafkaIdentity) -> Result<Arc<KafkaAccount>, Error> {
        // Its consumers would get the records of aborted transactions.
        if self.shared().kafka.config.has_embedded_broker {
            return Err(Error::Unsupported("run transactions"));
        }
        let accounts = &self.shared().kafka.accounts;
        accounts.breaker().check()?;
        Feature::Transactions.require(accounts.own().cluster().native())?;
        accounts.get(of).await
    }

    /// Checks and serializes all records, and writes none. They count in the same budget as `body`.
    /// `principal` is the one whose share of the producers the transaction uses, if they are divided.
    ///
    /// # Errors
    /// [`Error::RecordRefused`], [`Error::Unsupported`], and those of [`Producers::enqueue`].
    pub async fn prepare(
        &self,
        request: &Arc<TransactionRequest>,
        body: &Reservation,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<PreparedTransaction, Error> {
        let account = self.account(identity).await?;
        let preparing = self.prepare_as(account, request, body, identity, principal, deadline);
        preparing.await
    }

    /// Like [`prepare`](Self::prepare), with the account of `identity`.
    pub(super) async fn prepare_as(
        &self,
        account: Arc<KafkaAccount>,
        request: &Arc<TransactionRequest>,
        body: &Reservation,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<PreparedTransaction, Error> {
        let shared = self.shared();
        let mut charge = body.begin_more();
        let span = TraceSpan::current().kafka(SpanKind::Producer, "transaction", None);
        span.set_integer("messaging.batch.message_count", request.order.len());
        let cost = request.topics.iter().map(ProduceRequest::buffer_cost).sum();
        charge
            .try_grow(cost)
            .map_err(|_| Error::LimitReached(Limit::ProduceBufferBytes))?;
        charge.force_grow(trace_cost(&span, request.order.len()));
        let used_bytes = body.amount() + cost;
        let max_record_bytes = shared.config.max_record_bytes;
        let mut converter = Converter::new(body, used_bytes, max_record_bytes, deadline);
        let mut converted = Vec::new();
        for topic in &request.topics {
            let partition_count = partition_count(&account.producers.topics, topic, deadline);
            let partition_count = partition_count.await?;
            let (key, value) = topic
                .serializers(shared.kafka.schemas.as_ref(), principal, deadline)
                .await?;
            let mut records = topic.records.clone();
            let refused = converter.convert([key, value], &mut records).await?;
            let serializer = RecordSerializer {
                partition_count,
                max_record_bytes,
                traceparent: traceparent(&span),
            };
            converted.push((serializer, records, refused));
        }
        converter.finish(&mut charge);
        let compression = request.compression();
        let request = Arc::clone(request);
        let size = charge.amount() as usize;
        let serialize = move || serialize(&request, converted, charge);
        let records = work::by_size(body.principal(), size, serialize).await??;
        Ok(PreparedTransaction {
            transactions: self.clone(),
            records: Arc::new(records),
            compression,
            account,
            identity: identity.clone(),
            principal: principal.cloned(),
            _span: span,
        })
    }

    /// Runs `work`, which writes to `topics`, in the pool of the Kafka user, within the share of the
    /// principal.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        user: Option<&KafkaUserName>,
        principal: Option<&PrincipalName>,
        settings: ProducerSettings,
        topics: Vec<TopicName>,
        deadline: Deadline,
        work: impl Fn(&mut TransactionalProducer) -> Result<T, Failure> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let share = timeout_at(deadline.instant(), self.0.shares.acquire(principal)).await;
        let _share = share.map_err(|_| Error::KafkaTimeout)?;
        let changes = Arc::clone(&self.shared().topic_changes);
        let attempt = move |producer: &mut TransactionalProducer| {
            changes.catch_up(
                producer.client.client(),
                &producer.known_until,
                &topics,
                deadline,
            )?;
            work(producer)
        };
        self.pool(user)?.run(settings, deadline, attempt).await
    }

    fn pool(&self, user: Option<&KafkaUserName>) -> Result<Arc<ProducerPool>, Error> {
        let mut pools = self.0.pools.lock();
        let user = user.cloned();
        if let Some(pool) = pools.get(&user) {
            return Ok(Arc::clone(pool));
        }
        let used_ids = self.0.used_ids.clone();
        let owner = user.clone();
        let on_open = move |slot, id: &str| {
            let user = owner.clone();
            let id = id.to_owned();
            used_ids.send_modify(|all| drop(all.insert((user.clone(), slot), UsedId { user, id })));
        };
        let ProducersInner { kafka, config, .. } = self.shared();
        let pool = ProducerPool::new(&kafka.config, config, kafka.closer.clone(), on_open)?;
        pools.insert(user, Arc::clone(&pool));
        Ok(pool)
    }

    /// Counts a request in the metrics. `Err(None)` stands for an error of another crate.
    pub fn count(&self, result: Result<&TransactionOutcome, Option<&Error>>) {
        let outcome = match result {
            Ok(outcome) => outcome.as_str(),
            Err(Some(Error::OutcomeUnknown(_))) => "unknown",
            Err(_) => "failed",
        };
        self.0.metrics.outcomes.with_label_values(&[outcome]).inc();
    }

    /// Returns the transactional ids with which this node may have an open transaction. An id is
    /// added when Kafka has accepted it, before its first transaction.
    pub fn used_ids(&self) -> watch::Receiver<UsedIds> {
        self.0.used_ids.subscribe()
    }

    /// Ends the open transaction with an id that a dead node has used, if there is one.
    ///
    /// # Errors
    /// Those of a transaction. Kafka then aborts it after its timeout.
    pub async fn fence(&self, used: UsedId, deadline: Deadline) -> Result<(), Error> {
        let UsedId { user, id } = used;
        // This node may never have seen the credentials of a login.
        let user = user.filter(|user| !user.is_login());
        let accounts = &self.shared().kafka.accounts;
        let login = accounts.login(user.as_ref())?;
        let pool = self.pool(user.as_ref())?;
        pool.fence(id, &login, deadline).await?;
        self.0.metrics.fenced.inc();
        Ok(())
    }

    /// Closes the producers that have not been used for some minutes. Call this from time to time.
    pub fn close_idle(&self) {
        let mut pools = self.0.pools.lock();
        pools.values().for_each(|pool| pool.close_idle());
        // Each pool has a thread, and any number of users can log in.
        pools.retain(|_, pool| Arc::strong_count(pool) > 1 || pool.has_producers());
    }
}

/// Serialized records, and their bytes in the budget.
pub(super) struct SerializedRecords {
    pub(super) all: Vec<TransactionRecord>,
    /// The bytes of keys, values and headers, for each topic of the request.
    bytes_by_topic: Vec<u64>,
    _charge: Reservation,
}

fn serialize(
    request: &TransactionRequest,
    mut converted: Vec<(RecordSerializer, Vec<ProducerRecord>, RefusedRecords)>,
    charge: Reservation,
) -> Result<SerializedRecords, Error> {
    let mut all = Vec::with_capacity(request.order.len());
    let mut bytes_by_topic = vec![0; request.topics.len()];
    for (index, &(of_topic, in_topic)) in request.order.iter().enumerate() {
        let topic = &request.topics[of_topic].topic;
        let (serializer, records, refused) = &mut converted[of_topic];
        let record = std::mem::take(&mut records[in_topic]);
        let refused = refused.remove(&in_topic);
        let parts = refused.map_or_else(|| serializer.serialize(&record), Err);
        let (parts, record_bytes) = parts.map_err(|error| Error::RecordRefused {
            index,
            topic: topic.clone(),
            error: Box::new(error),
        })?;
        bytes_by_topic[of_topic] += record_bytes as u64;
        all.push(TransactionRecord {
            topic: topic.clone(),
            key: parts.key.map(Into::into),
            value: parts.value.map(Into::into),
            partition: record.partition,
            timestamp: record.timestamp,
            headers: parts.headers,
        });
    }
    Ok(SerializedRecords {
        all,
        bytes_by_topic,
        _charge: charge,
    })
}

/// Records that are ready to be written in a transaction. This type is cheap to clone.
#[derive(Clone)]
pub struct PreparedTransaction {
    pub(super) transactions: Transactions,
    pub(super) records: Arc<SerializedRecords>,
    pub(super) compression: Compression,
    pub(super) account: Arc<KafkaAccount>,
    pub(super) identity: KafkaIdentity,
    pub(super) principal: Option<PrincipalName>,
    _span: TraceSpan,
}

impl PreparedTransaction {
    pub fn has_records(&self) -> bool {
        !self.records.all.is_empty()
    }

    /// Returns the bytes of keys, values and headers, for each topic in the order of the request.
    pub fn bytes_by_topic(&self) -> &[u64] {
        &self.records.bytes_by_topic
    }

    /// Writes the records with an id of `node`, all or none. Returns where they are.
    ///
    /// # Errors
    /// As [`ProducerPool::write`].
    pub async fn write(
        self,
        node: NodeId,
        deadline: Deadline,
    ) -> Result<Vec<RecordMetadata>, Error> {
        let records = Arc::clone(&self.records);
        let started_at = Instant::now();
        let work = move |producer: &mut TransactionalProducer| producer.run(&records.all, deadline);
        let written = self.run(self.id_of(&node), deadline, work).await?;
        self.count_written(started_at);
        Ok(written)
    }

    /// Writes the records with an id of `node`, and commits offsets, all or nothing.
    ///
    /// # Errors
    /// As [`ProducerPool::write`].
    pub async fn write_and_commit(
        self,
        node: NodeId,
        commit: ConditionalCommit,
        deadline: Deadline,
    ) -> Result<ConditionalResult, Error> {
        let records = Arc::clone(&self.records);
        let started_at = Instant::now();
        let work = move |producer: &mut TransactionalProducer| {
            producer.run_conditional(&records.all, &commit, deadline)
        };
        let result = self.run(self.id_of(&node), deadline, work).await?;
        if result.written.is_some() {
            self.count_written(started_at);
        }
        Ok(result)
    }

    fn id_of(&self, node: &NodeId) -> TransactionalId {
        let user = self.identity.user.as_ref();
        let user = user.map_or("", KafkaUserName::as_str);
        let prefix = self.transactions.prefix();
        TransactionalId::Numbered(format!("{prefix}:node:{user}:{node}:"))
    }

    /// Runs `work` with a producer for these records.
    async fn run<T: Send + 'static>(
        &self,
        id: TransactionalId,
        deadline: Deadline,
        work: impl Fn(&mut TransactionalProducer) -> Result<T, Failure> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let settings = ProducerSettings {
            id,
            is_id_shared: false,
            login: self.account.login(),
            compression: self.compression,
            batch_bytes: None,
            is_unbatched: false,
        };
        let user = self.identity.user.as_ref();
        let principal = self.principal.as_ref();
        let topics = BTreeSet::from_iter(self.records.all.iter().map(|record| &record.topic));
        let topics = topics.into_iter().cloned().collect();
        let running = (self.transactions).run(user, principal, settings, topics, deadline, work);
        let result = running.await;
        if let Err(Error::RecordRefused { topic, error, .. }) = &result
            && **error == RecordError::TopicNotFound
        {
            self.account.producers.topics.forget(topic);
        }
        result
    }

    pub(super) fn count_written(&self, started_at: Instant) {
        let seconds = &self.transactions.0.metrics.seconds;
        seconds.observe(started_at.elapsed().as_secs_f64());
        let producers = &self.transactions.shared().metrics;
        producers.records.inc_by(self.records.all.len() as u64);
        let bytes = self.bytes_by_topic().iter().sum();
        producers.record_bytes.inc_by(bytes);
    }
}
