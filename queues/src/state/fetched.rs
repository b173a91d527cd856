//! Handles the messages in a broker's fetch response.

use std::sync::Arc;
use std::time::Duration;

use sluice_types::{Offset, QueueSpec};
use tokio::time::Instant;

use super::broker::Activity;
use super::held::{HeldMessage, MessageLock};
use super::{QueuePhase, QueueState, RecordKey, Stage};
use crate::Message;
use crate::kafka::{
    AckKind, AcquiredContent, AcquiredOffset, BrokerId, FetchResponse, PartitionFault,
    RecordContent,
};

/// Limits how long a message waits for a client before other members of the group can have it. Few
/// messages wait at all, because only as many are fetched as clients want.
pub(super) const SPARE_TIME: Duration = Duration::from_secs(1);

/// A batch that cannot be read is delivered again after this time.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

/// After an error, a broker is not asked again for this time.
const FAULT_PAUSE: Duration = Duration::from_millis(200);

impl<W, S> QueueState<W, S> {
    /// Handles a broker's answer to a fetch.
    pub(crate) fn fetched(&mut self, broker: BrokerId, response: FetchResponse, now: Instant) {
        let Some(state) = self.brokers.get_mut(&broker) else {
            return;
        };
        let Activity::Fetching { sent_at, .. } = state.activity else {
            return;
        };
        state.activity = Activity::Idle;
        let has_messages = response
            .partitions
            .iter()
            .any(|partition| !partition.offsets.is_empty());
        let has_fault = response
            .partitions
            .iter()
            .any(|partition| partition.fault.is_some());
        if !has_messages && !has_fault {
            state.last_empty = Some(sent_at);
        }
        if !has_messages || self.waiting.len() > 0 {
            state.last_turn = Some(now);
        }
        if has_fault && !has_messages {
            state.paused_until = Some(now + FAULT_PAUSE);
        } else {
            self.problem = None;
        }
        let lock = MessageLock::new(sent_at, response.lock, self.epoch);
        let mut problems = Vec::new();
        for partition in response.partitions {
            for acquired in partition.offsets {
                let key = RecordKey {
                    partition: partition.key,
                    offset: acquired.offset,
                };
                self.acquire(broker, key, acquired, lock, now);
            }
            match partition.fault {
                None => {}
                Some(PartitionFault::Moved) => self.partition_moved(broker, partition.key),
                Some(PartitionFault::Failed(problem)) => problems.push(problem),
            }
        }
        match self.phase {
            QueuePhase::Serving => self.deliver(now),
            QueuePhase::Draining => {
                self.deliver(now);
                self.release_spares();
                self.end_unanswerable();
            }
            QueuePhase::Closed => self.release_all(),
        }
        // Only now, because a problem can end all requests. The messages of other partitions would be
        // delivered in vain then, until they are dead letters.
        for problem in problems {
            self.set_problem(problem, now);
        }
        self.end_extended(now);
    }

    fn acquire(
        &mut self,
        broker: BrokerId,
        key: RecordKey,
        acquired: AcquiredOffset,
        lock: MessageLock,
        now: Instant,
    ) {
        self.forget_earlier_delivery(key);
        let topic = self
            .leaders
            .get(&key.partition)
            .filter(|leader| leader.broker == broker)
            .map(|leader| leader.topic.clone());
        let (Some(topic), Ok(offset)) = (topic, Offset::new(key.offset)) else {
            // The queue does not read this partition any more, or another broker leads it now.
            return self.acknowledge(broker, key, AckKind::Release, None, None, lock.until);
        };
        let (content, is_readable) = match acquired.content {
            AcquiredContent::Gap => {
                return self.acknowledge(broker, key, AckKind::Gap, None, None, lock.until);
            }
            AcquiredContent::Record(content) => (content, true),
            AcquiredContent::Unreadable => (RecordContent::default(), false),
        };
        let message = Message {
            topic,
            partition: key.partition.partition,
            offset,
            timestamp: content.timestamp,
            key: content.key,
            value: content.value,
            headers: content.headers,
            delivery_count: acquired.delivery_count,
        };
        let held = HeldMessage {
            broker,
            message: Arc::new(message),
            is_readable,
            since: now,
            lock,
            stage: match is_readable {
                true => Stage::Spare(now + SPARE_TIME),
                false => Stage::Delayed(now + UNREADABLE_PAUSE),
            },
            _client_memory: None,
        };
        self.hold(key, held);
        // With fewer deliveries, it may have reached `max_deliveries` too. But then its last delivery was
        // interrupted: its node was lost, or no client waited any more. So another client gets it.
        if acquired.delivery_count > u16::from(QueueSpec::MAX_DELIVERIES) {
            self.end_deliveries(key, None);
        }
    }

    /// Forgets everything about an earlier delivery of a message, whose lock has ended unnoticed. A
    /// late acknowledgement would apply to the new delivery.
    fn forget_earlier_delivery(&mut self, key: RecordKey) {
        self.lose(key);
        let brokers = self.brokers.values_mut();
        let acks = brokers.filter_map(|broker| broker.outbox.remove(key));
        for ack in acks.collect::<Vec<_>>() {
            self.give_up_ack(ack);
        }
    }

    /// Releases the fetched messages that wait for a client, because no request will come.
    pub(super) fn release_spares(&mut self) {
        while let Some(key) = self.held.first_spare() {
            self.forget_and_acknowledge(key, AckKind::Release, None);
        }
    }
}
