//! Asks Kafka about the queue's partitions.

use std::ops::Range;
use std::time::Duration;

use sluice_kafka::{Error as KafkaError, ReadPattern};
use sluice_types::TopicPartition;
use tokio::time::Instant;

use super::{CHECK_INTERVAL, TaskResult};
use crate::Error;
use crate::engine::{EpochChange, Shortened};
use crate::shared::{IDLE_TIME, Inner, NotedError, Refresh, Shared};

const BUSY_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// In less time than this, no topic is created again or gains partitions, and is then written and read.
const SHAPES_VALID: Duration = Duration::from_millis(100);

impl Inner {
    pub(super) fn refresh_interval(&self, shared: &Shared) -> Duration {
        if !shared.has_workers(IDLE_TIME) {
            self.parts.refresh_interval
        } else if shared.knows_ends && shared.engine.sources().missing_topics().is_empty() {
            self.parts.refresh_interval.min(BUSY_REFRESH_INTERVAL)
        } else {
            CHECK_INTERVAL
        }
    }

    /// Refreshes the metadata, and notes errors that an operator must mend.
    pub(super) async fn refresh_and_report(&self) -> TaskResult {
        // A broker may not know a new topic yet.
        let was_missing = {
            let shared = self.lock();
            shared.refreshes_begun > 1 && !shared.engine.sources().missing_topics().is_empty()
        };
        let result = self.refresh_metadata().await;
        let missing = self.lock().engine.sources().missing_topics();
        match result {
            Err(error @ Error::Kafka(KafkaError::AccessDenied(_))) => self.note(error),
            Ok(()) if missing.is_empty() => {
                let is_mended = |noted: &mut NotedError| {
                    matches!(noted.error, Error::Kafka(KafkaError::TopicNotFound(_)))
                };
                self.lock().kafka_error.take_if(is_mended);
            }
            Ok(()) if was_missing => self.note(KafkaError::TopicNotFound(missing).into()),
            _ => {}
        }
        Ok(())
    }

    /// Asks Kafka about the partitions. Calls at the same time share a refresh that begins after them.
    pub(crate) async fn refresh_metadata(&self) -> Result<(), Error> {
        let earlier = self.lock().refreshes_begun;
        let mut last = self.last_refresh.lock().await;
        if last.number <= earlier {
            let number = {
                let mut shared = self.lock();
                shared.refreshes_begun += 1;
                shared.refreshes_begun
            };
            let knows_ends = self.ask_for_metadata().await;
            let mut shared = self.lock();
            shared.knows_ends = knows_ends == Ok(true);
            if !shared.is_following {
                shared.engine.scanner().forget_ends();
            }
            let result = knows_ends.map(drop);
            *last = Refresh { number, result };
            self.wake.notify_one();
        }
        last.result.clone()
    }

    /// Returns whether Kafka has reported the ends of all partitions.
    async fn ask_for_metadata(&self) -> Result<bool, Error> {
        let storage = &self.parts.storage;
        let [_, copies] = storage.own_partitions();
        let request = self.lock().engine.metadata().plan_refresh(copies);
        let asking = storage.metadata(request.topics.clone(), request.positions.clone());
        let found = asking.await?;
        let refreshed = self.change(|engine| engine.metadata().apply_metadata(&request, &found));
        if refreshed.has_recreated_topic {
            tracing::warn!("a topic of the queue was created again, and is read from its start");
            storage.close_readers();
        }
        for Shortened {
            source,
            at,
            offsets,
            leader_epoch,
        } in refreshed.shortened
        {
            let first_new = match leader_epoch {
                Some(epoch) => self.first_after_epoch(&at, offsets.clone(), epoch).await?,
                None => None,
            };
            let offset = first_new.unwrap_or(offsets.end);
            tracing::warn!(partition = %at, offset, "kafka has lost the end of a partition");
            self.change(|engine| engine.metadata().truncate(source, offset));
            storage.close_readers();
            self.lock().wants_refresh = true;
        }
        Ok(refreshed.is_complete)
    }

    /// Checks that records which were just read are from the topics as the queue knows them. A Kafka
    /// consumer continues at its old offset in a topic that was created again.
    pub(super) async fn has_same_topics(&self) -> Result<bool, Error> {
        let topics = {
            let shared = self.lock();
            if shared
                .topics_valid_until
                .is_some_and(|it| Instant::now() < it)
            {
                return Ok(true);
            }
            Vec::from_iter(shared.engine.spec().topics.iter().cloned())
        };
        let asked_at = Instant::now();
        let shapes = self.parts.storage.topic_shapes(topics).await?;
        let mut shared = self.lock();
        let is_same = shared.engine.sources().knows_topics(&shapes);
        if is_same {
            shared.topics_valid_until = Some(asked_at + SHAPES_VALID);
        }
        Ok(is_same)
    }

    /// Checks that the new leader of a partition has all records that were scanned.
    pub(super) async fn check_epoch_change(&self, change: &EpochChange) -> Result<(), Error> {
        let scanned = &change.scanned;
        let searching =
            self.first_after_epoch(&scanned.at, scanned.offsets.clone(), change.previous);
        match searching.await? {
            None => self.change(|engine| engine.scanner().confirm_epoch(change)),
            Some(offset) => {
                tracing::warn!(partition = %scanned.at, offset, "kafka has lost the end of a partition");
                self.change(|engine| engine.metadata().truncate(scanned.source, offset));
                self.lock().wants_refresh = true;
            }
        }
        Ok(())
    }

    /// Returns the first of these offsets whose record has a later leader epoch (KIP-101). It searches
    /// from the end, because there usually is none.
    async fn first_after_epoch(
        &self,
        at: &TopicPartition,
        mut offsets: Range<i64>,
        epoch: i32,
    ) -> Result<Option<i64>, Error> {
        let storage = &self.parts.storage;
        let mut first = None;
        let mut step = 1_i64;
        while !offsets.is_empty() {
            let middle = offsets.start + (offsets.end - offsets.start) / 2;
            let probe = middle.max(offsets.end - step);
            step = step.saturating_mul(2).min(offsets.end);
            let wanted = std::iter::once(probe..offsets.end).collect();
            let fetched = storage
                .fetch(ReadPattern::FewRecords, at.clone(), wanted, 0)
                .await?;
            match fetched.records.first() {
                Some(record) if record.leader_epoch <= Some(epoch) => {
                    offsets.start = record.offset.get() + 1;
                }
                later => {
                    first = later.map(|it| it.offset.get()).or(first);
                    offsets.end = probe;
                }
            }
        }
        Ok(first)
    }
}
