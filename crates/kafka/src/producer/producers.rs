//! Writes records to Kafka with the producers of a node.

use std::sync::Arc;
use std::time::Duration;

use sluice_formats::Serializer;
use sluice_runtime::telemetry::traces::{SpanKind, TraceSpan};
use sluice_runtime::{Budget, Deadline, Headroom, Reservation, work};
use sluice_types::{KafkaIdentity, Limit, PrincipalName, TopicName};
use tokio::time::{Instant, timeout_at};

use super::account_producers::ProducerSlot;
use super::config::{Linger, ProducerConfig};
use super::convert::{Converter, RefusedRecords};
use super::delivery::{Delivery, DeliveryTracker};
use super::enqueue::{Enqueuer, Interruption, RecordSerializer, traceparent};
use super::kafka_producer::{KafkaProducer, ProducerResources};
use super::metrics::{ProducerMetrics, ProducerTotals};
use super::record::{Compression, ProduceRequest, ProducerRecord, trace_cost};
use super::topic_cache::TopicCache;
use super::topic_changes::TopicChanges;
use crate::accounts::KafkaAccount;
use crate::{Error, Feature, Kafka};

/// If a request has more bytes or more records than this, they are put into the queue on the
/// blocking pool, because it takes longer.
pub(super) const LARGE_BYTES: u64 = 256 * 1024;
pub(super) const LARGE_RECORDS: usize = 500;

/// How long a producer may take to fetch the partitions of a topic.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// The producers of a node: two for each Kafka account and codec. A producer is created when it is
/// first used. This type is cheap to clone.
#[derive(Clone)]
pub struct Producers(pub(super) Arc<ProducersInner>);

pub(super) struct ProducersInner {
    pub(super) kafka: Arc<Kafka>,
    pub(super) config: ProducerConfig,
    /// Whether the operator has set `linger.ms`.
    has_own_linger: bool,
    budget: Budget,
    pub(super) topic_changes: Arc<TopicChanges>,
    pub(super) metrics: Arc<ProducerMetrics>,
}

impl Producers {
    /// Prepares producers for this Kafka cluster. They are created later. If
    /// properties are configured, this blocks for a short time to check that librdkafka accepts
    /// them together.
    ///
    /// # Errors
    /// [`Error::Internal`]: librdkafka refuses the properties, or the name of a metric is already
    /// registered.
    pub fn start(
        kafka: &Arc<Kafka>,
        config: ProducerConfig,
        metrics: &prometheus::Registry,
    ) -> Result<Self, Error> {
        let metrics = ProducerMetrics::register(metrics)
            .map_err(|error| Error::Internal(error.to_string()))?;
        let metrics = Arc::new(metrics);
        if !kafka.config.properties.is_empty() || !config.properties.is_empty() {
            let settings = config.strictest_config(&kafka.config);
            let login = kafka.accounts.own().login();
            let resources = ProducerResources::new(kafka, &metrics);
            drop(KafkaProducer::new(settings, &login, resources)?);
        }
        Ok(Self(Arc::new(ProducersInner {
            budget: Budget::bytes(config.max_buffer_bytes)
                .with_min_share(config.max_request_bytes)
                .with_gauge(metrics.buffered_bytes.clone()),
            has_own_linger: config.sets_linger(&kafka.config),
            topic_changes: Arc::default(),
            kafka: Arc::clone(kafka),
            config,
            metrics,
        })))
    }

    /// Returns the budget for the bytes of produce requests. Code that reads request bodies must
    /// count them there.
    pub fn budget(&self) -> &Budget {
        &self.0.budget
    }

    /// Returns the size of the largest record, in bytes.
    pub fn max_record_bytes(&self) -> usize {
        self.0.config.max_record_bytes
    }

    /// Makes all later writes to a topic use the partitions that Kafka then reports, also in transactions.
    pub fn note_topic_change(&self, topic: &TopicName) {
        self.0.topic_changes.note(topic);
        for account in self.0.kafka.accounts.all() {
            account.producers.topics.forget(topic);
        }
    }

    /// Returns the number of partitions of a topic, as the producers of `identity` know it.
    ///
    /// # Errors
    /// As [`enqueue`](Self::enqueue).
    pub async fn partition_count(
        &self,
        topic: &TopicName,
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<i32, Error> {
        self.0.kafka.check_circuit_breaker()?;
        let account = self.0.kafka.accounts.get(identity).await?;
        account
            .producers
            .topics
            .partition_count(topic, deadline)
            .await
    }

    /// Returns the records that [`enqueue`](Self::enqueue) would refuse if it had these
    /// serializers, and writes none. The copies of the records count in the budget of `body`.
    ///
    /// # Errors
    /// As [`enqueue`](Self::enqueue).
    pub async fn find_refused(
        &self,
        request: &ProduceRequest,
        serializers: [Serializer; 2],
        body: &Reservation,
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<RefusedRecords, Error> {
        self.0.kafka.check_circuit_breaker()?;
        let account = self.0.kafka.accounts.get(identity).await?;
        let max_record_bytes = self.max_record_bytes();
        let serializer = RecordSerializer {
            partition_count: partition_count(&account.producers.topics, request, deadline).await?,
            max_record_bytes,
            traceparent: None,
        };
        let mut converter = Converter::new(body, body.amount(), max_record_bytes, deadline);
        let copy_bytes = |it: &ProducerRecord| size_of::<ProducerRecord>() + it.headers.size();
        let copied_bytes: usize = request.records.iter().map(copy_bytes).sum();
        converter.count_added(copied_bytes as u64)?;
        let mut records = request.records.clone();
        let mut refused = converter.convert(serializers, &mut records).await?;
        let checking = work::by_size(body.principal(), copied_bytes, move || {
            for (index, record) in records.iter().enumerate() {
                if let Err(error) = serializer.serialize(record) {
                    refused.entry(index).or_insert(error);
                }
            }
            refused
        });
        Ok(checking.await?)
    }

    /// Puts the records of a request into a producer's queue, in order. If it returns an error,
    /// none of them is in the queue. The [`Delivery`] reports errors of single records. They are
    /// written as `identity`. Records that are in the queue wait for a broker; while none can be
    /// reached, further requests get an error.
    ///
    /// `body` counts the bytes from which the records were parsed, until they are in the queue.
    /// There they count for the same principal.
    ///
    /// If the future is dropped, it is not known how many records are in the queue.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`]; [`Error::LimitReached`]; [`Error::RequestTooLarge`];
    /// [`Error::AccessDenied`]; [`Error::FeatureMissing`];
    /// [`Error::KafkaUnavailable`] and [`Error::KafkaTimeout`] if it is not known whether the topic
    /// exists; [`Error::KafkaUserUnavailable`], [`Error::LimitReached`]. With schemas also
    /// [`Error::SchemaRegistryNotConfigured`] and [`Error::SchemaRegistryUnavailable`].
    pub async fn enqueue(
        &self,
        mut request: ProduceRequest,
        body: Reservation,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<Delivery, Error> {
        let inner = &*self.0;
        let schemas = inner.kafka.schemas.as_ref();
        if request.needs_schemas() && schemas.is_none() {
            return Err(Error::SchemaRegistryNotConfigured);
        }
        inner.kafka.check_circuit_breaker()?;
        let mut charge = body.begin_more();
        let topic = Some(request.topic.as_str());
        let span = TraceSpan::current().kafka(SpanKind::Producer, "send", topic);
        span.set_integer("messaging.batch.message_count", request.records.len());
        let cost = request.buffer_cost();
        charge
            .try_grow(cost)
            .map_err(|_| Error::LimitReached(Limit::ProduceBufferBytes))?;
        charge.force_grow(trace_cost(&span, request.records.len()));
        let account = inner.kafka.accounts.get(identity).await?;
        let topics = &account.producers.topics;
        let partitions = partition_count(topics, &request, deadline).await?;
        let (key, value) = request.serializers(schemas, principal, deadline).await?;
        let used_bytes = body.amount() + cost;
        let max_record_bytes = inner.config.max_record_bytes;
        let mut converter = Converter::new(&body, used_bytes, max_record_bytes, deadline);
        let refused = converter
            .convert([key, value], &mut request.records)
            .await?;
        converter.finish(&mut charge);
        let codec = account.producers.codec(request.compression);
        // Asynchronous requests always use the same producer, because that keeps their order.
        let shares_batches = !inner.has_own_linger && (request.is_async || codec.is_busy());
        let linger = if shares_batches {
            Linger::Short
        } else {
            Linger::Configured
        };
        let open_request = codec.begin_request();
        let producer = if request.is_async {
            let waiting =
                self.producer_in_order(&account, request.compression, linger, &request.topic);
            let waited = timeout_at(deadline.instant(), waiting).await;
            waited.map_err(|_| Error::KafkaTimeout)??
        } else {
            self.producer(&account, request.compression, linger, &request.topic)
                .await?
        };
        if (inner.topic_changes).is_outdated(&request.topic, &producer.known_until) {
            let changes = Arc::clone(&inner.topic_changes);
            let outdated = Arc::clone(&producer);
            let topic = request.topic.clone();
            let catch_up = move || outdated.catch_up(&changes, &topic, deadline);
            inner.kafka.blocking.run(catch_up).await??;
        }
        let began = Instant::now();
        let is_large = charge.amount() > LARGE_BYTES || request.records.len() > LARGE_RECORDS;
        let mut enqueuer = Enqueuer {
            tracker: DeliveryTracker::new(request.records.len(), partitions, charge, open_request),
            request,
            refused,
            serializer: RecordSerializer {
                partition_count: partitions,
                max_record_bytes,
                traceparent: traceparent(&span),
            },
            producer,
            metrics: Arc::clone(&inner.metrics),
            has_refreshed_metadata: false,
            next: 0,
            sent: 0,
            sent_bytes: 0,
        };
        let mut has_replaced = false;
        loop {
            let progress = if is_large {
                let run = inner.kafka.blocking.run(move || {
                    let progress = enqueuer.enqueue_all();
                    (enqueuer, progress)
                });
                let (back, progress) = run.await?;
                enqueuer = back;
                progress
            } else {
                enqueuer.enqueue_all()
            };
            match progress {
                Ok(()) => break,
                Err(Interruption::UnknownPartition) => {
                    let wait = METADATA_TIMEOUT.min(deadline.remaining());
                    let learning = inner.kafka.blocking.run(move || {
                        let topic = enqueuer.request.topic.as_str();
                        enqueuer.producer.refresh_metadata(topic, wait);
                        enqueuer.has_refreshed_metadata = true;
                        enqueuer
                    });
                    enqueuer = learning.await?;
                }
                Err(Interruption::FatalError) if has_replaced => {
                    let reason = "new producers fail immediately";
                    return Err(Error::KafkaUnavailable(reason.to_owned()));
                }
                Err(Interruption::FatalError) => {
                    let request = &enqueuer.request;
                    let replacing =
                        self.producer(&account, request.compression, linger, &request.topic);
                    enqueuer.producer = replacing.await?;
                    has_replaced = true;
                }
            }
        }
        drop(body);
        let topic = enqueuer.request.topic;
        Ok(Delivery {
            tracker: enqueuer.tracker,
            producer: Some(enqueuer.producer),
            on_topic_missing: Box::new(move || account.producers.topics.forget(&topic)),
            metrics: enqueuer.metrics,
            started_at: began,
            span,
            is_async: enqueuer.request.is_async,
            queued_records: enqueuer.sent,
            queued_bytes: enqueuer.sent_bytes,
        })
    }

    /// Returns the same as [`producer`](Self::producer), but only when the producers that it has
    /// replaced have sent all their records. Otherwise, an asynchronous request could overtake an
    /// earlier one.
    async fn producer_in_order(
        &self,
        account: &KafkaAccount,
        compression: Compression,
        linger: Linger,
        topic: &TopicName,
    ) -> Result<Arc<KafkaProducer>, Error> {
        let slot = account.producers.codec(compression).slot(linger);
        loop {
            let producer = self.producer(account, compression, linger, topic).await?;
            if !slot.has_retired_producers() {
                return Ok(producer);
            }
            // It may be retired too, and would then wait for this request.
            drop(producer);
            slot.wait_for_retired_producers().await;
        }
    }

    /// Returns the producer of an account with this codec and linger. If there is none that works,
    /// creates it for writing to this topic.
    pub(super) async fn producer(
        &self,
        account: &KafkaAccount,
        compression: Compression,
        linger: Linger,
        topic: &TopicName,
    ) -> Result<Arc<KafkaProducer>, Error> {
        let inner = &*self.0;
        let slot = account.producers.codec(compression).slot(linger);
        if let Some(producer) = slot.usable() {
            return Ok(producer);
        }
        let _guard = slot.creation_lock.lock().await;
        if let Some(producer) = slot.usable() {
            return Ok(producer);
        }
        Feature::IdempotentProducers.require(account.cluster().native())?;
        inner.kafka.accounts.make_room(Headroom::NEEDED).await;
        let settings = inner
            .config
            .client_config(&inner.kafka.config, compression, linger);
        let login = account.login();
        let first_login = login.clone();
        let resources = ProducerResources::new(&inner.kafka, &inner.metrics);
        let topic = topic.clone();
        let made = inner.kafka.blocking.run(move || {
            let producer = KafkaProducer::new(settings, &first_login, resources)?;
            producer.init_producer_id(topic.as_str());
            Ok::<_, Error>(producer)
        });
        let made = match made.await? {
            Ok(made) => Arc::new(made),
            // On a full node, a producer that only holds deleted topics is better than none.
            Err(error) => {
                let present = slot.current().filter(|it| !it.has_fatal_error());
                return present.ok_or(error);
            }
        };
        if slot
            .current()
            .is_some_and(|it| it.has_fatal_error() && !it.is_denied())
        {
            inner.metrics.replaced.inc();
        }
        slot.set(Arc::clone(&made));
        if !account.has_login(&login) {
            // The credentials have changed while it was created.
            slot.retire(&account.login());
        }
        Ok(made)
    }

    pub fn totals(&self) -> ProducerTotals {
        self.0.metrics.totals()
    }

    /// Returns the metrics of the node's producers.
    #[cfg(test)]
    pub(super) fn metrics(&self) -> &ProducerMetrics {
        &self.0.metrics
    }

    /// Returns the producer of the node itself, without compression.
    #[cfg(test)]
    pub(super) async fn own_producer(
        &self,
        linger: Linger,
        topic: &TopicName,
    ) -> Arc<KafkaProducer> {
        let producer = self.producer(
            self.0.kafka.accounts.own(),
            Compression::None,
            linger,
            topic,
        );
        producer.await.unwrap()
    }

    /// Waits until Kafka has acknowledged all records in the queues, but not longer than the
    /// deadline. Returns how many records are left.
    pub async fn flush(&self, deadline: Deadline) -> usize {
        let accounts = self.0.kafka.accounts.all();
        let slots = Vec::from_iter(
            accounts
                .iter()
                .flat_map(|account| account.producers.slots()),
        );
        let producers = Vec::from_iter(slots.iter().copied().filter_map(ProducerSlot::current));
        let flushing = producers.into_iter().map(|producer| {
            let wait = deadline.remaining();
            self.0.kafka.blocking.run(move || producer.flush(wait))
        });
        let left = futures::future::join_all(flushing).await;
        let left = left.into_iter().filter_map(Result::ok);
        let left = left.filter_map(|count| usize::try_from(count).ok()).sum();
        for slot in slots {
            let waited = timeout_at(deadline.instant(), slot.wait_for_retired_producers()).await;
            if waited.is_err() {
                tracing::warn!("a replaced producer has not sent all its records");
            }
        }
        left
    }
}

/// Returns the number of partitions of the topic. It is refreshed if a record names a higher
/// partition.
pub(super) async fn partition_count(
    topics: &TopicCache,
    request: &ProduceRequest,
    deadline: Deadline,
) -> Result<i32, Error> {
    let topic = &request.topic;
    let known = topics.partition_count(topic, deadline).await?;
    let partitions = request.records.iter().flat_map(|record| record.partition);
    match partitions.max().filter(|highest| highest.get() >= known) {
        Some(_) => topics.refreshed_partition_count(topic, deadline).await,
        None => Ok(known),
    }
}
