//! Logs a Kafka client in, as the node's own user or as another one.

use std::fmt;
use std::sync::Arc;

use rdkafka::client::Client;
use rdkafka::{ClientConfig, ClientContext};
use sluice_types::{KafkaUserName, Timestamp};

use super::NodeCredentials;
use super::librdkafka_client::set_token;
use super::oauth::{set_user_token, take_user_token};
use crate::Error;

/// The password, token or certificate of a Kafka user. `Debug` hides them.
#[derive(Clone, PartialEq, Eq)]
pub enum KafkaCredentials {
    /// For SASL with the mechanism `PLAIN` or `SCRAM`.
    Password { username: String, password: String },
    /// For SASL with the mechanism `OAUTHBEARER`.
    Token { token: String, end: Timestamp },
    /// For mutual TLS. Both texts are PEM.
    Certificate {
        /// The certificate, and those of its issuers.
        certificate: String,
        key: String,
    },
}

impl fmt::Debug for KafkaCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Password { .. } => "(secret password)",
            Self::Token { .. } => "(secret token)",
            Self::Certificate { .. } => "(secret key)",
        })
    }
}

/// The source of the credentials of Kafka users. The node implements it with its access rules.
pub trait KafkaUsers: Send + Sync + 'static {
    /// Returns the current credentials of a user. This is called for every request and once a
    /// second for every session, also on async threads.
    ///
    /// # Errors
    /// Why this node does not have them, as the end of a sentence. Clients see it.
    fn credentials(&self, user: &KafkaUserName) -> Result<Arc<KafkaCredentials>, String>;
}

/// An empty set of Kafka users, for a node without access rules.
#[derive(Clone, Copy, Debug)]
pub struct NoKafkaUsers;

impl KafkaUsers for NoKafkaUsers {
    fn credentials(&self, _: &KafkaUserName) -> Result<Arc<KafkaCredentials>, String> {
        Err("this node has no access rules".to_owned())
    }
}

/// A Kafka user with its credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaLogin {
    pub user: KafkaUserName,
    pub credentials: Arc<KafkaCredentials>,
}

/// The properties with which the node itself may show a certificate. A user replaces all of them.
pub(super) const CERTIFICATE_PROPERTIES: &[&str] = &[
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.key.location",
    "ssl.key.pem",
    "ssl.key.password",
    "ssl.keystore.location",
    "ssl.keystore.password",
];

/// The credentials and the `client.id` of one account's Kafka clients. A client keeps those with
/// which it was created, so it must be replaced when they change. The default adds nothing to the
/// configured properties.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountLogin {
    /// The clients of other users need them too, for the CAs.
    pub node: Arc<NodeCredentials>,
    /// The Kafka user as which the clients log in; `None` for the node's own.
    pub user: Option<KafkaLogin>,
    /// Their `client.id`. `None` if each kind of client keeps its own, which begins with `sluice`.
    pub client_id: Option<String>,
}

impl AccountLogin {
    /// Returns whether the logins differ at most in what a running client can change: the password or
    /// the token.
    pub fn has_same_certificates(&self, other: &Self) -> bool {
        let is_same_node = Arc::ptr_eq(&self.node, &other.node);
        (is_same_node || self.node.has_same_tls_files(&other.node))
            && self.user_certificate() == other.user_certificate()
            && self
                .uses_token()
                .zip(other.uses_token())
                .is_none_or(|(own, other)| own == other)
    }

    /// `None` for the node's own user.
    fn uses_token(&self) -> Option<bool> {
        let credentials = &*self.user.as_ref()?.credentials;
        Some(matches!(credentials, KafkaCredentials::Token { .. }))
    }

    fn user_certificate(&self) -> Option<&KafkaCredentials> {
        let credentials = &*self.user.as_ref()?.credentials;
        matches!(credentials, KafkaCredentials::Certificate { .. }).then_some(credentials)
    }

    /// Changes the configured settings of a client to those of this account. The login must not be
    /// dropped before the client is created.
    ///
    /// # Errors
    /// [`Error::KafkaUserUnavailable`].
    pub fn apply(&self, client: &mut ClientConfig) -> Result<(), Error> {
        self.node.apply(client);
        if let Some(user) = &self.user {
            user.apply(client)?;
        }
        if let Some(client_id) = &self.client_id {
            client.set("client.id", client_id);
        }
        Ok(())
    }

    /// Makes a running client use the password or token of this login, if it has one, for the connections that
    /// it opens later. `settings` are the client's, without a login.
    pub(crate) fn set_password(
        &self,
        client: &Client<impl ClientContext>,
        mut settings: ClientConfig,
    ) {
        if self.apply(&mut settings).is_err() {
            return;
        }
        if let Some(token) = take_user_token(&mut settings) {
            return set_token(client, &token);
        }
        let username = settings.get("sasl.username");
        let Some((username, password)) = username.zip(settings.get("sasl.password")) else {
            return;
        };
        if let Err(error) = client.sasl_set_credentials(username, password) {
            tracing::warn!(%error, "a kafka client does not accept its new password");
        }
    }
}

impl KafkaLogin {
    /// Makes a Kafka client log in as this user. Its other settings stay as they are.
    ///
    /// # Errors
    /// [`Error::KafkaUserUnavailable`] if Kafka would take the client for another user, because the
    /// node's settings do not use credentials of this kind.
    fn apply(&self, client: &mut ClientConfig) -> Result<(), Error> {
        let protocol = client.get("security.protocol").unwrap_or("plaintext");
        let protocol = protocol.to_ascii_lowercase();
        match &*self.credentials {
            KafkaCredentials::Password { username, password } => {
                let names = ["sasl.mechanisms", "sasl.mechanism"];
                let mechanism = names.into_iter().find_map(|name| client.get(name));
                let takes_password = mechanism.is_some_and(|mechanism| {
                    mechanism == "PLAIN" || mechanism.starts_with("SCRAM-")
                });
                if !protocol.starts_with("sasl_") || !takes_password {
                    return Err(self.refuse("it has a password, but this node's security.protocol and sasl.mechanisms use none"));
                }
                client
                    .set("sasl.username", username)
                    .set("sasl.password", password);
            }
            KafkaCredentials::Token { token, end } => {
                if !protocol.starts_with("sasl_") {
                    return Err(
                        self.refuse("it has a token, but this node's security.protocol uses none")
                    );
                }
                set_user_token(client, token, *end);
            }
            KafkaCredentials::Certificate { certificate, key } => {
                if protocol != "ssl" {
                    return Err(self.refuse(
                        "it has a certificate, but this node's security.protocol is not ssl",
                    ));
                }
                for name in CERTIFICATE_PROPERTIES {
                    client.remove(name);
                }
                client
                    .set("ssl.certificate.pem", certificate)
                    .set("ssl.key.pem", key);
            }
        }
        Ok(())
    }

    fn refuse(&self, reason: &str) -> Error {
        Error::KafkaUserUnavailable {
            user: self.user.clone(),
            reason: reason.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(credentials: KafkaCredentials) -> KafkaLogin {
        KafkaLogin {
            user: "billing".parse().unwrap(),
            credentials: Arc::new(credentials),
        }
    }

    fn password() -> KafkaLogin {
        login(KafkaCredentials::Password {
            username: "alice".to_owned(),
            password: "hunter2".to_owned(),
        })
    }

    fn certificate() -> KafkaLogin {
        login(KafkaCredentials::Certificate {
            certificate: "C".to_owned(),
            key: "hunter2".to_owned(),
        })
    }

    fn node_config(properties: &[(&str, &str)]) -> ClientConfig {
        let mut client = ClientConfig::new();
        for (name, value) in properties {
            client.set(*name, *value);
        }
        client
    }

    #[test]
    fn a_user_replaces_the_credentials_of_the_node() {
        let mut client = node_config(&[
            ("security.protocol", "SASL_SSL"),
            ("sasl.mechanisms", "SCRAM-SHA-512"),
            ("sasl.username", "sluice"),
            ("sasl.password", "of-the-node"),
        ]);
        password().apply(&mut client).unwrap();
        assert_eq!(client.get("sasl.username"), Some("alice"));
        assert_eq!(client.get("sasl.password"), Some("hunter2"));

        let mut client = node_config(&[
            ("security.protocol", "ssl"),
            ("ssl.keystore.location", "/node.p12"),
        ]);
        certificate().apply(&mut client).unwrap();
        assert_eq!(client.get("ssl.keystore.location"), None);
        assert_eq!(client.get("ssl.certificate.pem"), Some("C"));
    }

    #[test]
    fn a_client_never_logs_in_as_the_node_instead() {
        for properties in [
            &[][..],
            &[("security.protocol", "ssl")],
            &[("security.protocol", "sasl_ssl")],
            &[
                ("security.protocol", "sasl_ssl"),
                ("sasl.mechanism", "OAUTHBEARER"),
            ],
        ] {
            let refused = password().apply(&mut node_config(properties));
            assert!(matches!(refused, Err(Error::KafkaUserUnavailable { .. })));
        }
        for protocol in ["plaintext", "sasl_ssl"] {
            let refused = certificate().apply(&mut node_config(&[("security.protocol", protocol)]));
            assert!(matches!(refused, Err(Error::KafkaUserUnavailable { .. })));
        }
    }

    #[test]
    fn debug_output_has_no_secret() {
        for login in [password(), certificate()] {
            assert!(!format!("{login:?}").contains("hunter2"));
        }
    }
}
