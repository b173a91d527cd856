//! Holds the parts of the monitor, and runs their tasks.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntCounter, Registry};
use sluice_actors::Sessions;
use sluice_api_types::admin::{Alert, Event};
use sluice_cluster::peers::Peers;
use sluice_cluster::queues::ClusterQueues;
use sluice_cluster::sessions::SessionObserver;
use sluice_cluster::{NodeHealth, NodeIdentity};
use sluice_config::MetricsSettings;
use sluice_kafka::Kafka;
use sluice_raft::{Consensus, RegistryHandle};
use sluice_types::{Clock, ConsumerId, Epoch, NodeName, Timestamp};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::alerts::{self, AlertMetric};
use crate::backlogs::Backlogs;
use crate::crash_loops::CrashLoops;
use crate::groups::{GroupLags, LagMetric};
use crate::lag_denials::LagDenials;
use crate::log_ends::LogEnds;
use crate::measured::{Measured, Measurement};
use crate::node_rules::NodeRules;
use crate::queues::{CheckedQueues, QueueMetrics};
use crate::rates::Samples;
use crate::record_ages::RecordAges;
use crate::recorder::Recorder;
use crate::sessions::Tracked;
use crate::snapshot::SnapshotSource;
use crate::{EventLog, Findings, NodeSnapshot, SessionClients, millis};

/// The parts of a node that the monitor observes.
pub struct MonitorParts {
    pub identity: NodeIdentity,
    pub registry: RegistryHandle,
    pub sessions: Sessions,
    pub queues: ClusterQueues,
    pub kafka: Arc<Kafka>,
    pub keys: sluice_kafka::transaction::Keys,
    pub health: Arc<NodeHealth>,
    pub clock: Arc<dyn Clock>,
    pub settings: MetricsSettings,
    /// The Raft member, if the node has a volume, and `cluster.min_free_bytes`.
    pub volume: Option<(Arc<Consensus>, u64)>,
}

impl MonitorParts {
    /// After so many milliseconds, a lag or a depth no longer describes the present.
    pub(crate) fn max_age_ms(&self) -> u64 {
        millis(self.settings.lag_interval + Duration::from_secs(90))
    }
}

/// The view of the sessions of this node, and the events, rates, groups and queues of the cluster.
pub struct Monitor {
    pub workers: crate::QueueWorkers,
    pub overload: crate::Overload,
    pub throttling: crate::Throttling,
    /// The number of `cluster.peers` in the configuration as it is now.
    pub peer_count: AtomicUsize,
    pub(crate) parts: MonitorParts,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) tracked: Mutex<HashMap<ConsumerId, Tracked>>,
    pub(crate) log_ends: Mutex<LogEnds>,
    /// If both are locked, `log_ends` is the first.
    pub(crate) record_ages: Mutex<RecordAges>,
    pub(crate) samples: Mutex<Samples>,
    pub(crate) own_log_ends: Measured<()>,
    pub(crate) group_lags: Arc<Measured<GroupLags>>,
    pub(crate) login_lags: Measured<GroupLags>,
    pub(crate) lag_denials: Mutex<LagDenials>,
    pub(crate) checked_queues: Arc<Mutex<CheckedQueues>>,
    /// Notified when an operator asks for what the checks of queues find.
    pub(crate) queue_check_wanted: Notify,
    snapshot_source: OnceLock<SnapshotSource>,
    pub(crate) backlogs: Mutex<Backlogs>,
    pub(crate) findings: Mutex<Findings>,
    /// Whether this node has been the first one for as many rounds as the rules need.
    pub(crate) has_all_rounds: AtomicBool,
    pub(crate) crash_loops: Mutex<CrashLoops>,
    pub(crate) node_rules: Mutex<NodeRules>,
    /// Whether this node could not reach a running one when the rules were last applied.
    pub(crate) is_link_broken: AtomicBool,
    /// The sessions that ran on no node when the rules were last applied.
    pub(crate) stopped_sessions: Mutex<BTreeSet<(ConsumerId, Epoch)>>,
    pub(crate) alerts: Arc<Measured<Vec<Alert>>>,
}

impl Monitor {
    /// Creates the monitor. It needs [`observer`](Self::observer),
    /// [`set_snapshot_source`](Self::set_snapshot_source) and [`run`](Self::run).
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
        let lags = group_lags.clone();
        let clock = parts.clock.clone();
        let identity = parts.identity.clone();
        let registry = parts.registry.clone();
        // A node that has just become the first may have a much older measurement.
        let max_age = parts.max_age_ms();
        let current = move || {
            let lags = lags.latest()?;
            (lags.is_within(max_age, clock.now()) && identity.is_first(&registry.nodes()))
                .then_some(lags)
        };
        let max_groups = parts.settings.max_groups;
        sluice_runtime::register_scraped(metrics, move |metric: &LagMetric| {
            metric.set(current().as_deref(), max_groups);
        })?;
        let checked_queues = Arc::<Mutex<CheckedQueues>>::default();
        let checked = checked_queues.clone();
        sluice_runtime::register_scraped(metrics, move |metric: &QueueMetrics| {
            metric.set(&checked.lock(), max_groups);
        })?;
        let alerts = Arc::<Measured<Vec<Alert>>>::default();
        let found = alerts.clone();
        sluice_runtime::register_scraped(metrics, move |metric: &AlertMetric| {
            if let Some(found) = found.latest() {
                metric.set(&found.value, max_groups);
            }
        })?;
        let recorder = Recorder {
            events: EventLog::default(),
            clients: SessionClients::default(),
            registry: parts.registry.clone(),
            sessions: parts.sessions.clone(),
            clock: parts.clock.clone(),
            expired,
            next_number: 0.into(),
        };
        Ok(Arc::new(Self {
            workers: crate::QueueWorkers::default(),
            overload: crate::Overload::register(metrics)?,
            throttling: crate::Throttling::default(),
            peer_count: 0.into(),
            parts,
            recorder: Arc::new(recorder),
            tracked: Mutex::default(),
            log_ends: Mutex::default(),
            record_ages: Mutex::default(),
            samples: Mutex::default(),
            own_log_ends: Measured::default(),
            group_lags,
            login_lags: Measured::default(),
            lag_denials: Mutex::default(),
            checked_queues,
            queue_check_wanted: Notify::new(),
            snapshot_source: OnceLock::new(),
            backlogs: Mutex::default(),
            findings: Mutex::default(),
            has_all_rounds: AtomicBool::new(false),
            crash_loops: Mutex::default(),
            node_rules: Mutex::default(),
            is_link_broken: AtomicBool::new(false),
            stopped_sessions: Mutex::default(),
            alerts,
        }))
    }

    /// Returns what must be told about the changes of this node's sessions.
    pub fn observer(&self) -> Box<SessionObserver> {
        let recorder = self.recorder.clone();
        Box::new(move |session, change| recorder.session_changed(session, change))
    }

    /// Sets how the state of this node is read. Its ports are created after the monitor, so this is
    /// not one of the [`MonitorParts`]. Only the first call counts.
    pub fn set_snapshot_source(&self, source: impl Fn() -> NodeSnapshot + Send + Sync + 'static) {
        self.snapshot_source.get_or_init(|| Box::new(source));
    }

    pub(crate) fn snapshot(&self) -> NodeSnapshot {
        let source = self.snapshot_source.get();
        source.map_or_else(NodeSnapshot::default, |take| take())
    }

    /// Notes the result of a readiness probe: the code of its error, if it has failed.
    pub fn note_probe(&self, error_code: Option<&'static str>) {
        self.node_rules
            .lock()
            .note_probe(error_code, Instant::now());
    }

    /// Runs the tasks of the monitor until the future is dropped.
    pub async fn run(self: Arc<Self>, peers: impl Peers) {
        let interval = self.parts.settings.lag_interval;
        let is_first = || self.is_first();
        let find_alerts = || self.dated(self.find_alerts());
        let measure_logins = || self.dated(self.measure_own_login_lags());
        self.alerts.refresh();
        let ends = &self.own_log_ends;
        let groups = &self.group_lags;
        tokio::join!(
            self.track_sessions(),
            self.sample_rates(),
            self.exchange(&peers),
            self.check_queues(&peers),
            self.watch_queues(),
            self.alerts.run(alerts::INTERVAL, || true, find_alerts),
            ends.run(
                interval,
                || true,
                || self.dated(self.measure_own_log_ends())
            ),
            groups.run(interval, is_first, || self.copy_or_measure_groups(&peers)),
            self.login_lags.run(interval, || false, measure_logins),
        );
    }

    pub(crate) async fn dated<T>(&self, measuring: impl Future<Output = T>) -> Measurement<T> {
        let value = measuring.await;
        let at = self.now();
        Measurement { at, value }
    }

    /// Returns whether this node measures groups and queues for the cluster.
    pub(crate) fn is_first(&self) -> bool {
        self.parts.identity.is_first(&self.registry().nodes())
    }

    pub fn events(&self) -> &EventLog {
        &self.recorder.events
    }

    /// Adds an event that only this node has seen, if it has joined its cluster. `build` gets the
    /// event's id and the node's name.
    pub(crate) fn add_own_event(&self, build: impl FnOnce(String, NodeName) -> Event) {
        let Some(node) = self.registry().node(&self.parts.identity.name()) else {
            return;
        };
        let id = self.recorder.next_event_id(&node.id);
        self.events().add(Arc::new(build(id, node.id.name)), true);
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

    pub(crate) fn now(&self) -> Timestamp {
        self.parts.clock.now()
    }
}
