//! Finds queues and their owners for the requests on this node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_access_rules::{Caller, IdentifiedSender, Rules};
use sluice_config::Config;
use sluice_kafka::{Error as KafkaError, Kafka};
use sluice_queues::{
    ClusterIdentity, KafkaStorage, Memory, Metrics, Queue, QueueClients, QueueStatus, Received,
    ResponseLimit, WorkerRights,
};
use sluice_raft::{Node, QueueRevision, RegistryHandle};
use sluice_runtime::{Budget, Count, Deadline, HeldBytes, ResponseBudget, register_scraped};
use sluice_types::{Epoch, GroupId, KafkaUserName, Limit, NodeName, QueueName, QueueSpec};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::definition::RunningDeletions;
use super::owning::{Owned, QueueGauges};
use super::preparation::Preparations;
use super::rights::ViewCheck;
use super::{Error, QueueAccess, RunningQueue};
use crate::Located;
use crate::NodeIdentity;
use crate::sessions::{Owner, RoutedRequest};

/// The maximum time between two checks while a request waits for an owner.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long Kafka may take to check a worker's ACLs. This can include the login of a new client, if
/// the credentials were renewed while the worker waited.
const ACL_TIMEOUT: Duration = Duration::from_secs(5);
/// The most bytes of messages in a response.
const MAX_RESPONSE_BYTES: u64 = 16 << 20;

/// The queues of the cluster, as this node uses them. Clones share the same state.
#[derive(Clone)]
pub struct ClusterQueues(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub registry: RegistryHandle,
    pub identity: NodeIdentity,
    cluster_name: String,
    has_default_data_dir: bool,
    pub kafka: Arc<Kafka>,
    pub clients: Arc<QueueClients>,
    pub owned: Arc<Owned>,
    pub metrics: Metrics,
    pub lag_interval: Duration,
    rules: watch::Receiver<Option<Arc<Rules>>>,
    waiting: Budget<Count>,
    /// The budget for all responses of the node, and a quarter of it for those of queues. So workers
    /// that receive large responses slowly cannot use the memory that sessions need.
    response_budgets: [ResponseBudget; 2],
    /// The runtime on which the queues run.
    pub runtime: Handle,
    pub preparations: Preparations,
    pub deletions: Mutex<RunningDeletions>,
    /// When Kafka has last confirmed that a user may work on a queue with this revision.
    pub authorized: Mutex<HashMap<(KafkaUserName, QueueName, QueueRevision), Instant>>,
    /// What Kafka has last said about whether a user may view a queue with this revision.
    pub view_checks: Mutex<HashMap<(KafkaUserName, QueueName, QueueRevision), ViewCheck>>,
}

/// The configuration and the revision of a queue, as the registry has them.
#[derive(Clone, Debug, PartialEq)]
pub struct KnownQueue {
    pub revision: QueueRevision,
    pub spec: Arc<QueueSpec>,
}

/// A request for messages.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Receive {
    /// At least 1.
    pub max_messages: usize,
    /// The name under which stuck messages show their worker.
    pub worker: Option<Arc<str>>,
    /// How long the caller has the messages for itself.
    pub visibility: Duration,
}

impl ClusterQueues {
    /// Prepares the queues of a node. They need [`run`](Self::run), on the same tokio runtime.
    ///
    /// # Errors
    /// If the name of a metric is already registered.
    pub fn new(
        config: &Config,
        kafka: &Arc<Kafka>,
        response_budget: &ResponseBudget,
        (registry, identity): (RegistryHandle, NodeIdentity),
        rules: watch::Receiver<Option<Arc<Rules>>>,
        metrics: &prometheus::Registry,
    ) -> Result<Self, prometheus::Error> {
        let owned = Arc::new(Owned::new(Memory::new(config.limits.queue_bytes / 8 * 3)));
        let scraped = Arc::clone(&owned);
        register_scraped(metrics, move |gauges: &QueueGauges| gauges.set(&scraped))?;
        let has_access_control = config.access.kafka_logins || config.access.file.is_some();
        Ok(Self(Arc::new(Inner {
            registry,
            identity,
            cluster_name: config.cluster.id.clone(),
            has_default_data_dir: config.has_default_data_dir,
            kafka: Arc::clone(kafka),
            clients: QueueClients::new(kafka, &config.producer_config(), has_access_control),
            owned,
            metrics: Metrics::register(metrics)?,
            lag_interval: config.metrics.lag_interval,
            rules,
            waiting: Budget::count(config.limits.queue_receives as u64),
            response_budgets: [response_budget.clone(), response_budget.half().half()],
            runtime: Handle::current(),
            preparations: Preparations::default(),
            deletions: Mutex::default(),
            authorized: Mutex::default(),
            view_checks: Mutex::default(),
        })))
    }

    pub fn nodes(&self) -> Vec<Node> {
        self.0.registry.nodes()
    }

    /// Returns this cluster as delivery logs name it. The node must have joined it.
    pub(super) fn cluster(&self) -> ClusterIdentity {
        // Nobody has promised to keep a default directory: a new container can have an empty one.
        let registry = self.0.registry.cluster_id();
        let lasting = registry.filter(|_| !self.0.has_default_data_dir);
        ClusterIdentity {
            name: self.0.cluster_name.clone(),
            registry: lasting.map(|id| id.to_string()),
        }
    }

    /// Returns the connection of a queue to Kafka. The node must have joined its cluster.
    pub(super) fn storage(&self, name: &QueueName) -> KafkaStorage {
        let registry_id = match self.0.registry.cluster_id() {
            Some(id) => id.to_string(),
            // The registry of a node without a volume ends with its process.
            None => self.0.identity.node().to_string(),
        };
        KafkaStorage::new(&self.0.clients, name, registry_id)
    }

    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Returns the owner of a queue, according to the local copy of the registry.
    pub fn owner(&self, name: &QueueName) -> Option<Node> {
        self.0.registry.queue_owner(name)
    }

    pub fn owner_name(&self, name: &QueueName) -> Option<NodeName> {
        Some(self.owner(name)?.id.name)
    }

    /// A partition counts as stalled after two intervals of measurement.
    pub fn without_short_stall(&self, mut status: QueueStatus) -> QueueStatus {
        let is_long = |ms: &u64| Duration::from_millis(*ms) >= 2 * self.0.lag_interval;
        status.figures.stalled_ms = status.figures.stalled_ms.filter(is_long);
        status
    }

    /// Returns a queue from the local copy of the registry.
    pub fn lookup(&self, name: &QueueName) -> Option<KnownQueue> {
        let entry = self.0.registry.queue(name);
        match entry.status {
            sluice_raft::QueueStatus::Active(spec) => Some(KnownQueue {
                revision: entry.revision,
                spec,
            }),
            sluice_raft::QueueStatus::Deleting(_) | sluice_raft::QueueStatus::Missing => None,
        }
    }

    /// Returns the queues in the local copy of the registry, sorted by name.
    pub fn lookup_all(&self) -> Vec<(QueueName, KnownQueue)> {
        let names = self.0.registry.queues().into_iter();
        names
            .filter_map(|(name, _)| self.lookup(&name).map(|known| (name, known)))
            .collect()
    }

    /// Returns whether a queue in the local copy of the registry uses this Kafka group.
    pub fn uses_group(&self, group: &GroupId) -> bool {
        self.0.registry.queue_of_group(group).is_some()
    }

    /// Returns a queue after a linearizable read. It checks no rights.
    ///
    /// # Errors
    /// If no majority responds.
    pub async fn lookup_latest(&self, name: &QueueName) -> Result<Option<KnownQueue>, Error> {
        self.0.registry.catch_up().await?;
        Ok(self.lookup(name))
    }

    /// Returns all queues after a linearizable read. It checks no rights.
    ///
    /// # Errors
    /// If no majority responds.
    pub async fn list_latest(&self) -> Result<Vec<(QueueName, Arc<QueueSpec>)>, Error> {
        self.0.registry.catch_up().await?;
        Ok(self.0.registry.queues())
    }

    /// Returns a queue if this node knows at least this revision of it, or else after a linearizable
    /// read.
    pub async fn lookup_from(
        &self,
        name: &QueueName,
        least: QueueRevision,
    ) -> Result<Option<KnownQueue>, Error> {
        match self.lookup(name).filter(|it| it.revision >= least) {
            None => self.lookup_latest(name).await,
            known => Ok(known),
        }
    }

    /// Returns whether a majority confirms that there is no such queue.
    ///
    /// # Errors
    /// If no majority responds.
    pub async fn is_missing(&self, name: &QueueName) -> Result<bool, Error> {
        Ok(self
            .lookup_from(name, QueueRevision::default())
            .await?
            .is_none())
    }

    /// Returns a queue, with all changes that were answered before, if the access rules and Kafka
    /// give the caller this access.
    ///
    /// # Errors
    /// [`Error::NotFound`], only after a linearizable read. [`Error::AccessDenied`],
    /// [`Error::NoQuorum`], and the errors of Kafka.
    pub async fn find(
        &self,
        name: &QueueName,
        access: QueueAccess,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<KnownQueue, Error> {
        // The client may just have changed the queue at another node.
        let caught_up = self.0.registry.catch_up().await;
        // Without a majority, nothing has changed, and the local copy is right.
        if let Some(known) = self.lookup(name) {
            self.authorize(name, &known.spec, access, caller, deadline)
                .await?;
            return Ok(known);
        }
        caught_up?;
        Err(Error::NotFound)
    }

    /// Finds where a queue runs. Waits while it is opened, or its owner cannot be reached. Returns
    /// `None` if a linearizable read has confirmed that there is no such queue.
    ///
    /// # Errors
    /// If this node cannot open the queue, no majority can tell whether it exists, or the request was
    /// forwarded to a node that is not the owner. [`Error::OwnerUnavailable`] at the deadline.
    pub async fn locate(
        &self,
        name: &QueueName,
        deadline: Deadline,
        request: &RoutedRequest,
    ) -> Result<Option<Located<RunningQueue>>, Error> {
        let this = &*self.0;
        let mut changes = self.0.owned.changes.subscribe();
        loop {
            let owner = self.owner(name);
            if owner.is_none() && self.is_missing(name).await? {
                return Ok(None);
            }
            let mut failure = None;
            // The check may have brought the registry up to date.
            match owner.or_else(|| self.owner(name)).map(|node| node.id) {
                Some(node) if this.identity.is(&node) => match self.running(name) {
                    Some(Ok(queue)) => return Ok(Some(Located::Here(queue))),
                    Some(Err(error)) => failure = Some(error),
                    None => this.owned.wants_check.notify_one(),
                },
                _ if request.is_forwarded() => {
                    return Err(Error::Misdirected);
                }
                Some(node) => {
                    if let Some(address) = request.reachable_address(&node, &this.registry) {
                        // Without an epoch, a node without a majority would not wait for the owner.
                        let epoch = Some(Epoch::FIRST);
                        return Ok(Some(Located::At(Owner {
                            node,
                            address,
                            epoch,
                        })));
                    }
                }
                None => {}
            }
            let is_late = deadline.remaining().is_zero();
            match failure {
                Some(
                    error @ (sluice_queues::Error::UnusableLog(_)
                    | sluice_queues::Error::NeedsRecovery(_)
                    | sluice_queues::Error::Kafka(KafkaError::AccessDenied(_))),
                ) => {
                    return Err(Error::Queue(error));
                }
                Some(error @ sluice_queues::Error::Kafka(_)) if is_late => {
                    return Err(Error::Queue(error));
                }
                _ if is_late => return Err(Error::OwnerUnavailable),
                _ => drop(
                    timeout_at(
                        deadline.instant().min(Instant::now() + RECHECK_INTERVAL),
                        changes.changed(),
                    )
                    .await,
                ),
            }
        }
    }

    /// Waits for messages of a queue that this node owns. If the future is dropped, or the caller has
    /// lost a right meanwhile, the messages go to the next request.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], and those of [`Queue::receive`].
    pub async fn receive(
        &self,
        (name, queue): (&QueueName, &Queue),
        caller: &Caller,
        receive: Receive,
        wait_until: Instant,
    ) -> Result<QueueResponse, Error> {
        let this = &*self.0;
        let principal = caller.sharing_principal();
        let waiting = this.waiting.of(principal).try_reserve(1);
        let _waiting = waiting.map_err(|_| KafkaError::LimitReached(Limit::QueueReceives))?;
        let budgets = this.response_budgets.each_ref().map(|it| it.of(principal));
        let worker = |sender| QueueWorker {
            rules: this.rules.clone(),
            sender,
            queue: name.clone(),
        };
        let received = queue.receive(sluice_queues::Receive {
            max_messages: receive.max_messages,
            worker: receive.worker,
            response_limit: Arc::new(FreeResponseBytes(budgets.clone())),
            wait_until,
            visibility: receive.visibility,
            rights: caller
                .sender()
                .map(|sender| Arc::new(worker(sender)) as Arc<dyn WorkerRights>),
        });
        let received = received.await?;
        let rules = this.rules.borrow().clone();
        let topics =
            std::collections::BTreeSet::from_iter(received.messages().iter().map(|it| &it.topic));
        let caller = caller
            .with_rules(rules.as_deref())
            .ok_or(Error::UnknownCaller)?;
        caller.check(&QueueAccess::Work.rights(name, topics))?;
        if caller.kafka_user().is_some() && !received.messages().is_empty() {
            let known = self.lookup(name).ok_or(Error::NotFound)?;
            self.authorize_worker(name, &known, &caller, Deadline::after(ACL_TIMEOUT))
                .await?;
        }
        let [_, budget] = budgets;
        let held = vec![budget.hold(received.messages().iter().map(|it| it.size()).sum())];
        Ok(QueueResponse {
            received,
            budget,
            held,
        })
    }
}

struct FreeResponseBytes([ResponseBudget; 2]);

impl ResponseLimit for FreeResponseBytes {
    fn max_bytes(&self) -> u64 {
        let free = self.0.iter().map(|it| it.max_response_bytes().get());
        free.fold(MAX_RESPONSE_BYTES, u64::min)
    }
}

/// A principal that has messages of a queue, with the access rules that are in force.
struct QueueWorker {
    rules: watch::Receiver<Option<Arc<Rules>>>,
    sender: IdentifiedSender,
    queue: QueueName,
}

impl WorkerRights for QueueWorker {
    #[expect(
        clippy::disallowed_methods,
        reason = "it only takes messages away from a worker"
    )]
    fn can_finish(&self, spec: &QueueSpec) -> bool {
        let rules = self.rules.borrow().clone();
        let caller = Caller::of_sender(rules.as_deref(), Some(self.sender.clone()));
        caller.is_some_and(|it| {
            !it.rules_only()
                .refuse(&QueueAccess::Work.rights(&self.queue, &spec.topics))
        })
    }
}

/// The messages for a response, and its memory.
#[derive(Debug)]
pub struct QueueResponse {
    pub received: Received,
    budget: ResponseBudget,
    held: Vec<HeldBytes>,
}

impl QueueResponse {
    /// Records that the response is complete, and has the first `count` messages. Its memory stays
    /// reserved until the client has it.
    pub fn complete(&mut self, count: usize, held: HeldBytes) {
        self.received.truncate(count);
        self.received.drop_records();
        self.received.set_may_arrive(true);
        self.held = vec![self.budget.hold(held.bytes()), held];
    }
}
