//! Describes the log of a topic, and reads it forwards from given offsets.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use sluice_runtime::{Deadline, Headroom};
use sluice_types::{
    KafkaIdentity, Partition, PartitionMap, Partitions, RecordRef, Timestamp, TopicId, TopicName,
    TopicPartition,
};
use tokio::time::Instant;

use crate::accounts::KafkaAccount;
use crate::client::{
    AccountLogin, FetchFailures, PartitionReader, ReadEvent, SeekTarget, require_all,
};
use crate::{AclOperation, Error, Kafka};

/// A topic at one moment, as one Kafka user sees it.
pub struct TopicLog {
    pub topic: TopicName,
    /// `None` if Kafka does not tell it (KIP-516).
    pub id: Option<TopicId>,
    /// For each partition, the offsets from the first record to the last stable offset.
    pub offsets: Vec<Range<i64>>,
    pub(super) identity: KafkaIdentity,
    pub(super) described_at: Instant,
    /// The node's count of changes before Kafka was asked.
    topic_changes: u64,
    kafka: Arc<Kafka>,
    account: Arc<KafkaAccount>,
    /// The login of the account when the topic was described.
    login: AccountLogin,
}

impl TopicLog {
    /// Asks Kafka, as `identity`.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], and those of [`Kafka::describe_topics`].
    /// [`Error::KafkaUnavailable`] also if a partition has no leader.
    pub async fn describe(
        kafka: &Arc<Kafka>,
        topic: &TopicName,
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<Self, Error> {
        let topic_changes = kafka.topic_changes();
        let topics = vec![topic.clone()];
        let counts = kafka
            .describe_topics_for(AclOperation::Read, &topics, identity, deadline)
            .await?;
        let Some(count) = counts.get(topic) else {
            return Err(Error::TopicNotFound(topics));
        };
        let id = kafka.topic_ids(topics, identity).await?.remove(topic);
        // The embedded broker has no ids. With each start, it has new topics and another port.
        let address = kafka.config.bootstrap_servers.as_bytes();
        let of_run = || TopicId::new(crc32fast::hash(address).into());
        let id = id.or_else(|| kafka.config.has_embedded_broker.then(of_run)?);
        let account = kafka.accounts.get(identity).await?;
        let cluster = account.cluster();
        let login = cluster.login().clone();
        let partitions = Partitions::all_of([(topic, count)]);
        let bounds = account.blocking.run(move || {
            let lookup = cluster.offset_lookup();
            require_all(
                lookup.bounds(&partitions, deadline.remaining())?,
                &partitions,
            )
        });
        let bounds = bounds.await??;
        Ok(Self {
            topic: topic.clone(),
            id,
            offsets: (bounds.iter())
                .map(|(_, bounds)| bounds.first.get()..bounds.end.get())
                .collect(),
            identity: identity.clone(),
            described_at: Instant::now(),
            topic_changes,
            kafka: Arc::clone(kafka),
            account,
            login,
        })
    }

    pub(super) async fn describe_again(&self, deadline: Deadline) -> Result<Self, Error> {
        Self::describe(&self.kafka, &self.topic, &self.identity, deadline).await
    }

    /// Returns whether the in-sync replicas of these partitions agree on their leaders. Only then is
    /// the next description sure to be current: a broker may not know that it was replaced.
    pub async fn confirm_leaders(&self, numbers: &[usize], deadline: Deadline) -> bool {
        let is_asked = |at: &TopicPartition| numbers.contains(&(at.partition.get() as usize));
        let all = Partitions::all_of([(&self.topic, &(self.offsets.len() as i32))]);
        let asked: Partitions = all.iter().filter(is_asked).collect();
        let cluster = self.account.cluster();
        let confirming = self.account.blocking.run(move || {
            let confirmed = (cluster.offset_lookup()).confirm_leaders(&asked, deadline.remaining());
            confirmed.is_ok_and(|confirmed| confirmed == asked)
        });
        confirming.await.unwrap_or(false)
    }

    /// Returns whether the topic may have been changed through Sluice since it was described.
    pub fn is_outdated(&self) -> bool {
        self.topic_changes != self.kafka.topic_changes()
    }

    /// Returns whether both were described with the same credentials.
    pub fn has_same_login(&self, other: &Self) -> bool {
        self.login == other.login
    }

    /// Returns for each partition the offset of the first record at or after `time`, or its end.
    ///
    /// # Errors
    /// [`Error::Unsupported`] with the embedded broker, and those of [`describe`](Self::describe).
    pub async fn offsets_at(&self, time: Timestamp, deadline: Deadline) -> Result<Vec<i64>, Error> {
        if self.kafka.config.has_embedded_broker {
            return Err(Error::Unsupported("seek to a timestamp"));
        }
        let partitions = Partitions::all_of([(&self.topic, &(self.offsets.len() as i32))]);
        let cluster = self.account.cluster();
        let found = self.account.blocking.run(move || {
            let targets = partitions.iter();
            let targets: PartitionMap<_> = targets
                .map(|partition| (partition, SeekTarget::Timestamp(time)))
                .collect();
            let found = cluster
                .offset_lookup()
                .resolve(&targets, deadline.remaining());
            require_all(found?, &partitions)
        });
        let found = found.await??;
        Ok(found.iter().map(|(_, offset)| offset.get()).collect())
    }

    /// Returns for these partitions the offset of the first record at or after their times, or
    /// `i64::MAX` if there is none. Those for which Kafka does not tell it are left out. *Blocks.*
    pub(super) fn first_offsets_at(
        &self,
        times: impl Iterator<Item = (i32, Timestamp)>,
        wait: Duration,
    ) -> BTreeMap<i32, i64> {
        if self.kafka.config.has_embedded_broker {
            return BTreeMap::new();
        }
        let times = times.filter_map(|(number, time)| {
            let at = TopicPartition {
                topic: self.topic.clone(),
                partition: Partition::new(number).ok()?,
            };
            Some((at, time))
        });
        let cluster = self.account.cluster();
        let found = cluster.offset_lookup().first_at(times, wait);
        let mut offsets = BTreeMap::new();
        for (at, offset) in found.unwrap_or_default().iter() {
            offsets.insert(at.partition.get(), offset.map_or(i64::MAX, |it| it.get()));
        }
        offsets
    }

    /// Creates a Kafka consumer for this topic, which reads only committed records. A broker holds
    /// its fetches back for `fetch_wait` if there are none. It gets nothing from a later topic of the
    /// same name. *Blocks.*
    ///
    /// # Errors
    /// [`Error::KafkaUserUnavailable`], [`Error::LimitReached`], [`Error::Internal`].
    pub fn open_reader(
        &self,
        fetch_wait: Duration,
        headroom: Headroom,
    ) -> Result<LogReader, Error> {
        let Kafka { config, closer, .. } = &*self.kafka;
        // The embedded broker responds only after the whole time, also if records arrive.
        let fetch_wait = if config.has_embedded_broker {
            fetch_wait.min(Duration::from_millis(20))
        } else {
            fetch_wait
        };
        let fetch_wait = fetch_wait.as_millis().to_string();
        let properties = [
            ("client.id", "sluice-stream"),
            ("auto.offset.reset", "error"),
            ("fetch.wait.max.ms", &fetch_wait),
        ];
        let login = &self.login;
        let reader = PartitionReader::create(config, login, closer.clone(), &properties, headroom)?;
        if let Some(id) = self.id.filter(|_| !config.has_embedded_broker) {
            reader.pin_topic_id(&self.topic, id);
        }
        Ok(LogReader {
            reader,
            topic: self.topic.clone(),
        })
    }
}

/// A forward reader of the partitions of one topic. All methods *block*.
pub struct LogReader {
    reader: PartitionReader,
    topic: TopicName,
}

/// What a [`LogReader`] has found.
pub enum LogEvent<R> {
    Record(R),
    /// The partition has no more records before this offset, which is its end for now.
    End {
        partition: usize,
        offset: i64,
    },
    /// The log does not have a position any more. The partition is not read further.
    OutOfRange,
}

impl LogReader {
    /// Reads these partitions from these offsets, and no others. Fetched records are dropped.
    ///
    /// # Errors
    /// [`Error::Internal`].
    pub fn assign(&mut self, positions: &[(usize, i64)]) -> Result<(), Error> {
        self.reader.failures = FetchFailures::default();
        let positions = positions.iter();
        let positions = positions.map(|(partition, offset)| (*partition as i32, *offset));
        self.reader.assign(&self.topic, positions)
    }

    /// Returns the next event, if one comes within `wait`; `None` can also come earlier. A record
    /// is passed to `copy`, with its headers.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::AccessDenied`], [`Error::PartitionUnavailable`].
    pub fn poll<R>(
        &mut self,
        wait: Duration,
        copy: impl FnOnce(&RecordRef<'_>) -> R,
    ) -> Result<Option<LogEvent<R>>, Error> {
        if let Some(error) = self.reader.failures.lasting_error() {
            return Err(error);
        }
        Ok(match self.reader.poll(wait) {
            Some(ReadEvent::Record(message)) => {
                let headers = message.headers().collect();
                let record = message.with_headers(&headers);
                record.map(|record| LogEvent::Record(copy(&record)))
            }
            Some(ReadEvent::End(at, offset)) => {
                let partition = at.partition.get() as usize;
                Some(LogEvent::End { partition, offset })
            }
            Some(ReadEvent::OutOfRange) => Some(LogEvent::OutOfRange),
            Some(ReadEvent::TopicMissing(_) | ReadEvent::PartitionMissing) => {
                return Err(Error::TopicNotFound(vec![self.topic.clone()]));
            }
            Some(ReadEvent::Denied(error)) => return Err(error),
            Some(ReadEvent::Other) | None => None,
        })
    }
}
