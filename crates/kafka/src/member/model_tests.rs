//! These tests check a member with models of its Kafka consumer, its session and its client.
//! Whatever is lost, and however ops interleave, the client gets each record once and in order,
//! until it seeks, the group revokes a partition, or another client takes its place.

use std::time::Duration;

use proptest::prelude::*;
use sluice_types::{OffsetReset, Offsets, RecordHeaders, RecordRef, TopicPartition};

use super::tests::{self, offset};
use super::*;
use crate::Error;

const PARTITIONS: usize = 2;

#[derive(Clone, Debug)]
enum ModelStep {
    /// The Kafka consumer returns the next record of a partition.
    Fetch(usize),
    /// The Kafka consumer passes an offset without a record.
    SkipMarker(usize),
    /// The state skips offsets without records.
    SkipGaps,
    /// The client polls, and gets at most `max_records` of the fetched records.
    Poll {
        max_records: usize,
        delivery: DeliveryOutcome,
    },
    /// A shared poll collects at most `max_records` of the fetched records, and is not answered
    /// yet.
    Gather {
        max_records: usize,
    },
    /// The collected records are discarded.
    DiscardGathered,
    /// The pending delivery acknowledgement arrives.
    AckDelivery,
    Seek {
        partition: usize,
        to: i64,
    },
    /// The group revokes a partition, or assigns it again at the committed offset.
    Rebalance {
        partition: usize,
        committed: i64,
    },
    /// The client commits what it has received.
    Commit,
    /// The session is subscribed again: by another client that replaces this one, or by a delayed
    /// request of this one.
    Subscribe {
        is_late: bool,
    },
    /// The next op starts, or the running one ends.
    AdvanceOp {
        fails: bool,
    },
    /// All ops that are ready succeed.
    RunOps,
    /// Failed ops become ready again.
    Wait,
}

#[derive(Clone, Copy, Debug)]
struct DeliveryOutcome {
    /// The client receives the whole response.
    is_received: bool,
    /// The delivery acknowledgement arrives before the next poll.
    is_acked: bool,
}

fn step() -> impl Strategy<Value = ModelStep> {
    let delivery =
        (any::<bool>(), any::<bool>()).prop_map(|(is_received, is_acked)| DeliveryOutcome {
            is_received,
            is_acked,
        });
    prop_oneof![
        6 => (0..PARTITIONS).prop_map(ModelStep::Fetch),
        2 => (0..PARTITIONS).prop_map(ModelStep::SkipMarker),
        2 => Just(ModelStep::SkipGaps),
        4 => (1usize..4, delivery).prop_map(|(max_records, delivery)| ModelStep::Poll { max_records, delivery }),
        2 => (1usize..4).prop_map(|max_records| ModelStep::Gather { max_records }),
        1 => Just(ModelStep::DiscardGathered),
        2 => Just(ModelStep::AckDelivery),
        1 => (0..PARTITIONS, 0i64..20).prop_map(|(partition, to)| ModelStep::Seek { partition, to }),
        1 => (0..PARTITIONS, 0i64..20)
            .prop_map(|(partition, committed)| ModelStep::Rebalance { partition, committed }),
        2 => Just(ModelStep::Commit),
        2 => any::<bool>().prop_map(|is_late| ModelStep::Subscribe { is_late }),
        5 => any::<bool>().prop_map(|fails| ModelStep::AdvanceOp { fails }),
        4 => Just(ModelStep::RunOps),
        1 => Just(ModelStep::Wait),
    ]
}

enum RunningOp {
    Reposition(Offsets),
    Rewind(FoundStarts),
}

/// The Kafka consumer, the session and its client.
struct Model {
    /// The session's only op of its own is the rewind.
    member: GroupMember<()>,
    running: Option<RunningOp>,
    has_pending_rewind: bool,
    /// The next offset that the Kafka consumer returns.
    fetch_positions: [i64; PARTITIONS],
    /// The records in the response that is being built.
    gathered: Vec<(usize, i64)>,
    /// The next record that the client expects.
    expected: [i64; PARTITIONS],
    /// Where reading restarts: the last offset that was committed or sought.
    starts: [i64; PARTITIONS],
    cursor: Option<Cursor>,
    pending_ack: Option<(u64, bool)>,
    generation: i32,
    sends_cursor: bool,
}

fn topic_partition(partition: usize) -> TopicPartition {
    tests::topic_partition(partition.try_into().unwrap())
}

fn number_of(at: &TopicPartition) -> usize {
    at.partition.get().try_into().unwrap()
}

fn all_at(numbers: [i64; PARTITIONS]) -> Offsets {
    let partitions = (0..PARTITIONS).map(topic_partition);
    partitions.zip(numbers.map(offset)).collect()
}

/// Returns the next offset with a record: two of five offsets have none.
fn next_record(from: i64) -> i64 {
    from + (5 - from % 5) % 5 * i64::from(from % 5 >= 3)
}

impl Model {
    fn new(sends_cursor: bool) -> Self {
        Self {
            member: tests::member(OffsetReset::Earliest, &all_at([0; PARTITIONS])),
            running: None,
            has_pending_rewind: false,
            fetch_positions: [0; PARTITIONS],
            gathered: Vec::new(),
            expected: [0; PARTITIONS],
            starts: [0; PARTITIONS],
            cursor: None,
            pending_ack: None,
            generation: 1,
            sends_cursor,
        }
    }

    async fn run(&mut self, step: ModelStep) {
        match step {
            ModelStep::Fetch(_) | ModelStep::SkipMarker(_) | ModelStep::SkipGaps
                if self.member.is_repositioning() => {}
            // These are ops too.
            ModelStep::Seek { .. } | ModelStep::Rebalance { .. } | ModelStep::Commit
                if self.running.is_some() => {}
            ModelStep::Fetch(partition) => self.fetch(partition),
            ModelStep::SkipMarker(partition) => {
                let fetch_position = &mut self.fetch_positions[partition];
                *fetch_position += i64::from(*fetch_position != next_record(*fetch_position));
            }
            ModelStep::SkipGaps => {
                let ends = all_at(self.fetch_positions);
                (self.member.fetch_buffer).skip_gaps(ends, &mut self.member.state);
            }
            ModelStep::Poll {
                max_records,
                delivery,
            } => self.poll(max_records, delivery),
            // A client that sends cursors does not share its session.
            ModelStep::Gather { .. } if self.sends_cursor => {}
            ModelStep::Gather { max_records } => {
                self.ack_delivery();
                self.gather(max_records);
            }
            ModelStep::DiscardGathered => self.discard_gathered(),
            ModelStep::AckDelivery => self.ack_delivery(),
            ModelStep::Seek { partition, to } => self.seek(partition, to),
            ModelStep::Rebalance {
                partition,
                committed,
            } => self.rebalance(partition, committed),
            ModelStep::Commit => self.commit(),
            ModelStep::Subscribe { is_late } => self.subscribe(is_late),
            ModelStep::AdvanceOp { fails } => {
                self.advance_op(fails);
            }
            ModelStep::RunOps => while self.advance_op(false) {},
            ModelStep::Wait => tokio::time::advance(Duration::from_secs(1)).await,
        }
    }

    fn fetch(&mut self, partition: usize) {
        let at = topic_partition(partition);
        let Some(index) = self.member.state.partition_index("t", at.partition.get()) else {
            return;
        };
        let record = RecordRef {
            topic: "t",
            partition: at.partition.get(),
            offset: offset(next_record(self.fetch_positions[partition])),
            timestamp: 0,
            key: None,
            value: None,
            headers: RecordHeaders::empty(),
        };
        self.fetch_positions[partition] = record.offset.get() + 1;
        if self.member.state.accept_record(index, record.offset) {
            self.member.fetch_buffer.push(&at, &record);
        }
    }

    /// Returns false if there is no op.
    fn advance_op(&mut self, fails: bool) -> bool {
        match self.running.take() {
            Some(RunningOp::Reposition(targets)) => {
                for (at, to) in targets.iter().filter(|_| !fails) {
                    self.fetch_positions[number_of(&at)] = to.get();
                }
                let result = (!fails).then_some(()).ok_or(Error::KafkaTimeout);
                self.member.apply_reposition(targets, result);
            }
            Some(RunningOp::Rewind(_)) if fails => self.member.ops.retry_user(()),
            Some(RunningOp::Rewind(found)) => self.apply_rewind(found),
            None => {
                self.running = match self.member.ops.pop() {
                    None => return false,
                    Some(QueuedMemberOp::Member(MemberOp::Reposition(targets))) => {
                        (self.member.begin_reposition(targets)).map(RunningOp::Reposition)
                    }
                    Some(QueuedMemberOp::Member(op)) => panic!("unexpected {op:?}"),
                    Some(QueuedMemberOp::User(())) => {
                        self.member.ops.remove_user(|()| true);
                        let rewinding = self.member.state.rewinding();
                        let mut found = FoundStarts::default();
                        found.starts.append(all_at(self.starts));
                        found.starts.retain(|at, _| rewinding.contains(at));
                        Some(RunningOp::Rewind(found))
                    }
                }
            }
        }
        true
    }

    fn seek(&mut self, partition: usize, to: i64) {
        let at = topic_partition(partition);
        if self.member.state.has_partition(&at) {
            self.discard_gathered();
            let seq = self.member.state.seek_seq().next();
            (self.member).seek(Offsets::from_iter([(at, offset(to))]), seq);
            self.expected[partition] = to;
            self.starts[partition] = to;
        }
    }

    fn rebalance(&mut self, partition: usize, committed: i64) {
        self.discard_gathered();
        self.generation += 1;
        let at = topic_partition(partition);
        let start = Offsets::from_iter([(at.clone(), offset(committed))]);
        if self.member.state.has_partition(&at) {
            (self.member.state).revoke(&start.partitions(), self.generation);
            return self.member.fetch_buffer.discard(&start.partitions());
        }
        self.member.state.assign(&start, self.generation, false);
        self.fetch_positions[partition] = committed;
        self.expected[partition] = committed;
        self.starts[partition] = committed;
        self.rewind_assigned();
    }

    fn commit(&mut self) {
        let offsets = match &self.cursor {
            _ if self.has_pending_rewind => return,
            Some(cursor) if self.sends_cursor => self.member.state.valid_positions(cursor),
            None if self.sends_cursor => return,
            _ => {
                self.ack_delivery();
                self.member.state.delivered_offsets()
            }
        };
        self.member.state.apply_client_commit(&offsets);
        self.member.state.set_committed(&offsets);
        self.discard_gathered();
        let seek_to = self.member.state.skip_committed(&offsets);
        self.member.read_again(seek_to);
        for (at, offset) in offsets.iter() {
            self.starts[number_of(&at)] = offset.get();
        }
    }

    fn subscribe(&mut self, is_late: bool) {
        self.discard_gathered();
        self.has_pending_rewind = true;
        self.rewind_assigned();
        // A client that still runs has a cursor, which shows what it has received.
        if !(is_late && self.sends_cursor && self.cursor.is_some()) {
            self.cursor = None;
            self.expected = self.starts;
        }
    }

    fn rewind_assigned(&mut self) {
        if self.has_pending_rewind && !self.member.state.partition_states().is_empty() {
            self.member.begin_rewind();
            self.member.ops.push_user(());
        }
    }

    fn apply_rewind(&mut self, found: FoundStarts) {
        if !self.member.state.partition_states().is_empty() && self.member.apply_rewind(found) {
            self.has_pending_rewind = false;
            let state = &self.member.state;
            self.cursor.get_or_insert_with(|| state.delivered_cursor());
        }
    }

    /// Moves buffered records into the response that is being built.
    fn gather(&mut self, max_records: usize) {
        if self.has_pending_rewind || self.member.is_repositioning() {
            return;
        }
        if self.gathered.is_empty() {
            self.member.fetch_buffer.begin_response();
        }
        let mut take = |record: &RecordRef<'_>| {
            let partition = record.partition.try_into().unwrap();
            self.gathered.push((partition, record.offset.get()));
            DrainControl::Take
        };
        for _ in 0..max_records {
            (self.member.fetch_buffer).drain_quantum(&mut self.member.state, 1, &mut take);
        }
    }

    /// Discards the response that is being built, if there is one.
    fn discard_gathered(&mut self) {
        if !std::mem::take(&mut self.gathered).is_empty() {
            let seek_to = self.member.state.discard_response();
            self.member.read_again(seek_to);
        }
    }

    fn ack_delivery(&mut self) {
        if let Some((number, is_delivered)) = self.pending_ack.take() {
            self.member.complete_delivery(number, is_delivered);
        }
    }

    fn poll(&mut self, max_records: usize, delivery: DeliveryOutcome) {
        match self.cursor.clone().filter(|_| self.sends_cursor) {
            _ if self.has_pending_rewind => return,
            Some(cursor) => {
                let seek_to = self.member.state.resume_after(&cursor);
                self.member.read_again(seek_to);
            }
            // Without a cursor, a poll waits for the delivery acknowledgement of the response
            // before it.
            None => self.ack_delivery(),
        }
        if self.member.state.has_response_in_flight() {
            return;
        }
        self.gather(max_records);
        let response = std::mem::take(&mut self.gathered);
        if response.is_empty() {
            return;
        }
        let cursor = self.member.state.response_cursor(response.len());
        let number = self.member.state.begin_delivery();
        if delivery.is_received {
            for (partition, record) in response {
                let expected = next_record(self.expected[partition]);
                assert_eq!(record, expected, "of partition {partition}");
                self.expected[partition] = record + 1;
            }
            self.cursor = Some(cursor);
        }
        // Without cursors, only the acknowledgement shows what the client has received.
        self.pending_ack = Some((number, delivery.is_received));
        if delivery.is_acked {
            self.ack_delivery();
        }
    }

    /// Checks that the client gets a further record of each partition when nothing fails any more.
    async fn check_progress(&mut self) {
        let delivery = DeliveryOutcome {
            is_received: true,
            is_acked: true,
        };
        self.advance_op(false);
        self.run(ModelStep::Wait).await;
        self.run(ModelStep::RunOps).await;
        self.poll(0, delivery);
        self.ack_delivery();
        self.run(ModelStep::RunOps).await;
        let before = self.expected;
        let assigned = self.member.state.partitions();
        (0..PARTITIONS).for_each(|partition| self.fetch(partition));
        self.poll(self.member.fetch_buffer.len(), delivery);
        for at in assigned.iter() {
            let partition = number_of(&at);
            assert!(
                self.expected[partition] > before[partition],
                "{at} is stuck"
            );
        }
    }
}

/// Runs these steps. After those with `true`, a pending delivery acknowledgement is made wrong.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check(mut model: Model, steps: impl Iterator<Item = (ModelStep, bool)>) {
    for (step, is_wrong) in steps {
        model.run(step).await;
        if is_wrong && let Some((_, is_delivered)) = &mut model.pending_ack {
            *is_delivered = !*is_delivered;
        }
    }
    model.check_progress().await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_client_sees_each_record_once_and_in_order(
        steps in prop::collection::vec(step(), 0..100),
        sends_cursor: bool,
    ) {
        check(Model::new(sends_cursor), steps.into_iter().map(|step| (step, false)));
    }

    #[test]
    fn a_client_with_cursors_needs_no_correct_delivery_ack(
        steps in prop::collection::vec((step(), any::<bool>()), 0..100),
    ) {
        let mut model = Model::new(true);
        // Without this cursor, the client could not ask for the first response again.
        model.cursor = Some(model.member.state.delivered_cursor());
        check(model, steps.into_iter());
    }
}
