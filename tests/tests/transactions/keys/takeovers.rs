//! Tests that another node continues a lane, at each step of a transaction. Except in the last test,
//! the nodes know nothing of each other, so each believes that it serves the lane.

use futures::future::join_all;
use sluice_tests::kafka::{ApiKey, RewritingProxy};
use sluice_tests::{TestCluster, TestNode, TestTopic, unique};

use super::{expect_replay, is_replayed, key_bytes, write};
use crate::transactions::{
    DEADLINE, LATE_REQUESTS, expect_values, insist, node_behind_proxy, with_late_request,
};

#[tokio::test]
async fn a_key_counts_only_if_the_old_owner_has_committed_it() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let name = topic.name();
    let proxy = RewritingProxy::start(kafka.bootstrap()).unwrap();
    let owner = TestNode::builder().bootstrap(&proxy.bootstrap());
    let owner = owner.start().await;
    let mut old = owner.client();
    let new = topic.client();
    let mut responses = vec![write(&old, name, 0).await.expect(200)];

    // It is frozen before its key is logged, and logs it after the new owner has written the key.
    let logging = proxy.hold_request(ApiKey::Produce, "sluice-queue");
    let (late, first) = tokio::join!(insist(async || write(&old, name, 1).await), async {
        logging.wait_until_held().await;
        owner.freeze();
        let first = write(new, name, 1).await.expect(200);
        logging.deliver().await;
        owner.unfreeze();
        first
    });
    assert!(!is_replayed(&first) && is_replayed(&late));
    assert_eq!(late.text, first.text);
    responses.push(first);

    // It is killed after it has logged its key. Its commit arrives in time, or too late.
    for (number, is_committed) in [(2, true), (4, false)] {
        responses.push(insist(async || write(&old, name, number).await).await);
        let commit = proxy.hold_request(ApiKey::EndTxn, "");
        let (_lost, ()) = tokio::join!(write(&old, name, number + 1), async {
            commit.wait_until_held().await;
            owner.kill();
        });
        let response = if is_committed {
            commit.deliver().await;
            write(new, name, number + 1).await.expect(200)
        } else {
            let response = write(new, name, number + 1).await.expect(200);
            commit.deliver().await;
            response
        };
        assert_eq!(is_replayed(&response), is_committed);
        responses.push(response);
        owner.restart().await.unwrap();
        old = owner.client();
    }
    for (number, first) in (0..).zip(&responses) {
        expect_replay(write(&old, name, number).await, first);
        expect_replay(write(new, name, number).await, first);
    }
    expect_values(kafka, name, &["0", "1", "2", "3", "4", "5"]).await;
}

#[tokio::test]
async fn the_requests_of_a_fenced_node_are_routed_again_and_written_once() {
    let topic = TestTopic::create(1).await;
    let name = topic.name();
    let proxy = RewritingProxy::start(topic.kafka().bootstrap()).unwrap();
    let node = TestNode::builder().bootstrap(&proxy.bootstrap());
    let node = node.start().await;
    let old = node.client();
    write(&old, name, 0).await.expect(200);

    let offsets = proxy.hold_request(ApiKey::AddOffsetsToTxn, "");
    let (fenced, waiting) = tokio::join!(write(&old, name, 1), async {
        offsets.wait_until_held().await;
        let (waiting, ()) = tokio::join!(write(&old, name, 2), async {
            write(topic.client(), name, 1).await.expect(200);
            offsets.deliver().await;
        });
        waiting
    });
    assert!(is_replayed(&fenced.expect(200)));
    assert!(!is_replayed(&waiting.expect(200)));
    expect_values(topic.kafka(), name, &["0", "1", "2"]).await;
}

#[tokio::test]
async fn the_last_key_of_a_stopped_node_outlasts_the_offsets_of_its_group() {
    let topic = TestTopic::create(1).await;
    let kafka = topic.kafka();
    let prefix = unique("sluice");
    let node = TestNode::builder().kafka(kafka);
    let node = node.env("SLUICE_KAFKA__TRANSACTION_PREFIX", &prefix);
    let node = node.start().await;
    let first = write(&node.client(), topic.name(), 1).await.expect(200);
    node.sigterm();
    node.wait_exit(DEADLINE).await.unwrap();

    let mut groups = kafka.groups().await.unwrap();
    groups.retain(|group| group.starts_with(&format!("{prefix}:")));
    assert_eq!(groups.len(), 1);
    kafka.delete_group(&groups[0]).await.unwrap();
    node.restart().await.unwrap();
    expect_replay(write(&node.client(), topic.name(), 1).await, &first);
}

#[tokio::test]
async fn a_late_request_does_not_touch_the_next_transaction() {
    let (node, proxy) = node_behind_proxy().await;
    let topic = TestTopic::create_for_node(&node, 1, &[]).await;
    let mut responses = Vec::new();
    for requests in LATE_REQUESTS {
        with_late_request(&proxy, requests, async || {
            let number = responses.len() as u64;
            responses
                .push(insist(async || write(topic.client(), topic.name(), number).await).await);
        })
        .await;
    }
    for (number, first) in (0..).zip(&responses) {
        expect_replay(write(topic.client(), topic.name(), number).await, first);
    }
    let expected = Vec::from_iter((0..responses.len()).map(|it| it.to_string()));
    let expected = Vec::from_iter(expected.iter().map(String::as_str));
    expect_values(topic.kafka(), topic.name(), &expected).await;
}

#[tokio::test]
async fn one_node_serves_a_lane_for_all_and_another_continues_when_it_is_killed() {
    let topic = TestTopic::create(1).await;
    let name = topic.name();
    let cluster = TestCluster::builder(topic.kafka().bootstrap());
    let cluster = cluster.start().await;
    let clients = [0, 1, 2].map(|node| cluster.client(node));
    let copies = join_all(clients.iter().map(|client| write(client, name, 1))).await;
    let mut copies = Vec::from_iter(copies.into_iter().map(|result| result.expect(200)));
    copies.retain(|response| !is_replayed(response));
    assert_eq!(copies.len(), 1);

    let used = join_all(cluster.nodes().iter().map(key_bytes)).await;
    let owners = Vec::from_iter((0..3).filter(|node| used[*node] > 0));
    assert_eq!(owners.len(), 1);
    cluster.kill(owners[0]).await;
    for client in [1, 2].map(|next| &clients[(owners[0] + next) % 3]) {
        let repeat = insist(async || write(client, name, 1).await).await;
        assert!(is_replayed(&repeat) && repeat.text == copies[0].text);
        insist(async || write(client, name, 2).await).await;
    }
    expect_values(topic.kafka(), name, &["1", "2"]).await;
}
