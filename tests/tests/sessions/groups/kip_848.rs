//! Tests sessions in groups with the new protocol (KIP-848), in which the broker assigns the
//! partitions. The first member with the new protocol gives a group this type. Kafka still accepts
//! members with the classic protocol.

use serde_json::json;
use sluice_tests::reader::assigned_partitions;
use sluice_tests::{
    ApiClient, CursorReader, NativeMember, TestKafka, TestNode, eventually, unique,
};

use super::{DEADLINE, is_fair_assignment, new_topic, spec, wait_for_shares};

/// Waits until the session and the native member have two partitions each.
async fn wait_for_two_each(
    client: &ApiClient,
    session: &CursorReader,
    native: &NativeMember,
    topic: &str,
) {
    eventually(DEADLINE, "both members have two partitions", async || {
        let held = client.assignment(session.id()).await.expect(200);
        let shares = [
            assigned_partitions(&held, topic),
            native.assigned_partitions(),
        ];
        let fair = is_fair_assignment(&shares, 4) && shares[0].len() == 2;
        if fair { Ok(()) } else { Err(shares) }
    })
    .await;
}

async fn wait_until_has_all(native: &NativeMember) {
    eventually(
        DEADLINE,
        "the native member has all partitions",
        async || native.assigned_partitions().len() == 4,
    )
    .await;
}

/// Reads with the session until it has received `count` records, and commits them.
async fn read_and_commit(session: &mut CursorReader, count: usize) {
    eventually(DEADLINE, "the session's share is read", async || {
        session.poll(500).await;
        let seen = session.records().len();
        if seen == count { Ok(()) } else { Err(seen) }
    })
    .await;
    session.commit().await;
}

#[tokio::test]
async fn a_session_joins_reads_commits_and_leaves_a_kip_848_group() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    let client = node.client();
    let native = NativeMember::join_with_consumer_protocol(kafka, &group, &topic);
    wait_until_has_all(&native).await;
    // The request for classic groups does not find this group.
    assert_eq!(kafka.group(&group).await.unwrap(), None);

    let mut session = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    wait_for_two_each(&client, &session, &native, &topic).await;
    kafka.fill(&topic, 40, 0).await.unwrap();
    read_and_commit(&mut session, 20).await;
    let mut committed = kafka.committed(&group, &topic).await.unwrap();
    for partition in native.assigned_partitions() {
        assert_eq!(committed.remove(&partition), None);
    }
    assert_eq!(committed.into_values().collect::<Vec<_>>(), [10, 10]);
    session.delete().await;
    wait_until_has_all(&native).await;
}

#[tokio::test]
async fn a_group_that_changes_to_kip_848_and_back_keeps_its_session() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    let client = node.client();
    let mut session = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    wait_for_shares(&client, &[session.id()], &topic, 4).await;
    let native = NativeMember::join_with_consumer_protocol(kafka, &group, &topic);
    wait_for_two_each(&client, &session, &native, &topic).await;
    assert_eq!(kafka.group(&group).await.unwrap(), None);
    kafka.fill(&topic, 40, 0).await.unwrap();
    read_and_commit(&mut session, 20).await;

    drop(native);
    wait_for_shares(&client, &[session.id()], &topic, 4).await;
    read_and_commit(&mut session, 40).await;
    let committed = kafka.committed(&group, &topic).await.unwrap();
    assert!(
        committed.values().all(|offset| *offset == 10),
        "{committed:?}"
    );
    session.delete().await;
}

#[tokio::test]
async fn a_session_continues_at_the_commits_of_a_group_that_changed_to_kip_848() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    let client = node.client();
    kafka.fill(&topic, 40, 0).await.unwrap();
    let mut session = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    read_and_commit(&mut session, 40).await;
    session.delete().await;
    let native = NativeMember::join_with_consumer_protocol(kafka, &group, &topic);
    wait_until_has_all(&native).await;

    let session = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    wait_for_two_each(&client, &session, &native, &topic).await;
    let position = client.position(session.id()).await.expect(200);
    let offsets = position["offsets"][&topic].as_object().unwrap();
    assert!(offsets.values().all(|at| *at == 10), "{offsets:?}");
    session.delete().await;
}

#[tokio::test]
async fn sessions_in_a_kip_848_group_need_one_strategy_too() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    let client = node.client();
    let native = NativeMember::join_with_consumer_protocol(kafka, &group, &topic);
    wait_until_has_all(&native).await;
    let first = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    wait_for_two_each(&client, &first, &native, &topic).await;
    let mut other = spec(&group, &topic);
    other["assignment_strategy"] = json!("range");
    other["consumer_id"] = json!(unique("consumer"));
    let refused = client.subscribe(&other).await;
    refused.expect_problem(409, "inconsistent_group_protocol");
    let id = other["consumer_id"].as_str().unwrap();
    let missing = client.describe(id).await;
    missing.expect_problem(404, "consumer_not_found");
    wait_for_two_each(&client, &first, &native, &topic).await;
    first.delete().await;
    wait_until_has_all(&native).await;
}
