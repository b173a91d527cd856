//! Creates, changes and deletes queues: in the registry, and their topics in Kafka.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use sluice_access_rules::Caller;
use sluice_kafka::Error as KafkaError;
use sluice_queues::{PutMode, QueueChange};
use sluice_raft::{Command, CommandOutcome, QueueEntry, QueueRevision, QueueStatus};
use sluice_runtime::Deadline;
use sluice_types::{QueueGroup, QueueName, QueueOrder, QueueSpec, TopicName};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout, timeout_at};
use tracing::Instrument;

use super::cluster_queues::{ClusterQueues, KnownQueue};
use super::preparation::{NewQueue, Preparation};
use super::{Error, QueueAccess};

/// What a worker expects of its queue. With `topics`, it creates one that does not exist.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct QueueTemplate {
    /// An existing queue can have more.
    pub topics: Option<BTreeSet<TopicName>>,
    pub order: Option<QueueOrder>,
}

impl QueueTemplate {
    /// Returns whether a queue has the topics and the order that the template names.
    pub fn matches(&self, spec: &QueueSpec) -> bool {
        let mut topics = self.topics.iter().flatten();
        topics.all(|topic| spec.topics.contains(topic))
            && self.order.is_none_or(|order| order == spec.order)
    }
}

/// How long this node tries to delete a delivery log.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(120);

/// How long the response of a node without a volume waits for that.
const COMPLETION_WAIT: Duration = Duration::from_secs(5);

/// The time between two attempts while Kafka is unavailable.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The deletions that this node completes in the background: one task for each deleted queue.
pub(super) type RunningDeletions = HashMap<(QueueName, QueueRevision), JoinHandle<()>>;

/// The time limits of a step in Kafka.
#[derive(Clone, Copy)]
pub(super) struct StepDeadlines {
    /// Until when it is repeated after a failure.
    pub retries: Deadline,
    /// When it is cancelled.
    pub end: Deadline,
}

impl From<Deadline> for StepDeadlines {
    fn from(end: Deadline) -> Self {
        Self { retries: end, end }
    }
}

impl ClusterQueues {
    /// Checks that a queue fits the template, and that the caller may work on it. If it does not
    /// exist, creates it with the configuration in its delivery log, or else with the defaults. It
    /// does not bring a deleted queue back. Returns the revision of a queue that it has created.
    ///
    /// # Errors
    /// [`Error::NotFound`] only if there are no `topics`. [`Error::Differs`]. Both only after a
    /// linearizable read. [`Error::AccessDenied`], [`Error::NoQuorum`], [`Error::OutcomeUnknown`], and
    /// the errors of Kafka.
    pub async fn find_or_create(
        &self,
        name: &QueueName,
        template: &QueueTemplate,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Option<QueueRevision>, Error> {
        let fits = |known: &KnownQueue| template.matches(&known.spec);
        // A queue that this node knows works without a majority.
        if let Some(known) = self.lookup(name).filter(fits) {
            self.authorize_worker(name, &known, caller, deadline)
                .await?;
            return Ok(None);
        }
        self.0.registry.catch_up().await?;
        let mut created = None;
        loop {
            if let Some(known) = self.lookup(name) {
                self.authorize_worker(name, &known, caller, deadline)
                    .await?;
                return fits(&known)
                    .then_some(created)
                    .ok_or(Error::Differs(known.spec));
            }
            let topics = template.topics.clone().ok_or(Error::NotFound)?;
            let spec = Arc::new(QueueSpec {
                order: template.order.unwrap_or(QueueOrder::None),
                ..QueueSpec::new(topics, name.default_dead_letter_topic())
            });
            self.authorize_configuration(name, &spec, caller, deadline)
                .await?;
            let entry = self.0.registry.queue(name);
            let queue = NewQueue::new(name, entry.revision, &spec);
            let spec = match entry.status {
                QueueStatus::Active(_) => continue,
                QueueStatus::Deleting(_) => spec,
                QueueStatus::Missing if self.0.preparations.is_complete(&queue) => spec,
                QueueStatus::Missing => self
                    .stored_spec(name, caller, deadline)
                    .await?
                    .unwrap_or(spec),
            };
            created = self
                .try_put(name, entry, &spec, PutMode::ForWorker, caller, deadline)
                .await?;
        }
    }

    /// Returns the configuration in the delivery log of a queue that is not in the registry, and checks
    /// that the caller may create the queue with it.
    async fn stored_spec(
        &self,
        name: &QueueName,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Option<Arc<QueueSpec>>, Error> {
        let storage = self.storage(name);
        let cluster = self.cluster();
        let stored = self
            .with_retries(deadline.into(), || storage.stored_spec(&cluster))
            .await?;
        if let Some(spec) = &stored {
            // This check comes first, because it names no topic that is hidden from the caller.
            self.authorize(name, spec, QueueAccess::Manage, caller, deadline)
                .await?;
            self.authorize_configuration(name, spec, caller, deadline)
                .await?;
        }
        Ok(stored.map(Arc::new))
    }

    /// Returns the configuration that a recovery starts from, if the caller may manage a queue with it:
    /// that in the registry, or else that in the delivery log.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], [`Error::NoQuorum`], and the errors of Kafka.
    pub async fn spec_to_recover(
        &self,
        name: &QueueName,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Option<Arc<QueueSpec>>, Error> {
        let spec = match self.lookup_latest(name).await? {
            Some(known) => Some(known.spec),
            None if self.0.registry.queue(name).status != QueueStatus::Missing => None,
            None => self.last_spec(name, deadline).await?,
        };
        if let Some(spec) = &spec {
            self.authorize(name, spec, QueueAccess::Manage, caller, deadline)
                .await?;
        }
        Ok(spec)
    }

    async fn last_spec(
        &self,
        name: &QueueName,
        deadline: Deadline,
    ) -> Result<Option<Arc<QueueSpec>>, Error> {
        let storage = self.storage(name);
        let reading = self.with_retries(deadline.into(), || storage.last_spec());
        Ok(reading.await?.map(Arc::new))
    }

    /// Creates a queue, or changes its configuration. In any case, it creates the dead-letter
    /// topic if that is missing. A paused queue stays paused, even if only its log remembers that.
    /// Also returns the configuration that the registry had before.
    ///
    /// `precondition` gets the revision that the change would replace, or `None` for a new queue. The
    /// registry applies the change to no other revision.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`], [`Error::NeedsRecovery`], [`Error::OtherOrder`], [`Error::AccessDenied`],
    /// [`Error::TooManyQueues`], [`Error::NoQuorum`], [`Error::OutcomeUnknown`], and the errors of Kafka.
    pub async fn put(
        &self,
        name: &QueueName,
        spec: &Arc<QueueSpec>,
        mode: PutMode,
        precondition: impl Fn(Option<QueueRevision>) -> bool,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<(KnownQueue, Option<Arc<QueueSpec>>), Error> {
        self.0.registry.catch_up().await?;
        self.authorize_configuration(name, spec, caller, deadline)
            .await?;
        let principal = caller.sharing_principal();
        loop {
            let mut spec = Arc::clone(spec);
            let entry = self.0.registry.queue(name);
            let queue = NewQueue::new(name, entry.revision, &spec);
            // A queue beyond the limit is refused without a request to Kafka.
            let has_capacity = self.0.registry.has_capacity_for_queue(principal);
            let current = match &entry.status {
                QueueStatus::Active(current) => {
                    self.authorize(name, current, QueueAccess::Manage, caller, deadline)
                        .await?;
                    if current.order != spec.order {
                        return Err(Error::OtherOrder(current.order));
                    }
                    Some(Arc::clone(current))
                }
                QueueStatus::Missing
                    if has_capacity && !self.0.preparations.is_complete(&queue) =>
                {
                    self.last_spec(name, deadline).await?
                }
                QueueStatus::Missing | QueueStatus::Deleting(_) => None,
            };
            let is_active = matches!(entry.status, QueueStatus::Active(_));
            if !precondition(is_active.then_some(entry.revision)) {
                return Err(Error::PreconditionFailed);
            }
            if let Some(current) = &current {
                let spec = Arc::make_mut(&mut spec);
                spec.is_paused = current.is_paused;
                spec.group = current.group;
            }
            let revision = match self
                .try_put(name, entry, &spec, mode, caller, deadline)
                .await
            {
                // A worker waits for the recovery, but this caller can carry it out.
                Err(Error::Queue(sluice_queues::Error::NeedsRecovery(cause))) => {
                    return Err(Error::NeedsRecovery(cause));
                }
                revision => revision?,
            };
            if let Some(revision) = revision {
                return Ok((KnownQueue { revision, spec }, current.filter(|_| is_active)));
            }
        }
    }

    /// Tries to give a queue this configuration. Returns its revision if it has it now. If not,
    /// another change came first, or an earlier deletion has just been completed.
    async fn try_put(
        &self,
        name: &QueueName,
        entry: QueueEntry,
        spec: &Arc<QueueSpec>,
        mode: PutMode,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Option<QueueRevision>, Error> {
        let registry = &self.0.registry;
        let principal = caller.sharing_principal();
        match &entry.status {
            // The registry decides, but only after the topics of the queue are created.
            QueueStatus::Missing if !registry.has_capacity_for_queue(principal) => {
                return Err(Error::TooManyQueues);
            }
            QueueStatus::Deleting(_) => {
                self.complete_deletion(name, entry.revision, deadline)
                    .await?;
                return Ok(None);
            }
            QueueStatus::Missing | QueueStatus::Active(_) => {}
        }
        let storage = self.storage(name);
        let cluster = self.cluster();
        let change = QueueChange {
            spec,
            cluster: &cluster,
            is_new: entry.status == QueueStatus::Missing,
            was_deleted: registry.is_queue_deleted(name),
            mode,
        };
        // A recovery can take a log from another cluster, which must not outlast its request.
        let preparation = if change.is_new && !change.is_recovery() {
            let queue = NewQueue::new(name, entry.revision, spec);
            self.prepare_new(queue, mode, principal, deadline).await?
        } else {
            self.prepare(name, entry.revision, &change, deadline.into())
                .await?
        };
        if preparation == Preparation::Outdated {
            return Ok(None);
        }
        let command = Command::PutQueue {
            name: name.clone(),
            revision: entry.revision,
            spec: Arc::clone(spec),
            principal: principal.cloned(),
        };
        let revision = match registry.propose(command).await? {
            CommandOutcome::QueueChanged(entry) => entry.revision,
            CommandOutcome::Stale => return Ok(None),
            CommandOutcome::QueueLimitReached => return Err(Error::TooManyQueues),
            other => {
                let cause = format!("a queue was not changed: {other:?}");
                return Err(KafkaError::Internal(cause).into());
            }
        };
        let set_up_log = || storage.set_up_log(spec, &cluster);
        // Only now, or the owner could fill an empty log from the previous start.
        if change.is_recovery()
            && !change.is_new
            && let Err(error) = self.with_retries(deadline.into(), set_up_log).await
        {
            tracing::warn!(%error, queue = %name, "a queue is changed, but not recovered");
            return Err(Error::OutcomeUnknown);
        }
        Ok(Some(revision))
    }

    /// Repeats an idempotent operation while Kafka is slow, for example because a coordinator loads.
    pub(super) async fn with_retries<T, F>(
        &self,
        deadlines: StepDeadlines,
        operation: impl Fn() -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, sluice_queues::Error>>,
    {
        use KafkaError::{KafkaTimeout, KafkaUnavailable, OutcomeUnknown};
        loop {
            self.0.kafka.check_circuit_breaker()?;
            match timeout_at(deadlines.end.instant(), operation()).await {
                Ok(Err(sluice_queues::Error::Kafka(
                    KafkaUnavailable(_) | KafkaTimeout | OutcomeUnknown(_),
                ))) if deadlines.retries.remaining() > 5 * RETRY_DELAY => {
                    sleep(RETRY_DELAY).await;
                }
                result => return Ok(result.map_err(|_| KafkaTimeout)??),
            }
        }
    }

    /// Pauses or resumes a queue. Returns its new revision, unless it was in that state before. Then
    /// `precondition`, which is as for [`put`](Self::put), need not hold, so that a request can be repeated.
    ///
    /// # Errors
    /// Those of [`find`](Self::find), [`Error::PreconditionFailed`] and [`Error::OutcomeUnknown`].
    pub async fn set_paused(
        &self,
        name: &QueueName,
        is_paused: bool,
        precondition: impl Fn(Option<QueueRevision>) -> bool,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<Option<QueueRevision>, Error> {
        loop {
            let finding = self.find(name, QueueAccess::Manage, caller, deadline);
            let known = finding.await?;
            if known.spec.is_paused != is_paused && !precondition(Some(known.revision)) {
                return Err(Error::PreconditionFailed);
            }
            let mut spec = QueueSpec::clone(&known.spec);
            spec.is_paused = is_paused;
            if !is_paused && spec.group == QueueGroup::HandedOver {
                spec.group = QueueGroup::TakenOver;
            }
            if let Some(changed) = self.replace_spec(name, &known, spec.into()).await? {
                return Ok((known.spec.is_paused != is_paused).then_some(changed.revision));
            }
        }
    }

    /// Changes a configuration in the registry only. Returns `None` if another change came first.
    pub async fn replace_spec(
        &self,
        name: &QueueName,
        known: &KnownQueue,
        spec: Arc<QueueSpec>,
    ) -> Result<Option<KnownQueue>, Error> {
        let command = Command::PutQueue {
            name: name.clone(),
            revision: known.revision,
            spec: Arc::clone(&spec),
            principal: None,
        };
        let CommandOutcome::QueueChanged(entry) = self.0.registry.propose(command).await? else {
            return Ok(None);
        };
        let revision = entry.revision;
        Ok(Some(KnownQueue { revision, spec }))
    }

    /// Returns a queue if the caller may manage it. If it is already deleted, continues to delete its
    /// delivery log.
    ///
    /// # Errors
    /// [`Error::NotFound`], also for a second delete. [`Error::AccessDenied`], [`Error::NoQuorum`], and the
    /// errors of Kafka if the caller has a Kafka user.
    pub async fn find_to_delete(
        &self,
        name: &QueueName,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<KnownQueue, Error> {
        self.0.registry.catch_up().await?;
        let QueueEntry {
            revision, status, ..
        } = self.0.registry.queue(name);
        match status {
            QueueStatus::Active(spec) => {
                self.authorize_deletion(name, &spec, caller, deadline)
                    .await?;
                Ok(KnownQueue { revision, spec })
            }
            QueueStatus::Deleting(_) => {
                self.complete_in_background(name, revision);
                Err(Error::NotFound)
            }
            QueueStatus::Missing => Err(Error::NotFound),
        }
    }

    /// Returns false if the delivery log of a queue is missing, or belongs to another cluster.
    ///
    /// # Errors
    /// Those of Kafka.
    pub async fn has_own_log(&self, name: &QueueName, deadline: Deadline) -> Result<bool, Error> {
        let storage = self.storage(name);
        let cluster = self.cluster();
        let ask = || async { Ok(storage.has_own_log(&cluster).await?) };
        self.with_retries(deadline.into(), ask).await
    }

    /// Deletes a queue, and afterwards its delivery log. Returns false if another change came first. It
    /// checks no rights.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] and [`Error::OutcomeUnknown`].
    pub async fn delete(&self, name: &QueueName, known: &KnownQueue) -> Result<bool, Error> {
        let command = Command::DeleteQueue {
            name: name.clone(),
            revision: known.revision,
        };
        let CommandOutcome::QueueChanged(deleting) = self.0.registry.propose(command).await? else {
            return Ok(false);
        };
        let mut changes = self.0.registry.watch_queues();
        self.complete_in_background(name, deleting.revision);
        // After a restart, this node would find the log, and take the queue for one that still exists.
        if !self.has_volume() {
            let completed = async {
                while self.0.registry.queue(name) == deleting {
                    changes.changed().await;
                }
            };
            let _ = timeout(COMPLETION_WAIT, completed).await;
        }
        Ok(true)
    }

    /// Completes a deletion in the background, unless this node already does that.
    fn complete_in_background(&self, name: &QueueName, revision: QueueRevision) {
        let this = self.clone();
        let name = name.clone();
        let mut running = self.0.deletions.lock();
        running.retain(|_, task| !task.is_finished());
        running.entry((name.clone(), revision)).or_insert_with(|| {
            let completing = async move {
                let deadline = Deadline::after(COMPLETION_TIMEOUT);
                if let Err(error) = this.complete_deletion(&name, revision, deadline).await {
                    tracing::warn!(%error, queue = %name, "the delivery log of a deleted queue remains in kafka");
                }
            };
            tokio::spawn(completing.in_current_span())
        });
    }

    /// Deletes the delivery log of a queue that is being deleted, and frees the name.
    ///
    /// # Errors
    /// Those of Kafka and of the registry. The deletion must be completed later then.
    async fn complete_deletion(
        &self,
        name: &QueueName,
        revision: QueueRevision,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let registry = &self.0.registry;
        let storage = self.storage(name);
        let (QueueStatus::Active(spec) | QueueStatus::Deleting(spec)) = registry.queue(name).status
        else {
            return Ok(());
        };
        let is_deleted = || async {
            let caught_up = registry.catch_up().await;
            let entry = caught_up.map(|()| registry.queue(name));
            let entry = entry.map_err(|error| KafkaError::KafkaUnavailable(error.to_string()))?;
            Ok(entry.revision == revision && matches!(entry.status, QueueStatus::Deleting(_)))
        };
        self.with_retries(deadline.into(), || async {
            Ok(storage.delete(&spec, &self.cluster(), is_deleted()).await?)
        })
        .await?;
        registry
            .propose(Command::RemoveQueue {
                name: name.clone(),
                revision,
            })
            .await?;
        Ok(())
    }
}
