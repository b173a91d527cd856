//! Runs the transaction of a lane: it writes the records and replaces the marker, if the marker is
//! the expected one.

use std::sync::{Arc, mpsc};

use sluice_runtime::Deadline;
use sluice_types::{Offset, OffsetAndMetadata};
use uuid::Uuid;

use super::Keys;
use super::entry::{AttemptId, Entry, LoggedKey};
use super::hashes::{Fingerprint, KeyHash, LaneId, LaneName};
use super::lane::KeyedTask;
use super::table::{EntryKeys, Marker};
use crate::producer::transaction::conditional::ConditionalWrite;
use crate::producer::transaction::producer::{Failure, TransactionalProducer};
use crate::producer::transaction::queue::{Batch, Job};
use crate::producer::transaction::writer::{GROUP_INFIX, writers_partition};
use crate::transaction::{Commits, ConditionalCommit, PreparedTransaction};
use crate::{Error, RecordMetadata};

const METADATA_PREFIX: &str = "sluice-keys/1 ";

impl Marker {
    fn parse(commits: &Commits, group: &str) -> Result<Self, Error> {
        let Some(OffsetAndMetadata { metadata, .. }) = commits.get(&writers_partition()) else {
            return Ok(Self(None));
        };
        let text = metadata.strip_prefix(METADATA_PREFIX);
        let attempt = text.and_then(|text| text.parse().ok());
        let foreign = || Error::Internal(format!("another client has committed to {group}"));
        Ok(Self(Some(attempt.ok_or_else(foreign)?)))
    }
}

fn marker_commits(attempt: AttemptId) -> Commits {
    let commit = OffsetAndMetadata {
        offset: Offset::ZERO,
        metadata: format!("{METADATA_PREFIX}{attempt}"),
    };
    Commits::from_iter([(writers_partition(), commit)])
}

/// A request in a transaction.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) key: KeyHash,
    pub(super) fingerprint: Fingerprint,
    pub(super) note: String,
    pub(super) prepared: PreparedTransaction,
}

/// A transaction that has been committed.
pub(super) struct Committed {
    pub(super) attempt: AttemptId,
    /// Where the records of all requests are, in their order.
    pub(super) positions: Vec<RecordMetadata>,
    pub(super) entries: Vec<EntryKeys>,
}

pub(super) enum Outcome {
    Committed(Committed),
    /// Nothing was written. Kafka has this marker.
    Found(Marker),
}

/// The names that a lane has in Kafka.
#[derive(Clone)]
pub(super) struct Committer {
    keys: Keys,
    lane: LaneId,
    transactional_id: String,
    group: String,
}

impl Committer {
    pub(super) fn new(keys: &Keys, lane: LaneId, name: &LaneName) -> Self {
        let prefix = keys.0.transactions.prefix();
        let principal = name.principal();
        Self {
            keys: keys.clone(),
            lane,
            transactional_id: format!("{prefix}:keys:{principal}:{lane}"),
            // It is among the groups of writers, for which users have an ACL. No writer has a slash.
            group: format!("{prefix}{GROUP_INFIX}{principal}:keys/{lane}"),
        }
    }

    /// Commits the `writes` of a batch if there are any, and if Kafka has the expected marker.
    ///
    /// # Errors
    /// After [`Error::OutcomeUnknown`] the requests may be committed, after all others they are not.
    pub(super) async fn commit(
        &self,
        batch: &Batch<KeyedTask>,
        writes: Vec<Write>,
        expected: Option<Marker>,
        batch_bytes: usize,
        deadline: Deadline,
    ) -> Result<Outcome, Error> {
        let expected = expected.filter(|_| !writes.is_empty());
        let committer = self.clone();
        let work = move |producer: &mut TransactionalProducer| {
            committer.attempt(producer, &writes, expected, deadline)
        };
        let transactions = &self.keys.0.transactions;
        let id = &self.transactional_id;
        let running = batch.run(transactions, id, Some(batch_bytes), deadline, work);
        match running.await {
            Err(Error::OutcomeUnknown(_)) if expected.is_none() => Err(Error::KafkaTimeout),
            result => result,
        }
    }

    /// *Blocking.* Each attempt has its own id, because the entries of a failed one stay in the log.
    fn attempt(
        &self,
        producer: &mut TransactionalProducer,
        writes: &[Write],
        expected: Option<Marker>,
        deadline: Deadline,
    ) -> Result<Outcome, Failure> {
        let attempt = Uuid::new_v4();
        let group = self.group.clone();
        let decide = move |commits: &mut Commits| -> Result<Commits, Error> {
            let is_expected = Some(Marker::parse(commits, &group)?) == expected;
            Ok(if is_expected {
                marker_commits(attempt)
            } else {
                Commits::new()
            })
        };
        let records = Vec::from_iter(writes.iter().flat_map(|it| &it.prepared.records.all));
        let mut entries = Vec::new();
        let log_keys = |positions: &[RecordMetadata], step| {
            let previous = expected.and_then(|marker| marker.0);
            let unwritten = Entry::divide(attempt, previous, logged_keys(writes, positions));
            entries = self.append_blocking(unwritten, step)?;
            Ok(())
        };
        let commit = ConditionalCommit::without_members(producer, &self.group, Box::new(decide));
        let write = ConditionalWrite {
            records,
            commit: &commit,
        };
        let mut results = producer.run_conditionals(vec![write], deadline, log_keys)?;
        let result = results.remove(0);
        producer.remember(commit, &result);
        Ok(match result.written {
            Some(positions) => Outcome::Committed(Committed {
                attempt,
                positions,
                entries,
            }),
            None => Outcome::Found(Marker::parse(&result.commits, &self.group)?),
        })
    }

    fn append_blocking(
        &self,
        entries: Vec<Entry>,
        step: Deadline,
    ) -> Result<Vec<EntryKeys>, Error> {
        let (reply, appended) = mpsc::sync_channel(1);
        let keys = Arc::clone(&self.keys.0);
        let lane = self.lane;
        self.keys.0.runtime.spawn(async move {
            drop(reply.send(keys.log.append(lane, &entries, step).await));
        });
        let appended = appended.recv_timeout(step.remaining());
        appended.unwrap_or(Err(Error::KafkaTimeout))
    }

    /// Writes the requests to the embedded broker, which has no transactions. Their keys count as
    /// soon as they are logged, so a node that is killed before that leaves records without a key.
    pub(super) async fn write_without_transaction(
        &self,
        jobs: &[Job<KeyedTask>],
        writes: &[Write],
        deadline: Deadline,
    ) -> Result<Committed, Error> {
        let producers = self.keys.0.transactions.producers();
        let writing = async {
            let mut deliveries = Vec::new();
            for job in jobs {
                let identity = &job.requester.identity;
                let principal = job.requester.principal.as_ref();
                for records in &job.task.request.topics {
                    let body = producers.budget().of(principal).begin();
                    let records = records.clone();
                    let sent = producers.enqueue(records, body, identity, principal, deadline);
                    deliveries.push(sent.await?.outcomes(deadline));
                }
            }
            let mut outcomes = futures::future::join_all(deliveries).await.into_iter();
            let mut positions = Vec::new();
            for job in jobs {
                let request = &job.task.request;
                let by_topic = Vec::from_iter(outcomes.by_ref().take(request.topics.len()));
                for &(of_topic, in_topic) in &request.order {
                    let outcome = by_topic[of_topic][in_topic].clone();
                    positions.push(outcome.map_err(|it| Error::Internal(it.to_string()))?);
                }
            }
            let attempt = Uuid::new_v4();
            let entries = Entry::divide(attempt, Some(attempt), logged_keys(writes, &positions));
            let entries = self
                .keys
                .0
                .log
                .append(self.lane, &entries, deadline)
                .await?;
            Ok(Committed {
                attempt,
                positions,
                entries,
            })
        };
        writing.await.map_err(|error: Error| {
            Error::OutcomeUnknown(format!(
                "the embedded broker did not confirm the write: {error}"
            ))
        })
    }
}

fn logged_keys(writes: &[Write], mut positions: &[RecordMetadata]) -> Vec<LoggedKey> {
    let logged = writes.iter().map(|write| {
        let own = positions.split_off(..write.prepared.records.all.len());
        let own = own.expect("each record has a position");
        LoggedKey::new(write.key, write.fingerprint, own, write.note.clone())
    });
    logged.collect()
}
