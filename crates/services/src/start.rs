//! Creates the parts of the services.

use std::sync::Arc;
use std::time::Duration;

use sluice_access::usage::Usage;
use sluice_access::{AccessControl, RequestLimits};
use sluice_actors::{Sessions, SessionsConfig};
use sluice_cluster::queues::ClusterQueues;
use sluice_cluster::sessions::{ClusterSessionRegistry, LocalHost, Ownership};
use sluice_cluster::{ClusterMember, ControlThread, NodeHealth, TransactionRecovery};
use sluice_config::Config;
use sluice_formats::RecordEncoder;
use sluice_kafka::transaction::{Keys, KeysConfig, Transactions};
use sluice_kafka::{Kafka, Producers, TopicReader};
use sluice_monitor::{Monitor, MonitorParts};
use sluice_push::{PushParts, Pushers};
use sluice_runtime::{ResponseBudget, Tasks};
use sluice_streams::{StreamsConfig, TopicStreams};
use sluice_types::Clock;

use crate::request_log::RequestLog;
use crate::{Guarded, KafkaCredentialsWatch, Services};

/// How long closing a Kafka consumer may take before the node stops waiting.
pub(crate) const CONSUMER_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// What exists before the services start.
pub struct ServiceParts {
    pub config: Config,
    pub clock: Arc<dyn Clock>,
    pub metrics: prometheus::Registry,
    pub tasks: Tasks,
    /// The thread on which `member` was opened.
    pub control: ControlThread,
    pub access: AccessControl,
    pub member: ClusterMember,
    pub node_health: Arc<NodeHealth>,
    pub limits: ServiceLimits,
    /// Whether the broker is the embedded one, which does not support all features.
    pub has_embedded_broker: bool,
}

/// The limits that depend on the machine.
#[derive(Clone, Copy, Debug)]
pub struct ServiceLimits {
    pub max_sessions: usize,
    pub session_threads: usize,
}

/// The reason why the services did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// For example because of a librdkafka property.
    #[error("sessions cannot start")]
    Sessions(#[source] sluice_kafka::Error),
    #[error("producers cannot start")]
    Producers(#[source] sluice_kafka::Error),
    #[error("metrics cannot be registered")]
    Metrics(#[from] prometheus::Error),
}

impl Services {
    /// Creates all parts. The node joins its cluster in [`join_cluster`](Self::join_cluster). Call
    /// it within a tokio runtime.
    ///
    /// # Errors
    /// If a part cannot be created, see [`StartError`].
    pub fn start(parts: ServiceParts) -> Result<Self, StartError> {
        let config = &parts.config;
        let metrics = &parts.metrics;
        let registry = parts.member.registry();
        let identity = parts.member.identity();
        let kafka = Kafka::start(
            parts.kafka_config(),
            Arc::new(parts.access.clone()),
            metrics,
        )
        .map_err(StartError::Sessions)?;
        if let Some(logins) = &parts.access.logins {
            logins.connect(&kafka);
            logins.ignore_claims_while(parts.member.check_for_node_before(4));
        }
        let kafka_credentials = KafkaCredentialsWatch::register(
            kafka.clone(),
            &config.kafka,
            parts.access.kafka_users(),
            metrics,
        )?;
        let response_budget = ResponseBudget::new(config.limits.inflight_response_bytes);
        let (sessions, ownership) = parts.start_sessions(&kafka, &response_budget)?;
        let queues = ClusterQueues::new(
            config,
            &kafka,
            &response_budget,
            (registry.clone(), identity.clone()),
            parts.access.watch_rules(),
            metrics,
        )?;
        let guarded = parts.start_guarded(&kafka, &response_budget)?;
        let observed = MonitorParts {
            identity: identity.clone(),
            registry: registry.clone(),
            sessions: sessions.clone(),
            queues: queues.clone(),
            kafka: kafka.clone(),
            keys: guarded.keys.clone(),
            health: parts.node_health.clone(),
            clock: parts.clock.clone(),
            settings: config.metrics.clone(),
            volume: (parts.member.membership())
                .map(|it| (it.consensus.clone(), config.cluster.min_free_bytes)),
        };
        let monitor = Monitor::register(observed, metrics)?;
        ownership.set_observer(monitor.observer());
        let record_encoder = RecordEncoder::new(kafka.schemas.clone());
        let usage = Usage::register(&config.metrics, metrics)?;
        let for_push = PushParts {
            settings: config.push.clone(),
            identity: identity.clone(),
            registry: registry.clone(),
            queues: queues.clone(),
            rules: parts.access.watch_rules(),
            usage: usage.clone(),
            kafka: kafka.clone(),
            encoder: record_encoder.clone(),
            response_budget: response_budget.clone(),
            clock: parts.clock.clone(),
            tasks: parts.tasks.clone(),
        };
        Ok(Self {
            pushers: Pushers::register(for_push, config, metrics)?,
            guarded,
            limits: Arc::new(RequestLimits::register(metrics)?),
            request_log: RequestLog::register(&config.limits, metrics)?,
            usage,
            record_encoder,
            transaction_recovery: TransactionRecovery::default(),
            config: parts.config,
            clock: parts.clock,
            metrics: parts.metrics,
            tasks: parts.tasks,
            control: parts.control,
            access: parts.access,
            member: parts.member,
            node_health: parts.node_health,
            identity,
            monitor,
            kafka,
            kafka_credentials,
            response_budget,
            ownership,
            sessions,
            queues,
        })
    }
}

impl ServiceParts {
    fn kafka_config(&self) -> sluice_kafka::Config {
        sluice_kafka::Config {
            close_timeout: CONSUMER_CLOSE_TIMEOUT,
            schema_registry: self.config.schema_registry.clone(),
            has_embedded_broker: self.has_embedded_broker,
            ..self.config.kafka.client_config()
        }
    }

    fn start_sessions(
        &self,
        kafka: &Arc<Kafka>,
        response_budget: &ResponseBudget,
    ) -> Result<(Sessions, Ownership), StartError> {
        let registry = self.member.registry();
        let identity = self.member.identity();
        let (sessions, events) = Sessions::start(
            SessionsConfig {
                max_sessions: self.limits.max_sessions,
                session_threads: self.limits.session_threads,
                response_budget: response_budget.clone(),
            },
            kafka.clone(),
            Arc::new(ClusterSessionRegistry::new(
                registry.clone(),
                identity.clone(),
            )),
            self.clock.clone(),
            &self.metrics,
        )
        .map_err(StartError::Sessions)?;
        let host = LocalHost {
            sessions: sessions.clone(),
            kafka: kafka.clone(),
        };
        let clock = self.clock.clone();
        let rules = self.access.watch_rules();
        let ownership =
            Ownership::start(identity, registry, host, events, clock, rules, &self.tasks)
                .with_embedded_broker(self.has_embedded_broker);
        if self.member.membership().is_some() {
            ownership.register_metrics(&self.metrics)?;
        }
        self.node_health.set_ownership(ownership.clone());
        let audit = self.access.audit.clone();
        ownership.set_audit_log(move |session, lost| audit.record_ended_session(session, lost));
        Ok((sessions, ownership))
    }

    fn start_guarded(
        &self,
        kafka: &Arc<Kafka>,
        response_budget: &ResponseBudget,
    ) -> Result<Guarded, StartError> {
        let config = &self.config;
        let metrics = &self.metrics;
        let producers = Producers::start(kafka, config.producer_config(), metrics)
            .map_err(StartError::Producers)?;
        let prefix = &config.kafka.transaction_prefix;
        let transactions =
            Transactions::start(&producers, prefix, metrics).map_err(StartError::Producers)?;
        let for_keys = KeysConfig {
            window: config.limits.idempotency_window,
            max_bytes: config.limits.idempotency_bytes,
        };
        let keys = Keys::start(&transactions, for_keys, metrics).map_err(StartError::Producers)?;
        let topic_reader = TopicReader::new(kafka, response_budget);
        let limits = StreamsConfig {
            max_topics: config.limits.stream_topics,
            buffer_bytes: config.limits.stream_buffer_bytes,
        };
        Ok(Guarded {
            topic_streams: TopicStreams::new(limits, kafka, topic_reader.clone(), metrics)?,
            producers,
            transactions,
            keys,
            topic_reader,
        })
    }
}

#[cfg(feature = "test-util")]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
impl Services {
    /// Starts the services of a node that has no volume and can reach no broker.
    pub fn for_tests(clock: Arc<dyn Clock>) -> Self {
        let config = Config::for_tests();
        let metrics = prometheus::Registry::new();
        let tasks = Tasks::default();
        let node = sluice_cluster::NodeInfo {
            name: config.cluster.node_name.clone(),
            address: sluice_cluster::UNUSED_ADDRESS.parse().unwrap(),
            capacity: 10,
        };
        let parts = ServiceParts {
            access: AccessControl::start(&config, |_| Ok(()), &clock, &metrics, &tasks).unwrap(),
            member: ClusterMember::standalone(&node, &*clock),
            node_health: Arc::new(NodeHealth::register(&metrics).unwrap()),
            limits: ServiceLimits {
                max_sessions: 10,
                session_threads: 1,
            },
            control: ControlThread::start().unwrap(),
            has_embedded_broker: false,
            config,
            clock,
            metrics,
            tasks,
        };
        Self::start(parts).unwrap()
    }
}
