//! Puts records back into the buffer of a feed, for waiting pages that are a little behind it.
//!
//! When a node dies, its clients come to the others at once, with cursors from before their feeds. One
//! read then serves all of them. A stream can [prepend](crate::buffer::Buffer::prepend) its own batches,
//! but a page's own search ends at the first records that it wants.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::StreamSpec;
use crate::buffer::Batch;
use crate::cursor::Position;
use crate::feed::{Description, Feed};
use crate::record::OVERHEAD_BYTES;

/// How long no refill follows one that has failed, so that pages do not repeat it one after another.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The offsets between a position and the buffer.
struct Missing {
    description: Description,
    /// Only the partitions that are behind.
    from: Vec<(usize, i64)>,
    /// Where the buffer begins in each partition.
    until: Vec<i64>,
    free_bytes: u64,
}

impl Feed {
    /// Makes the buffer begin at this position, if the records fit and Kafka has them.
    pub(crate) async fn refill(self: &Arc<Self>, position: &Position, spec: &StreamSpec) {
        if self.missing(position, spec).is_none() {
            return;
        }
        let mut failed_at = self.refill_failed_at.lock().await;
        if failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY) {
            return;
        }
        // Another page may have put the records back meanwhile.
        let Some(missing) = self.missing(position, spec) else {
            return;
        };
        let Some(batch) = self.read_missing(&missing, spec).await else {
            *failed_at = Some(Instant::now());
            return;
        };
        let mut state = self.state.lock();
        if state.epoch == missing.description.epoch {
            let max_bytes = self.shared.max_buffer_bytes();
            state.buffer.prepend(&missing.from, &batch, max_bytes);
        }
    }

    /// Returns `None` if nothing is missing, or more than can fit.
    fn missing(&self, position: &Position, spec: &StreamSpec) -> Option<Missing> {
        let state = self.state.lock();
        let log = state.log.clone()?;
        let until = Vec::from_iter(state.buffer.starts());
        let mut from = Vec::new();
        let mut count: u64 = 0;
        for (number, (start, range)) in until.iter().zip(&log.offsets).enumerate() {
            let offset = position.offsets.get(number).copied().unwrap_or(0);
            let offset = offset.max(range.start);
            if spec.selection.has(number) && offset < *start {
                from.push((number, offset));
                count += (start - offset) as u64;
            }
        }
        let max_bytes = self.shared.max_buffer_bytes();
        let free_bytes = max_bytes.saturating_sub(state.buffer.bytes());
        let can_fit = count <= free_bytes / OVERHEAD_BYTES;
        let epoch = state.epoch;
        (count > 0 && can_fit).then_some(Missing {
            description: Description { log, epoch },
            from,
            until,
            free_bytes,
        })
    }

    /// Returns `None` if the records do not fit, or cannot be read. The page's own search reports why.
    async fn read_missing(self: &Arc<Self>, missing: &Missing, spec: &StreamSpec) -> Option<Batch> {
        let until = &missing.until;
        let mut all = Batch::default();
        let mut bytes = 0;
        let mut positions = missing.from.clone();
        while positions.iter().any(|at| at.1 < until[at.0]) {
            let permit = self.shared.catch_up.acquire(spec.principal.as_ref()).await;
            let description = missing.description.clone();
            let reading = permit.read(self, description, positions.clone(), until.clone());
            // Its records then count as part of the buffer's free memory.
            let mut batch = reading.await.ok()??;
            positions.clone_from(&batch.ends);
            batch.truncate(until);
            bytes += batch.bytes();
            if bytes > missing.free_bytes {
                return None;
            }
            all.records.append(&mut batch.records);
            all.ends = batch.ends;
        }
        Some(all)
    }
}
