//! Runs the pushers of this node.
//!
//! A request can outlast the ownership of its queue. So a pusher begins only when every other node has
//! said that it sends no more, or is dead, and it counts their open requests as its own. A node aborts
//! its requests when its lease ends, which is before it is declared dead.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Opts};
use prometheus_metric_storage::MetricStorage;
use reqwest::Client;
use sluice_access::usage::Usage;
use sluice_access_rules::Rules;
use sluice_cluster::NodeIdentity;
use sluice_cluster::peers::Peers;
use sluice_cluster::queues::ClusterQueues;
use sluice_config::{Config, PushSettings};
use sluice_formats::RecordEncoder;
use sluice_kafka::Kafka;
use sluice_raft::RegistryHandle;
use sluice_runtime::{Budget, Capacity, Count, ResponseBudget, Tasks, register_scraped};
use sluice_types::{Clock, QueueName};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::endpoint::new_client;
use crate::pusher::{Assignment, Pusher};
use crate::restore::restore_queues;
use crate::status::{PushQuery, PushStatus, PushStatuses};
use crate::target::Tls;

/// How often the lease and the nodes are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The parts of the node that push uses.
pub struct PushParts {
    pub settings: PushSettings,
    pub identity: NodeIdentity,
    pub registry: RegistryHandle,
    pub queues: ClusterQueues,
    pub rules: watch::Receiver<Option<Arc<Rules>>>,
    pub usage: Arc<Usage>,
    pub kafka: Arc<Kafka>,
    pub encoder: RecordEncoder,
    pub response_budget: ResponseBudget,
    pub clock: Arc<dyn Clock>,
    pub tasks: Tasks,
}

pub(crate) struct Shared {
    pub(crate) parts: PushParts,
    /// A quarter of the memory for queues, divided between the pushers so that a slow
    /// endpoint leaves capacity for other queues.
    pub(crate) memory: Budget,
    /// A quarter of the open files, divided in the same way.
    pub(crate) connections: Budget<Count>,
    client: OnceLock<Result<Client, String>>,
    attempts: IntCounterVec,
    /// Each task of [`Self::spawn`] holds a receiver.
    unfinished: watch::Sender<()>,
}

impl Shared {
    /// Starts a task for which a stopping node waits.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        let unfinished = self.unfinished.subscribe();
        tokio::spawn(async move {
            task.await;
            drop(unfinished);
        })
    }

    /// It is created at its first use, because it loads the certificates of the system.
    pub(crate) fn client(&self) -> Result<Client, String> {
        let client = self
            .client
            .get_or_init(|| new_client(&self.parts.settings, &Tls::default()));
        client.clone()
    }

    pub(crate) fn count_attempt(&self, result: &str) {
        self.attempts.with_label_values(&[result]).inc();
    }
}

pub(crate) type StatusSlot = Arc<Mutex<PushStatus>>;

struct RunningPusher {
    /// `None` tells the pusher to stop.
    assignment: watch::Sender<Option<Assignment>>,
    status: StatusSlot,
    task: JoinHandle<()>,
}

#[derive(MetricStorage)]
struct PushGauges {
    /// 1 if the endpoint of a queue is down or its push is blocked, reported by the node that pushes
    #[metric(name = "sluice_push_failing", labels("queue"))]
    failing: IntGaugeVec,
    /// Requests to endpoints that have not ended yet
    #[metric(name = "sluice_push_open_requests")]
    open_requests: IntGauge,
}

/// The pushers of the queues that this node owns. Clones share the same state.
#[derive(Clone)]
pub struct Pushers {
    shared: Arc<Shared>,
    running: Arc<Mutex<HashMap<QueueName, RunningPusher>>>,
}

impl Pushers {
    /// # Errors
    /// If the name of a metric is already registered.
    pub fn register(
        parts: PushParts,
        config: &Config,
        metrics: &prometheus::Registry,
    ) -> prometheus::Result<Self> {
        let help =
            "Attempts to push a message, by their result: success, failure, rejected or invalid";
        let attempts =
            IntCounterVec::new(Opts::new("sluice_push_attempts_total", help), &["result"])?;
        metrics.register(Box::new(attempts.clone()))?;
        let running = Arc::<Mutex<HashMap<QueueName, RunningPusher>>>::default();
        let scraped = Arc::clone(&running);
        let max_queues = config.metrics.max_groups;
        register_scraped(metrics, move |gauges: &PushGauges| {
            gauges.failing.reset();
            let mut open_requests = 0;
            let mut failing = 0;
            for (queue, pusher) in scraped.lock().iter() {
                let status = pusher.status.lock();
                open_requests += status.in_flight;
                if status.error.is_some() {
                    failing += 1;
                    let label = if failing <= max_queues {
                        queue.as_str()
                    } else {
                        "other"
                    };
                    gauges.failing.with_label_values(&[label]).set(1);
                }
            }
            gauges.open_requests.set(open_requests as i64);
        })?;
        let shared = Arc::new(Shared {
            connections: Budget::count(Capacity::of_process().open_files().limit() / 4),
            parts,
            memory: Budget::bytes(config.limits.queue_bytes / 4),
            client: OnceLock::new(),
            attempts,
            unfinished: watch::Sender::new(()),
        });
        Ok(Self { shared, running })
    }

    /// Returns the queues that this node pushes, and whose endpoint is down or whose push is blocked.
    pub fn failing_queues(&self) -> Vec<QueueName> {
        let running = self.running.lock();
        let failing = running
            .iter()
            .filter(|(_, pusher)| pusher.status.lock().error.is_some());
        failing.map(|(queue, _)| queue.clone()).collect()
    }

    pub fn statuses(&self, PushQuery(queue): &PushQuery) -> PushStatuses {
        let running = self.running.lock();
        let asked = running
            .iter()
            .filter(|(name, _)| queue.as_ref().is_none_or(|it| it == *name));
        asked
            .map(|(name, it)| (name.clone(), it.status.lock().clone()))
            .collect()
    }

    /// Starts and stops pushers as the registry changes. Never returns.
    pub async fn run(self, peers: impl Peers + Clone) {
        let parts = &self.shared.parts;
        let mut changes = parts.registry.watch_queues();
        let reconciling = async {
            loop {
                self.reconcile(&peers);
                let _ = timeout(CHECK_INTERVAL, changes.changed()).await;
            }
        };
        tokio::join!(reconciling, restore_queues(&parts.queues, &parts.settings));
    }

    /// Waits until all pushers have stopped, as they do in a shutdown, and the queues have stored the
    /// results of their last requests.
    pub async fn wait_until_finished(&self) {
        self.shared.unfinished.closed().await;
    }

    fn reconcile(&self, peers: &(impl Peers + Clone)) {
        let parts = &self.shared.parts;
        let has_lease = !parts.identity.remaining_lease().is_zero();
        let assignments = if has_lease && !parts.tasks.is_shutting_down() {
            self.assignments()
        } else {
            HashMap::new()
        };
        let mut running = self.running.lock();
        running.retain(|queue, pusher| {
            let assignment = assignments.get(queue);
            if !has_lease {
                pusher.task.abort();
            } else if pusher.assignment.borrow().as_ref() != assignment {
                pusher.assignment.send_replace(assignment.cloned());
            }
            !pusher.task.is_finished()
        });
        for (queue, assignment) in assignments {
            running
                .entry(queue.clone())
                .or_insert_with(|| self.start(queue, assignment, peers));
        }
    }

    /// Returns the queues with push that this node owns, unless they are paused.
    fn assignments(&self) -> HashMap<QueueName, Assignment> {
        let parts = &self.shared.parts;
        let mut assignments = HashMap::new();
        for (queue, spec) in parts.registry.queues() {
            if let Some(push) = spec.push.clone()
                && !spec.is_paused
                && parts.queues.owns(&queue)
            {
                assignments.insert(queue, Assignment { spec, push });
            }
        }
        assignments
    }

    fn start(
        &self,
        queue: QueueName,
        first: Assignment,
        peers: &(impl Peers + Clone),
    ) -> RunningPusher {
        let (assignment, changes) = watch::channel(Some(first.clone()));
        let status = StatusSlot::default();
        let shared = Arc::clone(&self.shared);
        let pusher = Pusher::new(shared, peers.clone(), queue, first, Arc::clone(&status));
        RunningPusher {
            assignment,
            status,
            task: self.shared.spawn(pusher.run(changes)),
        }
    }
}
