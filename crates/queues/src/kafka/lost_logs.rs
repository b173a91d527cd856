//! Finds the delivery logs of queues that the registry does not have, because it was lost. A cluster
//! can have a thousand, so they are read together.

use std::collections::BTreeMap;
use std::ops::Range;

use sluice_kafka::admin::MetadataScope;
use sluice_kafka::{Error as KafkaError, ReadPattern, WantedOffsets};
use sluice_types::{IsolationLevel, Offsets, QueueName, QueueSpec};

use super::identity::{FETCH_BYTES, IdentityRecords, identity_partition};
use super::log_topic::queue_of_log;
use super::{ClusterIdentity, QueueClients, log_topic};
use crate::Error;
use crate::readers::Readers;

/// The result of a search for delivery logs.
#[derive(Default)]
pub struct FoundLogs {
    /// The queues whose logs name this cluster.
    pub queues: BTreeMap<QueueName, FoundQueue>,
    /// The logs that cannot be read. They may belong to any cluster.
    pub unreadable: BTreeMap<QueueName, Error>,
}

/// A queue as its delivery log describes it.
pub struct FoundQueue {
    pub spec: QueueSpec,
    /// False if this node has written the log, as far as a node without a volume can tell.
    pub needs_recovery: bool,
}

/// The last partition of a log, while it is read.
struct OpenLog {
    queue: QueueName,
    unread: Range<i64>,
    records: IdentityRecords,
}

impl FoundLogs {
    fn add(&mut self, log: OpenLog, cluster: &ClusterIdentity) {
        match log.records.decode() {
            Ok(Some(identity)) if identity.check_for_existing_queue(cluster).is_ok() => {
                let needs_recovery = identity.check_for_new_queue(cluster).is_err();
                // Without a configuration, the queue has never run.
                if let Some(spec) = identity.queue.spec {
                    let found = FoundQueue {
                        spec,
                        needs_recovery,
                    };
                    self.queues.insert(log.queue, found);
                }
            }
            Ok(_) => {}
            Err(error) => drop(self.unreadable.insert(log.queue, error)),
        }
    }
}

impl QueueClients {
    /// Returns the names of all queues that have a delivery log in Kafka.
    ///
    /// # Errors
    /// Those of Kafka.
    pub async fn list_logs(&self) -> Result<Vec<QueueName>, KafkaError> {
        let metadata = self.admin().metadata(MetadataScope::AllTopics).await?;
        Ok(metadata.topics.keys().filter_map(queue_of_log).collect())
    }

    /// Reads what the delivery logs of these queues say about themselves.
    ///
    /// # Errors
    /// Those of Kafka that are not about one log.
    pub async fn read_logs(
        &self,
        queues: Vec<QueueName>,
        cluster: &ClusterIdentity,
    ) -> Result<FoundLogs, KafkaError> {
        let mut found = FoundLogs::default();
        let mut open = self.open_logs(queues, &mut found).await?;
        let readers = Readers::new(&self.kafka);
        let pattern = ReadPattern::Search(IsolationLevel::ReadUncommitted);
        loop {
            for log in open.extract_if(.., |log| log.unread.is_empty()) {
                found.add(log, cluster);
            }
            if open.is_empty() {
                return Ok(found);
            }
            let wanted = open.iter().map(|log| {
                let at = identity_partition(&log_topic(&log.queue));
                WantedOffsets::range(at, log.unread.clone())
            });
            let fetched = readers
                .fetch(pattern, wanted.collect(), FETCH_BYTES)
                .await?;
            for (log, fetched) in open.iter_mut().zip(fetched.partitions) {
                log.records.add(fetched.records);
                log.unread.start = log.unread.start.max(fetched.end);
            }
            if let Some(error) = fetched.error {
                found.unreadable.insert(open.remove(0).queue, error.into());
            }
        }
    }

    async fn open_logs(
        &self,
        queues: Vec<QueueName>,
        found: &mut FoundLogs,
    ) -> Result<Vec<OpenLog>, KafkaError> {
        let mut open = Vec::new();
        if queues.is_empty() {
            return Ok(open);
        }
        let topics = queues.iter().map(log_topic).collect();
        let ranges = self.admin().log_ranges(topics, Offsets::new()).await?;
        for queue in queues {
            let at = identity_partition(&log_topic(&queue));
            match ranges.get(&at) {
                Some(Some(bounds)) => open.push(OpenLog {
                    queue,
                    unread: bounds.first.get()..bounds.end.get(),
                    records: IdentityRecords::default(),
                }),
                Some(None) => {
                    let error = KafkaError::KafkaUnavailable(format!("{at} cannot be read"));
                    found.unreadable.insert(queue, error.into());
                }
                // The topic was deleted meanwhile, or never had a queue.
                None => {}
            }
        }
        Ok(open)
    }
}
