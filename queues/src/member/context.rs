//! Holds what the tasks of a share group member have in common: its state, and the ways to wake
//! each other.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sluice_types::TopicName;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::kafka::KafkaClient;
use crate::memory::{HeldMemory, MessageMemory};
use crate::metrics::Metrics;
use crate::state::{Effects, QueueState, RandomNumbers, Received};
use crate::{DeadLetterWriter, Message, Outcome, Queue, QueueRegistry};

/// Holds the state of a queue, with the channels to the clients that wait.
pub(super) type ShareMemberState = QueueState<oneshot::Sender<Received>, oneshot::Sender<Outcome>>;

/// Holds the Kafka clients and the other resources that the node gives to a share group member.
#[derive(Clone)]
pub(crate) struct ShareMemberResources {
    /// Sends requests as the Kafka user of the queue's clients.
    pub(crate) client: Arc<KafkaClient>,
    /// Sends requests as the node's own Kafka user.
    pub(crate) node_client: Arc<KafkaClient>,
    pub(crate) dead_letters: Arc<dyn DeadLetterWriter>,
    pub(crate) registry: Arc<dyn QueueRegistry>,
    pub(crate) memory: MessageMemory,
    pub(crate) metrics: Metrics,
}

/// Holds the state that the tasks of a share group member have in common.
pub(super) struct ShareMemberContext {
    /// The queue, as it was when the member started. Its topics stay the same. Later changes of the
    /// rest of its configuration are in the state.
    pub(super) queue: Queue,
    pub(super) resources: ShareMemberResources,
    state: Mutex<TimedState>,
    /// Notified when there may be a request to send or a dead letter to write.
    pub(super) work: Notify,
    /// Notified when the next event comes earlier than before.
    earlier_event: Notify,
    /// Whether the member may fetch: it has joined the group, and the queue still exists.
    pub(super) is_ready: watch::Sender<bool>,
    /// Notified when partitions have other leaders.
    pub(super) moved_partitions: Notify,
}

struct TimedState {
    state: ShareMemberState,
    /// When the timer task looks again; `None` if it waits for a notification.
    timer: Option<Instant>,
    memory: HeldMemory,
}

impl ShareMemberContext {
    /// Creates the shared state of a share group member that holds no messages yet.
    pub(super) fn new(
        queue: Queue,
        resources: ShareMemberResources,
        random: RandomNumbers,
    ) -> Self {
        Self {
            state: Mutex::new(TimedState {
                state: QueueState::new(&queue.spec, random, Instant::now()),
                timer: None,
                memory: resources.memory.hold(),
            }),
            queue,
            resources,
            work: Notify::new(),
            earlier_event: Notify::new(),
            is_ready: watch::Sender::new(false),
            moved_partitions: Notify::new(),
        }
    }

    /// Returns the topics of the queue.
    pub(super) fn topics(&self) -> &BTreeSet<TopicName> {
        &self.queue.spec.topics
    }

    /// Waits until the share group member may fetch messages.
    pub(super) async fn wait_until_ready(&self) {
        let mut is_ready = self.is_ready.subscribe();
        // The sender is in `self`, so it is not dropped.
        let _ = is_ready.wait_for(|is_ready| *is_ready).await;
    }

    /// Changes the queue's state, then sends the answers and wakes the tasks that the change
    /// concerns.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut ShareMemberState, Instant) -> T) -> T {
        let (result, effects, is_earlier) = {
            let mut timed = self.lock();
            let result = change(&mut timed.state, Instant::now());
            let bytes = timed.state.held_bytes();
            timed.memory.set(bytes);
            let next = timed.state.next_event();
            let is_earlier = next.is_some_and(|next| timed.timer.is_none_or(|timer| next < timer));
            if is_earlier {
                timed.timer = next;
            }
            (result, timed.state.take_effects(), is_earlier)
        };
        if is_earlier {
            self.earlier_event.notify_one();
        }
        self.carry_out(effects);
        result
    }

    /// Reads the queue's state.
    pub(super) fn read<T>(&self, read: impl FnOnce(&ShareMemberState, Instant) -> T) -> T {
        read(&self.lock().state, Instant::now())
    }

    fn carry_out(&self, effects: Effects<oneshot::Sender<Received>, oneshot::Sender<Outcome>>) {
        let metrics = &self.resources.metrics;
        metrics.timed_out.inc_by(effects.timed_out);
        if effects.has_work {
            self.work.notify_waiters();
        }
        if effects.has_moved_partitions {
            self.moved_partitions.notify_one();
        }
        for message in effects.dropped {
            self.log_dropped(&message);
        }
        for (reply, outcome) in effects.outcomes {
            // Nobody waits for it if the client's request has ended.
            let _ = reply.send(outcome);
        }
        for (reply, received) in effects.answers {
            if let Ok(messages) = &received {
                metrics.count_received(messages);
            }
            if let Err(Ok(messages)) = reply.send(received) {
                let receipts: Vec<_> = messages.iter().map(|(receipt, _)| *receipt).collect();
                self.update(|state, now| state.return_unread(&receipts, now));
            }
        }
    }

    /// Logs a message whose last delivery ends before its dead letter is written. Kafka delivers it
    /// again only if the broker itself was lost. A letter that is on its way may still be stored.
    pub(super) fn log_dropped(&self, message: &Message) {
        tracing::error!(
            queue = %self.queue.name,
            topic = %message.topic,
            partition = message.partition.get(),
            offset = message.offset.get(),
            "a dead letter could not be written, and kafka may not deliver the message again"
        );
    }

    /// Handles the deadlines of the queue's messages and requests, until the future is dropped.
    pub(super) async fn run_timers(&self) {
        loop {
            let next = {
                let mut timed = self.lock();
                timed.timer = timed.state.next_event();
                timed.timer
            };
            let earlier_event = self.earlier_event.notified();
            match next {
                None => earlier_event.await,
                Some(next) => tokio::select! {
                    () = tokio::time::sleep_until(next) => {}
                    () = earlier_event => {}
                },
            }
            let is_cut_off = self.resources.registry.is_cut_off();
            self.update(|state, now| {
                if is_cut_off {
                    state.note_cut_off(now);
                }
                state.tick(now);
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, TimedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
