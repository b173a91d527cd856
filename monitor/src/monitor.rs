//! Holds the parts of the monitor, and runs their tasks.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntCounter, Registry};
use sluice_actors::Sessions;
use sluice_cluster::operations::Peers;
use sluice_cluster::ownership::SessionObserver;
use sluice_cluster::queues::ClusterQueues;
use sluice_cluster::{NodeHealth, NodeIdentity};
use sluice_config::MetricsSettings;
use sluice_kafka::Kafka;
use sluice_queues::QueueDepth;
use sluice_raft::RegistryHandle;
use sluice_raft::agent::HeartbeatSource;
use sluice_runtime::Deadline;
use sluice_types::{Clock, ConsumerId, GroupId, Timestamp};

use crate::groups::{GroupLags, LagMetric};
use crate::log_ends::LogEnds;
use crate::measured::{Measured, Measurement};
use crate::rates::Samples;
use crate::recorder::Recorder;
use crate::sessions::Tracked;
use crate::{EventLog, SessionClients, millis};

const QUEUE_DEPTH_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a node that the monitor observes.
pub struct MonitorParts {
    pub identity: NodeIdentity,
    pub registry: RegistryHandle,
    pub sessions: Sessions,
    pub queues: ClusterQueues,
    pub kafka: Arc<Kafka>,
    pub health: Arc<NodeHealth>,
    pub clock: Arc<dyn Clock>,
    pub settings: MetricsSettings,
}

/// Knows the sessions of this node, and the events, rates, groups and queues of the cluster.
pub struct Monitor {
    pub workers: crate::QueueWorkers,
    pub(crate) parts: MonitorParts,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) tracked: Mutex<HashMap<ConsumerId, Tracked>>,
    pub(crate) log_ends: Mutex<LogEnds>,
    pub(crate) samples: Mutex<Samples>,
    pub(crate) own_log_ends: Measured<()>,
    pub(crate) group_lags: Arc<Measured<GroupLags>>,
    queue_depths: Measured<BTreeMap<GroupId, QueueDepth>>,
}

impl Monitor {
    /// Creates the monitor. It needs [`observer`](Self::observer) and [`run`](Self::run).
    ///
    /// # Errors
    /// If the name of a metric is already registered.
    pub fn register(parts: MonitorParts, metrics: &Registry) -> prometheus::Result<Arc<Self>> {
        let expired = IntCounter::new(
            "sluice_sessions_expired_total",
            "Sessions that ended because no request came within their timeout",
        )?;
        metrics.register(Box::new(expired.clone()))?;
        let group_lags = Arc::<Measured<GroupLags>>::default();
        let (lags, clock) = (group_lags.clone(), parts.clock.clone());
        let (identity, registry) = (parts.identity.clone(), parts.registry.clone());
        // A node that has just become the first may have a much older measurement.
        let max_age = millis(parts.settings.lag_interval + Duration::from_secs(90));
        let current = move || {
            let lags = lags.latest()?;
            let age = clock.now().as_millis().abs_diff(lags.at.as_millis());
            (age < max_age && identity.is_first(&registry.nodes())).then_some(lags)
        };
        let max_groups = parts.settings.max_groups;
        sluice_runtime::register_scraped(metrics, move |metric: &LagMetric| {
            metric.set(current().as_deref(), max_groups);
        })?;
        let recorder = Recorder {
            events: EventLog::default(),
            clients: SessionClients::default(),
            registry: parts.registry.clone(),
            clock: parts.clock.clone(),
            expired,
            next_number: 0.into(),
        };
        Ok(Arc::new(Self {
            workers: crate::QueueWorkers::default(),
            parts,
            recorder: Arc::new(recorder),
            tracked: Mutex::default(),
            log_ends: Mutex::default(),
            samples: Mutex::default(),
            own_log_ends: Measured::default(),
            group_lags,
            queue_depths: Measured::default(),
        }))
    }

    /// Returns what must be told about the changes of this node's sessions.
    pub fn observer(&self) -> Box<SessionObserver> {
        let recorder = self.recorder.clone();
        Box::new(move |session, change| recorder.session_changed(session, change))
    }

    /// Runs the tasks of the monitor until the future is dropped.
    pub async fn run(self: Arc<Self>, peers: impl Peers, metrics: Registry) {
        let interval = self.parts.settings.lag_interval;
        let is_first = || self.parts.identity.is_first(&self.registry().nodes());
        let (ends, groups, queues) = (&self.own_log_ends, &self.group_lags, &self.queue_depths);
        tokio::join!(
            self.track_sessions(),
            self.sample_rates(&metrics),
            self.exchange(&peers),
            ends.run(
                interval,
                || true,
                || self.dated(self.measure_own_log_ends())
            ),
            groups.run(interval, is_first, || self.copy_or_measure_groups(&peers)),
            queues.run(interval, || false, || self.dated(self.measure_queues())),
        );
    }

    pub(crate) async fn dated<T>(&self, measuring: impl Future<Output = T>) -> Measurement<T> {
        let value = measuring.await;
        let at = self.now();
        Measurement { at, value }
    }

    pub fn events(&self) -> &EventLog {
        &self.recorder.events
    }

    pub fn clients(&self) -> &SessionClients {
        &self.recorder.clients
    }

    pub fn registry(&self) -> &RegistryHandle {
        &self.parts.registry
    }

    pub fn reaches_kafka(&self) -> bool {
        self.parts.health.reaches_kafka()
    }

    /// Returns the last measured depths of the queues, and has them measured again.
    pub async fn queue_depths(&self) -> Option<Arc<Measurement<BTreeMap<GroupId, QueueDepth>>>> {
        self.queue_depths.read(self.now()).await
    }

    async fn measure_queues(&self) -> BTreeMap<GroupId, QueueDepth> {
        let mut depths = BTreeMap::new();
        for (name, spec) in self.registry().queues() {
            let deadline = Deadline::after(QUEUE_DEPTH_TIMEOUT);
            if let Some(depth) = self.parts.queues.depth(&name, &spec, deadline).await {
                depths.insert(name, depth);
            }
        }
        depths
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.parts.clock.now()
    }
}
