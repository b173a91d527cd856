//! Tests roles that allow a topic only under a filter, and tickets. `every_route.rs` shows that no
//! route ignores such a filter.

use reqwest::Method;
use serde_json::{Value, json};
use sluice_tests::kafka::TestRecord;
use sluice_tests::{
    AccessFile, ApiClient, EventReader, TestCluster, TestKafka, TestNode, TestTokenIssuer,
};

use super::{NO_KAFKA, billing_session, create_topic, subscribe};

async fn create_ticket(client: &ApiClient, body: Value) -> String {
    let created = client.call(Method::POST, "/api/tickets", body).await;
    created.expect(200).str_field("ticket").to_owned()
}

fn user_rules(issuer: &TestTokenIssuer, key: &str) -> String {
    format!(
        "[issuer.corp]\nurl = '{}'\naudience = 'sluice'\nroles = 'roles'\n\
         [role.user]\ngroups = ['*']\n\
         [[role.user.read_where]]\ntopics = ['billing.*']\nkey = '{key}'\n",
        issuer.url()
    )
}

#[tokio::test]
async fn the_stream_of_a_user_has_only_her_records_also_after_the_owner_is_killed() {
    let kafka = TestKafka::shared().await;
    let issuer = TestTokenIssuer::start().await.unwrap();
    let access = AccessFile::create(&[], &user_rules(&issuer, "{claim.user.id}")).unwrap();
    let cluster = TestCluster::builder(kafka.bootstrap()).access(&access);
    let cluster = cluster
        .env("SLUICE_HTTP__ACCESS_LOG", true)
        .env("SLUICE_AUDIT__FILE", "stdout");
    let cluster = cluster.start().await;
    let topic = create_topic("billing", 0).await;
    let write = async |round: &str| {
        let record = |key: &str| TestRecord::value(format!("{round} {key}")).key(key);
        kafka
            .produce(&topic, ["8", "7", "77"].map(record))
            .await
            .unwrap();
    };
    let token =
        |id: i32| issuer.token(json!({"sub": "alice", "roles": "user", "user": {"id": id}}));
    let alice = |node: usize| cluster.client(node).with_key(&token(7));

    let id = subscribe(&alice(0), &billing_session(&topic)).await;
    let described = alice(0).describe(&id).await.expect(200);
    let owner = cluster.node_number(described.str_field("owner")).unwrap();
    let entry = (owner + 1) % 3;
    // The session has the filter of the earlier claim.
    let moved = cluster.client(entry).with_key(&token(8));
    let refused = moved.consume(&id, json!({"timeout_ms": 0})).await;
    refused.expect_problem(403, "access_denied");

    let ticket = create_ticket(&alice(owner), json!({})).await;
    let path = format!("/api/consumers/{id}/stream?ticket={ticket}");
    let mut stream = EventReader::open(cluster.client(entry).request(Method::GET, &path)).await;
    write("first").await;
    assert_eq!(stream.session_values(1).await.0, ["first 7"]);
    cluster.kill(owner).await;
    write("second").await;
    assert_eq!(stream.session_values(1).await.0, ["second 7"]);

    access
        .replace_rules(&user_rules(&issuer, "{claim.sub}"))
        .unwrap();
    let last = stream.last().await;
    assert_eq!(
        (&*last.name, &last.data["code"]),
        ("problem", &json!("access_denied"))
    );
    assert!(!cluster.log_lines_with("/stream").is_empty());
    assert_eq!(cluster.log_lines_with(&ticket[10..40]), [""; 0]);
}

#[tokio::test]
async fn a_ticket_opens_only_streams_and_they_end_with_it_or_with_its_key() {
    let kafka = TestKafka::shared().await;
    let topic = create_topic("billing", 0).await;
    let rules = "[role.billing]\nread = ['*']\ngroups = ['*']";
    let access = AccessFile::create(&["billing"], rules).unwrap();
    let node = TestNode::builder()
        .kafka(kafka)
        .access(&access)
        .start()
        .await;
    let browser = node.client();
    let billing = access.client("billing", &node.client());
    let id = subscribe(&billing, &billing_session(&topic)).await;
    let stream = |ticket: &str| {
        let path = format!("/api/consumers/{id}/stream?ticket={ticket}&max_records=1");
        browser.request(Method::GET, &path)
    };

    let ticket = create_ticket(&billing, json!({})).await;
    for refused in [
        browser.request(Method::POST, &format!("/api/tickets?ticket={ticket}")),
        browser.request(Method::GET, &format!("/messages/{topic}?ticket={ticket}")),
        browser
            .request(Method::GET, "/api/whoami")
            .bearer_auth(&ticket),
        stream(&ticket[..ticket.len() - 4]),
    ] {
        browser
            .send(refused)
            .await
            .expect_problem(401, "unauthorized");
    }

    let short = create_ticket(&billing, json!({"lifetime_ms": 5_000})).await;
    let last = EventReader::open(stream(&short)).await.last().await;
    assert_eq!(last.data["code"], "unauthorized");
    browser
        .send(stream(&short))
        .await
        .expect_problem(401, "unauthorized");

    let open = EventReader::open(stream(&ticket)).await;
    let other_key = AccessFile::create(&["billing"], rules).unwrap();
    std::fs::rename(other_key.path(), access.path()).unwrap();
    assert_eq!(open.last().await.data["code"], "unauthorized");
    browser
        .send(stream(&ticket))
        .await
        .expect_problem(401, "unauthorized");
}

#[tokio::test]
async fn a_short_cluster_secret_makes_no_tickets() {
    let access = AccessFile::create(&["billing"], "[role.billing]").unwrap();
    let node = TestNode::builder().bootstrap(NO_KAFKA).access(&access);
    let node = node.env("SLUICE_CLUSTER__SECRET", "short").start().await;
    let billing = access.client("billing", &node.client());
    let refused = billing.call(Method::POST, "/api/tickets", ()).await;
    refused.expect_problem(422, "tickets_not_configured");
}

#[tokio::test]
async fn a_long_claim_cannot_fill_the_registry() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let access = AccessFile::create(&[], &user_rules(&issuer, "{claim.groups}")).unwrap();
    let builder = TestNode::builder().kafka(TestKafka::shared().await);
    let node = builder.access(&access).start().await;
    let groups = Vec::from_iter((0..200).map(|number| format!("{number:036}")));
    let token = issuer.token(json!({"sub": "alice", "roles": "user", "groups": groups}));
    let topics = Vec::from_iter((0..100).map(|number| format!("billing.{number}")));
    let client = node.client().with_key(&token);
    let response = client.subscribe(json!({"group_id": "g", "topics": topics}));
    let refused = response.await.expect_problem(422, "invalid_field");
    assert_eq!(refused["errors"][0]["field"], "topics");
}
