//! Sends a request to every route as users of a Kafka with SCRAM and ACLs. The node has no access file
//! and its own user may do everything, so only the ACLs can keep a user from what is `billing`'s.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::AclOperation::{All, Describe};
use sluice_tests::kafka::{Resource, TestRecord};
use sluice_tests::{ApiClient, SharedFixture, TestKafka, TestNode, TestQueue, eventually, unique};

use super::every_route::{
    Access, TriedNode, access_on_client_port, assert_nothing_of_billing, call_of, rest_proxy_routes,
};
use super::{DEADLINE, billing_session, subscribe};
use crate::access::kafka_acls::kafka;
use crate::access::kafka_acls::logins::{add_user, login, node_builder};

/// The key and the value of every record of `billing`.
const CONTENT: &str = "confidential";

/// `billing` may do everything with its topics and groups, `viewer` may describe them, and `shop` has
/// only its own.
struct NodeWithLogins(TestNode);

impl NodeWithLogins {
    /// Each test has its own node, which would otherwise keep checking that test's queues until the last
    /// test has ended.
    async fn start(lag_interval: &str) -> Self {
        add_teams().await;
        let builder = node_builder(kafka().await).await;
        let builder = builder.env("SLUICE_METRICS__LAG_INTERVAL", lag_interval);
        Self(builder.start().await)
    }
}

pub(super) async fn add_teams() {
    static HAS_USERS: SharedFixture<()> = SharedFixture::empty();
    let add_users = async || {
        let kafka = kafka().await;
        for (team, operation, prefix) in [
            ("billing", All, "billing"),
            ("viewer", Describe, "billing"),
            ("shop", All, "shop"),
        ] {
            let user = user_of(team);
            add_user(kafka, &user).await;
            for (operation, resource) in [
                (operation, Resource::TopicsWithPrefix(prefix)),
                (operation, Resource::GroupsWithPrefix(prefix)),
                (All, Resource::TransactionalIdsWithPrefix("sluice")),
                (All, Resource::GroupsWithPrefix("sluice:writer:")),
                (All, Resource::TopicsWithPrefix("__sluice-writers")),
            ] {
                kafka.allow(&user, &[operation], resource).await.unwrap();
            }
        }
    };
    HAS_USERS.get_or_init(add_users).await;
}

/// Other tests have Kafka users with the names of the teams.
pub(super) fn user_of(team: &str) -> String {
    format!("{team}-service")
}

impl TriedNode for NodeWithLogins {
    fn client(&self, principal: &str) -> ApiClient {
        login(&self.0.client(), &user_of(principal))
    }

    async fn kafka(&self) -> &'static TestKafka {
        kafka().await
    }
}

async fn create_topic(team: &str, content: &str) -> String {
    let kafka = kafka().await;
    let topic = unique(&format!("{team}.orders"));
    kafka.create_topic(&topic, 1).await.unwrap();
    let records = [content; 2].map(|it| TestRecord::value(it).key(it));
    kafka.produce(&topic, records).await.unwrap();
    topic
}

#[tokio::test]
async fn no_route_gives_a_login_what_its_acls_deny() {
    let node = NodeWithLogins::start("30s").await;
    check_logins(&node, &node.0.client()).await;
}

/// Sends a request to every route as each user of [`add_teams`].
pub(super) async fn check_logins(node: &impl TriedNode, anonymous: &ApiClient) {
    let topic = create_topic("billing", CONTENT).await;
    let [billing, viewer, shop] = ["billing", "viewer", "shop"].map(|it| node.client(it));
    let wrong = anonymous.clone().with_login(&user_of("billing"), "wrong");
    let document = shop.call(Method::GET, "/openapi.json", ()).await;
    for (template, item) in document.expect(200)["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys() {
            let method = method.to_uppercase();
            let call = call_of(node, "billing", &method, template, &topic).await;
            let request = format!("{method} {} {}", call.path, call.body);
            let ask = async |client: &ApiClient| {
                let client = client.clone().ending_streams_at("data:");
                let sent = client.call(method.parse().unwrap(), &call.path, &call.body);
                sent.await.response()
            };
            let access = match call.access {
                Access::Public => continue,
                Access::Admin(_) => access_on_client_port(template),
                access => access,
            };
            assert_eq!(ask(&wrong).await.status, 401, "{request}");
            // Without events, this stream would not end. It selects them like their list.
            if template != "/api/events/stream" {
                let of_shop = ask(&shop).await;
                assert_nothing_of_billing(&request, &of_shop.text);
                let of_viewer = ask(&viewer).await;
                assert!(
                    !of_viewer.text.contains(CONTENT),
                    "{request}: {}",
                    of_viewer.text
                );
                let refusal = match access {
                    Access::WithRights => Some(403),
                    Access::Owner | Access::Team => Some(404),
                    _ => None,
                };
                let may_describe = method == "GET" && access == Access::WithRights;
                let must_fail = [Some(of_shop), (!may_describe).then_some(of_viewer)];
                for response in must_fail.iter().flatten().filter(|_| refusal.is_some()) {
                    assert_eq!(
                        Some(response.status),
                        refusal,
                        "{request}: {}",
                        response.text
                    );
                }
            }
            let own = ask(&billing).await;
            // Kafka cannot check a ticket, and its ACLs do not cover the schema registry.
            let needs_file = template == "/api/tickets" || template.starts_with("/api/schemas");
            let expected = if needs_file { 403 } else { call.status };
            assert_eq!(own.status, expected, "{request}: {}", own.text);
        }
    }
}

#[tokio::test]
async fn no_route_of_the_rest_proxy_gives_a_login_what_its_acls_deny() {
    let node = NodeWithLogins::start("30s").await;
    let topic = create_topic("billing", CONTENT).await;
    let group = unique("billing-group");
    let kafka = kafka().await;
    kafka.commit(&group, &topic, [(0, 1)]).await.unwrap();
    let new_topic = unique("billing.new");
    let at = json!([{"topic": topic, "partition": 0, "offset": 0}]);
    for team in ["shop", "viewer"] {
        let client = node.client(team);
        let clusters = client
            .call(Method::GET, "/v3/clusters", ())
            .await
            .expect(200);
        let cluster = clusters["data"][0]["cluster_id"].as_str().unwrap();
        for (method, template) in rest_proxy_routes() {
            let body = match (method, template.rsplit('/').next().unwrap()) {
                ("POST", "{group}") => {
                    json!({"name": "i", "format": "text", "auto.offset.reset": "earliest"})
                }
                ("POST", "{topic}" | "{partition}") => json!({"records": [{"value": "dg=="}]}),
                ("POST", "topics") => json!({"topic_name": new_topic}),
                ("POST", "subscription") => json!({"topics": [topic]}),
                (_, "assignments" | "offsets" | "positions" | "beginning" | "end") => {
                    json!({"partitions": at, "offsets": at})
                }
                _ => json!({}),
            };
            let mut path = format!("/{template}?timeout=1000");
            for (name, value) in [
                ("{topic}", topic.as_str()),
                ("{cluster}", cluster),
                ("{group}", group.as_str()),
                ("{instance}", "i"),
                ("{partition}", "0"),
                ("{broker}", "1"),
                ("{consumer}", "0"),
            ] {
                path = path.replace(name, value);
            }
            let response = client.call(method.parse().unwrap(), &path, &body).await;
            let text = response.response().text;
            assert!(!text.contains(CONTENT), "{method} {path}: {text}");
            if team == "shop" {
                let sent = format!("{method} {path} {body} {topic}");
                assert_nothing_of_billing(&sent, &text);
            }
        }
    }
    assert_eq!(kafka.end_offsets(&topic).await.unwrap()[&0], 2);
    assert_eq!(kafka.committed(&group, &topic).await.unwrap()[&0], 1);
    assert_eq!(kafka.partition_count(&new_topic).await.unwrap(), 0);
}

#[tokio::test]
async fn a_login_sees_nothing_that_the_node_has_measured_or_recorded_of_others() {
    let node = NodeWithLogins::start("1s").await;
    let [billing, shop] = ["billing", "shop"].map(|it| node.client(it));
    let topic = create_topic("billing", CONTENT).await;
    let session = billing_session(&topic);
    subscribe(&billing, &session).await;
    let queue = TestQueue::named(&billing, &unique("billing-queue"), &[&topic]);
    let messages = queue.receive_count(1, json!({})).await;
    queue.finish("reject", &messages, json!({})).await;

    // The node goes on measuring this group after `shop` has lost the ACL for its topic.
    let kafka = kafka().await;
    let lost_topic = create_topic("lent", "own").await;
    let lost_group = unique("shop-group");
    let user = user_of("shop");
    let resource = Resource::Topic(&lost_topic);
    kafka.allow(&user, &[All], resource).await.unwrap();
    kafka
        .commit(&lost_group, &lost_topic, [(0, 1)])
        .await
        .unwrap();
    let id = subscribe(
        &shop,
        &json!({"group_id": lost_group, "topics": [lost_topic]}),
    )
    .await;
    shop.delete(&id).await.expect(204);
    kafka.revoke(&user, &[All], resource).await.unwrap();

    // An instance without topics never reaches Kafka, but would count as a session of the group.
    let instances = format!("/consumers/{}", session["group_id"].as_str().unwrap());
    for client in [&shop, &node.client("viewer")] {
        client
            .call(Method::POST, &instances, json!({}))
            .await
            .expect(403);
    }

    let lag_of = async |client: &ApiClient, group: &str| {
        let path = format!("/api/groups?search={group}");
        let list = client.call(Method::GET, &path, ()).await.expect(200);
        list["groups"][0]["lag_records"].clone()
    };
    let group = session["group_id"].as_str().unwrap();
    eventually(DEADLINE, "the lag is measured", async || {
        lag_of(&billing, group).await == 2 && lag_of(&node.0.admin(), &lost_group).await == 1
    })
    .await;
    assert_eq!(lag_of(&shop, &lost_group).await, Value::Null);
    let backlog = format!("/api/backlog?name={lost_group}");
    let backlog = shop.call(Method::GET, &backlog, ()).await.expect(200);
    assert_eq!(backlog["samples"], json!([]));
    for path in [
        "/api/consumers",
        "/api/groups?native=true",
        "/api/events",
        "/api/queues",
        "/topics",
    ] {
        let list = async |client: &ApiClient| client.call(Method::GET, path, ()).await.expect(200);
        assert!(list(&billing).await.text.contains("billing"), "{path}");
        assert_nothing_of_billing("", &list(&shop).await.text);
    }
}
