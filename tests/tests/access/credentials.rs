//! Tests the ways in which clients can authenticate their requests.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::{Value, json};
use sluice_access_rules::KeyHash;
use sluice_tests::certificates::{PortFiles, TestCa};
use sluice_tests::{
    ApiClient, ApiResult, TestKafka, TestNode, TestNodeBuilder, TestTokenIssuer, eventually, unique,
};
use tempfile::TempDir;

/// The longest time to wait for a condition. Normally it takes far less, even on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

struct NodeWithAccessFile {
    node: TestNode,
    _folder: TempDir,
}

impl NodeWithAccessFile {
    async fn start(builder: TestNodeBuilder, rules: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("access.toml");
        std::fs::write(&file, rules).unwrap();
        let node = builder.env("SLUICE_ACCESS__FILE", file.display());
        Self {
            node: node.start().await,
            _folder: folder,
        }
    }

    /// Starts a node that can reach no Kafka.
    async fn without_kafka(rules: &str) -> Self {
        Self::start(TestNode::builder().bootstrap("127.0.0.1:1"), rules).await
    }

    /// Sends a request that the rules allow nobody, so that the refusal names its sender.
    async fn ask(&self, headers: &[(&str, &str)]) -> ApiResult {
        ask(&self.node.client(), headers).await
    }

    /// Checks whom the node takes for the sender of a request with these headers.
    async fn assert_sender(&self, headers: &[(&str, &str)], principal: &str) {
        assert_principal(self.ask(headers).await, principal);
    }
}

async fn ask(client: &ApiClient, headers: &[(&str, &str)]) -> ApiResult {
    let request = client.request(Method::GET, "/messages/secret");
    let request = headers.iter().fold(request, |request, (name, value)| {
        request.header(*name, *value)
    });
    client.send(request).await
}

#[track_caller]
fn assert_principal(response: ApiResult, principal: &str) {
    let refused = response.expect_problem(403, "access_denied");
    assert_eq!(refused["principal"], principal);
}

fn bearer(credential: &str) -> String {
    format!("Bearer {credential}")
}

#[tokio::test]
async fn a_key_is_accepted_in_every_form() {
    let key = unique("key");
    let rules = format!("[principal.billing]\nkeys = [\"{}\"]", KeyHash::of(&key));
    let node = NodeWithAccessFile::without_kafka(&rules).await;
    let basic = format!("Basic {}", STANDARD.encode(format!("anybody:{key}")));
    let bearer = bearer(&key);
    let key = key.as_str();
    for (name, value) in [
        ("authorization", bearer.as_str()),
        ("authorization", key),
        ("authorization", &basic),
        ("x-api-key", key),
    ] {
        node.assert_sender(&[(name, value)], "billing").await;
    }
    for headers in [
        &[][..],
        &[("x-api-key", "wrong")],
        &[("authorization", "Digest a=b")],
        &[("authorization", key), ("x-api-key", "wrong")],
    ] {
        let refused = node.ask(headers).await;
        let refused = refused.expect_problem(401, "unauthorized");
        let schemes = refused.header("www-authenticate").unwrap();
        assert_eq!(schemes, r#"Basic realm="sluice", Bearer realm="sluice""#);
    }
    let browser = node.ask(&[("user-agent", "Mozilla/5.0")]).await.expect(401);
    let schemes = browser.header("www-authenticate").unwrap();
    assert!(schemes.starts_with("Bearer "), "{schemes}");
}

#[tokio::test]
async fn a_sidecar_names_the_client_and_others_cannot() {
    let rules = r#"
        [certificate.mesh]
        name = "uri"
        under = "spiffe://prod.example.com/"
        header = "x-forwarded-client-cert"
    "#;
    let billing = "spiffe://prod.example.com/billing";
    let value = format!("By=spiffe://prod.example.com/sluice;URI={billing}");
    let header = [("x-forwarded-client-cert", value.as_str())];

    let node = NodeWithAccessFile::without_kafka(&format!("{rules}from = ['localhost']")).await;
    node.assert_sender(&header, billing).await;
    let node = NodeWithAccessFile::without_kafka(&format!("{rules}from = ['192.0.2.1']")).await;
    let refused = node.ask(&header).await;
    refused.expect_problem(401, "unauthorized");
}

#[tokio::test]
async fn a_key_counts_before_the_name_in_a_client_certificate() {
    let files = PortFiles::create(&TestCa::new());
    let key = unique("key");
    let rules = format!(
        "[principal.billing]\nkeys = ['{}']\n[certificate.a]\nname = 'dns'\nunder = 'example.com'",
        KeyHash::of(&key)
    );
    let builder = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .tls(&files)
        .env(
            "SLUICE_HTTP__TLS__CLIENT_CA_FILE",
            files.path("ca.crt").display(),
        )
        .env("SLUICE_HTTP__TLS__CLIENT_CERTIFICATES", "optional");
    let node = NodeWithAccessFile::start(builder, &rules).await;
    let client = |name: Option<&str>| {
        let own = name.map(|name| files.ca().issue_for(&[name]));
        ApiClient::with_tls(node.node.url(), files.ca().client(own.as_ref()))
    };
    let shop = client(Some("shop.example.com"));
    assert_principal(ask(&shop, &[]).await, "shop.example.com");
    let with_key = ask(&shop, &[("x-api-key", &key)]).await;
    assert_principal(with_key, "billing");
    let with_wrong_key = ask(&shop, &[("x-api-key", "wrong")]).await;
    with_wrong_key.expect_problem(401, "unauthorized");
    for nobody in [None, Some("shop.example.net")] {
        let refused = ask(&client(nobody), &[]).await;
        refused.expect_problem(401, "unauthorized");
    }
}

#[tokio::test]
async fn a_common_name_and_an_issuer_with_keys_at_another_address_identify_principals() {
    let files = PortFiles::create(&TestCa::new());
    let issuer = TestTokenIssuer::start().await.unwrap();
    let rules = format!(
        "[certificate.tills]\nname = 'cn'\n[issuer.pool]\nurl = 'https://id.invalid'\n\
         keys_url = '{}/keys'\naudience = ['web', 'batch']\naudience_claim = 'client_id'",
        issuer.url()
    );
    let builder = TestNode::builder()
        .bootstrap("127.0.0.1:1")
        .tls(&files)
        .env(
            "SLUICE_HTTP__TLS__CLIENT_CA_FILE",
            files.path("ca.crt").display(),
        );
    let node = NodeWithAccessFile::start(builder, &rules).await;
    let own = files.ca().issue_for(&[]);
    let client = ApiClient::with_tls(node.node.url(), files.ca().client(Some(&own)));
    assert_principal(ask(&client, &[]).await, "tills/rcgen self signed cert");
    let claims =
        json!({"iss": "https://id.invalid", "aud": null, "client_id": "batch", "sub": "a"});
    let token = issuer.token(claims);
    assert_principal(ask(&client, &[("x-api-key", &token)]).await, "pool/a");
}

/// The rules for the tokens of an issuer. `corp/billing` has a key, too.
fn token_rules(issuer: &TestTokenIssuer, key: &str) -> String {
    let url = issuer.url();
    let hash = KeyHash::of(key);
    format!(
        r#"
        [issuer.corp]
        url = "{url}"
        audience = "sluice"
        roles = "realm_access.roles"

        [principal."corp/billing"]
        keys = ["{hash}"]
        roles = ["billing"]

        [role.billing]
        read = ["billing.*"]
        groups = ["*"]
        "#
    )
}

/// A client that sends a key or a token.
struct SessionClient<'a> {
    client: ApiClient,
    credential: String,
    session: &'a str,
}

impl SessionClient<'_> {
    async fn post(&self, path: &str, body: &Value) -> ApiResult {
        let request = self.client.request(Method::POST, path).json(body);
        self.client
            .send(request.bearer_auth(&self.credential))
            .await
    }

    /// Reads one record with the session.
    async fn consume(&self) -> ApiResult {
        let path = format!("/api/consumers/{}/consume", self.session);
        let body = json!({"timeout_ms": 10_000, "max_records": 1});
        self.post(&path, &body).await
    }
}

#[tokio::test]
async fn a_session_outlives_the_tokens_of_its_client_and_the_keys_of_their_issuer() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let key = unique("key");
    let kafka = TestKafka::shared().await;
    let builder = TestNode::builder().kafka(kafka);
    let node = NodeWithAccessFile::start(builder, &token_rules(&issuer, &key)).await;
    let topic = unique("billing.orders");
    kafka.create_topic(&topic, 1).await.unwrap();
    kafka.fill(&topic, 3, 0).await.unwrap();

    let id = unique("session");
    let client = |credential: String| SessionClient {
        client: node.node.client(),
        credential,
        session: &id,
    };
    let first = client(issuer.token(json!({"sub": "billing"})));
    let body = json!({"consumer_id": id, "group_id": unique("group"), "topics": [topic],
                      "auto_offset_reset": "earliest"});
    let subscribed = first.post("/api/consumers/subscribe", &body).await;
    subscribed.expect(200);
    assert_eq!(first.consume().await.expect(200).records().len(), 1);

    issuer.replace_key();
    let later = client(issuer.token(json!({"sub": "billing"})));
    assert_eq!(later.consume().await.expect(200).records().len(), 1);
    let withdrawn = first.consume().await;
    withdrawn.expect_problem(401, "unauthorized");
    let with_key = client(key);
    assert_eq!(with_key.consume().await.expect(200).records().len(), 1);

    // Another principal with the same rights.
    let claims = json!({"sub": "shop", "realm_access": {"roles": ["billing"]}});
    let other = client(issuer.token(claims)).consume().await;
    other.expect_problem(404, "consumer_not_found");
}

#[tokio::test]
async fn a_pattern_selects_with_the_roles_of_the_latest_subscribe() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let kafka = TestKafka::shared().await;
    let rules = token_rules(&issuer, "key") + "[role.shop]\nread = ['shop.*']";
    let node = NodeWithAccessFile::start(TestNode::builder().kafka(kafka), &rules).await;
    let id = unique("session");
    let [of_billing, of_shop] = ["billing", "shop"].map(|team| format!("{team}.{id}"));
    for topic in [&of_billing, &of_shop] {
        kafka.create_topic(topic, 1).await.unwrap();
    }
    let subscribe_with = async |roles: Value| {
        let client = SessionClient {
            client: node.node.client(),
            credential: issuer.token(json!({"sub": "app", "realm_access": {"roles": roles}})),
            session: &id,
        };
        let body = json!({"consumer_id": id, "group_id": id, "topic_pattern": format!(".*{id}")});
        let subscribed = client.post("/api/consumers/subscribe", &body).await;
        subscribed.expect(200)["topics"].clone()
    };
    assert_eq!(
        subscribe_with(json!(["billing"])).await,
        json!([of_billing])
    );
    let topics = subscribe_with(json!(["billing", "shop"])).await;
    assert_eq!(topics, json!([of_billing, of_shop]));
}

#[tokio::test]
async fn tokens_are_checked_with_known_keys_while_the_issuer_is_away() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let node = NodeWithAccessFile::without_kafka(&token_rules(&issuer, "key")).await;
    let token = |claims: Value| bearer(&issuer.token(claims));
    let billing = || token(json!({"sub": "billing"}));
    node.assert_sender(&[("authorization", &billing())], "corp/billing")
        .await;
    for wrong in [json!({"aud": "shop"}), json!({"iss": "http://127.0.0.1:1"})] {
        let refused = node.ask(&[("authorization", &token(wrong))]).await;
        refused.expect_problem(401, "unauthorized");
    }

    issuer.set_away(true);
    let another = token(json!({"sub": "billing", "jti": "another"}));
    node.assert_sender(&[("authorization", &another)], "corp/billing")
        .await;
    issuer.replace_key();
    let unknown_key = node.ask(&[("authorization", &billing())]).await;
    unknown_key.expect_problem(503, "issuer_unavailable");

    issuer.set_away(false);
    eventually(DEADLINE, "the new key is known", async || {
        let response = node.ask(&[("authorization", &billing())]).await;
        response.code() == Some("access_denied")
    })
    .await;
}
