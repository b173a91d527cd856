//! These tests check the state with a model of a client. Whatever is lost, the client gets each
//! record once and in order, until it seeks, the group revokes a partition, or another client takes
//! its place.

use std::collections::VecDeque;

use proptest::prelude::*;
use sluice_types::Partition;

use super::*;
use crate::member::cursor::Cursor;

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
    /// The group revokes a partition and assigns it again, at the committed offset.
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
        1 => Just(ModelStep::Commit),
        1 => any::<bool>().prop_map(|is_late| ModelStep::Subscribe { is_late }),
    ]
}

/// The Kafka consumer, the session and its client.
struct Model {
    state: SubscriptionState,
    /// The next offset that the Kafka consumer returns.
    fetch_positions: [i64; PARTITIONS],
    buffered: VecDeque<(usize, i64)>,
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
    let number = Partition::new(i32::try_from(partition).unwrap()).unwrap();
    TopicPartition {
        topic: "t".parse().unwrap(),
        partition: number,
    }
}

fn offset(number: i64) -> Offset {
    Offset::new(number).unwrap()
}

/// Returns the next offset with a record: two of five offsets have none.
fn next_record(from: i64) -> i64 {
    from + (5 - from % 5) % 5 * i64::from(from % 5 >= 3)
}

impl Model {
    fn new(sends_cursor: bool) -> Self {
        let topic = "t".parse().unwrap();
        let creation_stamp = CreationStamp::from_number(1);
        let mut state = SubscriptionState::new(creation_stamp, [&topic], SeekSeq::NONE);
        let starts = (0..PARTITIONS)
            .map(|partition| (topic_partition(partition), Offset::ZERO))
            .collect();
        state.assign(&starts, 1, true);
        Self {
            state,
            fetch_positions: [0; PARTITIONS],
            buffered: VecDeque::new(),
            gathered: Vec::new(),
            expected: [0; PARTITIONS],
            starts: [0; PARTITIONS],
            cursor: None,
            pending_ack: None,
            generation: 1,
            sends_cursor,
        }
    }

    fn seek_handle(&mut self, seek_to: &Offsets) {
        for (topic_partition, to) in seek_to.iter() {
            let partition = usize::try_from(topic_partition.partition.get()).unwrap();
            self.fetch_positions[partition] = to.get();
            self.buffered.retain(|(buffered, _)| *buffered != partition);
        }
    }

    fn run(&mut self, step: ModelStep) -> Result<(), TestCaseError> {
        match step {
            ModelStep::Fetch(partition) => {
                let number = i32::try_from(partition).unwrap();
                let index = self.state.partition_index("t", number).unwrap();
                let record = next_record(self.fetch_positions[partition]);
                prop_assert!(
                    self.state.accept_record(index, offset(record)),
                    "the record is not the next one"
                );
                self.fetch_positions[partition] = record + 1;
                self.buffered.push_back((partition, record));
            }
            ModelStep::SkipMarker(partition) => {
                let fetch_position = &mut self.fetch_positions[partition];
                *fetch_position += i64::from(*fetch_position != next_record(*fetch_position));
            }
            ModelStep::SkipGaps => {
                for (partition, fetch_position) in self.fetch_positions.iter().enumerate() {
                    let mut buffered = self.buffered.iter().filter(|(of, _)| *of == partition);
                    let end = buffered
                        .next()
                        .map_or(*fetch_position, |(_, record)| *record);
                    self.state
                        .skip_gap(&topic_partition(partition), offset(end));
                }
            }
            ModelStep::Poll {
                max_records,
                delivery,
            } => self.poll(max_records, delivery)?,
            // A client that sends cursors does not share its session.
            ModelStep::Gather { .. } if self.sends_cursor => {}
            ModelStep::Gather { max_records } => {
                self.ack_delivery();
                self.gather(max_records);
            }
            ModelStep::DiscardGathered => self.discard_gathered(),
            ModelStep::AckDelivery => self.ack_delivery(),
            ModelStep::Seek { partition, to } => {
                self.discard_gathered();
                let target = [(topic_partition(partition), offset(to))]
                    .into_iter()
                    .collect();
                let seq = self.state.seek_seq().next();
                self.state.apply_seek(&target, seq);
                self.seek_handle(&target);
                self.expected[partition] = to;
                self.starts[partition] = to;
            }
            ModelStep::Rebalance {
                partition,
                committed,
            } => {
                self.discard_gathered();
                self.generation += 1;
                let taken = [topic_partition(partition)].into_iter().collect();
                self.state.revoke(&taken, self.generation);
                let start = [(topic_partition(partition), offset(committed))]
                    .into_iter()
                    .collect();
                self.state.assign(&start, self.generation, false);
                self.seek_handle(&start);
                self.expected[partition] = committed;
                self.starts[partition] = committed;
            }
            ModelStep::Commit => self.commit(),
            ModelStep::Subscribe { is_late } => self.subscribe(is_late),
        }
        Ok(())
    }

    fn commit(&mut self) {
        let offsets = match &self.cursor {
            Some(cursor) if self.sends_cursor => self.state.valid_positions(cursor),
            None if self.sends_cursor => return,
            _ => {
                self.ack_delivery();
                self.state.delivered_offsets()
            }
        };
        self.state.apply_client_commit(&offsets);
        self.state.set_committed(&offsets);
        for (topic_partition, offset) in offsets.iter() {
            self.starts[usize::try_from(topic_partition.partition.get()).unwrap()] = offset.get();
        }
    }

    fn subscribe(&mut self, is_late: bool) {
        self.discard_gathered();
        let starts = self.starts.iter().enumerate();
        let starts: Offsets = starts
            .map(|(p, start)| (topic_partition(p), offset(*start)))
            .collect();
        assert_eq!(self.state.begin_rewind(), starts.partitions());
        assert!(self.state.positions().is_empty(), "no start is known yet");
        self.state.finish_rewind(&starts);
        assert_eq!(self.state.pending_seeks(), starts);
        self.state.set_needs_seek(&starts.partitions(), false);
        self.seek_handle(&starts);
        // A client that still runs has a cursor, which shows what it has received.
        if !(is_late && self.sends_cursor && self.cursor.is_some()) {
            self.cursor = Some(self.state.delivered_cursor());
            self.expected = self.starts;
        }
    }

    /// Moves buffered records into the response that is being built.
    fn gather(&mut self, max_records: usize) {
        for _ in 0..max_records {
            let Some((partition, record)) = self.buffered.pop_front() else {
                return;
            };
            let number = i32::try_from(partition).unwrap();
            let index = self.state.partition_index("t", number).unwrap();
            self.state.add_to_response(index, offset(record));
            self.gathered.push((partition, record));
        }
    }

    /// Discards the response that is being built, if there is one.
    fn discard_gathered(&mut self) {
        if !std::mem::take(&mut self.gathered).is_empty() {
            let seek_to = self.state.discard_response();
            self.seek_handle(&seek_to);
        }
    }

    fn ack_delivery(&mut self) {
        if let Some((number, is_delivered)) = self.pending_ack.take() {
            let seek_to = self.state.complete_delivery(number, is_delivered);
            self.seek_handle(&seek_to);
        }
    }

    fn poll(&mut self, max_records: usize, delivery: DeliveryOutcome) -> Result<(), TestCaseError> {
        match self.cursor.clone().filter(|_| self.sends_cursor) {
            Some(cursor) => {
                let seek_to = self.state.resume_after(&cursor);
                self.seek_handle(&seek_to);
            }
            // Without a cursor, a poll waits for the delivery acknowledgement of the response
            // before it.
            None => self.ack_delivery(),
        }
        if self.state.has_response_in_flight() {
            return Ok(());
        }
        self.gather(max_records);
        let response = std::mem::take(&mut self.gathered);
        if response.is_empty() {
            return Ok(());
        }
        let cursor = self.state.next_cursor();
        let number = self.state.begin_delivery();
        if delivery.is_received {
            for (partition, record) in response {
                prop_assert_eq!(
                    record,
                    next_record(self.expected[partition]),
                    "of partition {}",
                    partition
                );
                self.expected[partition] = record + 1;
            }
            self.cursor = Some(cursor);
        }
        // Without cursors, only the acknowledgement shows what the client has received.
        self.pending_ack = Some((number, delivery.is_received));
        if delivery.is_acked {
            self.ack_delivery();
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_client_sees_each_record_once_and_in_order(
        steps in prop::collection::vec(step(), 0..60),
        sends_cursor: bool,
    ) {
        let mut model = Model::new(sends_cursor);
        for step in steps {
            model.run(step)?;
        }
    }

    #[test]
    fn a_client_with_cursors_needs_no_correct_delivery_ack(
        steps in prop::collection::vec((step(), any::<bool>()), 0..60),
    ) {
        let mut model = Model::new(true);
        // Without this cursor, the client could not ask for the first response again.
        model.cursor = Some(model.state.next_cursor());
        for (step, is_wrong) in steps {
            model.run(step)?;
            if is_wrong && let Some((_, is_delivered)) = &mut model.pending_ack {
                *is_delivered = !*is_delivered;
            }
        }
    }
}
