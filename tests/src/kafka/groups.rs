//! Reads and changes consumer groups in Kafka.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rdkafka::TopicPartitionList;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::groups::{GroupInfo, GroupList, GroupMemberInfo};
use rdkafka::topic_partition_list::Offset;
use tokio::time::Instant;

use super::broker::Broker;
use super::kafka::{REQUEST_TIMEOUT, TestKafka};
use super::leaders::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use super::topics::{admin_options, check_results};
use crate::Error;

/// A consumer group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// The state of the group as Kafka names it: `Stable`, `PreparingRebalance`,
    /// `CompletingRebalance`, `Empty` or `Dead`.
    pub state: String,
    /// The assignment strategy in use. It is empty if the group has no members.
    pub protocol: String,
    /// The members, sorted by id.
    pub members: Vec<MemberDescription>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberDescription {
    pub id: String,
    /// The `client.id` of the member.
    pub client_id: String,
    /// The partitions of the member by topic. This is empty during a rebalance.
    pub assignment: BTreeMap<String, BTreeSet<i32>>,
}

/// The committed offset of a group in one partition, and the first and the end offset, from
/// which the lag follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionLag {
    /// The committed offset, if there is one.
    pub committed: Option<i64>,
    /// The first offset of the partition.
    pub start: i64,
    /// The end offset of the partition, which its next record will get.
    pub end: i64,
}

impl PartitionLag {
    /// Returns the lag: the number of records from the committed offset to the end of the
    /// partition. If nothing is committed, all records of the partition count.
    pub fn lag(&self) -> i64 {
        (self.end - self.committed.unwrap_or(self.start).max(self.start)).max(0)
    }
}

impl TestKafka {
    /// Returns the committed offsets of a group, only for partitions that have one.
    ///
    /// # Errors
    /// If Kafka does not respond or refuses.
    pub async fn committed(&self, group: &str, topic: &str) -> Result<BTreeMap<i32, i64>, Error> {
        let commits = self.committed_with_metadata(group, topic).await?;
        let without_metadata = |(partition, (offset, _))| (partition, offset);
        Ok(commits.into_iter().map(without_metadata).collect())
    }

    /// Returns the committed offsets like [`committed`](Self::committed), each with its metadata.
    ///
    /// # Errors
    /// If Kafka does not respond or refuses.
    pub async fn committed_with_metadata(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<BTreeMap<i32, (i64, String)>, Error> {
        let name = topic.to_owned();
        let what = format!("committed offsets of {group} in {topic}");
        self.query(&what, Some(group), move |consumer| {
            let mut asked = TopicPartitionList::new();
            // This includes partitions without a leader, as after a broker failure: the group
            // coordinator still knows their committed offsets.
            let metadata = consumer.fetch_metadata(Some(&name), REQUEST_TIMEOUT)?;
            for partition in metadata.topics().iter().flat_map(|t| t.partitions()) {
                asked.add_partition(&name, partition.id());
            }
            let response = consumer.committed_offsets(asked, REQUEST_TIMEOUT)?;
            let mut committed = BTreeMap::new();
            for element in response.elements() {
                element.error()?;
                if let Offset::Offset(offset) = element.offset() {
                    committed.insert(element.partition(), (offset, element.metadata().to_owned()));
                }
            }
            Ok(committed)
        })
        .await
    }

    /// Returns the position and the lag of a group in each partition of a topic.
    ///
    /// # Errors
    /// If the topic does not exist, or if Kafka does not respond.
    pub async fn topic_lag(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<BTreeMap<i32, PartitionLag>, Error> {
        let committed = self.committed(group, topic).await?;
        let offsets = self.watermarks(topic).await?;
        let lag = |(partition, (start, end))| {
            let committed = committed.get(&partition).copied();
            let lag = PartitionLag {
                committed,
                start,
                end,
            };
            (partition, lag)
        };
        Ok(offsets.into_iter().map(lag).collect())
    }

    /// Returns the position and the lag of a group in all topics in which it has committed offsets.
    ///
    /// # Errors
    /// If Kafka does not respond.
    pub async fn group_lag(
        &self,
        group: &str,
    ) -> Result<BTreeMap<String, BTreeMap<i32, PartitionLag>>, Error> {
        let topics = self
            .query("topics", None, |consumer| {
                let metadata = consumer.fetch_metadata(None, REQUEST_TIMEOUT)?;
                let names = metadata.topics().iter().map(|t| t.name().to_owned());
                Ok(names.collect::<Vec<_>>())
            })
            .await?;
        let mut all = BTreeMap::new();
        for topic in topics {
            if !self.committed(group, &topic).await?.is_empty() {
                let lag = self.topic_lag(group, &topic).await?;
                all.insert(topic, lag);
            }
        }
        Ok(all)
    }

    /// Commits offsets for a group without joining it. Kafka accepts this only while the group has
    /// no members.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn commit(
        &self,
        group: &str,
        topic: &str,
        offsets: impl IntoIterator<Item = (i32, i64)>,
    ) -> Result<(), Error> {
        self.commit_with_metadata(group, topic, offsets, "").await
    }

    /// Commits offsets like [`commit`](Self::commit), with this metadata for each offset.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn commit_with_metadata(
        &self,
        group: &str,
        topic: &str,
        offsets: impl IntoIterator<Item = (i32, i64)>,
        metadata: &str,
    ) -> Result<(), Error> {
        let offsets: Vec<(i32, i64)> = offsets.into_iter().collect();
        let metadata = metadata.to_owned();
        let name = topic.to_owned();
        let what = format!("commit for {group} in {topic}");
        self.query(&what, Some(group), move |consumer| {
            let mut list = TopicPartitionList::new();
            for (partition, offset) in offsets {
                let mut element = list.add_partition(&name, partition);
                element.set_offset(Offset::Offset(offset))?;
                element.set_metadata(&metadata);
            }
            consumer.commit(&list, CommitMode::Sync)
        })
        .await
    }

    /// Returns a group and its members, or `None` if Kafka does not have this group.
    ///
    /// # Errors
    /// If Kafka does not respond.
    pub async fn group(&self, group: &str) -> Result<Option<Group>, Error> {
        let name = group.to_owned();
        self.query(&format!("group {group}"), None, move |consumer| {
            let list = list_groups(consumer, Some(&name))?;
            let mut found = list.groups().iter().filter(|info| info.name() == name);
            Ok(found.find(|info| info.state() != "Dead").map(to_group))
        })
        .await
    }

    /// Returns the broker that is the coordinator of a group.
    ///
    /// # Errors
    /// If Kafka does not respond.
    ///
    /// # Panics
    /// If there is no coordinator, for example because Kafka has never had a group.
    pub async fn coordinator(&self, group: &str) -> Result<&Broker, Error> {
        self.coordinator_in(OFFSETS_TOPIC, group).await
    }

    /// Returns the broker that is the coordinator of a transactional id.
    ///
    /// # Errors
    /// If Kafka does not respond.
    ///
    /// # Panics
    /// If there is no coordinator, for example because Kafka has never had a transaction.
    pub async fn transaction_coordinator(&self, id: &str) -> Result<&Broker, Error> {
        self.coordinator_in(TRANSACTIONS_TOPIC, id).await
    }

    async fn coordinator_in(&self, topic: &'static str, key: &str) -> Result<&Broker, Error> {
        let what = format!("the coordinator of {key}");
        let hash = java_hash(key);
        let leader = self.query(&what, None, move |consumer| {
            let metadata = consumer.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
            let partitions = metadata.topics().iter().flat_map(|t| t.partitions());
            let mut leaders: Vec<(i32, i32)> = partitions.map(|p| (p.id(), p.leader())).collect();
            leaders.sort_unstable();
            let partition_leader = leaders.get(hash % leaders.len().max(1));
            Ok(partition_leader.map(|(_, leader)| *leader))
        });
        let leader = leader
            .await?
            .and_then(|leader| usize::try_from(leader).ok());
        let mut brokers = self.brokers().iter();
        let found = brokers.find(|broker| Some(broker.id()) == leader);
        Ok(found.expect("there is a coordinator"))
    }

    /// Returns the names of all groups.
    ///
    /// # Errors
    /// If Kafka does not respond.
    pub async fn groups(&self) -> Result<Vec<String>, Error> {
        self.query("all groups", None, |consumer| {
            let list = list_groups(consumer, None)?;
            let names = list.groups().iter().map(|info| info.name().to_owned());
            Ok(names.collect())
        })
        .await
    }

    /// Returns the members of a group. The list is empty if the group does not exist.
    ///
    /// # Errors
    /// If Kafka does not respond.
    pub async fn members(&self, group: &str) -> Result<Vec<MemberDescription>, Error> {
        Ok(self
            .group(group)
            .await?
            .map_or_else(Vec::new, |g| g.members))
    }

    /// Deletes a group and its committed offsets.
    ///
    /// # Errors
    /// If the group has members or does not exist.
    pub async fn delete_group(&self, group: &str) -> Result<(), Error> {
        let responses = self.admin().delete_groups(&[group], &admin_options()).await;
        check_results(&format!("delete group {group}"), responses)
    }
}

/// Returns Java's hash of the group id. Kafka chooses the group's partition by this number.
fn java_hash(group: &str) -> usize {
    let more = |hash: i32, unit: u16| hash.wrapping_mul(31).wrapping_add(unit.into());
    let hash = group.encode_utf16().fold(0, more);
    usize::try_from(hash.checked_abs().unwrap_or(0)).unwrap_or_default()
}

/// A broker lists no group while it loads any partition of the offsets topic, so this waits for that.
fn list_groups(consumer: &BaseConsumer, name: Option<&str>) -> KafkaResult<GroupList> {
    let started_at = Instant::now();
    loop {
        match consumer.fetch_group_list(name, REQUEST_TIMEOUT) {
            Err(KafkaError::GroupListFetch(RDKafkaErrorCode::CoordinatorLoadInProgress))
                if started_at.elapsed() < REQUEST_TIMEOUT =>
            {
                consumer.poll(Duration::from_millis(50));
            }
            listed => return listed,
        }
    }
}

fn to_group(info: &GroupInfo) -> Group {
    let mut members: Vec<MemberDescription> =
        info.members().iter().map(to_member_description).collect();
    members.sort_by(|a, b| a.id.cmp(&b.id));
    Group {
        state: info.state().to_owned(),
        protocol: info.protocol().to_owned(),
        members,
    }
}

fn to_member_description(info: &GroupMemberInfo) -> MemberDescription {
    MemberDescription {
        id: info.id().to_owned(),
        client_id: info.client_id().to_owned(),
        assignment: info
            .assignment()
            .and_then(parse_assignment)
            .unwrap_or_default(),
    }
}

/// Parses Kafka's `ConsumerProtocolAssignment`: a version, then the topics with their partitions.
/// The user data after them is ignored.
fn parse_assignment(bytes: &[u8]) -> Option<BTreeMap<String, BTreeSet<i32>>> {
    let mut rest = bytes.get(2..)?;
    let mut assignment = BTreeMap::new();
    for _ in 0..take_i32(&mut rest)? {
        let (length, after) = rest.split_first_chunk::<2>()?;
        let length = usize::try_from(i16::from_be_bytes(*length)).ok()?;
        let (name, after) = after.split_at_checked(length)?;
        rest = after;
        let mut partitions = BTreeSet::new();
        for _ in 0..take_i32(&mut rest)? {
            partitions.insert(take_i32(&mut rest)?);
        }
        assignment.insert(String::from_utf8(name.to_vec()).ok()?, partitions);
    }
    Some(assignment)
}

fn take_i32(rest: &mut &[u8]) -> Option<i32> {
    let (number, after) = rest.split_first_chunk::<4>()?;
    *rest = after;
    Some(i32::from_be_bytes(*number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_is_read_up_to_the_user_data() {
        let bytes = b"\0\x01\0\0\0\x01\0\x02ab\0\0\0\x02\0\0\0\x03\0\0\0\x05\xff\xff\xff\xff";
        let assignment = parse_assignment(bytes).unwrap();
        assert_eq!(
            assignment,
            BTreeMap::from([("ab".to_owned(), BTreeSet::from([3, 5]))])
        );
        assert_eq!(parse_assignment(&bytes[..12]), None);
        assert_eq!(parse_assignment(b""), None);
    }

    #[test]
    fn the_hash_is_that_of_java() {
        // "polygenelubricants".hashCode() is the smallest i32, for which Kafka uses 0.
        assert_eq!(java_hash("polygenelubricants"), 0);
        assert_eq!(java_hash("hello"), 99_162_322);
    }

    #[test]
    fn lag_counts_what_is_still_there() {
        let lag = |committed| PartitionLag {
            committed,
            start: 10,
            end: 30,
        };
        assert_eq!(lag(Some(25)).lag(), 5);
        assert_eq!(lag(None).lag(), 20);
        assert_eq!(lag(Some(3)).lag(), 20);
        assert_eq!(lag(Some(40)).lag(), 0);
    }
}
