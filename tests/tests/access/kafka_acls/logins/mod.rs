//! Tests clients that send their own Kafka password or token. `every_route_with_logins.rs` tests what
//! their ACLs let them do.

mod capacity;
mod claims;
mod failover;
mod lag;
mod refusals;
mod revocation;
mod schemas;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sluice_tests::kafka::{AclOperation, Resource};
use sluice_tests::{
    AccessFile, ApiClient, ApiResult, SharedFixture, TestCluster, TestClusterBuilder, TestKafka,
    TestNode, TestNodeBuilder, TestQueue, unique,
};

use super::{expect_denied, kafka};

/// The beginning of every user's password, for which logs and traffic are searched.
const PASSWORD_PREFIX: &str = "hunter2-of-";

/// The settings of a node that accepts Kafka logins, and itself is `admin`, who may do everything.
const SETTINGS: [(&str, &str); 5] = [
    ("SLUICE_ACCESS__KAFKA_LOGINS", "true"),
    (
        "SLUICE_KAFKA__PROPERTIES__SECURITY_PROTOCOL",
        "sasl_plaintext",
    ),
    ("SLUICE_KAFKA__PROPERTIES__SASL_MECHANISMS", "SCRAM-SHA-512"),
    ("SLUICE_KAFKA__PROPERTIES__SASL_USERNAME", "admin"),
    (
        "SLUICE_KAFKA__PROPERTIES__SASL_PASSWORD",
        "hunter2-of-admin",
    ),
];

/// Creates a SCRAM user without ACLs.
pub(crate) async fn add_user(kafka: &TestKafka, user: &str) {
    let password = format!("{PASSWORD_PREFIX}{user}");
    kafka.add_scram_user(user, &password).await.unwrap();
}

/// Returns a client that sends the password of [`add_user`].
pub(crate) fn login(client: &ApiClient, user: &str) -> ApiClient {
    let password = format!("{PASSWORD_PREFIX}{user}");
    client.clone().with_login(user, &password)
}

/// Creates a user that may do everything with the topic and the group of its name, and that topic.
async fn add_team(kafka: &TestKafka) -> String {
    let name = unique("team");
    add_user(kafka, &name).await;
    for resource in [Resource::Topic(&name), Resource::Group(&name)] {
        kafka
            .allow(&name, &[AclOperation::All], resource)
            .await
            .unwrap();
    }
    kafka.create_topic(&name, 1).await.unwrap();
    name
}

pub(crate) async fn node_builder(kafka: &TestKafka) -> TestNodeBuilder {
    add_user(kafka, "admin").await;
    let builder = TestNode::builder().bootstrap(&kafka.sasl_bootstrap());
    SETTINGS
        .iter()
        .fold(builder, |it, (name, value)| it.env(name, value))
}

pub(crate) async fn cluster_builder(kafka: &TestKafka) -> TestClusterBuilder {
    add_user(kafka, "admin").await;
    let builder = TestCluster::builder(&kafka.sasl_bootstrap());
    SETTINGS
        .iter()
        .fold(builder, |it, (name, value)| it.env(name, value))
}

/// Returns a node without an access file.
pub(crate) async fn shared_node() -> &'static TestNode {
    static NODE: SharedFixture<TestNode> = SharedFixture::empty();
    let start = async || {
        let builder = node_builder(kafka().await).await;
        let builder = builder.env("SLUICE_HTTP__TRUSTED_PROXIES", "127.0.0.1,127.0.0.6");
        let builder = builder.env("SLUICE_HTTP__ENCRYPTED_NETWORKS", "127.0.0.6");
        builder.start().await
    };
    NODE.get_or_init(start).await
}

async fn produce(client: &ApiClient, topic: &str) -> ApiResult {
    client
        .produce(topic, &[], json!({"records": [{"value": 1}]}))
        .await
}

async fn whoami(client: &ApiClient) -> ApiResult {
    client.call(Method::GET, "/api/whoami", ()).await
}

#[tokio::test]
async fn a_wrong_password_gets_no_open_client_and_does_not_disturb_its_user() {
    let node = shared_node().await;
    let team = add_team(kafka().await).await;
    let client = login(&node.client(), &team);
    let subscription = json!({"group_id": team, "topics": [team], "auto_offset_reset": "earliest",
        "session_timeout_ms": 600_000});
    let session = client.subscribe(subscription).await.expect(200);
    let id = session.str_field("consumer_id");
    produce(&client, &team).await.expect(200);

    let guesses = (0..30).map(async |number| {
        let guessing = node.client().with_login(&team, &format!("guess-{number}"));
        guessing.consume(id, json!({})).await
    });
    let (guesses, produced) = tokio::join!(join_all(guesses), produce(&client, &team));
    produced.expect(200);
    let (refused, limited): (Vec<_>, Vec<_>) =
        guesses.into_iter().partition(|it| it.status() == Some(401));
    assert!((1..=21).contains(&refused.len()), "{refused:?}");
    for guess in limited {
        assert_eq!(
            guess.expect_problem(429, "rate_limited")["limit_name"],
            "logins"
        );
    }
    let polled = client.consume(id, json!({"timeout_ms": 30_000})).await;
    assert_eq!(polled.expect(200).records()[0]["offset"], 0);
    assert!(!node.log_contains("guess-"));
}

/// The sidecar of Istio connects from 127.0.0.6, and reports the scheme that the client has used.
#[tokio::test]
async fn a_login_without_tls_is_accepted_from_a_mesh_that_encrypts() {
    let node = shared_node().await;
    let team = add_team(kafka().await).await;
    let sidecar = sluice_runtime::http_client_builder()
        .local_address(std::net::IpAddr::from([127, 0, 0, 6]))
        .no_proxy();
    let request = (sidecar.build().unwrap())
        .get(format!("{}/api/whoami", node.url()))
        .basic_auth(&team, Some(format!("{PASSWORD_PREFIX}{team}")))
        .header("x-forwarded-proto", "http");
    let me: serde_json::Value = request.send().await.unwrap().json().await.unwrap();
    assert_eq!(me["principal"], format!("kafka/{team}"), "{me}");
}

#[tokio::test]
async fn a_login_needs_an_encrypted_connection_and_the_admin_port_needs_none() {
    let node = shared_node().await;
    let team = add_team(kafka().await).await;
    let client = login(&node.client(), &team);
    let through_proxy = async |scheme| {
        let request = client.request(Method::GET, "/api/whoami");
        client
            .send(request.header("x-forwarded-proto", scheme))
            .await
    };
    let me = through_proxy("https").await.expect(200);
    assert_eq!(me["principal"], format!("kafka/{team}"));
    assert_eq!(me["credential"], "kafka_login");
    assert_eq!(me["kafka_acls_decide"], true);
    assert_eq!(me["write"], json!(null));
    assert_eq!(me["push_queues"], json!([]));
    assert!(!me.text.contains('*'), "{}", me.text);
    let document = client
        .call(Method::GET, "/openapi.json", ())
        .await
        .expect(200);
    assert_eq!(
        document["components"]["securitySchemes"]["basic"]["scheme"],
        "basic"
    );
    let schemes = &document["paths"]["/api/whoami"]["get"]["security"];
    assert_eq!(*schemes, json!([{"basic": []}, {"bearer": []}]));
    through_proxy("http")
        .await
        .expect_problem(403, "tls_required");
    whoami(&node.client())
        .await
        .expect_problem(401, "unauthorized");

    assert_eq!(whoami(&node.admin()).await.expect(200)["access"], "off");
    node.admin()
        .call(Method::GET, "/metrics", ())
        .await
        .expect(200);
}

#[tokio::test]
async fn a_login_needs_the_acl_delete_to_remove_the_offsets_of_a_queue() {
    let kafka = kafka().await;
    let node = shared_node().await;
    let team = add_team(kafka).await;
    let name = unique("jobs");
    let group = Resource::Group(&name);
    kafka
        .allow(&team, &[AclOperation::Read], group)
        .await
        .unwrap();
    let letters = Resource::TopicsWithPrefix(&name);
    kafka
        .allow(&team, &[AclOperation::All], letters)
        .await
        .unwrap();
    let queue = TestQueue::named(&login(&node.client(), &team), &name, &[&team]);
    queue.configure(json!({})).await.expect(200);

    let refused = expect_denied(queue.delete().await);
    assert!(
        refused.text.to_lowercase().contains("delete"),
        "{}",
        refused.text
    );
    queue.describe().await.expect(200);

    kafka
        .allow(&team, &[AclOperation::Delete], group)
        .await
        .unwrap();
    queue.delete().await.expect(204);
}

#[tokio::test]
async fn roles_limit_a_login_further_and_keys_work_beside_it() {
    let kafka = kafka().await;
    let free = add_team(kafka).await;
    let limited = add_team(kafka).await;
    let rules = format!(
        "[role.keyed]\nwrite = ['*']\n[role.reader]\nread = ['*']\n\
         [principal.'kafka/{limited}']\nroles = ['reader']"
    );
    let access = AccessFile::create(&["keyed"], &rules).unwrap();
    let node = node_builder(kafka).await.access(&access).start().await;
    let client = |user: &str| login(&node.client(), user);

    produce(&client(&free), &free).await.expect(200);
    expect_denied(produce(&client(&free), &limited).await);
    let refused = produce(&client(&limited), &limited).await;
    refused.expect_problem(403, "access_denied");
    let read = async |topic: &str| {
        let path = format!("/messages/{topic}");
        client(&limited).call(Method::GET, &path, ()).await
    };
    read(&limited).await.expect(200);
    expect_denied(read(&free).await);

    let key_as_password = node.client().with_login(&free, access.key("keyed"));
    assert_eq!(
        whoami(&key_as_password).await.expect(200)["principal"],
        "keyed"
    );
    produce(&key_as_password, &limited).await.expect(200);
}

#[tokio::test]
async fn a_refused_password_gets_a_reason_and_the_key_of_a_gateway_is_ignored() {
    let client = shared_node().await.client();
    let user = unique("user");
    add_user(kafka().await, &user).await;
    let send = async |credential: &[u8]| {
        let basic = format!("Basic {}", STANDARD.encode(credential));
        let request = client.request(Method::GET, "/api/whoami");
        let request = request.header("authorization", basic);
        client.send(request.header("x-api-key", "gateway")).await
    };
    let password = format!("{PASSWORD_PREFIX}{user}");
    let me = send(format!("{user}:{password}").as_bytes()).await;
    assert_eq!(me.expect(200)["principal"], format!("kafka/{user}"));
    for (credential, reason) in [
        (format!(" {user}:{password}").as_bytes(), "white space"),
        (format!("{user} :{password}").as_bytes(), "white space"),
        (format!("{user}: {password}").as_bytes(), "white space"),
        (format!("{user}:\t{password}").as_bytes(), "white space"),
        (format!("{user}:{password} ").as_bytes(), "SCRAM-SHA-512"),
        // This user has a password only for PLAIN.
        (b"bob:bob-secret".as_slice(), "SCRAM-SHA-512"),
        (b"bob:schl\xfcssel".as_slice(), "UTF-8"),
    ] {
        let refused = send(credential).await.expect_problem(401, "unauthorized");
        let detail = refused.str_field("detail");
        assert!(detail.contains(reason), "{detail}");
    }
}
