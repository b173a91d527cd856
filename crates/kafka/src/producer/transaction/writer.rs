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

use serde::{Deserialize, Serialize};
use sluice_runtime::Deadline;
use sluice_types::{
    GroupId, KafkaIdentity, Offset, OffsetAndMetadata, Partition, PrincipalName, TopicName,
    TopicPartition, WriterName,
};
use tokio::time::{Instant, sleep};

use super::known_topics::Contents;
use super::queue::{Requester, submit};
use super::transactions::{
    PreparedTransaction, SerializedRecords, TransactionRequest, Transactions,
};
use super::writer_queue::{WriterAnswer, WriterTask};
use super::{Commits, TransactionOutcome};
use crate::accounts::KafkaAccount;
use crate::{AclOperation, Denial, Error, NeededAcl, NeededResource};

/// The number of transactional ids that the writers of a principal share.
const IDS_PER_PRINCIPAL: u32 = 16;
const METADATA_PREFIX: &str = "sluice-writer/1 ";
/// The text that follows the transaction prefix in the id of a writer's group.
pub(super) const GROUP_INFIX: &str = ":writer:";
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often a request that waits for Kafka checks that the topic still exists.
const TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The id of a writer. Each principal has its own names.
#[derive(Clone, Debug, Serialize, Deserialize)]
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

    fn transactional_id(&self, prefix: &str) -> String {
        format!("{prefix}:writers:{}", self.routing_key())
    }

    fn group(&self, prefix: &str) -> String {
        format!("{prefix}{GROUP_INFIX}{}:{}", self.principal(), self.name)
    }
}

/// The last transaction of a writer. The sequence number is 0 if there was none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastWrite {
    pub(super) sequence: u64,
    checksum: u32,
}

impl LastWrite {
    pub(super) fn parse(commits: &Commits, group: &str) -> Result<Self, Error> {
        let Some(OffsetAndMetadata { metadata, .. }) = commits.get(&writers_partition()) else {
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

    pub(super) fn to_commits(self) -> Commits {
        let commit = OffsetAndMetadata {
            offset: Offset::ZERO,
            metadata: format!("{METADATA_PREFIX}{} {}", self.sequence, self.checksum),
        };
        Commits::from_iter([(writers_partition(), commit)])
    }
}

/// Returns the topic of the writers' offsets. It has no records, but Kafka stores offsets only for
/// a topic.
pub fn writers_topic() -> TopicName {
    let name = format!("{}writers", TopicName::reserved_prefix());
    name.parse().expect("the prefix is a short topic name")
}

pub(super) fn writers_partition() -> TopicPartition {
    TopicPartition {
        topic: writers_topic(),
        partition: Partition::new(0).expect("the number is valid"),
    }
}

/// The only groups in the transactions of writers and idempotency keys are their own.
fn name_writer_group(mut error: Error) -> Error {
    if let Error::AccessDenied(Denial::MissingAcl { acl, .. }) = &mut error
        && let NeededResource::Group(group) = &acl.resource
    {
        acl.resource = NeededResource::WriterGroup(group.clone());
    }
    error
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
    /// Returns whether this group stores the sequence number of a writer, or the marker of a lane.
    pub fn is_writer_group(&self, group: &GroupId) -> bool {
        let rest = group.as_str().strip_prefix(self.prefix());
        rest.is_some_and(|rest| rest.starts_with(GROUP_INFIX))
    }

    /// Returns the sequence number of the writer's last transaction, or 0 if Kafka knows none. Only
    /// the writer's producer can confirm it, so this waits for its turn like a transaction.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`],
    /// [`Error::TransactionsUnavailable`], [`Error::Unsupported`].
    pub async fn last_sequence(
        &self,
        writer: &Writer,
        identity: &KafkaIdentity,
        principal: Option<&PrincipalName>,
        deadline: Deadline,
    ) -> Result<u64, Error> {
        let requester = Requester {
            account: self.account(identity).await?,
            identity: identity.clone(),
            principal: principal.cloned(),
            deadline,
        };
        let reading = self.serve_writer(writer, None, requester, Contents::default());
        match reading.await {
            Err(Error::OutcomeUnknown(_)) => Err(Error::KafkaTimeout),
            result => Ok(result?.last.sequence),
        }
    }

    /// Waits in the queue of the writer's transactional id.
    async fn serve_writer(
        &self,
        writer: &Writer,
        next: Option<(LastWrite, Arc<SerializedRecords>)>,
        requester: Requester,
        contents: Contents,
    ) -> Result<WriterAnswer, Error> {
        let task = WriterTask {
            group: writer.group(self.prefix()),
            next,
            queued_at: Instant::now(),
        };
        let id = writer.transactional_id(self.prefix());
        submit(self.writers().mailbox(self, id), task, requester, contents).await
    }

    /// Creates the topic of the writers if necessary, before `running` begins and while it waits:
    /// if the topic is deleted, librdkafka retries the offsets without an error.
    pub(super) async fn with_writers_topic<T>(
        &self,
        account: &KafkaAccount,
        deadline: Deadline,
        running: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.create_writers_topic(account, deadline).await?;
        let recreating = async {
            loop {
                sleep(TOPIC_CHECK_INTERVAL).await;
                let topics = &account.producers.topics;
                let topic = writers_topic();
                let found = topics.refreshed_partition_count(&topic, deadline).await;
                // The transaction may still be committed, so an error here must not end the request.
                if matches!(found, Err(Error::TopicNotFound(_)))
                    && let Err(error) = self.create_writers_topic(account, deadline).await
                {
                    tracing::warn!(%error, %topic, "cannot create a deleted topic");
                }
            }
        };
        tokio::select! {
            result = running => result.map_err(name_writer_group),
            never = recreating => never,
        }
    }

    async fn create_writers_topic(
        &self,
        account: &KafkaAccount,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let topic = writers_topic();
        loop {
            let topics = &account.producers.topics;
            match topics.partition_count(&topic, deadline).await {
                Err(Error::TopicNotFound(_)) if deadline.remaining().is_zero() => {
                    return Err(Error::KafkaTimeout);
                }
                Err(Error::TopicNotFound(_)) => {}
                // The cache names `Write`, but committing an offset needs `Read`.
                Err(Error::AccessDenied(Denial::MissingAcl { user, .. })) => {
                    let acl = NeededAcl::topic(AclOperation::Read, &topic);
                    return Err(Error::AccessDenied(Denial::MissingAcl { user, acl }));
                }
                found => return found.map(drop),
            }
            let cluster = self.shared().kafka.accounts.own().cluster();
            let create =
                move || cluster.create_topic(writers_topic().as_str(), deadline.remaining());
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
        let next = (LastWrite { sequence, checksum }, Arc::clone(&self.records));
        let requester = Requester {
            account: Arc::clone(&self.account),
            identity: self.identity.clone(),
            principal: self.principal.clone(),
            deadline,
        };
        let contents = Contents::of(&self);
        let started_at = Instant::now();
        let writing = (self.transactions).serve_writer(writer, Some(next), requester, contents);
        let WriterAnswer { written, last } = writing.await?;
        if let Some(written) = written {
            self.count_written(started_at);
            return Ok(TransactionOutcome::Written(written));
        }
        // Only the last checksum is stored. An earlier number may come with new records, from a
        // program that has started at 1 again.
        if (sequence, checksum) == (last.sequence, last.checksum) {
            return Ok(TransactionOutcome::Repeated);
        }
        let last = last.sequence;
        Err(Error::OutOfSequence { sequence, last })
    }
}
