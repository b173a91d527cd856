//! Tests the in-flight messages of a principal that loses its right for their queue.

use serde_json::json;
use sluice_tests::{AccessFile, TestKafka, TestNode, TestQueue, eventually};

use super::{DEADLINE, create_topic};

/// Returns rules in which `staying` can use all queues, and `leaving` has these rights.
fn rules(leaving: &str) -> String {
    let staying = "read = ['*']\nwrite = ['*']\ngroups = ['*']\nmanage_queues = ['*']";
    format!("[role.staying]\n{staying}\n[role.leaving]\n{leaving}")
}

#[tokio::test]
async fn a_principal_that_loses_a_right_gives_its_in_flight_messages_back() {
    let kafka = TestKafka::shared().await;
    let topic = create_topic("billing", 3).await;
    let all_rights = rules("read = ['*']\ngroups = ['*']");
    let access = AccessFile::create(&["staying", "leaving"], &all_rights).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let staying = TestQueue::new(&access.client("staying", &node.client()), &[&topic]);
    let leaving = staying.through(&access.client("leaving", &node.client()));
    let long = json!({"visibility_ms": 3_600_000});
    let kept = staying.receive_count(1, long.clone()).await;

    // First it loses the right for the topic, then that for the queue.
    for (offset, rights) in [(1, "groups = ['*']"), (2, "read = ['*']")] {
        access.replace_rules(&all_rights).unwrap();
        eventually(DEADLINE, "it has a message", async || {
            let response = leaving.post("receive", long.clone()).await.response();
            response["messages"].get(0).map(drop).ok_or(response.text)
        })
        .await;
        access.replace_rules(&rules(rights)).unwrap();
        eventually(DEADLINE, "only the other message is open", async || {
            staying.describe().await.expect(200)["in_flight"] == 1
        })
        .await;
        let again = staying.receive_count(1, json!({})).await;
        assert_eq!(again[0].offset, offset);
        staying.ack(&again).await;
    }
    staying.ack(&kept).await;
}

#[tokio::test]
async fn a_worker_gives_its_last_delivery_back_if_the_queue_gets_a_topic_that_it_may_not_read() {
    let kafka = TestKafka::shared().await;
    let topic = create_topic("billing", 1).await;
    let rights = rules("read = ['billing*']\ngroups = ['*']");
    let access = AccessFile::create(&["staying", "leaving"], &rights).unwrap();
    let node = TestNode::builder().kafka(kafka).access(&access);
    let node = node.start().await;
    let staying = TestQueue::new(&access.client("staying", &node.client()), &[&topic]);
    let leaving = staying.through(&access.client("leaving", &node.client()));
    let once = json!({"max_deliveries": 1});
    staying.configure(once.clone()).await.expect(200);
    let long = json!({"visibility_ms": 3_600_000});
    leaving.receive_count(1, long).await;

    let added = create_topic("shop", 0).await;
    let client = access.client("staying", &node.client());
    let changed = TestQueue::named(&client, staying.name(), &[&topic, &added]);
    changed.configure(once).await.expect(200);
    assert_eq!(changed.receive_count(1, json!({})).await[0].topic, topic);
}
