//! Receives messages of a queue. Every node has its own member of the queue, so this needs no other
//! node.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sluice_access::{Caller, IdentifiedSender, Rules};
use sluice_queues::WorkerRights;
use sluice_types::{GroupId, TopicName};
use tokio::sync::watch;

use super::{Call, CallError, Operations, TimeLimit};
use crate::queues::{QueueAccess, ReceivedMessages};

/// Limits how much longer a call can take if it creates its queue.
const QUEUE_CREATION_TIME: Duration = Duration::from_secs(10);

/// Asks a queue for messages.
#[derive(Clone, Debug, PartialEq)]
pub struct Receive {
    /// The topics that the queue must have, and gets if it is created.
    pub topics: Option<BTreeSet<TopicName>>,
    /// At least 1.
    pub max_messages: usize,
    /// See [`sluice_queues::Receive::max_retries`].
    pub max_retries: Option<usize>,
    /// How long to wait for the first message, counted from the start of the call.
    pub wait: Duration,
    /// How long the caller has the messages for itself.
    pub visibility: Duration,
}

impl Receive {
    pub fn time_limit(&self) -> TimeLimit {
        TimeLimit::Poll {
            wait: self.wait,
            join: QUEUE_CREATION_TIME,
        }
    }
}

impl<P> Operations<'_, P> {
    /// Waits for messages of a queue. If it does not exist, creates it with the given topics.
    /// Returns none if the time is over, if the queue is deleted meanwhile, or if this node stops.
    ///
    /// If the future is dropped, or the caller has lost a right meanwhile, the messages go to the
    /// next call.
    ///
    /// # Errors
    /// The [errors of queues](crate::queues::Error). `NotFound` only without `topics`.
    pub async fn receive(
        &self,
        call: &Call<'_>,
        queue: &GroupId,
        receive: &Receive,
    ) -> Result<ReceivedMessages, CallError> {
        let (caller, mut times) = (call.caller(), call.times);
        caller.check(&QueueAccess::Work.rights(queue, []))?;
        times.set_limit(receive.time_limit());
        let request = sluice_queues::Receive {
            max_messages: receive.max_messages,
            max_retries: receive.max_retries,
            response_limit: self.queues.response_limit(caller),
            wait_until: times.wait_deadline.instant(),
            visibility: receive.visibility,
            memory: self.queues.memory_of(caller),
            rights: caller.sender().map(|sender| {
                Arc::new(QueueWorker {
                    rules: self.ownership.rules().clone(),
                    sender,
                    queue: queue.clone(),
                }) as Arc<dyn WorkerRights>
            }),
        };
        let (topics, deadline) = (receive.topics.as_ref(), times.work_deadline);
        let receiving = self
            .queues
            .receive(queue, topics, caller, request, deadline);
        let messages = receiving.await?;
        let rights = QueueAccess::Work.rights(queue, messages.topics());
        self.caller_after_wait(call)?.check(&rights)?;
        Ok(messages)
    }
}

/// Checks a principal that has messages of a queue against the access rules that are in force.
struct QueueWorker {
    rules: watch::Receiver<Option<Arc<Rules>>>,
    sender: IdentifiedSender,
    queue: GroupId,
}

impl WorkerRights for QueueWorker {
    fn can_finish(&self, topics: &BTreeSet<TopicName>) -> bool {
        let rules = self.rules.borrow().clone();
        let caller = Caller::of_sender(rules.as_deref(), Some(self.sender.clone()));
        caller.is_some_and(|it| it.has_rights(&QueueAccess::Work.rights(&self.queue, topics)))
    }
}

impl fmt::Debug for QueueWorker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.sender.fmt(f)
    }
}
