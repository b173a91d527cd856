//! Tests how a later release adds a field, while nodes of both releases run.
//!
//! A process has only one `Command`. So each release has a `Spec` of its own here, and the
//! cluster replicates its bytes as the `client_id` of a session.

use serde::{Deserialize, Serialize};
use sluice_types::Since;

use super::cluster::InProcessCluster;
use crate::registry::tests::{create, id, node_id, registration};
use crate::store::codec::{
    BinaryFormat, CodecError, FormatKind, decode, decode_with, encode, needed_version,
};
use crate::test_wait::eventually;
use crate::{Command, CommandOutcome, ConsensusTiming, Error, NodeRegistration, ProtocolVersion};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct OldSpec {
    group: String,
    auto_commit: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct NewSpec {
    group: String,
    #[serde(default, with = "Since::<2>")]
    priority: u8,
    auto_commit: bool,
}

impl BinaryFormat for Vec<OldSpec> {
    const KIND: FormatKind = FormatKind::Entry;
}

impl BinaryFormat for Vec<NewSpec> {
    const KIND: FormatKind = FormatKind::Entry;
}

fn old_specs() -> Vec<OldSpec> {
    let group = "g".to_owned();
    let auto_commit = true;
    vec![OldSpec { group, auto_commit }; 2]
}

/// Only the second one has the priority.
fn new_specs(priority: u8) -> Vec<NewSpec> {
    let spec = |priority| NewSpec {
        group: "g".to_owned(),
        priority,
        auto_commit: true,
    };
    vec![spec(0), spec(priority)]
}

fn read_as_new_release(bytes: &[u8]) -> Vec<NewSpec> {
    let latest = ProtocolVersion::from_number(2);
    decode_with(bytes, bincode::config::standard(), latest).unwrap()
}

/// Registers an incarnation of a member's node, which supports this version.
async fn register(cluster: &InProcessCluster, member: usize, incarnation: u64, version: u32) {
    let node = node_id(["a", "b", "c"][member], incarnation * 10 + member as u64);
    let registry = cluster.registry(member);
    registry.catch_up().await.unwrap();
    let registration = NodeRegistration {
        protocol_version: ProtocolVersion::from_number(version),
        replaces: registry.node(&node.name).map(|known| known.id.incarnation),
        ..registration(node, None)
    };
    let registered = registry.propose(Command::RegisterNode(registration)).await;
    assert_eq!(registered, Ok(CommandOutcome::ClusterChanged));
}

/// Passes a value through the version gate of a member, and replicates it. Returns false if the
/// gate refuses it.
async fn write(
    cluster: &InProcessCluster,
    member: usize,
    name: &str,
    value: &impl BinaryFormat,
) -> bool {
    let client = &cluster.member(member).registry_client;
    client.catch_up().await.unwrap();
    if !client.activate(needed_version(value)).await.unwrap() {
        return false;
    }
    let Command::Create(mut session) = create(name, 1) else {
        unreachable!()
    };
    session.owner = cluster.registry(member).nodes()[0].id.clone();
    session.spec.client_id = encode(value).unwrap().into_iter().map(char::from).collect();
    client.propose(Command::Create(session)).await.unwrap();
    true
}

async fn read(cluster: &InProcessCluster, member: usize, name: &str) -> Vec<u8> {
    let session = cluster
        .registry(member)
        .lookup_linearizable(&id(name))
        .await;
    let text = session.unwrap().unwrap().spec.client_id.clone();
    text.chars().map(|byte| byte as u8).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_field_is_written_only_when_all_nodes_can_read_it() {
    let timing = ConsensusTiming {
        snapshot_every: 5,
        ..ConsensusTiming::default()
    };
    let mut cluster = InProcessCluster::with_timing(3, timing).await;
    let new = 0;
    let old = 2;
    for (member, version) in [2, 2, 1].into_iter().enumerate() {
        register(&cluster, member, 1, version).await;
    }

    // Both releases read what the other one writes, as long as the field is not used.
    assert!(write(&cluster, old, "of-old", &old_specs()).await);
    assert!(write(&cluster, new, "of-new", &new_specs(0)).await);
    assert_eq!(
        read_as_new_release(&read(&cluster, new, "of-old").await),
        new_specs(0)
    );
    assert_eq!(
        decode(&read(&cluster, old, "of-new").await),
        Ok(old_specs())
    );
    assert!(!write(&cluster, new, "urgent", &new_specs(9)).await);
    let refused = cluster.registry(new).propose(Command::OfVersion2).await;
    assert_eq!(refused, Err(Error::UpgradeInProgress));

    // The last node is upgraded. It starts from what it has stored as an old one.
    eventually("a snapshot", || async {
        cluster.member(old).status().snapshot_index
    })
    .await;
    cluster.stop(old).await;
    cluster.start(old).await;
    cluster.leader().await;
    register(&cluster, old, 2, 2).await;
    assert!(write(&cluster, new, "urgent", &new_specs(9)).await);
    for member in cluster.running() {
        for (name, priority) in [("of-old", 0), ("of-new", 0), ("urgent", 9)] {
            let bytes = read(&cluster, member, name).await;
            assert_eq!(read_as_new_release(&bytes), new_specs(priority), "{name}");
        }
    }

    // After a rollback, the old release refuses the bytes and does not misread them.
    let bytes = read(&cluster, old, "urgent").await;
    let config = bincode::config::standard();
    let refused = decode_with::<Vec<OldSpec>>(&bytes, config, ProtocolVersion::FIRST);
    assert!(matches!(
        refused,
        Err(CodecError::Version { version: 2, .. })
    ));
}

#[test]
fn a_value_needs_the_highest_version_of_its_parts() {
    #[derive(Serialize)]
    enum Change {
        Remove,
        Put(#[serde(serialize_with = "Since::<3>::variant")] Vec<NewSpec>),
    }
    assert_eq!(needed_version(&Change::Remove).get(), 1);
    assert_eq!(needed_version(&(Change::Remove, new_specs(9))).get(), 2);
    assert_eq!(needed_version(&Change::Put(Vec::new())).get(), 3);
    assert_eq!(needed_version(&Change::Put(new_specs(9))).get(), 3);
    // JSON has all fields, also after bytes of version 1 were written.
    encode(&new_specs(0)).unwrap();
    let json = serde_json::to_value(new_specs(0)).unwrap();
    assert_eq!(json[0]["priority"], 0);
}
