//! Waits until the brokers have applied a change of a topic. The controller confirms it before that, and
//! a broker that is opening many logs can be seconds behind.
//!
//! A broker applies changes in order, and lists the result of each before it opens or deletes the logs.
//! Writes name their topic, not its id. So a topic is created only after no broker lists a predecessor:
//! a leader that then lists it, and has its log, cannot have the old one.

use std::ffi::CString;
use std::ops::Range;
use std::time::Duration;

use futures::future::try_join_all;
use rdkafka::error::RDKafkaErrorCode as Code;
use sluice_types::{PartitionMap, Partitions, TopicId, TopicName};

use super::changes::METADATA_DELAY;
use super::{Admin, MetadataScope};
use crate::Error;
use crate::client::{KafkaCluster, code_to_error, ffi};

/// How long a broker may take to respond before the brokers are listed again. A dead one is listed until
/// the controller has fenced it.
const BROKER_TIMEOUT: Duration = Duration::from_secs(3);

impl Admin<'_> {
    /// Returns whether no broker lists the topic. With the `id` that it had, a successor does not count:
    /// brokers or an operator may create one at once.
    ///
    /// # Errors
    /// If a broker does not respond.
    pub async fn is_gone(&self, topic: &TopicName, id: Option<TopicId>) -> Result<bool, Error> {
        let names = Vec::from_iter(CString::new(topic.as_str()));
        let ask = move |cluster: &KafkaCluster, broker, wait| {
            ffi::topic_ids(cluster.native(), Some(broker), &names, wait)
        };
        let mut listed = self.ask_each_broker(ask).await?.into_iter().flatten();
        Ok(listed.all(|(_, listed_id)| id.is_some() && listed_id != id))
    }

    /// Returns whether every broker lists these partitions, and their leaders have opened the logs.
    ///
    /// # Errors
    /// If a broker does not respond.
    pub async fn are_ready(&self, topic: &TopicName, numbers: Range<i32>) -> Result<bool, Error> {
        // A user that may only create the topic learns of no partitions, and may not ask for them.
        if numbers.is_empty() {
            return Ok(true);
        }
        let all = Partitions::all_of([(topic, &numbers.end)]);
        let is_wanted = |number: i32| numbers.contains(&number);
        let wanted: Partitions = all
            .iter()
            .filter(|at| is_wanted(at.partition.get()))
            .collect();
        let name = topic.clone();
        let ask = move |cluster: &KafkaCluster, broker, wait| {
            ffi::leaders_known_to(cluster.native(), broker, &[name.as_str()], wait)
        };
        let by_broker = self.ask_each_broker(ask).await?;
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

    async fn ask_each_broker<T: Send + 'static>(
        &self,
        ask: impl Fn(&KafkaCluster, i32, Duration) -> Result<T, Code> + Clone + Send + 'static,
    ) -> Result<Vec<T>, Error> {
        // The embedded broker applies each change at once.
        if self.kafka.config.has_embedded_broker {
            return Ok(Vec::new());
        }
        let brokers = self.metadata(MetadataScope::NoTopics).await?.brokers;
        let asking = brokers.into_iter().map(|broker| {
            let ask = ask.clone();
            self.run(move |cluster, deadline| {
                let wait = BROKER_TIMEOUT.min(deadline.remaining());
                ask(cluster, broker.id, wait).map_err(code_to_error)
            })
        });
        try_join_all(asking).await
    }
}
