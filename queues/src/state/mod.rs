//! Tracks the messages of a queue that this node holds, and decides when to fetch, deliver and
//! acknowledge them. It does no I/O and reads no clock, so each rule can be tested alone.
//!
//! ```text
//!                    fetched from Kafka
//!                            │
//!        too many deliveries │
//!      ┌─────────────────────┤
//!      ▼                     ▼     deliver
//!    Letter ◀─ rejected ─┐ Spare ───────────▶ Open ──┬─ acknowledged ──▶ Accept
//!      │                 │   ▲                  │    ├─ released, or its time is over ──▶ Release
//!      │ written         │   └── return_unread ─┤    └─ released with a delay ──▶ Delayed ──▶ Release
//!      ▼                 └──────────────────────┘
//!    Accept
//! ```
//! `Accept` and `Release` are acknowledgements, which wait in an outbox for the next request to
//! their broker. If the connection to the broker is lost, its messages are forgotten: Kafka
//! delivers them to anybody.
//!
//! The tasks in `member/` call the methods here, and carry out the [`Effects`].

mod acknowledged;
mod broker;
mod ending;
mod fetched;
mod finish;
mod finished_receipts;
mod held;
mod interruptions;
mod leaders;
mod letters;
mod next_step;
mod outbox;
mod receive;
mod status;
mod timers;
mod waiting;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use sluice_types::{QueueSpec, TopicName};
use tokio::time::Instant;

use crate::kafka::{AckKind, BrokerId, PartitionKey, PartitionLeader};
use crate::{Error, Message, Outcome, ReceiptNumber};

use broker::BrokerState;
pub(crate) use broker::BrokerStep;
pub(crate) use ending::DELIVERY_LIMIT;
use finished_receipts::FinishedReceipts;
pub(crate) use held::RecordKey;
use held::{HeldMessage, HeldMessages, Stage};
pub(crate) use letters::PendingLetter;
pub(crate) use next_step::TOO_MANY_MESSAGES;
use outbox::OutgoingAck;
pub(crate) use waiting::ReceiveId;
use waiting::WaitingReceives;

/// Limits how long a message can be held, with all extensions, or with its delay. Kafka stops a
/// partition if a message stays open while 2,000 others after it are delivered.
pub const MAX_HOLD: Duration = Duration::from_secs(3600);

/// Lists the messages of an answer, with their receipts.
pub(crate) type Delivered = Vec<(ReceiptNumber, Arc<Message>)>;

/// Holds the result of a receive request: the delivered messages, or an error.
pub(crate) type Received = Result<Delivered, Error>;

/// Returns random numbers for receipts.
pub(crate) type RandomNumbers = Box<dyn FnMut() -> u64 + Send>;

/// Tracks the messages of a queue that this node holds, and the requests that wait for more.
///
/// `W` stands for the receiver of an answer to a request, `S` for that of a message's outcome.
pub(crate) struct QueueState<W, S> {
    max_deliveries: u16,
    dead_letter_topic: TopicName,
    phase: QueuePhase,
    /// The state of the random numbers' generator.
    random: RandomNumbers,
    /// Times are rounded relative to this one.
    epoch: Instant,
    waiting: WaitingReceives<W>,
    held: HeldMessages<S>,
    finished: FinishedReceipts,
    /// The dead letters that must be written.
    letters: VecDeque<RecordKey>,
    /// Why the last dead letter that could not be written was not.
    letter_problem: Option<String>,
    leaders: HashMap<PartitionKey, PartitionLeader>,
    brokers: BTreeMap<BrokerId, BrokerState<S>>,
    /// Why messages cannot be fetched at the moment, if that is known, and since when.
    problem: Option<(Error, Instant)>,
    last_used: Instant,
    /// When it was last checked whether this process is frozen.
    checked_at: Instant,
    /// When this node was last known to be cut off from its cluster.
    cut_off_at: Option<Instant>,
    effects: Effects<W, S>,
}

/// Whether the queue accepts requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueuePhase {
    Serving,
    /// Nothing more is fetched. Clients can finish the messages that they have.
    Draining,
    /// All messages are given back to Kafka.
    Closed,
}

/// Lists the answers to send and the other work that the caller must do after a change of the
/// queue's state.
pub(crate) struct Effects<W, S> {
    /// Answers to requests for messages.
    pub(crate) answers: Vec<(W, Received)>,
    /// The outcomes of the clients' actions on messages.
    pub(crate) outcomes: Vec<(S, Outcome)>,
    /// The tasks that send requests or write dead letters must look for work.
    pub(crate) has_work: bool,
    /// The leaders of the partitions must be looked up again.
    pub(crate) has_moved_partitions: bool,
    /// How many messages clients have not finished in time.
    pub(crate) timed_out: u64,
    /// Messages that were lost in their last delivery, before their dead letters were written.
    pub(crate) dropped: Vec<Arc<Message>>,
}

impl<W, S> Default for Effects<W, S> {
    fn default() -> Self {
        Self {
            answers: Vec::new(),
            outcomes: Vec::new(),
            has_work: false,
            has_moved_partitions: false,
            timed_out: 0,
            dropped: Vec::new(),
        }
    }
}

impl<W, S> QueueState<W, S> {
    /// Makes the state of a queue that holds nothing.
    pub(crate) fn new(spec: &QueueSpec, random: RandomNumbers, now: Instant) -> Self {
        Self {
            max_deliveries: spec.max_deliveries.get().into(),
            dead_letter_topic: spec.dead_letter_topic.clone(),
            phase: QueuePhase::Serving,
            random,
            epoch: now,
            waiting: WaitingReceives::default(),
            held: HeldMessages::default(),
            finished: FinishedReceipts::default(),
            letters: VecDeque::new(),
            letter_problem: None,
            leaders: HashMap::new(),
            brokers: BTreeMap::new(),
            problem: None,
            last_used: now,
            checked_at: now,
            cut_off_at: None,
            effects: Effects::default(),
        }
    }

    /// Applies a changed configuration of the queue. Clients keep their messages. Dead letters that
    /// could not be written are written again at once, to the new topic.
    pub(crate) fn configure(&mut self, spec: &QueueSpec) {
        self.max_deliveries = spec.max_deliveries.get().into();
        self.dead_letter_topic = spec.dead_letter_topic.clone();
        self.retry_failed_letters();
    }

    /// Takes the answers to send and the other work that the last changes of the queue's state have
    /// caused.
    pub(crate) fn take_effects(&mut self) -> Effects<W, S> {
        std::mem::take(&mut self.effects)
    }

    fn answer(&mut self, replies: Vec<S>, outcome: Outcome) {
        let outcomes = replies.into_iter().map(|reply| (reply, outcome));
        self.effects.outcomes.extend(outcomes);
    }

    /// Adds a message that Kafka has locked for this member.
    fn hold(&mut self, key: RecordKey, held: HeldMessage<S>) {
        if let Some(broker) = self.brokers.get_mut(&held.broker) {
            broker.held += 1;
        }
        self.held.insert(key, held);
    }

    /// Forgets a message.
    fn forget(&mut self, key: RecordKey) -> Option<HeldMessage<S>> {
        let held = self.held.remove(key)?;
        if let Some(broker) = self.brokers.get_mut(&held.broker) {
            broker.held -= 1;
        }
        Some(held)
    }

    /// Forgets a message that Kafka will deliver to anybody, unless this was the last delivery.
    fn lose(&mut self, key: RecordKey) {
        let Some(held) = self.forget(key) else {
            return;
        };
        if held.message.delivery_count >= DELIVERY_LIMIT {
            self.effects.dropped.push(held.message);
        }
        if let Stage::Letter { reply, .. } = held.stage {
            self.answer(reply.into_iter().collect(), Outcome::NotConfirmed);
        }
    }

    /// Forgets a message and tells Kafka what has become of it.
    fn forget_and_acknowledge(&mut self, key: RecordKey, kind: AckKind, reply: Option<S>) {
        if let Some(held) = self.forget(key) {
            let receipt = held.stage.receipt().filter(|_| kind == AckKind::Accept);
            self.acknowledge(held.broker, key, kind, receipt, reply, held.lock.until);
        }
    }

    /// Queues an acknowledgement. `receipt` is that of the client who has finished the message.
    fn acknowledge(
        &mut self,
        broker: BrokerId,
        key: RecordKey,
        kind: AckKind,
        receipt: Option<ReceiptNumber>,
        reply: Option<S>,
        valid_until: Instant,
    ) {
        let replies = reply.into_iter().collect();
        let Some(broker) = self.brokers.get_mut(&broker) else {
            return self.answer(replies, Outcome::Expired);
        };
        let ack = OutgoingAck {
            kind,
            receipt,
            replies,
            valid_until,
            may_be_stored: false,
        };
        broker.outbox.push(key, ack);
        self.effects.has_work = true;
    }
}
