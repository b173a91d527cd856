//! Prepares Kafka for a new or changed queue.
//!
//! For a new queue, that takes more than ten requests. While Kafka is slow, clients that each started
//! again would never finish. So the work continues after its request has ended, and a retry uses the
//! result. Only a request that is still open adds the queue to the registry.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_kafka::Error::KafkaTimeout;
use sluice_queues::{PutMode, QueueChange};
use sluice_raft::QueueRevision;
use sluice_runtime::{Deadline, Permits};
use sluice_types::{PrincipalName, QueueName, QueueSpec};
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

use super::definition::StepDeadlines;
use super::{ClusterQueues, Error};

/// How many new queues a node prepares at a time, in all and for one principal.
const MAX_TASKS: usize = 64;
const MAX_TASKS_OF_PRINCIPAL: usize = MAX_TASKS / 4;
const TASK_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a retry relies on the checks of an earlier request.
const RESULT_TTL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preparation {
    Complete,
    /// The registry has changed meanwhile, and would refuse the queue.
    Outdated,
}

/// A queue that is not in the registry yet.
#[derive(PartialEq)]
pub(super) struct NewQueue {
    name: QueueName,
    /// That of the free name. It changes if the queue is created and deleted, and its log with it.
    revision: QueueRevision,
    spec: Arc<QueueSpec>,
}

impl NewQueue {
    pub(super) fn new(name: &QueueName, revision: QueueRevision, spec: &Arc<QueueSpec>) -> Self {
        Self {
            name: name.clone(),
            revision,
            spec: Arc::clone(spec),
        }
    }
}

struct PreparedQueue {
    queue: NewQueue,
    at: Instant,
}

/// The limits on the tasks that prepare new queues, and their recent results.
pub(super) struct Preparations {
    by_name: Permits<QueueName>,
    by_principal: Permits,
    complete: Mutex<HashMap<QueueName, PreparedQueue>>,
}

impl Default for Preparations {
    fn default() -> Self {
        Self {
            by_name: Permits::per_key(1),
            by_principal: Permits::new(MAX_TASKS, MAX_TASKS_OF_PRINCIPAL),
            complete: Mutex::default(),
        }
    }
}

impl Preparations {
    pub(super) fn is_complete(&self, queue: &NewQueue) -> bool {
        let mut complete = self.complete.lock();
        complete.retain(|_, prepared| prepared.at.elapsed() < RESULT_TTL);
        complete
            .get(&queue.name)
            .is_some_and(|prepared| prepared.queue == *queue)
    }

    fn set_complete(&self, queue: NewQueue) {
        let name = queue.name.clone();
        let at = Instant::now();
        self.complete
            .lock()
            .insert(name, PreparedQueue { queue, at });
    }
}

impl ClusterQueues {
    /// Like [`prepare`](Self::prepare), but once for all requests, in a task that can outlast them.
    pub(super) async fn prepare_new(
        &self,
        queue: NewQueue,
        mode: PutMode,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<Preparation, Error> {
        let preparations = &self.0.preparations;
        let waiting = async {
            let of_name = preparations.by_name.acquire(Some(&queue.name)).await;
            if self.0.registry.queue(&queue.name).revision != queue.revision {
                return Ok(Preparation::Outdated);
            }
            if preparations.is_complete(&queue) {
                return Ok(Preparation::Complete);
            }
            let of_principal = preparations.by_principal.acquire(principal).await;
            let this = self.clone();
            let preparing = async move {
                let _permits = [of_name, of_principal];
                this.prepare_and_remember(queue, mode, deadline).await
            };
            self.0.runtime.spawn(preparing.in_current_span()).await?
        };
        let waited = timeout_at(deadline.instant(), waiting).await;
        waited.map_err(|_| KafkaTimeout)?
    }

    async fn prepare_and_remember(
        &self,
        queue: NewQueue,
        mode: PutMode,
        deadline: Deadline,
    ) -> Result<Preparation, Error> {
        let cluster = self.cluster();
        let change = QueueChange {
            spec: &queue.spec,
            cluster: &cluster,
            is_new: true,
            was_deleted: self.0.registry.is_queue_deleted(&queue.name),
            mode,
        };
        let deadlines = StepDeadlines {
            retries: deadline,
            end: Deadline::after(TASK_TIMEOUT),
        };
        let result = self
            .prepare(&queue.name, queue.revision, &change, deadlines)
            .await;
        match &result {
            Ok(Preparation::Complete) => self.0.preparations.set_complete(queue),
            Err(error) if deadline.remaining().is_zero() => {
                tracing::warn!(%error, queue = %queue.name, "cannot prepare a new queue");
            }
            Ok(Preparation::Outdated) | Err(_) => {}
        }
        result
    }

    /// Checks that Kafka can have a queue, and creates its topics.
    pub(super) async fn prepare(
        &self,
        name: &QueueName,
        revision: QueueRevision,
        change: &QueueChange<'_>,
        deadlines: StepDeadlines,
    ) -> Result<Preparation, Error> {
        let storage = self.storage(name);
        self.with_retries(deadlines, || storage.prepare(change))
            .await?;
        if self.0.registry.queue(name).revision != revision {
            return Ok(Preparation::Outdated);
        }
        // So a queue in the registry that has no log must have lost it.
        if change.is_new {
            let set_up_log = || storage.set_up_log(change.spec, change.cluster);
            self.with_retries(deadlines, set_up_log).await?;
        }
        Ok(Preparation::Complete)
    }
}
