//! These ops change where the Kafka consumer reads: after a seek, a rewind or a lost response, or
//! if a position is outside the log.
//!
//! A member pauses partitions that must not be read yet, or whose records nobody takes.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use sluice_types::{Offset, Offsets, PartitionMap, Partitions};
use tokio::time::Instant;

use super::connection::GroupConnection;
use super::group_member::GroupMember;
use super::ops::{MemberOp, MemberOpResult};
use super::start::{ResetTarget, decide_reset};
use super::start_finder::{FoundStarts, REQUEST_TIMEOUT};
use super::state::OutOfRange;
use super::topic_ids::compare_topic_ids;
use crate::Error;
use crate::client::LogBounds;

impl<U> GroupMember<U> {
    /// Makes the Kafka consumer fetch from these offsets.
    pub(super) fn reposition(
        &mut self,
        connection: Arc<GroupConnection>,
        targets: Offsets,
    ) -> Option<BoxFuture<'static, MemberOpResult>> {
        let targets = self.begin_reposition(targets)?;
        let requested = targets.clone();
        let moving = self
            .blocking
            .run(move || connection.consumer.reposition(&requested));
        let result = moving.map(|moved| MemberOpResult::Repositioned {
            targets,
            result: moved.unwrap_or_else(|error| Err(error.into())),
        });
        Some(result.boxed())
    }

    /// Returns those of `targets` to which the Kafka consumer must still seek, if there are any.
    pub(super) fn begin_reposition(&mut self, mut targets: Offsets) -> Option<Offsets> {
        // The positions may have changed since this op was queued.
        targets.retain(|at, offset| self.state.fetch_position(at) == Some(*offset));
        self.is_reposition_running = !targets.is_empty();
        self.is_reposition_running.then_some(targets)
    }

    /// Notes whether the Kafka consumer has moved to these offsets, and retries later if it has
    /// not.
    pub(super) fn apply_reposition(&mut self, targets: Offsets, result: Result<(), Error>) {
        self.is_reposition_running = false;
        self.state
            .set_needs_seek(&targets.partitions(), result.is_err());
        if let Err(error) = result {
            // Retry later, because the Kafka consumer must be polled meanwhile: the group may have
            // revoked the partition.
            tracing::warn!(parent: &self.span, %error, "cannot seek yet");
            self.ops.retry(MemberOp::Reposition(targets));
        }
    }

    /// Stops reading, until [`apply_rewind`](Self::apply_rewind) has got the start of each partition.
    pub fn begin_rewind(&mut self) {
        let seek_to = self.state.begin_rewind();
        self.fetch_buffer.clear();
        self.read_again(seek_to);
    }

    /// Continues at the starts that were found for a rewind. Returns whether the rewind is complete:
    /// a later rewind or assignment may have added partitions to it.
    pub fn apply_rewind(&mut self, found: FoundStarts) -> bool {
        let mut starts = found.starts;
        self.state.finish_rewind(&starts);
        // These are treated like partitions whose start was unknown when they were assigned.
        let mut undecided = starts.map(|_, _| Offset::ZERO);
        undecided.retain(|at, _| {
            found.uncommitted_starts.contains(at)
                || found.out_of_range.contains(at)
                || found.leaderless.contains(at)
        });
        starts.retain(|at, _| !undecided.contains(at));
        self.read_again(starts);
        if !undecided.is_empty() {
            self.state.start_at(&undecided);
            self.pause_until_committed(&undecided.partitions());
            self.ops.push(MemberOp::FindStarts(undecided.partitions()));
        }
        self.state.rewinding().is_empty()
    }

    /// Asks Kafka where the logs of these partitions begin and end, because librdkafka does not
    /// report which position is outside its log.
    pub(super) fn fetch_bounds(
        &self,
        connection: Arc<GroupConnection>,
        suspects: &Partitions,
    ) -> Option<BoxFuture<'static, MemberOpResult>> {
        // A partition whose start is not committed is not read yet, and starts elsewhere.
        let suspects = self.state.partitions_where(|partition| {
            !partition.start_uncommitted && suspects.contains(&partition.topic_partition)
        });
        if suspects.is_empty() {
            return None;
        }
        let topics = suspects.topics().keys().cloned().collect();
        let ids = self.finder().topic_ids(&connection, topics);
        let positions = self.state.fetch_positions();
        let known = self.metadata.known_topics.clone();
        let blocking = self.blocking.clone();
        let fetching = async move {
            let changes = ids.await.map(|ids| compare_topic_ids(&ids, &known));
            let bounds = match changes {
                Ok(changes) if !changes.recreated.is_empty() => {
                    return MemberOpResult::TopicsRecreated(changes);
                }
                Ok(_) => {
                    let mut requested = positions.clone();
                    requested.retain(|topic_partition, _| suspects.contains(topic_partition));
                    let asking = blocking
                        .run(move || connection.bounds_for_positions(&requested, REQUEST_TIMEOUT));
                    asking.await.unwrap_or_else(|error| Err(error.into()))
                }
                Err(error) => Err(error),
            };
            let bounds = bounds.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot get the bounds of the log");
                PartitionMap::new()
            });
            MemberOpResult::BoundsFetched {
                suspects,
                positions,
                bounds,
            }
        };
        Some(fetching.boxed())
    }

    /// Moves the positions that are outside their logs, unless the reset policy is `none`.
    pub(super) fn reset_out_of_range(
        &mut self,
        suspects: &Partitions,
        positions: &Offsets,
        bounds: &PartitionMap<LogBounds>,
    ) {
        let is_unknown = |topic_partition: &_| !bounds.contains(topic_partition);
        let unknown: Partitions = suspects.iter().filter(is_unknown).collect();
        if !unknown.is_empty() {
            self.ops.retry(MemberOp::ResetOutOfRange(unknown));
        }
        let mut targets = Offsets::new();
        let mut starts = Offsets::new();
        for (topic_partition, bounds) in bounds.iter() {
            let Some(position) = positions.get(&topic_partition).copied() else {
                continue;
            };
            let read_range = self
                .state
                .read_range(&topic_partition)
                .unwrap_or(position..=position);
            let target = decide_reset(position, &read_range, *bounds, self.settings.offset_reset);
            if target == ResetTarget::Unchanged {
                // librdkafka may have stopped fetching it nevertheless.
                targets.insert(&topic_partition, position);
                continue;
            }
            tracing::warn!(
                parent: &self.span,
                partition = %topic_partition, %position, first = %bounds.first, end = %bounds.end,
                "position is outside the log"
            );
            match target {
                ResetTarget::Unchanged => {}
                ResetTarget::AfterDeleted => {
                    self.state.skip_deleted(&topic_partition, bounds.first);
                    targets.insert(&topic_partition, bounds.first);
                }
                ResetTarget::Earliest => {
                    self.state.reset(&topic_partition, bounds.first);
                    targets.insert(&topic_partition, bounds.first);
                }
                ResetTarget::AfterCommit(offset) => {
                    self.state.reset(&topic_partition, offset);
                    targets.insert(&topic_partition, offset);
                    starts.insert(&topic_partition, offset);
                }
                ResetTarget::OutOfRange => {
                    let out_of_range = OutOfRange {
                        position: Some(position),
                        bounds: *bounds,
                    };
                    self.state.set_out_of_range(&topic_partition, out_of_range);
                }
            }
        }
        let mut moved = targets.clone();
        moved.retain(|topic_partition, offset| positions.get(topic_partition) != Some(offset));
        self.fetch_buffer.discard(&moved.partitions());
        if self.settings.has_group && !starts.is_empty() {
            self.pause_until_committed(&starts.partitions());
            self.ops.push(MemberOp::CommitStarts(starts));
        }
        if !targets.is_empty() {
            self.ops.push(MemberOp::Reposition(targets));
        }
    }

    pub fn pause(&mut self, partitions: &Partitions) {
        let Some(connection) = self.connection.as_ref().filter(|_| !partitions.is_empty()) else {
            return;
        };
        if let Err(error) = connection.consumer.pause(partitions) {
            tracing::warn!(parent: &self.span, %error, "cannot pause partitions");
            return;
        }
        for partition in self.state.partition_states_mut() {
            partition.is_paused |= partitions.contains(&partition.topic_partition);
        }
    }

    /// Pauses all partitions. Returns whether any of them was being fetched.
    pub fn pause_all(&mut self) -> bool {
        let fetching = self
            .state
            .partitions_where(|partition| !partition.is_paused);
        self.pause(&fetching);
        !fetching.is_empty()
    }

    /// Pauses partitions until their start is committed. Until then, none of their records is
    /// delivered.
    pub fn pause_until_committed(&mut self, partitions: &Partitions) {
        self.pause(partitions);
        for partition in self.state.partition_states_mut() {
            partition.start_uncommitted |= partitions.contains(&partition.topic_partition);
        }
    }

    pub fn resume(&mut self, paused: &Partitions) {
        let Some(connection) = self.connection.as_ref().filter(|_| !paused.is_empty()) else {
            return;
        };
        self.fetch_resumed_at = Some(Instant::now());
        if let Err(error) = connection.consumer.resume(paused) {
            tracing::warn!(parent: &self.span, %error, "cannot resume partitions");
            return;
        }
        for partition in self.state.partition_states_mut() {
            partition.is_paused &= !paused.contains(&partition.topic_partition);
        }
    }

    /// Resumes fetching if the buffer is empty.
    pub fn resume_if_empty(&mut self) {
        if self.fetch_buffer.is_empty() {
            self.resume(&self.state.resumable());
        }
    }
}
