//! Moves the leaders of partitions, and cuts a broker off from the controller.

use std::collections::BTreeMap;

use kacrab_protocol::generated::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequestData, ReassignablePartition, ReassignableTopic,
};
use kacrab_protocol::generated::elect_leaders_request::{ElectLeadersRequestData, TopicPartitions};
use kacrab_protocol::generated::metadata_request::MetadataRequestData;
use kacrab_protocol::generated::metadata_response::{
    MetadataResponseData, MetadataResponsePartition,
};

use super::broker::Broker;
use super::kafka::{REQUEST_TIMEOUT, TestKafka};
use super::raw_request::{send_raw, text};
use crate::{Error, eventually};

/// The leaders of its partitions are the coordinators of groups.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The leaders of its partitions are the coordinators of transactional ids.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

impl TestKafka {
    /// Makes `leader` the leader of all partitions of the existing topics whose name `selects`
    /// accepts, and waits until all brokers know it. With [`OFFSETS_TOPIC`] or
    /// [`TRANSACTIONS_TOPIC`], this chooses the coordinator. All brokers must be running and
    /// connected.
    ///
    /// # Panics
    /// If this takes more than a minute.
    pub async fn move_leaders(&self, leader: &Broker, selects: impl Fn(&str) -> bool) {
        let id = node_id(leader);
        eventually(REQUEST_TIMEOUT, "the leaders have moved", async || {
            for broker in self.brokers() {
                let metadata = metadata_of(broker).await?;
                let misplaced = partitions(&metadata)
                    .find(|(topic, partition)| selects(topic) && partition.leader_id != id);
                if let Some((topic, _)) = misplaced {
                    self.elect(id, &metadata, &selects).await?;
                    return Err(not_yet(format!("broker {id} leads {topic}")));
                }
            }
            Ok(())
        })
        .await;
    }

    /// Cuts `broker` off from the controller, and waits until the other brokers know that its
    /// partitions have moved (4 s). Clients still reach it. It goes on naming itself as leader and
    /// coordinator and responds from its old state, but no write to it succeeds.
    ///
    /// Meanwhile the harness itself reads and writes through the other brokers, but a write that
    /// is under way fails. Admin requests,
    /// such as creating a topic, may hang.
    ///
    /// # Panics
    /// If this is the first broker, or if Kafka was not built with
    /// [`single_controller`](super::TestKafkaBuilder::single_controller).
    pub async fn cut_off(&self, broker: &Broker) {
        broker.cut_controller_link().await;
        let id = node_id(broker);
        eventually(REQUEST_TIMEOUT, "the broker is fenced", async || {
            for other in self.brokers().iter().filter(|other| other.is_connected()) {
                let metadata = metadata_of(other).await?;
                if metadata.brokers.iter().any(|listed| listed.node_id == id)
                    || partitions(&metadata).any(|(_, partition)| partition.leader_id == id)
                {
                    return Err(not_yet(format!("broker {} knows it", other.id())));
                }
            }
            Ok(())
        })
        .await;
        self.replace_producers();
    }

    /// Ends [`cut_off`](Self::cut_off), and waits until all replicas of the broker are in sync. The
    /// leaders stay where they are.
    ///
    /// # Panics
    /// If this takes more than a minute.
    pub async fn reconnect(&self, broker: &Broker) {
        broker.heal_controller_link().await;
        self.wait_until_in_sync(broker).await;
    }

    /// Waits until all replicas of a broker are in sync.
    ///
    /// # Panics
    /// If this takes more than a minute.
    pub async fn wait_until_in_sync(&self, broker: &Broker) {
        let id = node_id(broker);
        eventually(REQUEST_TIMEOUT, "the broker is in sync", async || {
            // The first broker is never cut off, so its metadata is current.
            let current = metadata_of(&self.brokers()[0]).await?;
            let own = metadata_of(broker).await?;
            let lags = partitions(&current).any(|(_, partition)| {
                partition.replica_nodes.contains(&id) && !partition.isr_nodes.contains(&id)
            });
            if lags || leaders(&own) != leaders(&current) {
                Err(not_yet(format!("broker {id} has caught up")))
            } else {
                Ok(())
            }
        })
        .await;
    }

    /// Begins to move a partition to this broker alone.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn reassign(&self, topic: &str, partition: i32, to: &Broker) -> Result<(), Error> {
        let partition = ReassignablePartition::default()
            .with_partition_index(partition)
            .with_replicas(Some(vec![node_id(to)]));
        let topic = ReassignableTopic::default()
            .with_name(text(topic))
            .with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequestData::default().with_topics(vec![topic]);
        send_raw(self.first_address(), "reassign a partition", &request).await?;
        Ok(())
    }

    /// Makes broker `id` the preferred leader of the selected topics, and starts an election for
    /// them.
    async fn elect(
        &self,
        id: i32,
        metadata: &MetadataResponseData,
        selects: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        let mut reassignment = AlterPartitionReassignmentsRequestData::default();
        let mut elected = Vec::new();
        for topic in &metadata.topics {
            let Some(name) = topic.name.as_ref().filter(|name| selects(name.as_str())) else {
                continue;
            };
            let reassigned = topic.partitions.iter().map(|partition| {
                let mut replicas = partition.replica_nodes.clone();
                match replicas.iter().position(|replica| *replica == id) {
                    Some(at) => replicas.swap(0, at),
                    None => replicas[0] = id,
                }
                ReassignablePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_replicas(Some(replicas))
            });
            reassignment.topics.push(
                ReassignableTopic::default()
                    .with_name(text(name.as_str()))
                    .with_partitions(reassigned.collect()),
            );
            let indexes = topic.partitions.iter().map(|one| one.partition_index);
            elected.push(
                TopicPartitions::default()
                    .with_topic(text(name.as_str()))
                    .with_partitions(indexes.collect()),
            );
        }
        let election = ElectLeadersRequestData::default().with_topic_partitions(Some(elected));
        send_raw(self.first_address(), "reassign partitions", &reassignment).await?;
        send_raw(self.first_address(), "elect leaders", &election).await?;
        Ok(())
    }
}

/// Returns what this broker knows about all topics. librdkafka chooses the broker itself.
async fn metadata_of(broker: &Broker) -> Result<MetadataResponseData, Error> {
    let request = MetadataRequestData::default().with_topics(None);
    send_raw(&broker.address(), "metadata", &request).await
}

fn partitions(
    metadata: &MetadataResponseData,
) -> impl Iterator<Item = (&str, &MetadataResponsePartition)> {
    metadata.topics.iter().flat_map(|topic| {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        topic.partitions.iter().map(move |one| (name, one))
    })
}

fn leaders(metadata: &MetadataResponseData) -> BTreeMap<(&str, i32), i32> {
    let all = partitions(metadata);
    all.map(|(topic, one)| ((topic, one.partition_index), one.leader_id))
        .collect()
}

fn node_id(broker: &Broker) -> i32 {
    i32::try_from(broker.id()).expect("there are few brokers")
}

fn not_yet(what: String) -> Error {
    Error::Timeout {
        what,
        deadline: REQUEST_TIMEOUT,
    }
}
