//! Tests the parts without I/O: the stored formats, the table, and the fencing of a lane's nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use proptest::prelude::*;
use sluice_formats::SchemaChoice;
use sluice_runtime::Budget;
use sluice_types::{Format, Offset, Partition, Timestamp};
use tokio::time::Instant;
use uuid::Uuid;

use super::entry::{Entry, LoggedKey};
use super::hashes::{Fingerprint, KeyHash, LaneId, LaneName};
use super::table::{EntryKeys, KEY_BYTES, KeyMemory, KeyTable, Marker, Reading};
use crate::transaction::TransactionRequest;
use crate::{Compression, ProduceRequest, ProducerRecord, RecordMetadata};

const WINDOW: Duration = Duration::from_hours(1);

fn key(number: u8) -> KeyHash {
    KeyHash::new("idempotency-key", &[b'0' + number])
}

fn logged(number: u8) -> LoggedKey {
    let written = RecordMetadata {
        partition: Partition::new(2).unwrap(),
        offset: Offset::new(300).unwrap(),
        timestamp: Some(Timestamp::from_millis(4)),
    };
    LoggedKey::new(
        key(number),
        Fingerprint::of_parts(&[]),
        &[written],
        String::new(),
    )
}

fn table(keys: u64) -> KeyTable {
    let memory = KeyMemory {
        main: Budget::bytes(keys * KEY_BYTES),
        reserve: Budget::bytes(keys * KEY_BYTES),
    };
    KeyTable::new(WINDOW, memory)
}

fn request(record: ProducerRecord) -> TransactionRequest {
    TransactionRequest::of_topic(ProduceRequest {
        topic: "orders".parse().unwrap(),
        key_format: None,
        value_format: Format::Json,
        key_schema: SchemaChoice::default(),
        value_schema: SchemaChoice::default(),
        compression: Compression::None,
        is_async: false,
        is_converted: false,
        records: vec![record],
    })
}

fn full_record() -> ProducerRecord {
    ProducerRecord {
        key: Some("\"k\"".into()),
        value: Some("1".into()),
        partition: Partition::new(1).ok(),
        timestamp: Some(Timestamp::from_millis(5)),
        headers: [(&b"a"[..], Some(&b"b"[..])), (b"c", None)]
            .into_iter()
            .collect(),
        ..ProducerRecord::default()
    }
}

/// If this fails, the next release would not recognise the keys that this one has stored.
#[test]
fn version_1_of_the_log_keeps_its_bytes() {
    let name = LaneName {
        principal: Some("shop".parse().unwrap()),
        topics: BTreeSet::from(["orders".parse().unwrap()]),
    };
    let lane = name.id("sluice");
    let mut logged = logged(1);
    logged.fingerprint = Fingerprint::of_records(&request(full_record()));
    logged.note = "ab".to_owned();
    let entry = Entry {
        attempt: Uuid::from_u128(7),
        committed: Some(Uuid::from_u128(6)),
        keys: vec![logged],
    };
    let mut bytes = entry.encode(lane).to_vec();
    let hex = Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat();
    let stored = [
        "011c0c78482c8345fba7fcf422842a0d81",   // version and lane
        "1000000000000000000000000000000007",   // attempt
        "011000000000000000000000000000000006", // committed
        "01ca4f717d2bf92078a2cf30188fea3595",   // one key
        "424f60ab0e16059f3154604aef685775",     // its fingerprint
        "0104d8040108",                         // one position
        "026162",                               // its note
    ];
    assert_eq!(hex, stored.concat());
    assert_eq!(Entry::decode(&bytes, lane), Ok(Some(entry)));
    bytes[0] = 2;
    assert!(Entry::decode(&bytes, lane).is_err());
    assert_eq!(Entry::decode(&bytes, LaneId([0; 16])), Ok(None));
}

#[test]
fn the_fingerprint_has_the_delay_and_not_the_time_of_its_header() {
    let delayed = |delay_ms, time: &[u8]| {
        let mut record = full_record();
        record.headers.push(b"sluice-deliver-at", Some(time));
        record.delay_ms = NonZeroU64::new(delay_ms);
        Fingerprint::of_records(&request(record))
    };
    assert_eq!(delayed(9, b"1"), delayed(9, b"2"));
    assert_ne!(delayed(9, b"1"), delayed(8, b"1"));
    assert_ne!(delayed(0, b"1"), delayed(0, b"2"));
}

#[test]
fn forwarded_records_arrive_unchanged() {
    let empty = ProducerRecord {
        value: Some("".into()),
        is_value_base64: true,
        may_be_empty: true,
        ..ProducerRecord::default()
    };
    for record in [full_record(), empty] {
        let sent = request(record);
        let encoded = sent.encode_records();
        assert!(encoded.len() <= sent.max_encoded_bytes());
        let mut topics = sent.topics.clone();
        topics[0].records.clear();
        let received = TransactionRequest::decode_records(topics, &encoded).unwrap();
        assert_eq!(received.topics[0].records, sent.topics[0].records);
    }
}

#[test]
fn a_key_is_kept_for_the_window_and_then_frees_its_memory() {
    let mut table = table(2);
    let start = Instant::now();
    let later = start + WINDOW / 7;
    for (number, now) in [(1, start), (2, later)] {
        let reserved = table.memory.for_new_key().unwrap();
        let entry = EntryKeys {
            offset: number.into(),
            keys: vec![key(number)],
        };
        table.add_committed(Uuid::new_v4(), &[entry], reserved, now);
    }
    table.forget_expired(start + WINDOW);
    assert_eq!(table.find(&key(1)), Some(1));
    assert!(table.memory.for_new_key().is_err());
    // A full node can still take keys over, up to its reserve.
    assert!(table.memory.for_existing(2 * KEY_BYTES).is_ok());
    assert!(table.memory.for_existing(3 * KEY_BYTES).is_err());

    table.forget_expired(later + WINDOW);
    assert_eq!([1, 2].map(|it| table.find(&key(it))), [None, Some(2)]);
    assert!(table.memory.for_new_key().is_ok());
}

/// The next step of a node, which can be frozen between any two.
#[derive(Clone, Debug, Default)]
enum Step {
    /// Creates a producer, which fences all others, and reads the marker.
    #[default]
    Fence,
    Confirm(Marker),
    /// Applies the entry at this offset, and goes on up to the second one.
    Read(Marker, usize, usize),
    Log,
    Commit(Entry, usize),
}

struct Node {
    table: KeyTable,
    reading: Reading,
    epoch: u64,
    next: Step,
}

impl Node {
    fn start() -> Self {
        Self {
            table: table(1000),
            reading: Reading::default(),
            epoch: 0,
            next: Step::Fence,
        }
    }
}

/// What Kafka stores for a lane.
#[derive(Default)]
struct Broker {
    log: Vec<Entry>,
    marker: Option<Uuid>,
    epoch: u64,
    /// The offset of the entry of each key whose records are committed.
    committed: BTreeMap<KeyHash, i64>,
}

impl Broker {
    /// Runs one step of a node that is asked to write this key.
    fn step(&mut self, node: &mut Node, number: u8, loses_response: bool) {
        let table = &mut node.table;
        node.next = match node.next.clone() {
            Step::Fence => {
                self.epoch += 1;
                node.epoch = self.epoch;
                match Marker(self.marker) {
                    marker if table.marker == Some(marker) => Step::Log,
                    marker => Step::Confirm(marker),
                }
            }
            Step::Confirm(marker) => {
                self.log.push(Entry::confirming(marker.0));
                node.reading = Reading::default();
                Step::Read(marker, table.next_offset as usize, self.log.len() - 1)
            }
            Step::Read(marker, offset, last) if offset > last => {
                table.marker = Some(marker);
                Step::Log
            }
            Step::Read(marker, offset, last) => {
                let until = Instant::now() + WINDOW;
                let entry = &self.log[offset];
                (node.reading.apply(table, offset as i64, entry, until)).unwrap();
                Step::Read(marker, offset + 1, last)
            }
            Step::Log if table.find(&key(number)).is_some() => Step::Log,
            Step::Log => {
                let previous = table.marker.and_then(|marker| marker.0);
                let entry = Entry::divide(Uuid::new_v4(), previous, [logged(number)]).remove(0);
                self.log.push(entry.clone());
                Step::Commit(entry, self.log.len() - 1)
            }
            Step::Commit(..) if node.epoch != self.epoch => Step::Fence,
            Step::Commit(entry, offset) => {
                let offset = offset as i64;
                let earlier = self.committed.insert(entry.keys[0].key, offset);
                assert_eq!(earlier, None, "a key is written twice");
                self.marker = Some(entry.attempt);
                if loses_response {
                    Step::Fence
                } else {
                    let entries = [EntryKeys::new(offset, &entry)];
                    let reserved = table.memory.for_new_key().unwrap();
                    table.add_committed(entry.attempt, &entries, reserved, Instant::now());
                    Step::Log
                }
            }
        };
    }
}

proptest! {
    /// Three nodes believe that they serve the lane. Each runs for some steps, and is then frozen,
    /// interrupted or restarted.
    #[test]
    fn nodes_that_fence_each_other_write_a_key_once_and_replay_only_what_is_committed(
        turns in prop::collection::vec((0..3_usize, 1..12_u8, 0..40_u8, 0..12_u8), 1..150),
    ) {
        let mut broker = Broker::default();
        let mut nodes = [Node::start(), Node::start(), Node::start()];
        for (index, steps, number, fault) in turns {
            let node = &mut nodes[index];
            for _ in 0..steps {
                broker.step(node, number, fault == 0);
                for key in (0..40).map(key) {
                    if let Some(offset) = node.table.find(&key) {
                        prop_assert_eq!(broker.committed.get(&key), Some(&offset));
                    }
                }
            }
            match fault {
                1 => *node = Node::start(),
                2 => node.next = Step::Fence,
                _ => {}
            }
        }
    }
}
