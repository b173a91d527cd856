//! Tests the rules for messages, with a small fake of one or two brokers.
//!
//! ```text
//! fetching.rs       when a broker is asked for messages, and for how many
//! receiving.rs      which messages a request gets, and when it ends
//! finishing.rs      what clients do with their messages
//! storing.rs        messages that move to the delivery log, and come from it
//! brokers.rs        lost connections, and partitions that move
//! ending.rs         a queue that ends on this node
//! memory.rs         the memory that a client has for its messages
//! single_worker.rs  a worker and a broker that responds in time, with random times
//! model.rs          random events, against a model of Kafka's share groups
//! ```

mod brokers;
mod ending;
mod fetching;
mod finishing;
mod memory;
mod model;
mod receiving;
mod single_worker;
mod storing;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use sluice_types::{Partition, Timestamp, TopicId};
use tokio::time::Instant;

use super::storing::OPEN_TIME;
use super::*;
use crate::Receive;
use crate::deliveries::{Entry, EntryRules, EntryState, later};
use crate::kafka::{
    AckResponse, AckResult, AcquiredContent, AcquiredOffset, FetchLimits, FetchResponse,
    FetchedPartition, RecordContent,
};
use crate::member::decide;

const LOCK: Duration = Duration::from_secs(15);
const MAX_DELIVERIES: u16 = 3;
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// A queue with numbers in place of the channels to clients. Partition 0 is at broker 0, and so on.
struct QueueFixture {
    state: QueueState<u32, u32>,
    now: Instant,
    log: BTreeMap<RecordKey, Entry>,
    complete_since: Timestamp,
    written_in_epoch: i32,
}

fn partition(number: i32) -> PartitionKey {
    PartitionKey {
        topic: TopicId::new(7).unwrap(),
        partition: Partition::new(number).unwrap(),
    }
}

fn key(offset: i64) -> RecordKey {
    let partition = partition(0);
    RecordKey { partition, offset }
}

fn leader(broker: i32, epoch: i32) -> PartitionLeader {
    PartitionLeader {
        topic: "jobs".parse().unwrap(),
        broker: BrokerId(broker),
        epoch,
    }
}

fn acquired(offset: i64, delivery_count: u16) -> AcquiredOffset {
    let content = RecordContent {
        value: Some(Bytes::from_static(b"ten bytes.")),
        ..RecordContent::default()
    };
    AcquiredOffset {
        offset,
        delivery_count,
        content: AcquiredContent::Record(content),
    }
}

impl QueueFixture {
    fn new(brokers: i32) -> Self {
        let now = Instant::now();
        let mut last = 0;
        let random = move || {
            last += 1;
            last
        };
        let mut state = QueueState::new(Box::new(random), now);
        let leaders = (0..brokers).map(|number| (partition(number), leader(number, 1)));
        state.set_leaders(leaders.collect(), now);
        for number in 0..brokers {
            state.broker_connected(BrokerId(number));
        }
        Self {
            state,
            now,
            log: BTreeMap::new(),
            complete_since: Timestamp::from_millis(-1_000),
            written_in_epoch: 1,
        }
    }

    fn request(&self, max_messages: usize) -> Receive {
        Receive {
            max_messages,
            max_retries: None,
            response_limit: Arc::new(u64::MAX),
            wait_until: self.now + Duration::from_secs(20),
            visibility: MINUTE,
            memory: None,
            rights: None,
        }
    }

    fn receive(&mut self, client: u32, max_messages: usize) {
        let request = self.request(max_messages);
        self.state.receive(request, client, self.now).unwrap();
    }

    /// Adds a request that waits for this time.
    fn receive_within(&mut self, client: u32, max_messages: usize, wait: Duration) {
        let request = Receive {
            wait_until: self.now + wait,
            ..self.request(max_messages)
        };
        self.state.receive(request, client, self.now).unwrap();
    }

    fn step(&mut self, broker: i32) -> BrokerStep {
        self.state.next_step(BrokerId(broker), None, self.now)
    }

    #[track_caller]
    fn expect_fetch(&mut self, broker: i32) -> FetchLimits {
        match self.step(broker) {
            BrokerStep::Fetch(_, limits) => limits,
            step => panic!("{step:?}"),
        }
    }

    fn fetched(&mut self, broker: i32, offsets: Vec<AcquiredOffset>) {
        let partition = FetchedPartition {
            key: partition(broker),
            offsets,
            first_epoch: Some(self.written_in_epoch),
            fault: None,
        };
        let response = FetchResponse {
            lock: LOCK,
            partitions: vec![partition],
        };
        self.state.fetched(BrokerId(broker), response, self.now);
    }

    /// Delivers messages to a new request, and returns their receipts.
    #[track_caller]
    fn deliver(&mut self, offsets: &[i64]) -> Vec<ReceiptNumber> {
        let receipts = self.start_sending(offsets);
        self.state.sent(&receipts, self.now);
        receipts
    }

    /// Like [`deliver`](Self::deliver), but the client does not have the response yet.
    #[track_caller]
    fn start_sending(&mut self, offsets: &[i64]) -> Vec<ReceiptNumber> {
        self.receive(0, offsets.len());
        self.expect_fetch(0);
        let offsets = offsets.iter().map(|offset| acquired(*offset, 1));
        self.fetched(0, offsets.collect());
        let mut responses = std::mem::take(&mut self.state.effects.responses);
        let (_, messages) = responses.pop().unwrap();
        messages
            .unwrap()
            .into_iter()
            .map(|(receipt, _)| receipt)
            .collect()
    }

    /// Returns the offsets that each client has received.
    fn responses(&mut self) -> Vec<(u32, Vec<i64>)> {
        let responses = std::mem::take(&mut self.state.effects.responses).into_iter();
        let offsets = |received: Received| -> Vec<i64> {
            let messages = received.unwrap().into_iter();
            messages.map(|(_, message)| message.offset.get()).collect()
        };
        responses
            .map(|(client, received)| (client, offsets(received)))
            .collect()
    }

    fn finish(&mut self, receipt: ReceiptNumber, action: Action) {
        let finished = self.state.finish(receipt, &action, 0, self.now);
        if let Err(client) = finished {
            self.state.respond(vec![client], Outcome::Expired);
        }
    }

    /// Returns the acknowledgements that are sent to broker 0, as text.
    #[track_caller]
    fn sent(&mut self) -> String {
        match self.step(0) {
            BrokerStep::Acknowledge(partitions) => {
                let acks = partitions.iter().flat_map(|partition| &partition.acks);
                let acks = acks.map(|(offset, kind)| format!("{offset} {kind:?}"));
                acks.collect::<Vec<_>>().join(", ")
            }
            step => format!("{step:?}"),
        }
    }

    /// Answers the acknowledgements of broker 0.
    fn acknowledged(&mut self, result: AckResult) {
        let response = AckResponse {
            lock: LOCK,
            results: BTreeMap::from([(partition(0), result)]),
        };
        self.state.acknowledged(BrokerId(0), &response, self.now);
    }

    /// The wall clock shows 0 when the queue starts.
    fn rules(&self) -> EntryRules {
        EntryRules {
            now: later(Timestamp::from_millis(0), self.now - self.state.epoch),
            max_deliveries: MAX_DELIVERIES,
            complete_since: self.complete_since,
        }
    }

    /// Applies a write to the delivery log, and returns its outcome.
    fn apply_store(&mut self, store: &Store) -> Outcome {
        let current = self.log.get(&store.key);
        match decide(store, None, current, self.rules(), self.now) {
            Ok(entry) => {
                self.log.insert(store.key, entry);
                Outcome::Confirmed
            }
            Err(outcome) => outcome,
        }
    }

    /// Completes the requested writes to the delivery log.
    fn write_log(&mut self) {
        for store in std::mem::take(&mut self.state.effects.stores) {
            let outcome = self.apply_store(&store);
            self.state.stored(&store, outcome, self.now);
        }
        for ack in std::mem::take(&mut self.state.effects.log_acks) {
            let outcome = self.apply_log_ack(&ack);
            self.state
                .acknowledged_in_log(ack.receipt, outcome, self.now);
        }
    }

    fn apply_log_ack(&mut self, ack: &LogAck) -> Outcome {
        let current = self.log.get(&ack.key);
        let decision = Entry::acknowledge_unconfirmed(
            current,
            &ack.topic,
            ack.receipt,
            self.now - ack.locked_at,
            self.rules(),
        );
        let written = decision.map(|entry| self.log.insert(ack.key, entry));
        written.err().unwrap_or(Outcome::Confirmed)
    }

    /// Adds the entry that another node writes when it has fetched and claimed the message.
    fn claim_elsewhere(&mut self, offset: i64) {
        let now = self.rules().now;
        let entry = Entry::new("jobs".parse().unwrap(), now);
        let claimed = entry.with(EntryState::Claimed(99), later(now, CLAIM_TIME));
        self.log.insert(key(offset), claimed);
    }

    /// Confirms the locks of the messages that move to the log, and writes their entries.
    #[track_caller]
    fn complete_storing(&mut self) {
        assert!(self.sent().contains("Renew"));
        self.acknowledged(AckResult::Done);
        self.write_log();
    }

    /// Claims all entries that are due.
    fn claim(&mut self, claim: u64) {
        let (rules, mut messages) = (self.rules(), Vec::new());
        for (key, entry) in &mut self.log {
            if entry.is_deliverable(MAX_DELIVERIES) && entry.due <= rules.now {
                entry.state = EntryState::Claimed(claim);
                entry.due = later(rules.now, CLAIM_TIME);
                messages.push((*key, entry.message(*key, Some(RecordContent::default()))));
            }
        }
        self.state.claimed(claim, messages, self.now, self.now);
    }

    fn outcomes(&mut self) -> Vec<Outcome> {
        let outcomes = std::mem::take(&mut self.state.effects.outcomes).into_iter();
        outcomes.map(|(_, outcome)| outcome).collect()
    }

    /// Lets time pass, event by event.
    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(next) = self.state.next_event().filter(|next| *next <= end) {
            self.now = self.now.max(next);
            self.state.tick(self.now);
        }
        self.now = end;
    }
}
