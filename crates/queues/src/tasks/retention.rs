//! Keeps Kafka from deleting the dead letters that the queue still needs.
//!
//! The owner raises the retention of their topic before they reach it, and never lowers it. So it deletes
//! nothing that another queue or a native reader needs, and Kafka still deletes the closed ones in the end.

use sluice_types::{Partitions, Timestamp, TopicName};
use tokio::time::sleep;

use super::TaskResult;
use crate::Error;
use crate::engine::SourceRange;
use crate::search::{Batch, FETCH_BYTES};
use crate::shared::Inner;

const DAY_MS: i64 = 24 * 3_600_000;
/// The retention is raised this long before it would delete a dead letter, so the queue can be without an
/// owner for as long.
const MARGIN_MS: i64 = 5 * DAY_MS;
const STEP_MS: i64 = 7 * DAY_MS;
/// A check can visit all messages in memory, so it is rarer than a metadata refresh.
const REFRESHES_PER_CHECK: u32 = 10;

impl Inner {
    /// Checks the retention at regular intervals. Never ends.
    pub(super) async fn keep_dead_letters(&self) -> TaskResult {
        sleep(self.parts.refresh_interval).await;
        loop {
            if let Err(error) = self.check_retention().await {
                tracing::debug!(%error, "cannot check the retention of the dead letters");
            }
            sleep(REFRESHES_PER_CHECK * self.parts.refresh_interval).await;
        }
    }

    async fn check_retention(&self) -> Result<(), Error> {
        let storage = &self.parts.storage;
        let mut ranges = self.lock().engine.sources().dead_letter_ranges();
        let redriven = self.lock().engine.view().first_redriven_offsets();
        ranges.retain(|range| !range.offsets.is_empty() || redriven.contains_key(&range.source));
        let Some(topic) = ranges.first().map(|range| range.at.topic.clone()) else {
            return Ok(());
        };
        let Some(retention_ms) = storage.retention_ms(&topic).await? else {
            return Ok(());
        };
        let safe_from = self.parts.clock.latest().as_millis() + MARGIN_MS - retention_ms;
        if safe_from <= 0 {
            return Ok(());
        }
        let partitions = Partitions::from_iter(ranges.iter().map(|range| range.at.clone()));
        let asking = storage.offsets_at(partitions, Timestamp::from_millis(safe_from));
        let safe_offsets = asking.await?;
        let mut is_too_short = false;
        for mut range in ranges {
            let Some(safe) = safe_offsets.get(&range.at).map(|offset| offset.get()) else {
                continue;
            };
            is_too_short |= redriven
                .get(&range.source)
                .is_some_and(|first| *first < safe);
            range.offsets.end = range.offsets.end.min(safe);
            is_too_short |= self.has_open_dead_letter(range).await?;
        }
        if is_too_short {
            self.raise_retention(&topic, retention_ms + STEP_MS).await;
        }
        Ok(())
    }

    /// Reads a range up to its first open dead letter, and closes the fetches before that. What others
    /// have written would otherwise keep the retention growing, or count as lost.
    async fn has_open_dead_letter(&self, mut range: SourceRange) -> Result<bool, Error> {
        let storage = &self.parts.storage;
        while !range.offsets.is_empty() {
            let fetching =
                storage.fetch_range(range.at.clone(), range.offsets.clone(), FETCH_BYTES);
            let batch = Batch::new(&range, fetching.await?);
            let has_open = batch.records.iter().any(|record| {
                let is_unread = self.lock().engine.sources().is_unread(batch.id_of(record));
                is_unread && self.dead_letters.describe(record).is_some()
            });
            if has_open {
                return Ok(true);
            }
            if batch.has_gaps() {
                self.refresh_metadata().await?;
            }
            range.offsets.start = batch.offsets.end;
            self.change(|engine| {
                engine
                    .repairs()
                    .close_dead_letters(batch.source, batch.offsets);
            });
        }
        Ok(false)
    }

    async fn raise_retention(&self, topic: &TopicName, retention_ms: i64) {
        let raising = self
            .parts
            .storage
            .set_dead_letter_retention(topic, retention_ms);
        if let Err(error) = raising.await {
            tracing::warn!(%error, %topic, "cannot raise the retention, so kafka will delete open dead letters");
        }
    }
}
