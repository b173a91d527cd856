//! Tests signatures with vectors that the senders' libraries have made or accepted: those in
//! `tests/checks/signatures.mjs`, with a fixed clock.

use std::borrow::Cow;
use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use sluice_access_rules::Rules;
use sluice_types::{Clock, Timestamp};
use tempfile::NamedTempFile;

use super::*;
use crate::{AccessControl, InvalidCredential, NotIdentified, RequestCredentials};

const SECRET: &str = "whsec_c2x1aWNlIHRlc3RzIGl0cyB3ZWJob29rcw==";
const OTHER_SECRET: &str = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
const BODY: &str = "{\"type\": \"paid\", \"note\": \"grüße\"}\n";
const SIGNED_AT: i64 = 1_700_000_000;

const GITHUB: &str =
    "x-hub-signature-256: sha256=35e6c5e508e806be3973e18ef8a71b936c2569c643460d287c0951de221ebc42";
const SHOPIFY: &str = "x-shopify-hmac-sha256: NebF5QjoBr45c+GO+Kcbk2wlacZDRg0ofAlR3iIevEI=";
const STRIPE: &str = "stripe-signature: t=1700000000,v1=e2da539e3a7c47a9c17e629b21c2c750fb045aaa5f0cf2aa5969bd493aeb313d";
const SLACK: &str = "x-slack-request-timestamp: 1700000000
x-slack-signature: v0=decf9d51a74fb5c4b9831f69af0d6d0ef598f813520364df2bc7ce5e59028c15";
const STANDARD_WEBHOOKS: &str = "webhook-id: msg_1
webhook-timestamp: 1700000000
webhook-signature: v1,dG+lkJRbzkVrUt/yVSc7XIIDL0EyNVW0gBAiT13drrI=";

/// Each has its scheme, and whether that signs the time.
const VECTORS: [(&str, &str, bool); 5] = [
    ("github", GITHUB, false),
    ("shopify", SHOPIFY, false),
    ("stripe", STRIPE, true),
    ("slack", SLACK, true),
    ("standard-webhooks", STANDARD_WEBHOOKS, true),
];

/// Has one header on each line.
struct Headers<'a>(&'a str);

impl RequestCredentials for Headers<'_> {
    fn secret(&self) -> Result<Option<Cow<'_, str>>, InvalidCredential> {
        Ok(self.header("x-api-key").pop().map(String::from_utf8_lossy))
    }

    fn authorization(&self) -> Result<Option<Cow<'_, str>>, InvalidCredential> {
        Ok(None)
    }

    fn ticket(&self) -> Option<&str> {
        None
    }

    fn certificate(&self) -> Option<(&[u8], Option<Timestamp>)> {
        None
    }

    fn header(&self, name: &'static str) -> Vec<&[u8]> {
        let lines = self.0.lines();
        let values = lines.filter_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        values.map(str::as_bytes).collect()
    }

    fn peer_address(&self) -> Option<SocketAddr> {
        None
    }

    fn login_source(&self) -> crate::LoginSource {
        crate::LoginSource::default()
    }
}

struct Seconds(i64);

impl Clock for Seconds {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.0 * 1_000)
    }
}

/// A node with a principal for each scheme, which is named like it and may write to `hooks`.
struct Node {
    access: AccessControl,
    secret_file: NamedTempFile,
}

impl Node {
    fn new(mode: &str, now: i64) -> Self {
        let mut access = AccessControl::for_tests();
        let secret_file = NamedTempFile::new().unwrap();
        access.clock = Arc::new(Seconds(now));
        let path = secret_file.path();
        let principals = VECTORS.map(|(name, ..)| {
            format!(
                "[principal.{name}]\nroles = ['r']\nsignature = '{name}'\nsecret_file = {path:?}\n"
            )
        });
        let text = format!(
            "mode = '{mode}'\n{}[role.r]\nwrite = ['hooks']",
            principals.concat()
        );
        access.set_rules(Arc::new(Rules::parse(&text).unwrap()));
        let node = Self {
            access,
            secret_file,
        };
        node.set_secrets(SECRET);
        node
    }

    fn set_secrets(&self, text: &str) {
        fs::write(&self.secret_file, text).unwrap();
        self.access.read_secrets(&self.access.rules().unwrap());
    }

    fn find(&self, headers: &str, topic: &str) -> Option<SignedRequest> {
        self.access
            .find_signature(&Headers(headers), &topic.parse().unwrap())
    }

    fn sender(&self, headers: &str, body: &str) -> Result<String, NotIdentified> {
        let caller = self
            .find(headers, "hooks")
            .unwrap()
            .identify(body.as_bytes())?;
        Ok(caller
            .principal()
            .map_or_else(String::new, |it| it.name.to_string()))
    }
}

#[test]
fn a_signature_is_valid_for_its_body_within_five_minutes() {
    let mismatch = Err(InvalidCredential::Signature.into());
    for age in [-301, -300, 0, 300, 301] {
        let node = Node::new("enforce", SIGNED_AT + age);
        for (scheme, headers, has_time) in VECTORS {
            let expected = if has_time && age.abs() > 300 {
                Err(InvalidCredential::SignatureTime.into())
            } else {
                Ok(scheme.to_owned())
            };
            assert_eq!(node.sender(headers, BODY), expected, "{age}");
            assert_eq!(node.sender(headers, BODY.trim()), mismatch);
        }
    }
}

#[test]
fn headers_can_have_several_signatures_but_cannot_be_changed() {
    let node = Node::new("enforce", SIGNED_AT);
    for valid in [
        STRIPE.replace(",v1=", ",v0=00,v1=00,v1="),
        STANDARD_WEBHOOKS.replace("v1,", "v1a,AAAA v1,AAAA v1,"),
        STANDARD_WEBHOOKS.replace("webhook-", "svix-"),
        SHOPIFY.replace("x-shopify", "shopify"),
    ] {
        assert!(node.sender(&valid, BODY).is_ok(), "{valid}");
    }
    for invalid in [
        GITHUB[..GITHUB.len() - 2].to_owned(),
        "x-hub-signature-256: sha256=".to_owned(),
        "x-shopify-hmac-sha256: ".to_owned(),
        STRIPE.replace("v1=", "v0="),
        STRIPE.replace("t=1700000000,", ""),
        STRIPE.replace("t=", "t=1700000001,t="),
        SLACK.replace("1700000000", "1700000001"),
        STANDARD_WEBHOOKS.replace("msg_1", "msg_2"),
    ] {
        assert!(node.sender(&invalid, BODY).is_err(), "{invalid}");
    }
    // The signed text is the same if the beginning of a body moves into the id.
    let signature = standard_signature(&SECRET.parse().unwrap(), "a", 1, b"b.1700000000.c");
    let headers =
        format!("webhook-id: a.1.b\nwebhook-timestamp: 1700000000\nwebhook-signature: {signature}");
    assert!(node.sender(&headers, "c").is_err());
}

#[test]
fn a_signature_counts_only_for_the_topics_of_its_principal_and_without_a_key() {
    let node = Node::new("enforce", SIGNED_AT);
    assert_eq!(node.find(GITHUB, "hooks").unwrap().passes(), 1);
    assert!(node.find(GITHUB, "orders").is_none());
    assert!(
        node.find(&format!("{GITHUB}\nx-api-key: k"), "hooks")
            .is_none()
    );
    assert!(node.find("", "hooks").is_none());
    let observing = Node::new("observe", SIGNED_AT);
    assert_eq!(observing.sender(GITHUB, "forged"), Ok(String::new()));
}

#[test]
fn a_signature_is_a_credential_only_for_its_topics_and_under_enforced_rules() {
    for (mode, topic, expected) in [
        ("enforce", "hooks", true),
        ("enforce", "orders", false),
        ("observe", "hooks", false),
    ] {
        let node = Node::new(mode, SIGNED_AT);
        let names = node.access.credential_headers(&topic.parse().unwrap());
        assert_eq!(names.contains(&"x-hub-signature-256"), expected);
        let signed = node.find(GITHUB, topic);
        assert_eq!(signed.is_some_and(|it| it.is_enforced()), expected);
    }
}

#[test]
fn a_secret_is_replaced_without_a_gap_and_a_faulty_file_changes_nothing() {
    let node = Node::new("enforce", SIGNED_AT);
    for (text, is_valid) in [
        (format!("{OTHER_SECRET}\r\n\n{SECRET}\n"), true),
        (String::new(), true),
        ("short".to_owned(), true),
        (OTHER_SECRET.to_owned(), false),
        (format!("{SECRET}\n").repeat(5), false),
    ] {
        node.set_secrets(&text);
        for (_, headers, _) in VECTORS {
            assert_eq!(node.sender(headers, BODY).is_ok(), is_valid, "{text}");
        }
    }
}

#[test]
fn the_node_signs_like_the_library_of_standard_webhooks() {
    let secret: Secret = SECRET.parse().unwrap();
    let signature = standard_signature(&secret, "msg_1", 1_700_000_000, BODY.as_bytes());
    assert!(STANDARD_WEBHOOKS.ends_with(&format!(": {signature}")));
    for invalid in ["whsec_AAAA", &SECRET[6..]] {
        assert!(invalid.parse::<Secret>().is_err());
    }
}
