//! The registry ends with the process of a node without a volume, and with the last volume of a cluster.
//! The delivery logs still have the configurations of its queues.

use std::sync::Arc;

use sluice_queues::FoundLogs;
use sluice_raft::{Command, CommandOutcome, QueueStatus};
use sluice_runtime::Deadline;
use sluice_types::QueueName;

use super::{ClusterQueues, Error};

impl ClusterQueues {
    /// Returns whether the registry is certain to outlast this process. The node must have joined its cluster.
    pub fn has_volume(&self) -> bool {
        self.cluster().registry.is_some()
    }

    /// Finds the queues of this cluster that have a delivery log, but are not in the registry. It checks
    /// no rights.
    ///
    /// # Errors
    /// [`Error::NoQuorum`], and the errors of Kafka.
    pub async fn find_lost(&self, deadline: Deadline) -> Result<FoundLogs, Error> {
        let registry = &self.0.registry;
        let clients = &self.0.clients;
        registry.catch_up().await?;
        let cluster = self.cluster();
        let search = || async {
            let mut names = clients.list_logs().await?;
            names.retain(|name| registry.queue(name).status == QueueStatus::Missing);
            Ok(clients.read_logs(names, &cluster).await?)
        };
        self.with_retries(deadline.into(), search).await
    }

    /// Puts a lost queue that needs no recovery back into the registry, as its log describes it. Its owner
    /// reports what is wrong with its topics. Returns false if another change came first.
    ///
    /// # Errors
    /// [`Error::TooManyQueues`], and those of Kafka and of the registry.
    pub async fn restore(&self, name: &QueueName, deadline: Deadline) -> Result<bool, Error> {
        // The log is read after this, so that a deletion since the search is not undone.
        let entry = self.0.registry.queue(name);
        if entry.status != QueueStatus::Missing {
            return Ok(false);
        }
        let storage = self.storage(name);
        let cluster = self.cluster();
        let reading = self.with_retries(deadline.into(), || storage.stored_spec(&cluster));
        let Some(spec) = reading.await?.map(Arc::new) else {
            return Ok(false);
        };
        let pusher = spec.push.as_ref().and_then(|push| push.principal.as_ref());
        let command = Command::PutQueue {
            name: name.clone(),
            revision: entry.revision,
            principal: pusher.map(|principal| principal.name.clone()),
            spec,
        };
        match self.0.registry.propose(command).await? {
            CommandOutcome::QueueChanged(_) => Ok(true),
            CommandOutcome::QueueLimitReached => Err(Error::TooManyQueues),
            _ => Ok(false),
        }
    }
}
