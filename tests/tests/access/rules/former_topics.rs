//! A session and a queue of `billing` drop a hidden topic, so that others see them from then on. Those
//! ask every route through a node that is not the owner, and no response may have the hidden name.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::AclOperation::{All, Describe};
use sluice_tests::kafka::Resource;
use sluice_tests::{AccessFile, ApiClient, TestQueue, eventually, unique};

use super::DEADLINE;
use super::every_route::{TriedNode, usage_of};
use super::every_route_with_logins::{add_teams, user_of};
use super::forwarded::TwoNodes;
use crate::access::kafka_acls::kafka;
use crate::access::kafka_acls::logins::{add_user, cluster_builder};

/// Part of the name of each topic and group that only `billing` may know.
const HIDDEN: &str = "classified";
const SESSION: &str = "reporter";
const WORKER: &str = "host-of-billing";

/// `colleague` may do everything with what is joint, and `onlooker` may only view it.
const RULES: &str = r#"
[role.billing]
read = ["billing*"]
write = ["billing*"]
groups = ["billing*"]
manage_queues = ["billing*"]

[role.colleague]
read = ["billing-joint*"]
write = ["billing-joint*"]
groups = ["billing-joint*"]
manage_queues = ["billing-joint*"]

[role.onlooker]
view_queues = ["billing-joint*"]

[role.operator]
admin = "write"
"#;

/// What `billing` shares with the others in the end.
struct Joint {
    topic: String,
    group: String,
    queue: TestQueue,
}

async fn get(client: &ApiClient, path: &str) -> String {
    client.call(Method::GET, path, ()).await.expect(200).text
}

async fn wait_until_shown(client: &ApiClient, path: &str, expected: &str) {
    let reason = format!("{path} shows {expected}");
    eventually(DEADLINE, &reason, async || {
        let text = get(client, path).await;
        text.contains(expected).then_some(()).ok_or(text)
    })
    .await;
}

/// Has a session run in a hidden group, then on the hidden topic, and at last on the joint one.
async fn give_session_a_history(billing: &ApiClient, joint: &Joint, hidden: &str) {
    let subscribe = async |group: &str, topic: &str| {
        let body = json!({
            "consumer_id": SESSION, "group_id": group, "topics": [topic],
            "auto_offset_reset": "earliest", "session_timeout_ms": 600_000,
        });
        billing.subscribe(body).await.expect(200);
    };
    subscribe(&unique(&format!("billing-{HIDDEN}")), &joint.topic).await;
    billing.delete(SESSION).await.expect(204);

    subscribe(&joint.group, hidden).await;
    let events = format!("/api/events?kind=rebalanced&group_id={}", joint.group);
    wait_until_shown(billing, &events, hidden).await;
    let path = format!("/api/consumers/{SESSION}/subscription");
    let changed = billing.call(Method::PUT, &path, json!({"topics": [joint.topic]}));
    changed.await.expect(200);
    wait_until_shown(billing, &events, &joint.topic).await;
}

/// Gives the queue a dead letter and a stuck message of the hidden topic, and takes that topic out.
async fn give_queue_a_history(billing: &ApiClient, joint: &Joint, hidden: &str) {
    let queue = TestQueue::named(billing, joint.queue.name(), &[hidden]);
    let settings = json!({"alert_after_ms": 1_000});
    queue.configure(settings.clone()).await.expect(200);
    let as_worker = json!({"worker": WORKER, "visibility_ms": 600_000});
    queue.receive_count(2, as_worker.clone()).await;
    let first = json!({"topic": hidden, "partition": 0, "offset": 0});
    queue.post("messages/reject", first).await.expect(200);
    wait_until_shown(billing, &format!("{}/dead-letters", queue.path()), hidden).await;
    wait_until_shown(billing, "/api/alerts", hidden).await;

    joint.queue.configure(settings).await.expect(200);
    joint.queue.receive_count(1, as_worker).await;
}

/// Returns the requests to all routes that list something, or name the joint things. Those that can
/// change them come last.
async fn requests_about(joint: &Joint, client: &ApiClient) -> Vec<(Method, String, Value)> {
    let document = client.call(Method::GET, "/openapi.json", ()).await;
    let mut requests = Vec::new();
    for (template, item) in document.expect(200)["paths"].as_object().unwrap() {
        let path = template
            .replace("{id}", SESSION)
            .replace("{group}", &joint.group)
            .replace("{queue}", joint.queue.name())
            .replace("{replay}", "r");
        for method in item.as_object().unwrap().keys() {
            let method: Method = method.to_uppercase().parse().unwrap();
            let (_, _, mut body) = usage_of(method.as_str(), template, &joint.topic);
            if path.ends_with("/receive") {
                body["timeout_ms"] = json!(0);
            }
            let is_list = method == Method::GET && !path.contains('{');
            if is_list || path != *template {
                requests.push((method, path.clone(), body));
            }
        }
    }
    for path in [
        format!("{}/messages?state=dead", joint.queue.path()),
        format!("/api/groups/{}", joint.queue.name()),
    ] {
        requests.push((Method::GET, path, Value::Null));
    }
    requests.sort_by_key(|(method, ..)| method != Method::GET);
    requests
}

async fn check_former_topics(nodes: &TwoNodes) {
    let [billing, colleague, onlooker] =
        ["billing", "colleague", "onlooker"].map(|it| nodes.client(it));
    let kafka = nodes.kafka().await;
    let hidden = unique(&format!("billing.{HIDDEN}"));
    let topic = unique("billing-joint.orders");
    for topic in [&hidden, &topic] {
        kafka.create_topic(topic, 1).await.unwrap();
        kafka.fill(topic, 2, 0).await.unwrap();
    }
    let joint = Joint {
        queue: TestQueue::named(&billing, &unique("billing-joint-queue"), &[&topic]),
        group: unique("billing-joint-group"),
        topic,
    };
    give_session_a_history(&billing, &joint, &hidden).await;
    give_queue_a_history(&billing, &joint, &hidden).await;
    // The alert of the hidden message can still be there.
    for client in [&colleague, &onlooker] {
        let alerts = get(client, "/api/alerts").await;
        assert!(!alerts.contains(HIDDEN), "{alerts}");
    }

    let dead_letters = format!("{}/dead-letters", joint.queue.path());
    let details = format!("/api/consumers/{SESSION}/details");
    for path in ["/api/events", &details, &dead_letters] {
        assert!(get(&billing, path).await.contains(&hidden), "{path}");
    }
    assert!(get(&colleague, &details).await.contains(&joint.topic));
    let workers = format!("{}/workers", joint.queue.path());
    for path in [&joint.queue.path(), "/api/queues", "/api/alerts", &workers] {
        wait_until_shown(&colleague, path, WORKER).await;
    }
    wait_until_shown(&onlooker, "/api/alerts", "messages_stuck").await;

    let requests = requests_about(&joint, &billing).await;
    for (client, secrets) in [(onlooker, &[HIDDEN, WORKER][..]), (colleague, &[HIDDEN])] {
        let client = client.ending_streams_at("data:");
        for (method, path, body) in &requests {
            let text = client
                .call(method.clone(), path, body)
                .await
                .response()
                .text;
            for secret in secrets {
                assert!(!text.contains(secret), "{method} {path}: {text}");
            }
        }
    }
}

#[tokio::test]
async fn no_route_names_a_former_topic_that_the_rules_hide() {
    let principals = ["billing", "colleague", "onlooker", "operator"];
    let access = AccessFile::create(&principals, RULES).unwrap();
    let builder = TwoNodes::builder().await;
    let builder = builder.env("SLUICE_METRICS__LAG_INTERVAL", "1s");
    check_former_topics(&TwoNodes::with_rules(builder, access).await).await;
}

#[tokio::test]
async fn no_route_names_a_former_topic_that_the_acls_hide() {
    add_teams().await;
    let kafka = kafka().await;
    for (team, operation) in [("colleague", All), ("onlooker", Describe)] {
        let user = user_of(team);
        add_user(kafka, &user).await;
        for resource in [
            Resource::TopicsWithPrefix("billing-joint"),
            Resource::GroupsWithPrefix("billing-joint"),
        ] {
            kafka.allow(&user, &[operation], resource).await.unwrap();
        }
    }
    let builder = cluster_builder(kafka).await;
    let builder = builder.env("SLUICE_METRICS__LAG_INTERVAL", "1s");
    check_former_topics(&TwoNodes::with_logins(builder).await).await;
}
