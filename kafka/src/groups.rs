//! Asks Kafka about consumer groups and the logs that they read, without joining a group.

use std::collections::BTreeSet;
use std::time::Duration;

use sluice_runtime::Deadline;
use sluice_types::{
    GroupId, KafkaIdentity, Offsets, Partition, PartitionMap, Partitions, TopicName, TopicPartition,
};

use crate::client::{KafkaCluster, LogBounds};
use crate::{Error, Kafka};

/// How long Kafka may take for each request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A member of a consumer group, as its coordinator knows it.
#[derive(Clone, Debug)]
pub struct Member {
    pub member_id: String,
    /// Its `group.instance.id`. For a session, this is the `consumer_id`.
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    pub partitions: Partitions,
}

impl Kafka {
    /// Returns the members of a group. The embedded broker cannot list them.
    pub async fn group_members(
        &self,
        group: GroupId,
        identity: &KafkaIdentity,
    ) -> Result<Option<Vec<Member>>, Error> {
        if self.config.has_embedded_broker {
            return Ok(None);
        }
        let ask = move |cluster: &KafkaCluster| cluster.members(&group, TIMEOUT).map(Some);
        self.ask(identity, ask).await
    }

    /// Returns the offsets that a group has committed for these partitions.
    pub async fn committed_offsets(
        &self,
        group: GroupId,
        partitions: Partitions,
        identity: &KafkaIdentity,
    ) -> Result<Offsets, Error> {
        if partitions.is_empty() {
            return Ok(Offsets::new());
        }
        let ask = move |cluster: &KafkaCluster| cluster.committed(&group, &partitions, TIMEOUT);
        self.ask(identity, ask).await
    }

    /// Returns the bounds of all logs of these topics, with two requests to each broker. Topics
    /// that Kafka does not show, and partitions without a leader, are left out.
    pub async fn log_bounds(
        &self,
        topics: BTreeSet<TopicName>,
        identity: &KafkaIdentity,
    ) -> Result<PartitionMap<LogBounds>, Error> {
        let ask = move |cluster: &KafkaCluster| {
            let mut partitions = Partitions::new();
            let counts = cluster.list_topics(Deadline::after(TIMEOUT))?;
            for (topic, count) in counts.iter().filter(|(name, _)| topics.contains(*name)) {
                let numbers = (0..*count).filter_map(|number| Partition::new(number).ok());
                partitions.extend(numbers.map(|partition| TopicPartition {
                    topic: topic.clone(),
                    partition,
                }));
            }
            loop {
                match cluster.offset_lookup().bounds(&partitions, TIMEOUT) {
                    Err(Error::PartitionUnavailable { partition, .. })
                        if partitions.remove(&partition) => {}
                    bounds => return bounds,
                }
            }
        };
        self.ask(identity, ask).await
    }

    async fn ask<T: Send + 'static>(
        &self,
        identity: &KafkaIdentity,
        ask: impl FnOnce(&KafkaCluster) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.check_circuit_breaker()?;
        let account = self.accounts.get(identity).await?;
        let blocking = account.blocking.clone();
        blocking.run(move || ask(&account.cluster)).await?
    }
}
