//! Writes copies, pages, their tombstones, and dead letters.

use std::time::Duration;

use bytes::Bytes;
use sluice_kafka::{Error as KafkaError, NewRecord};
use sluice_types::QueueSpec;
use tokio::time::sleep;

use super::{ERROR_PAUSE, TaskResult};
use crate::Error;
use crate::dead_letters::DeadMessage;
use crate::dead_letters::to_copy;
use crate::engine::{CopyPlan, Engine, Gathered, SourceRange};
use crate::log::{encode, new_record};
use crate::shared::{FailedDeadLetters, Inner};
use crate::state::{DeadLetterCause, Garbage, Id, SourceId, Stage, Stored};

/// The pause in which tombstones gather after a few were written.
const GARBAGE_PAUSE: Duration = Duration::from_millis(100);
const FEW_TOMBSTONES: usize = 500;

/// A dead letter that is being written.
struct OutgoingDeadLetter {
    id: Id,
    cause: DeadLetterCause,
    to: SourceId,
}

impl Inner {
    pub(super) async fn copy(&self, plan: CopyPlan) -> TaskResult {
        let max_bytes = self.lock().engine.policy().copy_batch_bytes();
        let gathered = match self.gather(&plan.ids, max_bytes).await {
            Ok(gathered) => gathered,
            Err(error) => {
                self.change(|engine| engine.copier().retry_later(&plan.ids));
                return self.pause_after(error).await;
            }
        };
        let selected = self.lock().engine.copier().select_copies(&gathered);
        drop(gathered);
        let values = selected.iter().map(|(_, record)| to_copy(record));
        let copied = |engine: &mut Engine, index: usize, stored| {
            let (id, record) = &selected[index];
            match stored {
                Some(copy) => engine.copier().copied(*id, record, copy),
                None => engine.copier().retry_later(&[*id]),
            }
        };
        self.store(values.collect(), copied).await?;
        let Some(kind) = plan.pages else {
            return Ok(());
        };
        let ids = Vec::from_iter(selected.into_iter().map(|(id, _)| id));
        let pages = self.lock().engine.copier().plan_pages(kind, &ids);
        let paged = |engine: &mut Engine, index: usize, stored| {
            if let Some(page) = stored {
                engine.pager().paged(page, &pages[index]);
            }
        };
        self.store(pages.iter().map(encode).collect(), paged).await
    }

    /// Writes values to the partition for copies, and reports for each where it is, if it was written.
    async fn store(
        &self,
        values: Vec<Bytes>,
        report: impl Fn(&mut Engine, usize, Option<Stored>),
    ) -> TaskResult {
        if values.is_empty() {
            return Ok(());
        }
        let bytes: usize = values.iter().map(Bytes::len).sum();
        let _memory = self.parts.memory.reserve_in_transit(bytes as u64);
        let keys = self.change(|engine| engine.copier().reserve_keys(values.len()));
        self.flush().await?;

        let [_, copies] = self.parts.storage.own_partitions();
        let records = (keys.first_key..).zip(values);
        let records =
            Vec::from_iter(records.map(|(key, value)| new_record(&copies, key, Some(value))));
        let results = self.parts.storage.write(&records).await;
        let offsets = Vec::from_iter(results.iter().map(|it| it.as_ref().ok().copied()));
        self.change(|engine| {
            for (index, stored) in engine
                .copier()
                .settle_keys(keys, &offsets)
                .into_iter()
                .enumerate()
            {
                report(engine, index, stored);
            }
        });
        match results.into_iter().find_map(Result::err) {
            Some(error) => self.pause_after(error.into()).await,
            None => Ok(()),
        }
    }

    async fn write_tombstones(&self, keys: &[u64]) -> Result<(), KafkaError> {
        let [_, copies] = self.parts.storage.own_partitions();
        let tombstones = Vec::from_iter(keys.iter().map(|key| new_record(&copies, *key, None)));
        let results = self.parts.storage.write(&tombstones).await;
        results.into_iter().try_for_each(|it| it.map(drop))
    }

    pub(super) async fn delete_garbage(&self, garbage: Vec<Garbage>) -> TaskResult {
        // Another owner must not need these copies.
        self.flush().await?;
        let keys = garbage
            .iter()
            .flat_map(|it| it.first_key..it.first_key + it.count);
        if let Err(error) = self.write_tombstones(&Vec::from_iter(keys)).await {
            return self.pause_after(error.into()).await;
        }
        self.change(|engine| engine.copier().garbage_deleted(&garbage));
        if garbage.len() < FEW_TOMBSTONES {
            sleep(GARBAGE_PAUSE).await;
        }
        Ok(())
    }

    /// Makes Kafka close the segment with the last tombstones, so that it compacts it.
    pub(super) async fn roll_segment(&self) -> TaskResult {
        // No copy has this key.
        match self.write_tombstones(&[u64::MAX]).await {
            Ok(()) => self.change(|engine| engine.copier().rolled()),
            Err(error) => self.pause_after(error.into()).await?,
        }
        Ok(())
    }

    pub(super) async fn write_dead_letters(&self, ids: Vec<Id>) -> TaskResult {
        // Another owner must not deliver these messages again.
        self.flush().await?;
        let Err(FailedDeadLetters { ids, reason }) = self.try_write_dead_letters(&ids).await else {
            return Ok(());
        };
        {
            let mut shared = self.lock();
            shared.engine.copier().retry_later(&ids);
            if shared.dead_letter_error() != Some(reason.as_str()) {
                tracing::warn!(error = reason, "cannot write a dead letter yet");
            }
            if !shared.is_late_error(&reason) {
                shared.failed_dead_letters = Some(FailedDeadLetters { ids, reason });
            }
        }
        sleep(ERROR_PAUSE).await;
        Ok(())
    }

    /// Writes some of these dead letters.
    async fn try_write_dead_letters(&self, ids: &[Id]) -> Result<(), FailedDeadLetters> {
        let spec = self.lock().engine.spec().clone();
        let all_unwritten = |error: Error| FailedDeadLetters {
            ids: ids.to_vec(),
            reason: error.to_string(),
        };
        let partitions = self
            .dead_letter_partitions(&spec)
            .await
            .map_err(all_unwritten)?;
        let gathered = self.gather_dead_letters(ids).await.map_err(all_unwritten)?;
        let (outgoing, records) = self.encode_dead_letters(&gathered, &partitions);
        let results = self.parts.storage.write(&records).await;

        let mut failed = Vec::new();
        let mut last_error = None;
        for (dead_letter, result) in outgoing.into_iter().zip(results) {
            match result {
                Ok(offset) => {
                    let counters = &self.parts.metrics.dead_letters;
                    counters
                        .with_label_values(&[dead_letter.cause.as_str()])
                        .inc();
                    let written = Id {
                        source: dead_letter.to,
                        offset,
                    };
                    self.change(|engine| {
                        engine.copier().dead_letter_written(dead_letter.id, written)
                    });
                }
                Err(error) => {
                    failed.push(dead_letter.id);
                    last_error = Some(error);
                }
            }
        }
        match last_error {
            None => Ok(()),
            Some(error) => Err(FailedDeadLetters {
                ids: failed,
                reason: self.mend_dead_letter_topic(&spec, error).await,
            }),
        }
    }

    /// Returns the partitions of the dead-letter topic, of which there is at least one. It creates the
    /// topic if that is missing.
    async fn dead_letter_partitions(&self, spec: &QueueSpec) -> Result<Vec<SourceRange>, Error> {
        if self.lock().engine.sources().dead_letter_ranges().is_empty() {
            self.parts.storage.prepare_dead_letters(spec, 0).await?;
            self.refresh_metadata().await?;
        }
        let partitions = self.lock().engine.sources().dead_letter_ranges();
        if partitions.is_empty() {
            return Err(KafkaError::TopicNotFound(vec![spec.dead_letter_topic.clone()]).into());
        }
        Ok(partitions)
    }

    async fn gather_dead_letters(&self, ids: &[Id]) -> Result<Vec<Gathered>, Error> {
        let max_bytes = self.lock().engine.policy().dead_letter_batch_bytes();
        match self.gather(ids, max_bytes).await {
            Err(Error::Kafka(KafkaError::TopicNotFound(_)))
                if self.lock().engine.view().is_in_deleted_topic(ids[0]) =>
            {
                Ok(vec![Gathered {
                    id: ids[0],
                    record: None,
                }])
            }
            gathered => gathered,
        }
    }

    fn encode_dead_letters(
        &self,
        gathered: &[Gathered],
        partitions: &[SourceRange],
    ) -> (Vec<OutgoingDeadLetter>, Vec<NewRecord>) {
        let engine = &self.lock().engine;
        let encode = |Gathered { id, record }: &Gathered| {
            let entry = engine.view().entry(*id)?;
            let Stage::Dead { cause } = entry.stage else {
                return None;
            };
            let job = engine.jobs().of_message(&entry.message);
            let at = engine.sources().topic_partition_of(job);
            let to = &partitions[at.partition.get() as usize % partitions.len()];
            // The queue's topics can change while the records are read.
            if !engine.sources().is_active(id.source)
                || to.at.topic != engine.spec().dead_letter_topic
            {
                return None;
            }
            let outgoing = OutgoingDeadLetter {
                id: *id,
                cause,
                to: to.source,
            };
            let message = DeadMessage {
                job,
                entry,
                cause,
                replay: engine.sources().replay_of(id.source),
                record: record.as_deref(),
            };
            let record = self.dead_letters.record(to.at.clone(), at, &message);
            Some((outgoing, record))
        };
        gathered.iter().filter_map(encode).unzip()
    }

    /// Does what may let the next write of a dead letter succeed. Returns the error as a text.
    async fn mend_dead_letter_topic(&self, spec: &QueueSpec, error: KafkaError) -> String {
        let topic = &spec.dead_letter_topic;
        let KafkaError::RequestTooLarge { limit, .. } = error else {
            let _ = self.refresh_metadata().await;
            return format!("cannot write to {topic}: {error}");
        };
        let limit = (limit + 1_024).next_multiple_of(1 << 20);
        let text = format!(
            "a dead letter is too large for {topic}: raise its max.message.bytes to {limit}"
        );
        match self.parts.storage.prepare_dead_letters(spec, limit).await {
            Ok(()) => text,
            Err(error) => format!("{text}. This node cannot do that: {error}"),
        }
    }
}
