//! Tests logins with tokens of an identity provider (mechanism OAUTHBEARER).

use std::time::Duration;

use sluice_queues::Error;
use sluice_tests::{TestKafka, TestTokenIssuer};

use super::{QueueClient, queue, topic};

/// How long tokens are valid. The broker lets a login end with its token.
const TOKEN_LIFETIME: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread")]
async fn tokens_need_the_right_secret_and_issuer_and_are_renewed() {
    let issuer = TestTokenIssuer::start().await.unwrap();
    let stranger = TestTokenIssuer::start().await.unwrap();
    issuer.set_client("admin", "right", TOKEN_LIFETIME);
    stranger.set_client("admin", "right", TOKEN_LIFETIME);
    let kafka = TestKafka::builder().sasl().tokens_of(&issuer).start().await;
    let topic = topic(&kafka, 1).await;
    let servers = kafka.sasl_bootstrap();
    let client = |issuer: &TestTokenIssuer, secret: &str| {
        let token_url = issuer.token_url();
        let properties = [
            ("bootstrap.servers", servers.as_str()),
            ("security.protocol", "sasl_plaintext"),
            ("sasl.mechanisms", "OAUTHBEARER"),
            ("sasl.oauthbearer.method", "oidc"),
            ("sasl.oauthbearer.token.endpoint.url", token_url.as_str()),
            ("sasl.oauthbearer.client.id", "admin"),
            ("sasl.oauthbearer.client.secret", secret),
            ("sasl.oauthbearer.extensions", "application=sluice"),
        ];
        QueueClient::new(&kafka, queue(&topic), &properties)
    };
    let denied = |reason: &str| Err(Error::AccessDenied(format!("the login failed: {reason}")));
    let refused = client(&issuer, "wrong").configure().await;
    let reason =
        "the identity provider gives no token to sasl.oauthbearer.client.id: invalid_client";
    assert_eq!(refused, denied(reason));
    let refused = client(&stranger, "right").configure().await;
    let reason = r#"the broker refuses the token: {"status":"invalid_token"}"#;
    assert_eq!(refused, denied(reason));

    let client = client(&issuer, "right");
    client.configure().await.unwrap();
    let time = TOKEN_LIFETIME + Duration::from_secs(2);
    client.work_for(&kafka, time).await;
    assert!(issuer.requested_tokens() > 1);
}
