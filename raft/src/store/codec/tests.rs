//! Tests every format against recorded bytes, and decodes invalid bytes.
//!
//! If recorded bytes do not match, this build cannot read what a release has written. To
//! record a new format or a new variant, run the tests with `RECORD_GOLDEN=1`. Recorded bytes never
//! change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use openraft::EntryPayload;
use proptest::prelude::*;
use sluice_types::{
    Claim, FilterField, Handover, Offset, OffsetAndMetadata, OverrideSource, Partition,
    PartitionMap, Partitions, ProtobufJson, ProtobufNames, RestInstance, RestServer, Right,
    SeekSeq, StartOverride, Timestamp, TopicPartition, TopicSelector,
};

use super::records::*;
use super::*;
use crate::registry::tests::{
    change_node, claim, create, delete_queue, id, known_orders, move_to, node, node_id,
    of_principal, put_queue, put_queue_as, queue_name, register, registration, registry_of, remove,
    remove_queue,
};
use crate::types::*;
use crate::{
    Command, NodeRegistration, NodeState, ProtocolVersion, QueueRevision, RaftId, Registry,
};

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    let node_id = RaftId::from(7);
    LogId::new(LeaderId { term, node_id }, index)
}

/// Returns a log entry of term 3 with one command.
pub(crate) fn entry(index: u64, command: Command) -> LogEntry {
    LogEntry {
        log_id: log_id(3, index),
        payload: EntryPayload::Normal(CommandBatch(vec![command])),
    }
}

fn topic_partition(partition: i32) -> TopicPartition {
    TopicPartition {
        topic: "orders".parse().unwrap(),
        partition: Partition::new(partition).unwrap(),
    }
}

fn start_overrides() -> PartitionMap<StartOverride> {
    let start_override = |offset, by| StartOverride {
        offset: Offset::new(offset).unwrap(),
        commit_at_write: Some(OffsetAndMetadata {
            offset: Offset::ZERO,
            metadata: "m".to_owned(),
        }),
        source: by,
    };
    let seq = SeekSeq::from_number(300);
    PartitionMap::from_iter([
        (
            topic_partition(0),
            start_override(5, OverrideSource::seek(seq)),
        ),
        (
            topic_partition(1),
            start_override(1 << 40, OverrideSource::Assign(seq)),
        ),
        (
            topic_partition(2),
            start_override(0, OverrideSource::Handover(seq)),
        ),
    ])
}

fn handover() -> Handover {
    Handover {
        start_overrides: start_overrides(),
        client_positions: PartitionMap::from_iter([(topic_partition(2), Offset::ZERO)]),
        first_uncommitted: PartitionMap::from_iter([(topic_partition(1), Offset::ZERO)]),
        held_since: sluice_types::HeldSince {
            current_generation: 4,
            partitions: PartitionMap::from_iter([(topic_partition(2), 3)]),
        },
        idle_time: Duration::from_millis(1500),
    }
}

/// Deletes a session whose principal has lost its rights.
fn delete_denied(claim: Claim) -> Command {
    Command::Delete {
        claim,
        at: Timestamp::from_millis(1000),
        lost_rights: vec![
            Right::Read("orders".parse().unwrap()),
            Right::Group("g".parse().unwrap()),
        ],
    }
}

/// One command of each variant.
fn commands() -> Vec<Command> {
    let owner = node("a");
    let revision = QueueRevision::default();
    vec![
        of_principal(create("c", 1), "billing", Some(20)),
        Command::Reopen {
            owner,
            claims: BTreeMap::from([(id("c"), claim("c", 2).epoch)]),
        },
        Command::Seek {
            claim: claim("c", 2),
            seq: SeekSeq::from_number(300),
            start_overrides: start_overrides(),
        },
        Command::Assign {
            claim: claim("c", 2),
            partitions: Partitions::from_iter([topic_partition(0), topic_partition(9)]),
            revision: 4,
            start_overrides: start_overrides(),
        },
        Command::RecordTopics {
            claim: claim("c", 2),
            topics: known_orders(12),
        },
        delete_denied(claim("c", 2)),
        remove(3),
        move_to(node_id("b", 3), &[claim("c", 2)], Some(&handover())),
        Command::HandoverUsed {
            claim: claim("c", 2),
        },
        register("a", 2),
        change_node(node("a"), 1, NodeState::Draining),
        Command::ExcludeNode {
            node: node("a"),
            revision: 2,
            is_excluded: true,
            at: Timestamp::from_millis(7),
        },
        Command::StopNode {
            node: node("a"),
            settled_ends: 1,
        },
        Command::RemoveNode {
            node: node("a"),
            at: Timestamp::from_millis(7),
        },
        Command::RaiseVersion {
            to: ProtocolVersion::from_number(2),
        },
        Command::Recover {
            generation: 2,
            at: Timestamp::from_millis(7),
        },
        put_queue_as("billing", "q", revision),
        Command::MoveQueue {
            name: "q".parse().unwrap(),
            replaces: crate::PlacementNumber::default().next(),
            to: node("b"),
            is_pinned: true,
        },
        delete_queue("q", revision.next()),
        remove_queue("q", revision.next().next()),
        Command::Resubscribe {
            claim: claim("c", 2),
            subscription: subscription(),
            handover: Some(handover()),
        },
        Command::ChangeTopics {
            claim: claim("c", 2),
            seq: sluice_types::SeekSeq::from_number(3),
            subscription: subscription(),
        },
        Command::LimitResponses {
            claim: claim("c", 2),
            max_records: Some(std::num::NonZeroU32::MIN),
            at: sluice_types::Timestamp::from_millis(1_000),
        },
    ]
}

fn subscription() -> sluice_types::NewSubscription {
    let mut spec = crate::registry::tests::spec();
    spec.options.selector = Some(TopicSelector::Pattern("o.*".to_owned()));
    sluice_types::NewSubscription {
        spec,
        added: known_orders(12),
        initial_partition_counts: BTreeMap::from([("orders".parse().unwrap(), 0)]),
    }
}

/// Returns the name of the recorded bytes. A variant that is missing here is missing in
/// [`commands`] too.
fn golden_name(command: &Command) -> &'static str {
    match command {
        Command::Create(_) => "create",
        Command::Reopen { .. } => "reopen",
        Command::Seek { .. } => "seek",
        Command::Assign { .. } => "assign",
        Command::RecordTopics { .. } => "record-topics",
        Command::Delete { .. } => "delete",
        Command::Remove { .. } => "remove",
        Command::Move { .. } => "move",
        Command::HandoverUsed { .. } => "handover-used",
        Command::RegisterNode(_) => "register-node",
        Command::ChangeNode { .. } => "change-node",
        Command::ExcludeNode { .. } => "exclude-node",
        Command::StopNode { .. } => "stop-node",
        Command::RemoveNode { .. } => "remove-node",
        Command::RaiseVersion { .. } => "raise-version",
        Command::Recover { .. } => "recover",
        Command::PutQueue { .. } => "put-queue",
        Command::Resubscribe { .. } => "resubscribe",
        Command::ChangeTopics { .. } => "change-topics",
        Command::LimitResponses { .. } => "limit-responses",
        Command::MoveQueue { .. } => "move-queue",
        Command::DeleteQueue { .. } => "delete-queue",
        Command::RemoveQueue { .. } => "remove-queue",
        Command::DrainNode(_) => "drain-node",
        Command::RememberGroup { .. } => "remember-group",
        Command::ForgetGroup { .. } => "forget-group",
        Command::OfVersion2 => unreachable!("it has no recorded bytes"),
    }
}

/// Returns a Raft membership in a joint configuration, with one learner.
pub(crate) fn membership() -> Membership {
    let set = |ids: &[u64]| ids.iter().copied().map(RaftId::from).collect();
    let member = |name: &str| RaftMember {
        name: name.to_owned(),
        address: format!("{name}:7000"),
    };
    let configs: Vec<BTreeSet<RaftId>> = vec![set(&[1, 2]), set(&[2, 3])];
    let members = BTreeMap::from([1, 2, 3, 4].map(|n| (RaftId::from(n), member(&format!("n{n}")))));
    Membership::new(configs, members).unwrap()
}

fn snapshot() -> EncodedSnapshot {
    let mut registry = registry_of(&["a", "b"]);
    // The session keeps the handover until the next owner has joined.
    let planned = move_to(node("b"), &[claim("d", 1)], Some(&handover()));
    let ended = of_principal(create("e", 3), "billing", None);
    let queue = put_queue_as("billing", "jobs", QueueRevision::default());
    let denied = delete_denied(claim("e", 1));
    let first = [create("d", 2), planned, ended, denied, queue];
    for command in first.into_iter().chain(commands()) {
        registry.apply(command);
    }
    let moved = registry.session(&id("d")).unwrap();
    assert_eq!(moved.handover.as_deref(), Some(&handover()));
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(3, 1000)),
        last_membership: StoredMembership::new(Some(log_id(2, 9)), membership()),
    };
    EncodedSnapshot {
        meta: (&meta).into(),
        registry,
    }
}

/// Compares bytes with the recorded ones, or records them.
#[track_caller]
pub(crate) fn assert_golden(name: &str, bytes: &[u8]) {
    let hex = bytes.iter().fold(String::new(), |mut hex, byte| {
        let _ = write!(hex, "{byte:02x}");
        hex
    });
    let path: PathBuf = [env!("CARGO_MANIFEST_DIR"), "tests/golden", name]
        .iter()
        .collect();
    let path = path.with_extension("hex");
    match std::fs::read_to_string(&path) {
        Ok(recorded) => assert_eq!(recorded.trim(), hex, "{} has changed", path.display()),
        Err(_) if std::env::var_os("RECORD_GOLDEN").is_some() => {
            std::fs::write(path, hex + "\n").unwrap();
        }
        Err(error) => panic!("{}: {error}", path.display()),
    }
}

/// Asserts that a value of the Raft store or protocol encodes to its golden bytes, and decodes
/// again.
#[track_caller]
pub(crate) fn assert_format<S: BinaryFormat + PartialEq + std::fmt::Debug>(name: &str, value: &S) {
    let bytes = encode(value).unwrap();
    assert_golden(name, &bytes);
    assert_eq!(&decode::<S>(&bytes).unwrap(), value);
}

#[test]
fn every_command_is_written_as_it_was_recorded() {
    for command in commands() {
        let name = format!("entry-{}", golden_name(&command));
        assert_format(&name, &EncodedEntry::from(entry(12, command)));
    }
}

#[test]
fn a_drain_that_keeps_the_vote_needs_version_2_and_is_written_as_it_was_recorded() {
    let drain = Command::DrainNode(crate::NodeDrain {
        node: node("a"),
        revision: 0,
        at: Timestamp::from_millis(7),
    });
    let mut drained = EncodedSnapshot {
        registry: registry_of(&["a", "b"]),
        ..snapshot()
    };
    assert_eq!(needed_version(&drained).get(), 1);
    drained.registry.apply(drain.clone());
    assert_eq!(needed_version(&drained).get(), 2);
    assert_format("snapshot-drained-node", &drained);

    assert_eq!(needed_version(&drain).get(), 2);
    let name = format!("entry-{}", golden_name(&drain));
    assert_format(&name, &EncodedEntry::from(entry(12, drain)));
}

#[test]
fn a_remembered_group_needs_version_2_and_is_written_as_it_was_recorded() {
    let remember = Command::RememberGroup {
        claim: claim("c", 1),
        partitions: Partitions::from_iter([topic_partition(3)]),
        at: Timestamp::from_millis(7),
    };
    let mut remembering = EncodedSnapshot {
        registry: registry_of(&["a"]),
        ..snapshot()
    };
    remembering.registry.apply(create("c", 1));
    assert_eq!(needed_version(&remembering).get(), 1);
    remembering.registry.apply(remember.clone());
    assert_eq!(needed_version(&remembering).get(), 2);
    assert_format("snapshot-remembered-group", &remembering);

    let group = "billing".parse().unwrap();
    for command in [remember, Command::ForgetGroup { group }] {
        assert_eq!(needed_version(&command).get(), 2);
        let name = format!("entry-{}", golden_name(&command));
        assert_format(&name, &EncodedEntry::from(entry(12, command)));
    }
}

/// Returns a registry with one node, in which this protocol version is active.
fn registry_in_version(version: u32) -> Registry {
    let to = ProtocolVersion::from_number(version);
    let mut registry = Registry::default();
    registry.apply(Command::RegisterNode(NodeRegistration {
        protocol_version: to,
        ..registration(node("a"), None)
    }));
    registry.apply(Command::RaiseVersion { to });
    registry
}

fn with_deleted_queue(version: u32) -> EncodedSnapshot {
    let mut registry = registry_in_version(version);
    let revision = |registry: &Registry| registry.queue(&queue_name("q")).revision;
    registry.apply(put_queue("q", revision(&registry), 5));
    registry.apply(delete_queue("q", revision(&registry)));
    EncodedSnapshot {
        registry,
        ..snapshot()
    }
}

#[test]
fn former_sources_are_remembered_from_version_3_on_and_written_as_they_were_recorded() {
    assert_eq!(needed_version(&with_deleted_queue(2)).get(), 1);
    assert_eq!(needed_version(&with_deleted_queue(3)).get(), 3);
    assert_format("snapshot-former-sources", &with_deleted_queue(3));
}

#[test]
fn version_4_remembers_a_deleted_queue_until_it_is_created_again() {
    let name = queue_name("q");
    assert!(!with_deleted_queue(3).registry.is_queue_deleted(&name));
    let deleted = with_deleted_queue(4);
    assert_eq!(needed_version(&deleted).get(), 4);
    assert_format("snapshot-deleted-queue", &deleted);

    let mut registry = deleted.registry;
    registry.apply(remove_queue("q", registry.queue(&name).revision));
    assert!(registry.is_queue_deleted(&name));
    registry.apply(put_queue("q", registry.queue(&name).revision, 5));
    assert!(!registry.is_queue_deleted(&name));
}

#[test]
fn version_4_remembers_the_last_pattern_of_a_group_until_it_reads_topics_by_name() {
    let run_session = |registry: &mut Registry, name: &str, stamp: u64, pattern: Option<&str>| {
        let Command::Create(mut session) = create(name, stamp) else {
            unreachable!()
        };
        session.spec.auto_offset_reset = sluice_types::OffsetReset::Earliest;
        session.spec.options.selector = pattern.map(|it| TopicSelector::Pattern(it.to_owned()));
        registry.apply(Command::Create(session));
        registry.apply(Command::Delete {
            claim: claim(name, 1),
            at: Timestamp::from_millis(7),
            lost_rights: Vec::new(),
        });
    };
    let with_pattern = |version| {
        let mut registry = registry_in_version(version);
        run_session(&mut registry, "c", 1, Some("o.*"));
        EncodedSnapshot {
            registry,
            ..snapshot()
        }
    };
    assert_eq!(needed_version(&with_pattern(3)).get(), 1);
    assert_eq!(needed_version(&with_pattern(4)).get(), 4);
    assert_format("snapshot-last-pattern", &with_pattern(4));

    let group = "g".parse().unwrap();
    let mut registry = with_pattern(4).registry;
    assert_eq!(registry.last_pattern(&group), Some("o.*"));
    run_session(&mut registry, "d", 2, None);
    assert_eq!(registry.last_pattern(&group), None);
}

#[test]
fn a_seek_of_an_operator_is_written_as_it_was_recorded() {
    let seq = SeekSeq::from_number(300);
    let [offset, log_end] = [5, 20].map(|it| Offset::new(it).unwrap());
    let start = StartOverride {
        offset,
        commit_at_write: None,
        source: OverrideSource::Operator { seq, log_end },
    };
    let seek = Command::Seek {
        claim: claim("c", 2),
        seq,
        start_overrides: PartitionMap::from_iter([(topic_partition(0), start)]),
    };
    assert_format("entry-seek-operator", &EncodedEntry::from(entry(12, seek)));
}

#[test]
fn a_session_with_options_is_written_as_it_was_recorded() {
    let Command::Create(mut session) = create("c", 1) else {
        unreachable!()
    };
    session.spec.options.protobuf = ProtobufJson {
        names: ProtobufNames::Original,
        defaults: true,
    };
    session.spec.options.selector = Some(TopicSelector::Names(session.spec.topics.clone()));
    session.spec.options.rest_instance = Some(RestInstance {
        server: RestServer::Karapace,
        wait_ms: 1000,
        max_records: 500,
        min_bytes: 1,
        request: uuid::Uuid::from_u128(9),
        has_assumed_server: false,
    });
    let filter = &mut session.spec.options.filter;
    for field in [
        FilterField::Key,
        FilterField::KeyPrefix,
        FilterField::Header("h".to_owned()),
        FilterField::Value("/v".parse().unwrap()),
    ] {
        filter.requested.add(field, "a");
    }
    filter.required = [("t".parse().unwrap(), [filter.requested.clone()].into())].into();
    let exported = serde_json::to_string(filter).unwrap();
    assert_eq!(
        serde_json::from_str(&exported).ok().as_ref(),
        Some(&*filter)
    );
    let create = entry(12, Command::Create(session));
    assert_format("entry-create-options", &EncodedEntry::from(create));
}

#[test]
fn version_4_has_a_field_for_the_assumed_server_of_an_instance() {
    let named = RestInstance {
        server: RestServer::Confluent,
        wait_ms: 1000,
        max_records: 500,
        min_bytes: 1,
        request: uuid::Uuid::from_u128(9),
        has_assumed_server: false,
    };
    assert!(!named.is_server_assumed());
    let assumed_in = |version: u32| {
        let mut instance = named;
        instance.mark_server_as_assumed(version);
        let json = serde_json::to_string(&instance).unwrap();
        assert_eq!(json.contains("has_assumed_server"), version == 4);
        let forwarded: RestInstance = serde_json::from_str(&json).unwrap();
        assert!(forwarded.is_server_assumed());
        forwarded
    };
    let (earlier, later) = (assumed_in(3), assumed_in(4));
    assert_eq!(needed_version(&earlier).get(), 1);
    assert_eq!(needed_version(&later).get(), 4);

    // In bytes of version 4, every instance has the field.
    let commands = [named, earlier, later].map(|instance| {
        let Command::Create(mut session) = create("c", 1) else {
            unreachable!()
        };
        session.spec.options.rest_instance = Some(instance);
        Command::Create(session)
    });
    let entry = LogEntry {
        log_id: log_id(3, 12),
        payload: EntryPayload::Normal(CommandBatch(commands.into())),
    };
    assert_format("entry-create-instances", &EncodedEntry::from(entry));
}

#[test]
fn a_queue_with_push_is_written_as_it_was_recorded() {
    let push = sluice_types::PushSpec {
        url: "https://example.com/".to_owned(),
        secret: "billing".parse().ok(),
        concurrency: 1.try_into().unwrap(),
        timeout_ms: 3,
        key_format: sluice_types::Format::Binary,
        value_format: Some(sluice_types::Format::Avro),
        protobuf: sluice_types::ProtobufJson::default(),
        principal: Some(sluice_types::Principal {
            name: "shop".parse().unwrap(),
            roles: Vec::new(),
            claims: [("sub".to_owned(), ["a".to_owned()].into())].into(),
        }),
        headers: Some(vec!["a".to_owned()]),
    };
    let mut command = crate::registry::tests::put_queue("jobs", Default::default(), 5);
    if let Command::PutQueue { spec, .. } = &mut command {
        std::sync::Arc::make_mut(spec).push = Some(push);
    }
    assert_format(
        "entry-put-queue-push",
        &EncodedEntry::from(entry(12, command)),
    );
}

#[test]
fn entries_without_a_command_are_written_as_they_were_recorded() {
    let blank = EntryPayload::Blank;
    let change = EntryPayload::Membership(membership());
    for (name, payload) in [("entry-blank", blank), ("entry-membership", change)] {
        let log_id = log_id(1, 1);
        let entry = LogEntry { log_id, payload };
        assert_format(name, &EncodedEntry::from(entry.clone()));
        assert_eq!(LogEntry::from(EncodedEntry::from(entry.clone())), entry);
    }
}

#[test]
fn what_stands_beside_the_log_is_written_as_it_was_recorded() {
    assert_format("log-id", &EncodedLogId::from(log_id(3, 70_000)));
    let vote = Vote::new_committed(5, RaftId::from(u64::MAX));
    assert_format("vote", &EncodedVote::from(vote));
    assert_eq!(Vote::from(EncodedVote::from(vote)), vote);
    let raft_id = RaftId::from(0x0123_4567_89ab_cdef);
    let cluster = "01234567-89ab-4def-8123-456789abcdef".parse().ok();
    assert_format(
        "identity",
        &VolumeIdentity {
            raft_id,
            cluster_id: cluster,
        },
    );
    let cluster = None;
    assert_format(
        "identity-alone",
        &VolumeIdentity {
            raft_id,
            cluster_id: cluster,
        },
    );
}

#[test]
fn a_snapshot_is_written_as_it_was_recorded() {
    assert_format("snapshot", &snapshot());
    let meta = SnapshotMeta::from(snapshot().meta);
    assert_eq!(EncodedSnapshotMeta::from(&meta), snapshot().meta);
}

#[test]
fn bytes_of_another_version_or_kind_are_refused_by_name() {
    let mut bytes = encode(&EncodedLogId::from(log_id(1, 1))).unwrap();
    let other = decode::<EncodedVote>(&bytes).unwrap_err();
    assert_eq!(other.to_string(), "Vote: the bytes are of kind 108");
    bytes[0] = 9;
    let later = decode::<EncodedLogId>(&bytes).unwrap_err();
    assert_eq!(
        later.to_string(),
        "LogId: written in version 9, this build supports version 4"
    );
    assert_eq!(
        decode::<EncodedVote>(&[1]).unwrap_err(),
        CodecError::TooShort(FormatKind::Vote)
    );
}

#[test]
fn bytes_that_are_left_over_are_refused() {
    let mut bytes = encode(&EncodedLogId::from(log_id(1, 1))).unwrap();
    bytes.push(0);
    let refused = decode::<EncodedLogId>(&bytes).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "LogId: not in the layout of this build: 1 bytes too many"
    );
}

#[test]
fn a_damaged_length_claims_no_memory() {
    // A string that claims to be 2^60 bytes long.
    let mut bytes = vec![1, FormatKind::Entry as u8];
    bytes.extend([253, 0, 0, 0, 0, 0, 0, 0, 16]);
    assert!(decode::<EncodedEntry>(&bytes).is_err());
    let large = vec![0; MAX_BYTES + 1];
    assert!(matches!(
        decode::<EncodedEntry>(&large),
        Err(CodecError::TooLarge { .. })
    ));
}

#[test]
fn what_is_too_large_to_be_read_is_not_written() {
    let mut seek = commands().swap_remove(2);
    if let Command::Seek {
        start_overrides: points,
        ..
    } = &mut seek
    {
        let point = points.get_mut(&topic_partition(0)).unwrap();
        let seen = point.commit_at_write.as_mut().unwrap();
        seen.metadata = "m".repeat(MAX_BYTES);
    }
    let refused = encode(&EncodedEntry::from(entry(1, seek)));
    assert!(matches!(refused, Err(CodecError::TooLarge { .. })));
}

proptest! {
    #[test]
    fn no_bytes_make_reading_panic(
        kind in prop::sample::select(&b"evlis"[..]),
        body in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let bytes = [&[1, kind][..], &body].concat();
        let _ = decode::<EncodedEntry>(&bytes);
        let _ = decode::<EncodedVote>(&bytes);
        let _ = decode::<EncodedLogId>(&bytes);
        let _ = decode::<VolumeIdentity>(&bytes);
        let _ = decode_unlimited::<EncodedSnapshot>(&bytes);
    }

    #[test]
    fn no_damage_makes_reading_panic(
        which in 0..commands().len(),
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let shape = EncodedEntry::from(entry(12, commands().swap_remove(which)));
        let mut bytes = encode(&shape).unwrap();
        let mut image = encode_unlimited(&snapshot()).unwrap();
        for (place, byte) in flips {
            *place.get_mut(&mut bytes) ^= byte;
            *place.get_mut(&mut image) ^= byte;
        }
        let _ = decode::<EncodedEntry>(&bytes);
        let _ = decode_unlimited::<EncodedSnapshot>(&image);
    }

    #[test]
    fn a_vote_survives_being_written(term: u64, candidate: u64, committed: bool) {
        let vote = Vote { committed, ..Vote::new(term, candidate.into()) };
        let bytes = encode(&EncodedVote::from(vote)).unwrap();
        prop_assert_eq!(Vote::from(decode::<EncodedVote>(&bytes).unwrap()), vote);
    }
}

#[test]
fn times_are_kept_to_the_millisecond() {
    let at = Timestamp::from_millis(-1);
    let claim = claim("c", 1);
    let lost_rights = Vec::new();
    let shape = EncodedEntry::from(entry(
        1,
        Command::Delete {
            claim,
            at,
            lost_rights,
        },
    ));
    assert_eq!(decode::<EncodedEntry>(&encode(&shape).unwrap()), Ok(shape));
}
