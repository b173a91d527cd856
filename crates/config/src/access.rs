//! Defines `[access]`: who may send requests.

use std::path::PathBuf;

use crate::key::Kind;
use crate::section::section;
use crate::value::{boolean, file, text};
use crate::{Config, ConfigError};

/// Whoever records the traffic between nodes can test guesses of the secret.
const MIN_SECRET_BYTES: usize = 16;

section! {
    /// Access control: see [security](../operate/security.md).
    ["access"]
    pub struct AccessSettings {
        /// The access file, which says who may do what. Changes apply within 10 s.
        pub file: Option<PathBuf> = file().optional("/etc/sluice/access.toml"),
        /// Whether clients can send their Kafka password or token. Sluice then acts as that user, and
        /// Kafka's ACLs decide.
        pub kafka_logins: bool = boolean().default(false),
        /// The claim that names the user in a token for Kafka. It must be the brokers'
        /// `sasl.oauthbearer.sub.claim.name`.
        pub kafka_token_claim: String = Kind::new("the name of a claim", text).default("sub"),
        /// Whether other machines can use the client port without a credential. Anyone who can connect
        /// can then read and write everything that this node can.
        pub open: bool = boolean().default(false),
        /// Whether clients can create, change and delete topics, without any bounds, while no access rules are enforced.
        pub anyone_manages_topics: bool = boolean().default(false),
    }
}

/// Returns the settings with which Kafka logins would not work, or would not be safe.
pub(crate) fn check_logins(config: &Config) -> Vec<ConfigError> {
    if !config.access.kafka_logins {
        return Vec::new();
    }
    let mut reasons = Vec::new();
    if config.access.open {
        reasons.push("cannot be combined with access.open: choose one".to_owned());
    }
    let protocol = config.kafka.properties.0.get("security.protocol");
    if !protocol.is_some_and(|it| it.to_ascii_lowercase().starts_with("sasl_")) {
        let reason = "needs a listener of Kafka with SASL: set kafka.properties.security.protocol \
                      to SASL_SSL";
        reasons.push(reason.to_owned());
    }
    let first_secret = config.cluster.secret.first();
    let has_key = first_secret.is_some_and(|it| it.reveal().len() >= MIN_SECRET_BYTES);
    if config.cluster.bind.is_some() && !has_key {
        reasons.push(format!(
            "needs a cluster.secret of at least {MIN_SECRET_BYTES} bytes, with which nodes encrypt \
             passwords for each other"
        ));
    }
    let to_error = |reason| ConfigError::new("access.kafka_logins", reason);
    reasons.into_iter().map(to_error).collect()
}
