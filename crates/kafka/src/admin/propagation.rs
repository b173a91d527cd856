//! Waits until the brokers have applied a change of a topic. The controller confirms it before that, and
//! a broker that is opening many logs can be seconds behind.
//!
//! A broker applies changes in order, and lists the result of each before it opens or deletes the logs.
//! Writes name their topic, not its id. So a topic is created only after no broker lists a predecessor:
//! a leader that then lists it, and has its log, cannot have the old one.

use std::ops::Range;
use std::time::Duration;

use futures::future::try_join_all;
use sluice_types::{PartitionMap, Partitions, TopicName};

use super::changes::METADATA_DELAY;
use super::{Admin, MetadataScope};
use crate::Error;
use crate::client::{code_to_error, ffi};

/// How long a broker may take to respond before the brokers are listed again. A dead one is listed until
/// the controller has fenced it.
const BROKER_TIMEOUT: Duration = Duration::from_secs(3);

impl Admin<'_> {
    /// Returns whether no broker lists the topic.
    ///
    /// # Errors
    /// If a broker does not respond.
    pub async fn is_gone(&self, topic: &TopicName) -> Result<bool, Error> {
        let by_broker = self.leaders_by_broker(topic).await?;
        Ok(by_broker.iter().all(PartitionMap::is_empty))
    }

    /// Returns whether every broker lists these partitions, and their leaders have opened the logs.
    ///
    /// # Errors
    /// If a broker does not respond.
    pub async fn are_ready(&self, topic: &TopicName, numbers: Range<i32>) -> Result<bool, Error> {
        let all = Partitions::all_of([(topic, &numbers.end)]);
        let is_wanted = |number: i32| numbers.contains(&number);
        let wanted: Partitions = all
            .iter()
            .filter(|at| is_wanted(at.partition.get()))
            .collect();
        let by_broker = self.leaders_by_broker(topic).await?;
        let has_all = |leaders: &PartitionMap<i32>| wanted.iter().all(|at| leaders.contains(&at));
        if !by_broker.iter().all(has_all) {
            return Ok(false);
        }
        // This tells the client of the new leaders.
        self.partitions(vec![topic.clone()]).await?;
        let count = wanted.len();
        Ok(self.bounds(wanted).await?.len() == count)
    }

    /// Repeats a check until it returns `true`, also if Kafka is not available for a moment.
    ///
    /// # Errors
    /// Any other error of the check, or [`Error::KafkaTimeout`] at the deadline.
    pub async fn wait_until(
        &self,
        check: impl AsyncFn() -> Result<bool, Error>,
    ) -> Result<(), Error> {
        while self.deadline.remaining() > METADATA_DELAY {
            match check().await {
                Ok(true) => return Ok(()),
                Ok(false)
                | Err(
                    Error::KafkaUnavailable(_)
                    | Error::KafkaTimeout
                    | Error::PartitionUnavailable { .. },
                ) => tokio::time::sleep(METADATA_DELAY).await,
                Err(error) => return Err(error),
            }
        }
        Err(Error::KafkaTimeout)
    }

    /// Returns the leaders of the topic's partitions, as each broker knows them.
    async fn leaders_by_broker(&self, topic: &TopicName) -> Result<Vec<PartitionMap<i32>>, Error> {
        // The embedded broker lacks the request, and applies each change at once.
        if self.kafka.config.has_embedded_broker {
            return Ok(Vec::new());
        }
        let brokers = self.metadata(MetadataScope::NoTopics).await?.brokers;
        let asking = brokers.into_iter().map(|broker| {
            let topic = topic.clone();
            self.run(move |cluster, deadline| {
                let wait = BROKER_TIMEOUT.min(deadline.remaining());
                ffi::leaders_known_to(cluster.native(), broker.id, &[topic.as_str()], wait)
                    .map_err(code_to_error)
            })
        });
        try_join_all(asking).await
    }
}
