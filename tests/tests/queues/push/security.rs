//! Tests secrets, TLS, the allowed URLs, and the rights with which push runs.

use std::fs;

use serde_json::{Value, json};
use sluice_tests::certificates::{PortFiles, TestCa, TestCertificate};
use sluice_tests::{AccessFile, TestEndpoint, TestNode, eventually};

use super::{Setup, accepting, assert_headers};
use crate::errors::invalid_fields;
use crate::queues::{DEADLINE, wait_for_description};

#[tokio::test]
async fn a_secret_has_headers_a_query_a_token_file_and_certificates() {
    // 251 is no registered status, so it is a failure.
    let endpoint = TestEndpoint::start(|request| match request.header("authorization") {
        Some("Bearer second-token") => 226.into(),
        _ => 251.into(),
    });
    let ca = TestCa::new();
    endpoint.require_certificate(&ca);
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    let own = ca.issue();
    setup.write_file("ca.crt", &ca.certificate());
    setup.write_file("tls.crt", &own.certificate);
    setup.write_file("tls.key", &own.key);
    setup.write_file("token", "first-token\n");
    setup.write_credentials(
        "ca_file = 'ca.crt'\ncertificate_file = 'tls.crt'\nkey_file = 'tls.key'\n\
         bearer_token_file = 'token'\nquery = 'code=function-key'\nheaders.X-Api-Key = 'api-key'",
    );
    setup.write("job", 1).await;
    let push = json!({"secret": "billing"});
    assert!(
        !setup
            .configure(1_000, push)
            .await
            .to_string()
            .contains("function-key")
    );
    let refused = &setup.wait_for_requests(251, 2).await[0];
    assert!(refused.head.starts_with("POST /hook?code=function-key "));
    assert_headers(
        refused,
        &[
            ("authorization", "Bearer first-token"),
            ("x-api-key", "api-key"),
        ],
    );
    setup.write_file("token", "second-token\n");
    setup.wait_for_requests(226, 1).await;
    wait_for_description(&setup.queue, "depth", 0).await;
}

#[tokio::test]
async fn the_ca_file_of_a_secret_can_have_a_self_signed_certificate() {
    let own = TestCertificate::self_signed("endpoint", &["localhost", "127.0.0.1"], 2096);
    let endpoint = accepting();
    endpoint.set_certificate(&own);
    let setup = Setup::start(TestNode::builder(), endpoint).await;
    setup.write_file("ca.crt", &own.certificate);
    setup.write_credentials("ca_file = 'ca.crt'");
    setup.write("job", 1).await;
    setup.configure(1, json!({"secret": "billing"})).await;
    assert_eq!(setup.wait_for_requests(200, 1).await[0].body, b"job");
}

#[tokio::test]
async fn only_its_roles_can_use_a_secret_and_the_audit_log_names_it() {
    let role =
        "read = ['*']\nwrite = ['*']\ngroups = ['*']\nmanage_queues = ['*']\npush_queues = ['*']";
    let rules = format!("[role.billing]\n{role}\n[role.shop]\n{role}");
    let access = AccessFile::create(&["billing", "shop"], &rules).unwrap();
    let node = TestNode::builder()
        .access(&access)
        .env("SLUICE_AUDIT__FILE", "stdout");
    let mut setup = Setup::start(node, accepting()).await;
    let through = |name| {
        setup
            .queue
            .through(&access.client(name, &setup.node.client()))
    };
    let billing = through("billing");
    let shop = through("shop");
    for name in ["billing", "unknown"] {
        let refused = shop
            .configure(setup.configuration(5, json!({"secret": name})))
            .await;
        let refused = refused.expect_problem(422, "invalid_field").text;
        assert!(
            refused.contains(&format!("is {name}, but the nodes have no secret")),
            "{refused}"
        );
    }
    let audited = json!({"secret": "unknown", "url": setup.endpoint.url()});
    eventually(DEADLINE, "the audit log has the request", async || {
        setup
            .node
            .log()
            .lines()
            .filter_map(|line| line.parse::<Value>().ok())
            .any(|it| it["push"] == audited)
    })
    .await;

    setup.queue = billing;
    setup.configure(5, json!({"secret": "billing"})).await;
    setup.wait_for_push("state", "active").await;
    let url = setup.endpoint.url();
    setup.write_file(
        "billing.toml",
        &format!("urls = [{url:?}]\nroles = ['shop']\nbearer_token = 't'"),
    );
    setup.wait_for_push("state", "blocked").await;
}

#[tokio::test]
async fn https_needs_a_trusted_certificate_for_the_host() {
    let files = PortFiles::create(&TestCa::new());
    let endpoint = accepting();
    endpoint.set_certificate(&TestCa::new().issue());
    let node = TestNode::builder().env("SSL_CERT_FILE", files.path("ca.crt").display());
    let setup = Setup::start(node, endpoint).await;
    setup.write("secret", 1).await;
    setup.configure(1, json!({})).await;
    let wait_for_error = async |text: &str| {
        eventually(DEADLINE, text, async || {
            let push = setup.queue.describe().await.response()["push"].clone();
            let is_shown = push["state"] == "down" && push["error"].to_string().contains(text);
            is_shown.then_some(()).ok_or(push)
        })
        .await;
    };
    wait_for_error("certificate").await;
    let other_host = files.ca().issue_for(&["example.com"]);
    setup.endpoint.set_certificate(&other_host);
    wait_for_error("not valid for name").await;
    assert!(setup.endpoint.requests().is_empty());
    setup.endpoint.set_certificate(&files.ca().issue());
    assert_eq!(setup.wait_for_requests(200, 1).await[0].body, b"secret");
}

#[tokio::test]
async fn what_is_not_allowed_is_refused_before_the_queue_exists() {
    let setup = Setup::start(TestNode::builder(), accepting()).await;
    let url = setup.endpoint.url();
    let off = TestNode::shared().await.client();
    for (queue, push, field, allowed) in [
        (
            &setup.queue,
            json!({"url": format!("{url}/../admin")}),
            "push.url",
            &*url,
        ),
        (
            &setup.queue,
            json!({"url": format!("{url}?code=key")}),
            "push.url",
            "into a secret",
        ),
        (
            &setup.queue,
            json!({"url": url, "secret": "shop"}),
            "push.secret",
            "billing",
        ),
        (
            &setup.queue.through(&off),
            json!({"url": url}),
            "push.url",
            "push.allowed_urls",
        ),
    ] {
        let refused = queue.configure(json!({"push": push})).await;
        let refused = refused.expect_problem(422, "invalid_field");
        assert_eq!(invalid_fields(&refused), [field]);
        assert!(refused.text.contains(allowed), "{}", refused.text);
        queue
            .describe()
            .await
            .expect_problem(404, "queue_not_found");
    }
}

#[tokio::test]
async fn push_has_the_rights_from_the_claims_of_the_token_that_configured_it() {
    let issuer = sluice_tests::TestTokenIssuer::start().await.unwrap();
    let rules = format!(
        "[issuer.corp]\nurl = '{}'\naudience = 'sluice'\n\
         [principal.'corp/*']\nroles = ['team']\n\
         [role.team]\nread = ['{{claim.topic}}']\nwrite = ['*']\ngroups = ['*']\n\
         manage_queues = ['*']\npush_queues = ['{{claim.queue}}']\n",
        issuer.url()
    );
    let access = AccessFile::create(&[], &rules).unwrap();
    let mut setup = Setup::start(TestNode::builder().access(&access), accepting()).await;
    let claims = json!({"sub": "ci", "topic": setup.topic.name(), "queue": setup.queue.name()});
    let client = setup.node.client().with_key(&issuer.token(claims));
    setup.queue = setup.queue.through(&client);
    setup.configure(5, json!({})).await;
    setup.write("pushed", 1).await;
    setup.wait_for_requests(200, 1).await;
}

#[tokio::test]
async fn push_sends_nothing_while_it_is_paused_or_its_principal_lacks_a_right() {
    let rules = |read: &str| {
        let common = "write = ['*']\ngroups = ['*']\nmanage_queues = ['*']";
        format!(
            "[role.billing]\n{common}\nread = [{read}]\npush_queues = ['*']\n\
             [role.shop]\n{common}\nread = ['*']"
        )
    };
    let access = AccessFile::create(&["billing", "shop"], &rules("'*'")).unwrap();
    let mut setup = Setup::start(TestNode::builder().access(&access), accepting()).await;
    let through = |name| {
        setup
            .queue
            .through(&access.client(name, &setup.node.client()))
    };
    let billing = through("billing");
    let shop = through("shop");
    let refused = shop.configure(setup.configuration(5, json!({}))).await;
    let refused = refused.expect_problem(403, "access_denied");
    assert_eq!(refused["missing"], json!([{"push_queues": shop.name()}]));
    setup.queue = billing;
    assert_eq!(setup.configure(5, json!({})).await["principal"], "billing");
    setup.wait_for_push("state", "active").await;
    shop.post("pause", json!({})).await.expect(204);
    assert_eq!(setup.configure(5, json!({})).await["state"], "paused");
    setup.wait_for_push("node", Value::Null).await;
    setup.write("pushed", 1).await;
    wait_for_description(&setup.queue, "depth", 1).await;
    assert!(setup.endpoint.requests().is_empty());
    shop.post("resume", json!({})).await.expect(204);
    setup.wait_for_requests(200, 1).await;

    access.replace_rules(&rules("")).unwrap();
    let error = format!("billing may not read topic {}", setup.topic.name());
    assert_eq!(
        setup.wait_for_push("error", error).await["state"],
        "blocked"
    );
    // A worker gets the message, because push does not ask for it.
    setup.write("for a worker", 1).await;
    shop.ack(&shop.receive_count(1, json!({})).await).await;

    // Nobody can authenticate as billing, although it has its role again.
    let text = access.text(&rules("'*'"));
    let key = sluice_access_rules::KeyHash::of(access.key("billing"));
    let new = access.path().with_file_name("without-key.toml");
    fs::write(&new, text.replace(&format!("keys = [\"{key}\"]\n"), "")).unwrap();
    fs::rename(new, access.path()).unwrap();
    setup.queue = shop;
    let error = "billing has no key, issuer or certificate rule";
    setup.wait_for_push("error", error).await;
    assert!(
        setup
            .endpoint
            .requests()
            .iter()
            .all(|it| it.0.body == b"pushed")
    );
}
