//! Tells the reader about records that Kafka has deleted before they were delivered.
//!
//! The next response after the reset names them. If the reader shows that it may have lost this
//! response, the one that replaces it names them again.

use std::ops::Range;

use sluice_types::{Offset, Partition, TopicName, TopicPartition};

use super::{PartitionState, SubscriptionState};

/// Offsets that Kafka had deleted, usually because of retention, when they were to be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedRecords {
    pub topic: TopicName,
    pub partition: Partition,
    /// The first offset that is missing.
    pub from: Offset,
    /// The offset at which reading continues.
    pub to: Offset,
}

/// The offsets that the last reset of a partition has passed.
#[derive(Clone, Debug)]
pub(super) struct DeletedRange {
    offsets: Range<Offset>,
    /// The position from which the response began that has named them.
    reported_at: Option<Offset>,
}

impl SubscriptionState {
    /// Continues at `first`, the oldest record of a log that no longer has the position.
    pub(crate) fn skip_deleted(&mut self, at: &TopicPartition, first: Offset) {
        let Some(partition) = self.partition_state(at) else {
            return;
        };
        // Retention may go on deleting while nobody polls.
        let earlier = partition.unreported_deletion();
        let from = earlier.map_or(partition.position, |offsets| offsets.start);
        self.reset(at, first);
        if let Some(partition) = self.partition_state_mut(at) {
            partition.deleted = (from < first).then_some(DeletedRange {
                offsets: from..first,
                reported_at: None,
            });
        }
    }

    /// Returns the deleted records that the response that is being sent must name. From now on, they
    /// count as delivered, so that a commit passes them even if the log is empty.
    pub fn report_deleted(&mut self) -> Vec<DeletedRecords> {
        let mut reported = Vec::new();
        for partition in &mut self.partition_states {
            let Some(deleted) = &mut partition.deleted else {
                continue;
            };
            if deleted.reported_at.is_some() || partition.start_uncommitted {
                continue;
            }
            deleted.reported_at = Some(partition.position);
            partition.delivered.get_or_insert(partition.position);
            reported.push(DeletedRecords {
                topic: partition.topic_partition.topic.clone(),
                partition: partition.topic_partition.partition,
                from: deleted.offsets.start,
                to: deleted.offsets.end,
            });
        }
        reported
    }
}

impl PartitionState {
    /// Returns the deleted offsets of which the reader does not know yet.
    pub(super) fn unreported_deletion(&self) -> Option<&Range<Offset>> {
        let deleted = self.deleted.as_ref()?;
        deleted.reported_at.is_none().then_some(&deleted.offsets)
    }

    /// Notes that the reader may lack all responses from the current position on.
    pub(super) fn report_deletion_again(&mut self) {
        if let Some(deleted) = &mut self.deleted {
            deleted.reported_at.take_if(|at| self.position <= *at);
        }
    }
}
