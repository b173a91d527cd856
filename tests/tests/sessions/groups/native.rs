//! Tests sessions and native consumers in one group.

use serde_json::{Value, json};
use sluice_tests::{CursorReader, NativeMember, TestKafka, TestNode, eventually, unique};

use super::{DEADLINE, is_fair_assignment, new_topic, spec, wait_for_shares};
use sluice_tests::reader::assigned_partitions;

fn spec_with(group: &str, topic: &str, strategy: &str) -> Value {
    let mut spec = spec(group, topic);
    spec["assignment_strategy"] = json!(strategy);
    spec
}

/// Checks that a session and a native member share a topic, whichever joins first. Each one gets
/// all partitions when the other leaves.
async fn check_sharing_with_native(strategy: &str) {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 4).await;
    let group = unique("group");
    let client = node.client();
    let native = NativeMember::join(kafka, &group, &topic, strategy);
    eventually(
        DEADLINE,
        "the native member has all partitions",
        async || native.assigned_partitions().len() == 4,
    )
    .await;

    let session = CursorReader::subscribe(&client, spec_with(&group, &topic, strategy)).await;
    eventually(DEADLINE, "both members have two partitions", async || {
        let held = client.assignment(session.id()).await.expect(200);
        let shares = [
            assigned_partitions(&held, &topic),
            native.assigned_partitions(),
        ];
        let fair = is_fair_assignment(&shares, 4) && shares[0].len() == 2;
        if fair { Ok(()) } else { Err(shares) }
    })
    .await;
    let members = kafka.group(&group).await.unwrap().unwrap();
    assert_eq!(members.protocol, strategy);
    assert_eq!(members.members.len(), 2, "{members:?}");

    drop(native);
    wait_for_shares(&client, &[session.id()], &topic, 4).await;
    let native = NativeMember::join(kafka, &group, &topic, strategy);
    wait_for_two_each(kafka, &group, &topic).await;
    session.delete().await;
    eventually(
        DEADLINE,
        "the native member has all partitions again",
        async || native.assigned_partitions().len() == 4,
    )
    .await;
}

/// Waits until Kafka has assigned two partitions to each of two members.
async fn wait_for_two_each(kafka: &TestKafka, group: &str, topic: &str) {
    eventually(DEADLINE, "Kafka shares the partitions", async || {
        let members = kafka.members(group).await.unwrap();
        let of = |member: &sluice_tests::kafka::MemberDescription| {
            member.assignment.get(topic).map_or(0, |held| held.len())
        };
        let counts: Vec<usize> = members.iter().map(of).collect();
        if counts == [2, 2] {
            Ok(())
        } else {
            Err(members)
        }
    })
    .await;
}

#[tokio::test]
async fn a_session_shares_partitions_with_a_native_cooperative_member() {
    check_sharing_with_native("cooperative-sticky").await;
}

#[tokio::test]
async fn a_session_shares_partitions_with_a_native_range_member() {
    check_sharing_with_native("range").await;
}

#[tokio::test]
async fn a_session_shares_partitions_with_a_native_roundrobin_member() {
    check_sharing_with_native("roundrobin").await;
}

#[tokio::test]
async fn another_strategy_than_the_groups_is_refused_and_nothing_is_left_behind() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 2).await;
    let group = unique("group");
    let client = node.client();
    let id = unique("consumer");
    let native = NativeMember::join(kafka, &group, &topic, "range");
    eventually(
        DEADLINE,
        "the native member has all partitions",
        async || native.assigned_partitions().len() == 2,
    )
    .await;
    let before = kafka.group(&group).await.unwrap();

    let mut spec = spec_with(&group, &topic, "cooperative-sticky");
    spec["consumer_id"] = json!(id);
    let refused = client.subscribe(&spec).await;
    let problem = refused.expect_problem(409, "inconsistent_group_protocol");
    let detail = problem.str_field("detail");
    assert!(detail.contains("assignment_strategy"), "{detail}");

    client
        .describe(&id)
        .await
        .expect_problem(404, "consumer_not_found");
    let listed = node
        .admin()
        .list_sessions(&[("group_id", &group)])
        .await
        .expect(200);
    assert_eq!(listed["consumers"], json!([]));
    assert_eq!(kafka.group(&group).await.unwrap(), before);

    // The id is free, and the suggested setting works.
    spec["assignment_strategy"] = json!("range");
    client.subscribe(&spec).await.expect(200);
    let members = kafka.members(&group).await.unwrap();
    assert_eq!(members.len(), 2, "{members:?}");
    client.delete(&id).await.expect(204);
}

#[tokio::test]
async fn sessions_of_two_strategies_cannot_be_in_one_group() {
    let kafka = TestKafka::shared().await;
    let node = TestNode::shared().await;
    let topic = new_topic(kafka, 2).await;
    let group = unique("group");
    let client = node.client();
    let first = CursorReader::subscribe(&client, spec(&group, &topic)).await;
    let generation = generation(&client, &first).await;
    let refused = client.subscribe(spec_with(&group, &topic, "range")).await;
    refused.expect_problem(409, "inconsistent_group_protocol");
    assert_eq!(self::generation(&client, &first).await, generation);
    first.delete().await;
    // The group has no members now, so it accepts any strategy.
    let second = CursorReader::subscribe(&client, spec_with(&group, &topic, "range")).await;
    wait_for_shares(&client, &[second.id()], &topic, 2).await;
    second.delete().await;
}

async fn generation(client: &sluice_tests::ApiClient, reader: &CursorReader) -> Value {
    client.assignment(reader.id()).await.expect(200)["generation"].clone()
}
