//! Tests the changes of the registry, one by one and in any order.

mod any_order;
mod format;
mod handover;
mod lifecycle;
mod moves;
mod nodes;
mod opening;
mod principals;
mod queues;
mod starts;

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use sluice_types::{
    AssignmentMode, AssignmentStrategy, Claim, ConsumerId, CreationStamp, Epoch, Format, Handover,
    IsolationLevel, KnownTopics, MaxDeliveries, NodeId, Offset, OffsetReset, OverrideSource,
    Partition, PartitionMap, Partitions, Principal, QueueGroup, QueueSpec, QueueStart, RetryPolicy,
    Right, SeekSeq, SessionSpec, StartOverride, Timestamp, TopicId, TopicPartition,
};

use super::*;
use crate::{Move, NewSession, NodeRegistration, QueueRevision, RaftId};

pub(crate) fn spec() -> SessionSpec {
    SessionSpec {
        principal: None,
        kafka_user: None,
        group_id: "g".parse().unwrap(),
        topics: vec!["orders".parse().unwrap()],
        auto_offset_reset: OffsetReset::Latest,
        session_timeout: Duration::from_secs(30),
        auto_commit: false,
        auto_commit_interval: Duration::from_secs(5),
        isolation_level: IsolationLevel::ReadCommitted,
        key_format: Format::String,
        value_format: Format::String,
        assignment_strategy: AssignmentStrategy::CooperativeSticky,
        client_id: "sluice".to_owned(),
        options: Default::default(),
    }
}

pub(crate) fn id(name: &str) -> ConsumerId {
    name.parse().unwrap()
}

/// Returns the first incarnation of a node. It is always the same for the same name.
pub(crate) fn node(name: &str) -> NodeId {
    node_id(name, 1)
}

/// Returns an incarnation of a node. It is always the same for the same number.
pub(crate) fn node_id(name: &str, incarnation: u64) -> NodeId {
    NodeId {
        name: name.parse().unwrap(),
        incarnation: serde_json::from_str(&incarnation.to_string()).unwrap(),
    }
}

/// Returns the registration of a node, which replaces the incarnation `replaces` if there is one.
pub(crate) fn registration(id: NodeId, replaces: Option<u64>) -> NodeRegistration {
    NodeRegistration {
        replaces: replaces.map(|number| node_id("any", number).incarnation),
        address: format!("{}:7000", id.name).parse().unwrap(),
        raft_id: RaftId::from_number(u64::from(id.name.as_str().as_bytes()[0])),
        protocol_version: ProtocolVersion::FIRST,
        release: "0.1.0".to_owned(),
        capacity: 100,
        is_excluded: false,
        at: time(0),
        id,
    }
}

/// Registers an incarnation of a node in place of the one before it.
pub(crate) fn register(name: &str, incarnation: u64) -> Command {
    let replaces = (incarnation > 1).then(|| incarnation - 1);
    Command::RegisterNode(registration(node_id(name, incarnation), replaces))
}

pub(crate) fn change_node(node: NodeId, revision: u32, to: NodeState) -> Command {
    Command::ChangeNode {
        node,
        revision,
        to,
        at: time(1),
    }
}

/// Creates a registry with the first incarnations of these nodes.
pub(crate) fn registry_of(nodes: &[&str]) -> Registry {
    let mut registry = Registry::default();
    for name in nodes {
        assert_eq!(
            registry.apply(register(name, 1)),
            CommandOutcome::ClusterChanged
        );
    }
    registry
}

fn topic_partition(partition: i32) -> TopicPartition {
    TopicPartition {
        topic: "orders".parse().unwrap(),
        partition: Partition::new(partition).unwrap(),
    }
}

fn seek_override(offset: i64, seq: u64) -> StartOverride {
    StartOverride {
        offset: Offset::new(offset).unwrap(),
        commit_at_write: None,
        source: OverrideSource::seek(SeekSeq::from_number(seq)),
    }
}

/// Written by an owner that knew of one seek.
fn handover_override(offset: i64) -> StartOverride {
    StartOverride {
        source: OverrideSource::Handover(SeekSeq::from_number(1)),
        ..seek_override(offset, 0)
    }
}

fn start_overrides<const N: usize>(
    entries: [(i32, StartOverride); N],
) -> PartitionMap<StartOverride> {
    entries
        .into_iter()
        .map(|(p, point)| (topic_partition(p), point))
        .collect()
}

fn partitions<const N: usize>(numbers: [i32; N]) -> Partitions {
    numbers.into_iter().map(topic_partition).collect()
}

fn epoch(number: u64) -> Epoch {
    (1..number).fold(Epoch::FIRST, |epoch, _| epoch.next())
}

/// Returns the claim on a session in epoch `number`.
pub(crate) fn claim(name: &str, number: u64) -> Claim {
    Claim {
        id: id(name),
        epoch: epoch(number),
    }
}

fn time(seconds: i64) -> Timestamp {
    Timestamp::from_millis(seconds * 1000)
}

pub(crate) fn create(name: &str, creation_stamp: u64) -> Command {
    create_at(name, creation_stamp, 0)
}

fn create_at(name: &str, creation_stamp: u64, seconds: i64) -> Command {
    Command::Create(NewSession {
        id: id(name),
        creation_stamp: CreationStamp::from_number(creation_stamp),
        spec: spec(),
        session_limit: None,
        owner: node("a"),
        created_at: time(seconds),
        known_topics: known_orders(3),
        group_partition_counts: Default::default(),
    })
}

pub(crate) fn of_principal(
    command: Command,
    principal: &str,
    session_limit: Option<u32>,
) -> Command {
    let Command::Create(mut new_session) = command else {
        panic!("{command:?} creates no session");
    };
    new_session.spec.principal = Some(Principal::named(principal.parse().unwrap()));
    new_session.session_limit = session_limit;
    Command::Create(new_session)
}

/// Returns the command that moves the claimed, subscribed sessions to the node `to`.
pub(crate) fn move_to(to: NodeId, claims: &[Claim], handover: Option<&Handover>) -> Command {
    let entry = |claim: &Claim| {
        let to = Move {
            epoch: claim.epoch,
            assignment_revision: 0,
            to: to.clone(),
            handover: handover.cloned(),
        };
        (claim.id.clone(), to)
    };
    Command::Move {
        moves: claims.iter().map(entry).collect(),
    }
}

fn handover_used(number: u64) -> Command {
    Command::HandoverUsed {
        claim: claim("c", number),
    }
}

fn reopen(owner: &str, claims: &[Claim]) -> Command {
    Command::Reopen {
        owner: node(owner),
        claims: claims.iter().map(|c| (c.id.clone(), c.epoch)).collect(),
    }
}

fn seek(number: u64, seq: u64, start_overrides: PartitionMap<StartOverride>) -> Command {
    Command::Seek {
        claim: claim("c", number),
        seq: SeekSeq::from_number(seq),
        start_overrides,
    }
}

fn assign(number: u64, revision: u32, partitions: Partitions) -> Command {
    Command::Assign {
        claim: claim("c", number),
        partitions,
        revision,
        start_overrides: start_overrides([(0, seek_override(5, 0))]),
    }
}

fn partition_counts(number: u64, count: i32) -> Command {
    Command::RecordTopics {
        claim: claim("c", number),
        topics: known_orders(count),
    }
}

/// Returns the topic "orders" with an id and this number of partitions.
pub(crate) fn known_orders(count: i32) -> KnownTopics {
    let mut known =
        KnownTopics::with_partition_counts(&[("orders".parse().unwrap(), count)].into());
    known.add_ids(&[("orders".parse().unwrap(), TopicId::new(7).unwrap())].into());
    known
}

/// Returns the command that starts the deletion of session "c" in epoch `number`.
pub(crate) fn delete(number: u64) -> Command {
    Command::Delete {
        claim: claim("c", number),
        at: time(1),
        lost_rights: Vec::new(),
    }
}

/// Returns the command that removes session "c" in epoch `number`.
pub(crate) fn remove(number: u64) -> Command {
    remove_at(number, 2)
}

fn remove_at(number: u64, seconds: i64) -> Command {
    Command::Remove {
        claim: claim("c", number),
        at: time(seconds),
    }
}

pub(crate) fn queue_name(name: &str) -> QueueName {
    name.parse().unwrap()
}

pub(crate) fn queue_spec(max_deliveries: u16) -> QueueSpec {
    QueueSpec {
        topics: ["orders".parse().unwrap()].into(),
        order: sluice_types::QueueOrder::Key,
        start: QueueStart::Earliest,
        group: QueueGroup::Own,
        isolation_level: IsolationLevel::ReadCommitted,
        retry: RetryPolicy {
            max_deliveries: MaxDeliveries::Limited(max_deliveries.try_into().unwrap()),
            backoff_ms: 1,
            max_backoff_ms: 2,
        },
        alert_after_ms: 3,
        tenant_header: Some("t".to_owned()),
        limits: sluice_types::DeliveryLimits {
            rate: sluice_types::DeliveryRate::new(0.004),
            max_in_flight: 5.try_into().ok(),
        },
        tenant_limits: sluice_types::DeliveryLimits::NONE,
        is_paused: true,
        dead_letter_topic: "letters".parse().unwrap(),
        push: None,
    }
}

/// Returns the command that creates or changes a queue.
pub(crate) fn put_queue(name: &str, revision: QueueRevision, max_deliveries: u16) -> Command {
    Command::PutQueue {
        name: queue_name(name),
        revision,
        spec: Arc::new(queue_spec(max_deliveries)),
        principal: None,
    }
}

/// Returns the command with which a principal creates or changes a queue.
pub(crate) fn put_queue_as(principal: &str, name: &str, revision: QueueRevision) -> Command {
    Command::PutQueue {
        name: queue_name(name),
        revision,
        spec: Arc::new(queue_spec(5)),
        principal: principal.parse().ok(),
    }
}

/// Returns the command that starts the deletion of a queue.
pub(crate) fn delete_queue(name: &str, revision: QueueRevision) -> Command {
    Command::DeleteQueue {
        name: queue_name(name),
        revision,
    }
}

/// Returns the command that removes a queue that is being deleted.
pub(crate) fn remove_queue(name: &str, revision: QueueRevision) -> Command {
    Command::RemoveQueue {
        name: queue_name(name),
        revision,
    }
}

/// Creates a registry and applies these commands, each of which must take effect.
#[track_caller]
fn registry_after(commands: impl IntoIterator<Item = Command>) -> Registry {
    let mut registry = registry_of(&["a", "b"]);
    for command in commands {
        apply_done(&mut registry, command);
    }
    registry
}

#[track_caller]
fn apply_done(registry: &mut Registry, command: Command) -> SessionView {
    match registry.apply(command.clone()) {
        CommandOutcome::SessionChanged(view) => view,
        CommandOutcome::NewEpochs(views) if views.len() == 1 => views[0].clone(),
        other => panic!("{command:?} led to {other:?}"),
    }
}

/// The command must return `Stale` and change nothing.
#[track_caller]
fn assert_stale(registry: &mut Registry, command: Command) {
    let before = format!("{registry:?}");
    assert_eq!(
        registry.apply(command.clone()),
        CommandOutcome::Stale,
        "{command:?}"
    );
    assert_eq!(
        format!("{registry:?}"),
        before,
        "{command:?} changed something"
    );
}

#[track_caller]
fn session(registry: &Registry) -> &Session {
    registry.session(&id("c")).expect("the session exists")
}

pub(crate) fn create_on(owner: NodeId, name: &str, creation_stamp: u64) -> Command {
    match create(name, creation_stamp) {
        Command::Create(new_session) => Command::Create(NewSession {
            owner,
            ..new_session
        }),
        other => other,
    }
}

/// Makes a session a manually assigned one, for the first time.
pub(crate) fn make_assigned(name: &str, number: u64) -> Command {
    Command::Assign {
        claim: claim(name, number),
        partitions: partitions([0]),
        revision: 1,
        start_overrides: PartitionMap::new(),
    }
}

/// Returns the command that starts the deletion of the named session in epoch `number`.
pub(crate) fn delete_of(name: &str, number: u64) -> Command {
    Command::Delete {
        claim: claim(name, number),
        at: time(1),
        lost_rights: Vec::new(),
    }
}

/// Returns an operator's move of a queue from where it is now.
pub(crate) fn pin_queue(registry: &Registry, name: &str, to: &str) -> Command {
    let name = queue_name(name);
    Command::MoveQueue {
        replaces: registry.queue(&name).placement.unwrap().number,
        name,
        to: node(to),
        is_pinned: true,
    }
}
