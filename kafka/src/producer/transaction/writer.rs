//! A writer numbers its transactions, so that a repeated one is recognised.
//!
//! The last number is the metadata of an offset in a consumer group of the writer's own. The
//! transaction commits it together with the records. Kafka keeps it for `offsets.retention.minutes`.
//!
//! All transactions of a writer have the same transactional id, on whichever node they run. A
//! producer reads the number after it has fenced the earlier ones. So if the number has changed
//! since, the producer is fenced itself, and its transaction fails.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::{Offset as RawOffset, TopicPartitionList};
use sluice_runtime::Deadline;
use sluice_types::{KafkaIdentity, PrincipalName, TopicName, WriterName};
use tokio::time::{Instant, sleep};

use super::TransactionOutcome;
use super::pool::TransactionalId;
use super::producer::{Failure, GroupOffsets, OffsetGroup, STEP_TIMEOUT, TransactionalProducer};
use super::transactions::{PreparedTransaction, TransactionRequest, Transactions};
use crate::Error;
use crate::accounts::KafkaAccount;
use crate::client::KafkaCluster;

/// The topic of the writers' offsets. It has no records, but Kafka stores offsets only for a topic.
const WRITERS_TOPIC: &str = "__sluice-writers";
/// The number of transactional ids that the writers of a principal share.
const IDS_PER_PRINCIPAL: u32 = 16;
/// The most sequence numbers that a producer remembers.
const MAX_CACHED_WRITERS: usize = 1000;
const METADATA_PREFIX: &str = "sluice-writer/1 ";
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Identifies a writer. Each principal has its own names.
#[derive(Clone, Debug)]
pub struct Writer {
    pub principal: Option<PrincipalName>,
    pub name: WriterName,
}

impl Writer {
    fn principal(&self) -> &str {
        self.principal.as_ref().map_or("", PrincipalName::as_str)
    }

    /// Returns the end of the writer's transactional id. Writers with the same one should use the
    /// same node, because a change of the node needs a new producer. It must never change.
    pub fn routing_key(&self) -> String {
        let number = crc32fast::hash(self.name.as_str().as_bytes()) % IDS_PER_PRINCIPAL;
        format!("{}:{number}", self.principal())
    }

    fn group(&self, prefix: &str) -> String {
        format!("{prefix}:writer:{}:{}", self.principal(), self.name)
    }
}

/// Describes the last transaction of a writer. The sequence number is 0 if there was none.
#[derive(Clone, Copy, Debug, Default)]
struct LastWrite {
    sequence: u64,
    checksum: u32,
}

impl LastWrite {
    /// *Blocking.* Reads it from Kafka, and waits while a transaction of the writer is open.
    fn read(cluster: &KafkaCluster, group: &str, deadline: Deadline) -> Result<Self, Error> {
        let wait = deadline.remaining().min(STEP_TIMEOUT);
        let metadata = cluster.offset_metadata(group, WRITERS_TOPIC, wait);
        let Some(metadata) = metadata.map_err(explain_denial)? else {
            return Ok(Self::default());
        };
        let parse = || {
            let (sequence, checksum) = metadata.strip_prefix(METADATA_PREFIX)?.split_once(' ')?;
            Some(Self {
                sequence: sequence.parse().ok()?,
                checksum: checksum.parse().ok()?,
            })
        };
        parse().ok_or_else(|| Error::Internal(format!("another client has committed to {group}")))
    }

    fn to_offsets(self, group: &str) -> Result<GroupOffsets, Error> {
        let mut offsets = TopicPartitionList::new();
        let mut offset = offsets.add_partition(WRITERS_TOPIC, 0);
        offset.set_metadata(format!(
            "{METADATA_PREFIX}{} {}",
            self.sequence, self.checksum
        ));
        let set = offset.set_offset(RawOffset::Offset(0));
        set.map_err(|error| Error::Internal(error.to_string()))?;
        let group = OffsetGroup::WithoutMembers(group.to_owned());
        Ok(GroupOffsets { group, offsets })
    }
}

fn explain_denial(error: Error) -> Error {
    match error {
        Error::AccessDenied(reason) => Error::AccessDenied(format!(
            "{reason}; for writers, its Kafka user needs the ACL Read on the topic {WRITERS_TOPIC} \
             and on groups with the prefix kafka.transaction_prefix. The topic must exist, or the \
             node's own user needs the ACL Create on it"
        )),
        error => error,
    }
}

impl TransactionRequest {
    /// Returns a checksum of the topics, keys and values, as the client sent them.
    pub fn checksum(&self) -> u32 {
        let mut checksum = crc32fast::Hasher::new();
        for &(of_topic, in_topic) in &self.order {
            let topic = &self.topics[of_topic];
            checksum.update(topic.topic.as_str().as_bytes());
            for text in [&topic.records[in_topic].key, &topic.records[in_topic].value] {
                checksum.update(text.as_deref().unwrap_or(b"null"));
                checksum.update(b",");
            }
        }
        checksum.finalize()
    }
}

impl Transactions {
    /// Returns the sequence number of the writer's last transaction, or 0 if Kafka knows none.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`],
    /// [`Error::Unsupported`].
    pub async fn last_sequence(
        &self,
        writer: &Writer,
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<u64, Error> {
        let account = self.account(identity).await?;
        loop {
            let (cluster, group) = (Arc::clone(&account.cluster), writer.group(self.prefix()));
            let read = move || LastWrite::read(&cluster, &group, deadline);
            match account.blocking.run(read).await? {
                Err(Error::KafkaUnavailable(_) | Error::KafkaTimeout)
                    if deadline.remaining() > 2 * RETRY_DELAY => {}
                last => return last.map(|last| last.sequence),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn create_writers_topic(
        &self,
        account: &KafkaAccount,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let topic: TopicName = WRITERS_TOPIC.parse().expect("the name is valid");
        loop {
            let topics = &account.producers.topics;
            match topics.partition_count(&topic, deadline).await {
                Err(Error::TopicNotFound(_)) if deadline.remaining().is_zero() => {
                    return Err(Error::KafkaTimeout);
                }
                Err(Error::TopicNotFound(_)) => {}
                found => return found.map(drop),
            }
            let cluster = Arc::clone(&self.shared().accounts.own().cluster);
            let create = move || cluster.create_topic(WRITERS_TOPIC, deadline.remaining());
            account.blocking.run(create).await??;
            sleep(RETRY_DELAY).await;
        }
    }
}

impl PreparedTransaction {
    /// Writes the records, all or nothing, if `sequence` is the writer's next number. `checksum` is
    /// that of the request.
    ///
    /// # Errors
    /// [`Error::OutOfSequence`], and those of [`write`](Self::write).
    pub async fn write_once(
        self,
        writer: &Writer,
        sequence: u64,
        checksum: u32,
        deadline: Deadline,
    ) -> Result<TransactionOutcome, Error> {
        let creating = self
            .transactions
            .create_writers_topic(&self.account, deadline);
        creating.await.map_err(explain_denial)?;
        let prefix = self.transactions.prefix();
        let id = format!("{prefix}:writers:{}", writer.routing_key());
        let (cluster, records) = (Arc::clone(&self.account.cluster), Arc::clone(&self.records));
        let group = writer.group(prefix);
        // The inner error leaves the producer intact.
        let work = move |producer: &mut TransactionalProducer| -> Result<_, Failure> {
            if producer.sequences.get(&group).map(|last| last + 1) != Some(sequence) {
                let last = LastWrite::read(&cluster, &group, deadline)?;
                if sequence < last.sequence
                    || (sequence, checksum) == (last.sequence, last.checksum)
                {
                    return Ok(Ok(TransactionOutcome::Repeated));
                }
                if sequence != last.sequence + 1 {
                    let last = last.sequence;
                    return Ok(Err(Error::OutOfSequence { sequence, last }));
                }
            }
            let offsets = LastWrite { sequence, checksum }.to_offsets(&group)?;
            let written = producer.run(&records.all, Some(&offsets), deadline)?;
            if producer.sequences.len() >= MAX_CACHED_WRITERS {
                producer.sequences.clear();
            }
            producer.sequences.insert(group.clone(), sequence);
            Ok(Ok(TransactionOutcome::Written(written)))
        };
        let started_at = Instant::now();
        let outcome = self
            .run(TransactionalId::Fixed(id), deadline, work)
            .await??;
        if matches!(outcome, TransactionOutcome::Written(_)) {
            self.count_written(started_at);
        }
        Ok(outcome)
    }
}
