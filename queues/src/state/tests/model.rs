//! Runs random sequences of events against a model of Kafka's share groups.

use std::collections::HashSet;

use proptest::prelude::*;

use super::*;
use crate::kafka::PartitionAcks;

const MAX_DELIVERIES: u8 = 3;

#[derive(Clone, Debug)]
enum QueueOp {
    NewRecords(usize),
    Receive(usize),
    /// The client with this open message does something.
    Finish(usize, Action),
    ReturnUnread(usize),
    /// The broker answers the request that is under way.
    AnswerRequest,
    LoseConnection,
    WriteLetter(bool),
    /// The queue gets another topic for dead letters.
    Configure,
    Wait(Duration),
    /// The process does not run. Its timers are late.
    Freeze(Duration),
}

/// Tells whether a record is available, locked or done at the simulated broker.
#[derive(Clone, Copy, Debug, PartialEq)]
enum RecordOwner {
    Nobody,
    /// Locked for the member until then.
    Member(Instant),
    Done,
}

struct SharedPartition {
    queue: QueueFixture,
    records: Vec<(RecordOwner, u16)>,
    request: Option<BrokerStep>,
    /// The messages that clients have, as they know it.
    open: Vec<(ReceiptNumber, i64)>,
    /// The messages that clients have finished: offset and action.
    finished: HashMap<u32, (i64, Action)>,
    acknowledged: HashSet<i64>,
    letters: Vec<(RecordKey, i64)>,
    written: HashSet<i64>,
}

impl SharedPartition {
    fn new() -> Self {
        Self {
            queue: QueueFixture::new(1, MAX_DELIVERIES),
            records: Vec::new(),
            request: None,
            open: Vec::new(),
            finished: HashMap::new(),
            acknowledged: HashSet::new(),
            letters: Vec::new(),
            written: HashSet::new(),
        }
    }

    fn apply(&mut self, op: QueueOp) {
        let now = self.queue.now;
        match op {
            QueueOp::NewRecords(count) => {
                let new = std::iter::repeat_n((RecordOwner::Nobody, 0), count);
                self.records.extend(new);
            }
            QueueOp::Receive(max_messages) => {
                let request = self.queue.request(max_messages);
                let _ = self.queue.state.receive(request, 0, now);
            }
            QueueOp::Finish(index, action) => {
                if let Some((receipt, offset)) = self.take_open(index) {
                    let id = self.finished.len() as u32;
                    self.finished.insert(id, (offset, action));
                    let finished = self.queue.state.finish(receipt, action, id, now);
                    if finished.is_ok() && matches!(action, Action::Extend(_)) {
                        self.open.push((receipt, offset));
                    }
                }
            }
            QueueOp::ReturnUnread(index) => {
                if let Some((receipt, _)) = self.take_open(index) {
                    self.queue.state.return_unread(&[receipt], now);
                }
            }
            QueueOp::AnswerRequest => self.answer_request(),
            QueueOp::LoseConnection => {
                self.request = None;
                self.open.clear();
                for (owner, _) in &mut self.records {
                    if let RecordOwner::Member(_) = owner {
                        *owner = RecordOwner::Nobody;
                    }
                }
                self.queue.state.broker_lost(BrokerId(0), now);
                self.queue.state.broker_connected(BrokerId(0));
            }
            QueueOp::WriteLetter(is_written) => {
                if let Some((key, offset)) = self.letters.pop() {
                    let written = match is_written {
                        true => Ok(()),
                        false => Err("no broker".to_owned()),
                    };
                    if is_written {
                        self.written.insert(offset);
                    }
                    self.queue.state.letter_written(key, written, now);
                }
            }
            QueueOp::Configure => {
                let changed = spec(MAX_DELIVERIES, "others");
                self.queue.state.configure(&changed);
            }
            QueueOp::Wait(time) => self.queue.advance(time),
            QueueOp::Freeze(time) => self.queue.now += time,
        }
        self.end_locks();
        self.take_results();
        if self.request.is_none() {
            let step = self.queue.step(0);
            let is_request = matches!(step, BrokerStep::Fetch(..) | BrokerStep::Acknowledge(_));
            self.request = is_request.then_some(step);
            self.take_results();
        }
    }

    fn take_open(&mut self, index: usize) -> Option<(ReceiptNumber, i64)> {
        let count = self.open.len();
        (count > 0).then(|| self.open.swap_remove(index % count))
    }

    /// Kafka takes back the messages whose locks were not renewed in time.
    fn end_locks(&mut self) {
        for (offset, (owner, _)) in (0..).zip(&mut self.records) {
            if let RecordOwner::Member(until) = *owner
                && until <= self.queue.now
            {
                *owner = RecordOwner::Nobody;
                self.open.retain(|(_, open)| *open != offset);
            }
        }
    }

    fn answer_request(&mut self) {
        match self.request.take() {
            Some(BrokerStep::Fetch(_, limits)) => {
                let until = self.queue.now + LOCK;
                let available = (0..).zip(&mut self.records);
                let available = available.filter(|(_, (owner, _))| *owner == RecordOwner::Nobody);
                let fetched = available.take(limits.max_messages).map(|(offset, record)| {
                    *record = (RecordOwner::Member(until), record.1 + 1);
                    acquired(offset, record.1)
                });
                let fetched = fetched.collect();
                self.queue.fetched(0, fetched);
            }
            Some(BrokerStep::Acknowledge(partitions)) => {
                let result = self.acknowledge(&partitions[0]);
                let response = AckResponse {
                    lock: LOCK,
                    results: BTreeMap::from([(partition(0), result)]),
                };
                self.queue
                    .state
                    .acknowledged(BrokerId(0), &response, self.queue.now);
            }
            Some(BrokerStep::Wait(_) | BrokerStep::Leave) | None => {}
        }
    }

    fn acknowledge(&mut self, partition: &PartitionAcks) -> AckResult {
        let is_held =
            |offset: &i64| matches!(self.records[*offset as usize].0, RecordOwner::Member(_));
        if !partition.acks.iter().all(|(offset, _)| is_held(offset)) {
            return AckResult::Refused;
        }
        for (offset, kind) in &partition.acks {
            let is_last = self.records[*offset as usize].1 >= DELIVERY_LIMIT;
            assert!(
                !is_last || *kind != AckKind::Release,
                "kafka drops {offset}"
            );
            self.records[*offset as usize].0 = match kind {
                AckKind::Accept | AckKind::Gap => RecordOwner::Done,
                AckKind::Release => RecordOwner::Nobody,
                AckKind::Renew => RecordOwner::Member(self.queue.now + LOCK),
            };
        }
        AckResult::Done
    }

    fn take_results(&mut self) {
        let effects = self.queue.state.take_effects();
        for (id, outcome) in effects.outcomes {
            let (offset, action) = self.finished[&id];
            if outcome == Outcome::Confirmed {
                match action {
                    Action::Acknowledge => {
                        assert_eq!(self.records[offset as usize].0, RecordOwner::Done);
                        self.acknowledged.insert(offset);
                    }
                    Action::Reject => assert!(self.written.contains(&offset)),
                    Action::Release(delay) => {
                        let deliveries = self.records[offset as usize].1;
                        let is_last = delay.is_zero() && deliveries >= MAX_DELIVERIES.into();
                        assert!(!is_last || self.written.contains(&offset));
                    }
                    Action::Extend(_) => {}
                }
            }
        }
        for (receipt, message) in effects
            .answers
            .into_iter()
            .flat_map(|(_, answer)| answer.unwrap_or_default())
        {
            let offset = message.offset.get();
            assert!(!self.acknowledged.contains(&offset), "{offset} came again");
            let is_open = self.open.iter().any(|(_, open)| *open == offset);
            assert!(!is_open, "two clients have {offset}");
            assert!(message.delivery_count <= QueueSpec::MAX_DELIVERIES.into());
            self.open.push((receipt, offset));
        }
        // Clients whose time is over know it.
        let state = &self.queue.state;
        self.open
            .retain(|(receipt, _)| state.held.by_receipt(*receipt).is_some());
        while let Some(letter) = self.queue.state.next_letter() {
            self.letters.push((letter.key, letter.key.offset));
        }
    }

    /// Ends the queue and checks that nothing stays locked.
    fn close(mut self) {
        self.queue.state.close();
        for _ in 0..100 {
            self.apply(QueueOp::AnswerRequest);
            self.apply(QueueOp::WriteLetter(true));
        }
        assert!(self.queue.state.is_drained());
        // If renewals were late, Kafka's locks end by themselves.
        self.apply(QueueOp::Wait(LOCK));
        for (offset, (owner, _)) in (0..).zip(&self.records) {
            assert!(
                !matches!(owner, RecordOwner::Member(_)),
                "{offset} is still locked"
            );
            let is_confirmed =
                self.acknowledged.contains(&offset) || self.written.contains(&offset);
            let is_done = *owner == RecordOwner::Done;
            // An acknowledgement can be stored although its answer was lost.
            let was_finished = self.finished.values().any(|(other, _)| *other == offset);
            assert!(!is_done || is_confirmed || was_finished, "{offset} is lost");
        }
    }
}

fn any_op() -> impl Strategy<Value = QueueOp> {
    let action = prop_oneof![
        4 => Just(Action::Acknowledge),
        1 => Just(Action::Release(Duration::ZERO)),
        1 => Just(Action::Release(Duration::from_secs(5))),
        1 => Just(Action::Reject),
        1 => Just(Action::Extend(Duration::from_secs(90))),
    ];
    prop_oneof![
        2 => (1..20_usize).prop_map(QueueOp::NewRecords),
        4 => (1..10_usize).prop_map(QueueOp::Receive),
        6 => (any::<usize>(), action).prop_map(|(index, action)| QueueOp::Finish(index, action)),
        1 => any::<usize>().prop_map(QueueOp::ReturnUnread),
        12 => Just(QueueOp::AnswerRequest),
        1 => Just(QueueOp::LoseConnection),
        2 => any::<bool>().prop_map(QueueOp::WriteLetter),
        1 => Just(QueueOp::Configure),
        4 => (0..10_000_u64).prop_map(|time| QueueOp::Wait(Duration::from_millis(time))),
        1 => (0..4_000_u64).prop_map(|time| QueueOp::Freeze(Duration::from_millis(time))),
    ]
}

proptest! {
    // INV-300, INV-301, INV-302, INV-303, INV-304, INV-306
    #[test]
    fn no_message_is_lost_or_given_to_two_clients(ops in prop::collection::vec(any_op(), 1..200)) {
        let mut partition = SharedPartition::new();
        for op in ops {
            partition.apply(op);
        }
        partition.close();
    }
}
