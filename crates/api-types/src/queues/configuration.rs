//! Defines the request that creates or changes a queue.

use sluice_types::{DeliveryRate, IsolationLevel, QueueOrder, QueueSpec, QueueStart, RetryPolicy};

use super::{
    ApiMaxDeliveries, ApiQueueOrder, ApiQueueStart, ApiSecretName, HeaderNames, PushConfiguration,
    QueueSetup,
};
use crate::prelude::*;

/// The configuration of a queue.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors)]
#[schema(example = json!({"topics": ["orders"], "max_deliveries": 3}))]
pub struct QueueConfiguration {
    /// The topics: {min} to {max}, all different.
    pub topics: Topics,
    /// The order of the messages, by default `{default}`.
    #[schema(default = "none")]
    pub order: ApiQueueOrder,
    /// Where the queue starts in a topic that it has not read before: `earliest` (the default), `latest`,
    /// `{"group": NAME}` for the offsets of a stopped consumer group, `{"timestamp": TIME}`, or
    /// `{"offsets": {TOPIC: {PARTITION: OFFSET}}}`. The group can have the name of the queue. Together
    /// with `group`, `offsets` apply to the partitions in which the group has no usable offset.
    #[schema(default = "earliest")]
    pub start: ApiQueueStart,
    /// By default `{default}`.
    #[schema(default = "read_committed")]
    pub isolation_level: ApiIsolationLevel,
    /// After how many failed deliveries a message becomes a dead letter: 1 to 10,000, or `unlimited`.
    /// By default 300, which lasts about a day with the default backoff.
    pub max_deliveries: Option<ApiMaxDeliveries>,
    /// The delay after the first failure of a message, in milliseconds: {min} to {max} (12 hours), by
    /// default {default}. It doubles with each further failure, and varies by up to 25 % either way.
    #[schema(default = json!(RetryPolicy::DEFAULT.backoff_ms))]
    pub backoff_ms: BackoffMs,
    /// The delay at which the doubling ends, in milliseconds: from `backoff_ms` to 12 hours. By default
    /// 5 minutes, or `backoff_ms` if that is longer.
    pub max_backoff_ms: Option<BackoffMs>,
    /// How long a message can be failing or in flight before it raises the alert `messages_stuck`, or
    /// wait before it raises `queue_behind`, in milliseconds: {min} to {max} (30 days), by default {default}.
    #[schema(default = json!(QueueSpec::DEFAULT_ALERT_AFTER_MS))]
    pub alert_after_ms: Integer<1_000, 2_592_000_000>,
    /// The record header that names the tenant of a message: 1 to 100 characters. Tenants take turns.
    /// By default, the queue has no tenants. After a change, waiting messages that the queue has
    /// already read keep their old tenants.
    pub tenant_header: Option<Text<100>>,
    /// The most deliveries per second, including retries, for all workers together: 0.001 to 1,000,000.
    /// By default there is no limit.
    pub rate_per_second: Option<Rate>,
    /// The most messages in flight, for all workers together: 1 to 1,000,000. By default there is no limit.
    pub max_in_flight: Option<MaxInFlight>,
    /// As `rate_per_second`, for each tenant. It needs `tenant_header`.
    pub tenant_rate_per_second: Option<Rate>,
    /// As `max_in_flight`, for each tenant. It needs `tenant_header`.
    pub tenant_max_in_flight: Option<MaxInFlight>,
    /// Where dead letters are written, by default the name of the queue and `.dead-letters`. It must
    /// not be one of `topics`, and not begin with `__`.
    pub dead_letter_topic: Option<ApiTopicName>,
    // The handler parses it as a request of its own, so that its fields get their defaults.
    /// Where the nodes send the messages. By default, workers receive them.
    #[schema(value_type = Option<PushConfiguration>)]
    pub push: Option<Value>,
    /// Whether to take over the delivery log of another cluster that is gone, or to replace a missing
    /// log by an empty one, with which the queue begins at `start`. The other fields that you leave out
    /// then keep their values. It is also needed to take a group back before its consumers have committed
    /// after a handover. It applies only to this request.
    pub recover: Option<bool>,
}

impl QueueConfiguration {
    /// Returns a configuration whose other fields have their defaults.
    pub fn new(topics: Vec<TopicName>, order: QueueOrder) -> Self {
        Self {
            topics: Topics(topics),
            order: ApiQueueOrder(order),
            start: ApiQueueStart(QueueStart::Earliest),
            isolation_level: ApiIsolationLevel(IsolationLevel::ReadCommitted),
            max_deliveries: None,
            backoff_ms: Integer(RetryPolicy::DEFAULT.backoff_ms.into()),
            max_backoff_ms: None,
            alert_after_ms: Integer(QueueSpec::DEFAULT_ALERT_AFTER_MS.into()),
            tenant_header: None,
            rate_per_second: None,
            max_in_flight: None,
            tenant_rate_per_second: None,
            tenant_max_in_flight: None,
            dead_letter_topic: None,
            push: None,
            recover: None,
        }
    }
}

/// The request that changes nothing.
impl From<QueueSetup> for QueueConfiguration {
    fn from(queue: QueueSetup) -> Self {
        let rate = |per_second| DeliveryRate::new(per_second).map(Rate);
        let count = |messages: u32| Integer(messages.into());
        let push = queue.push.map(|push| PushConfiguration {
            url: Text(push.url),
            secret: push.secret.map(ApiSecretName),
            headers: push.headers.map(HeaderNames),
            concurrency: Integer(push.concurrency.into()),
            timeout_ms: Integer(push.timeout_ms.into()),
            key_format: push.key_format,
            value_format: push.value_format,
            protobuf_names: push.protobuf_names,
            protobuf_defaults: push.protobuf_defaults,
        });
        Self {
            topics: Topics(queue.topics.into_iter().collect()),
            order: queue.order,
            start: queue.start,
            isolation_level: queue.isolation_level,
            max_deliveries: Some(queue.max_deliveries),
            backoff_ms: Integer(queue.backoff_ms.into()),
            max_backoff_ms: Some(Integer(queue.max_backoff_ms.into())),
            alert_after_ms: Integer(queue.alert_after_ms.into()),
            tenant_header: queue.tenant_header.map(Text),
            rate_per_second: queue.rate_per_second.and_then(rate),
            max_in_flight: queue.max_in_flight.map(count),
            tenant_rate_per_second: queue.tenant_rate_per_second.and_then(rate),
            tenant_max_in_flight: queue.tenant_max_in_flight.map(count),
            dead_letter_topic: Some(queue.dead_letter_topic),
            push: push.map(|push| json!(push)),
            recover: None,
        }
    }
}

pub type BackoffMs = Integer<1, 43_200_000>;

pub type MaxInFlight = Integer<1, 1_000_000>;

/// A number of deliveries per second.
#[derive(Clone, Copy, Debug, Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub struct Rate(pub DeliveryRate);

inline_schema!(Rate = json!({"type": "number", "minimum": 0.001, "maximum": 1_000_000}));

impl Serialize for Rate {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(self.0.per_second())
    }
}

impl Rate {
    fn parse(value: &Value) -> Result<Self, String> {
        let rate = value.as_f64().and_then(DeliveryRate::new);
        rate.map(Self).ok_or_else(|| {
            must_be(
                "a number from 0.001 to 1000000, or null for no limit",
                value,
            )
        })
    }
}
