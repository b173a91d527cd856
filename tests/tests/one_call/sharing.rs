//! Tests calls that share the messages of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use sluice_tests::{
    ApiClient, NativeMember, TestCluster, TestKafka, TestTopic, eventually, unique,
};
use tokio::time::Instant;

use crate::one_call::{DEADLINE, consume, messages, partition_offsets};

/// Repeats calls until all callers together have received this number of messages. Returns the
/// messages of each caller.
pub(crate) async fn read_all(
    clients: &[ApiClient],
    topic: &str,
    count: usize,
    max: usize,
) -> Vec<Vec<(i64, i64)>> {
    let group = format!("sluice-consumer-api-group.{topic}");
    read_all_in_group(clients, topic, &group, count, max).await
}

/// Does the same as [`read_all`], in this group instead of the topic's default group.
async fn read_all_in_group(
    clients: &[ApiClient],
    topic: &str,
    group: &str,
    count: usize,
    max: usize,
) -> Vec<Vec<(i64, i64)>> {
    let read = AtomicUsize::new(0);
    let begun = Instant::now();
    let calling = clients.iter().map(async |client| {
        let mut mine = Vec::new();
        while read.load(Ordering::Relaxed) < count {
            assert!(begun.elapsed() < 2 * DEADLINE, "all messages arrive");
            let body =
                json!({"topic": topic, "group_id": group, "max_messages": max, "timeout": 2.0});
            let response = consume(client, body).await.expect(200);
            let found = partition_offsets(messages(&response));
            read.fetch_add(found.len(), Ordering::Relaxed);
            mine.extend(found);
        }
        mine
    });
    join_all(calling).await
}

#[tokio::test]
async fn calls_on_all_nodes_share_the_messages() {
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).start().await;
    let topic = unique("topic");
    kafka.create_topic(&topic, 4).await.unwrap();
    kafka.fill(&topic, 1_200, 0).await.unwrap();
    let clients: Vec<ApiClient> = [0, 1, 2, 0, 1, 2]
        .map(|number| cluster.client(number))
        .into();
    // Each caller gets one response first. Otherwise the faster ones could take all messages.
    let body = json!({"topic": topic, "max_messages": 25, "timeout": 60});
    let first = join_all(clients.iter().map(|client| consume(client, &body))).await;
    let first = first.into_iter().map(|reply| reply.expect(200));
    let mut read: Vec<_> = first
        .map(|response| partition_offsets(messages(&response)))
        .collect();
    assert!(read.iter().all(|mine| !mine.is_empty()), "{read:?}");
    let left = 1_200 - read.iter().map(Vec::len).sum::<usize>();
    read.extend(read_all(&clients, &topic, left, 25).await);
    let seen = times_read(&read);
    let repeated: Vec<_> = seen.iter().filter(|(_, times)| **times > 1).collect();
    assert!(repeated.is_empty(), "{repeated:?}");
    let expected: BTreeSet<(i64, i64)> = (0..4)
        .flat_map(|partition| (0..300).map(move |offset| (partition, offset)))
        .collect();
    assert_eq!(seen.into_keys().collect::<BTreeSet<_>>(), expected);
    // One group member reads for all callers.
    let group = format!("sluice-consumer-api-group.{topic}");
    assert_eq!(kafka.members(&group).await.unwrap().len(), 1);
}

/// Returns how often each message was read.
fn times_read(read: &[Vec<(i64, i64)>]) -> BTreeMap<(i64, i64), usize> {
    let mut times = BTreeMap::new();
    for place in read.iter().flatten() {
        *times.entry(*place).or_insert(0) += 1;
    }
    times
}

/// Messages that calls have received are committed before their partitions move to the other
/// member. That member reads without committing, and leaves. So the calls receive all messages, and
/// none twice.
#[tokio::test]
async fn members_that_come_and_go_cost_the_calls_no_message_and_repeat_none() {
    const ROUNDS: u64 = 3;
    const EACH: u64 = 400;
    let kafka = TestKafka::shared().await;
    let cluster = TestCluster::builder(kafka.bootstrap()).start().await;
    let topic = unique("topic");
    let group = unique("group");
    kafka.create_topic(&topic, 4).await.unwrap();
    let all = usize::try_from(ROUNDS * 2 * EACH).unwrap();
    let clients: Vec<ApiClient> = [0, 1, 2].map(|number| cluster.client(number)).into();
    let reading = tokio::spawn({
        let topic = topic.clone();
        let group = group.clone();
        async move { read_all_in_group(&clients, &topic, &group, all, 20).await }
    });
    for _ in 0..ROUNDS {
        kafka.fill(&topic, EACH, 0).await.unwrap();
        let other = NativeMember::join(kafka, &group, &topic, "cooperative-sticky");
        eventually(DEADLINE, "the other member has partitions", async || {
            !other.assigned_partitions().is_empty()
        })
        .await;
        kafka.fill(&topic, EACH, 0).await.unwrap();
        drop(other);
    }
    let times = times_read(&reading.await.unwrap());
    let repeated: Vec<_> = times.iter().filter(|(_, times)| **times > 1).collect();
    assert!(repeated.is_empty(), "{repeated:?}");
    assert_eq!(times.len(), all);
}

#[tokio::test]
async fn a_call_gathers_until_no_more_comes_or_it_has_enough() {
    // The fetches for several partitions can be further apart than a call waits.
    let topic = TestTopic::create(1).await;
    let client = topic.client();
    let name = topic.name();
    topic.kafka().fill(name, 30, 0).await.unwrap();
    let begun = Instant::now();
    let all = json!({"topic": name, "max_messages": 1000, "timeout": 60});
    let response = consume(client, &all).await.expect(200);
    assert_eq!(messages(&response).len(), 30);
    assert_eq!(response["topic"], name);
    assert_eq!(
        response["group_id"],
        format!("sluice-consumer-api-group.{name}")
    );
    assert!(
        begun.elapsed() < DEADLINE / 2,
        "the call does not wait for 1,000 messages"
    );
    // More messages arrive while the call collects them.
    let call = tokio::spawn({
        let client = client.clone();
        async move { consume(&client, all).await.expect(200) }
    });
    topic.kafka().fill(name, 5, 0).await.unwrap();
    let gathered = messages(&call.await.unwrap()).len();
    assert!((1..=5).contains(&gathered), "{gathered}");
}

#[tokio::test]
async fn without_messages_a_call_ends_empty_when_its_time_is_up() {
    let topic = TestTopic::create(1).await;
    let client = topic.client();
    let name = topic.name();
    // The time of the join must not count.
    consume(client, json!({"topic": name, "timeout": 0}))
        .await
        .expect(200);
    let begun = Instant::now();
    let calls = (0..3).map(|_| consume(client, json!({"topic": name, "timeout": 1.5})));
    for response in join_all(calls).await {
        assert!(messages(&response.expect(200)).is_empty());
    }
    // Calls that wait for earlier calls have no more time than those.
    let took = begun.elapsed();
    assert!(took >= Duration::from_millis(1_400), "{took:?}");
    assert!(took < Duration::from_secs(10), "{took:?}");
}

#[tokio::test]
async fn groups_and_topics_have_a_session_each_and_it_begins_at_the_oldest() {
    let one = TestTopic::create(1).await;
    let other = TestTopic::create(1).await;
    one.kafka().fill(one.name(), 3, 0).await.unwrap();
    one.kafka().fill(other.name(), 2, 0).await.unwrap();
    let group = unique("group");
    let read = async |topic: &str, group: &str| {
        let body = json!({"topic": topic, "group_id": group, "timeout": 30});
        messages(&consume(one.client(), body).await.expect(200)).len()
    };
    assert_eq!(read(one.name(), &group).await, 3);
    assert_eq!(read(other.name(), &group).await, 2);
    assert_eq!(read(one.name(), &unique("group")).await, 3);
}

#[tokio::test]
async fn a_session_that_nobody_calls_any_more_leaves_its_group() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let group = unique("group");
    let body = json!({"topic": topic.name(), "group_id": group, "timeout": 0});
    consume(topic.client(), body).await.expect(200);
    let called = Instant::now();
    assert_eq!(kafka.members(&group).await.unwrap().len(), 1);
    eventually(DEADLINE, "the session has left its group", async || {
        kafka.members(&group).await.unwrap().is_empty()
    })
    .await;
    let lasted = called.elapsed();
    assert!(lasted > Duration::from_secs(28), "{lasted:?}");
}
