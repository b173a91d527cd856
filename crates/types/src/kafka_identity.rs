//! Defines the Kafka identity of a request.

use uuid::Uuid;

use crate::PrincipalName;
use crate::id::{is_url_safe, text_id};

/// The Kafka identity of a request that does not go through the Kafka consumer of a session.
/// Kafka's ACLs apply to the user, and its quotas to the user and to the `client.id`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KafkaIdentity {
    /// The Kafka user of the access file or of a login; `None` for the node's own.
    pub user: Option<KafkaUserName>,
    /// The principal that has Kafka clients of its own, with its name as `client.id`. `None` if all
    /// who have the same Kafka user share their clients.
    pub principal: Option<PrincipalName>,
}

impl KafkaIdentity {
    pub const NODE: Self = Self {
        user: None,
        principal: None,
    };

    /// Returns the identity that all principals with this Kafka user share.
    pub fn shared(user: Option<KafkaUserName>) -> Self {
        Self {
            user,
            principal: None,
        }
    }

    /// Returns Kafka's `client.id`. `None` for the node itself: its clients have different ones,
    /// which begin with `sluice`.
    pub fn client_id(&self) -> Option<&str> {
        let principal = self.principal.as_ref().map(PrincipalName::as_str);
        principal.or(self.user.as_ref().map(KafkaUserName::as_str))
    }

    /// Returns Kafka's `client.id` for a session that several clients with this identity share.
    pub fn session_client_id(&self) -> &str {
        self.client_id().unwrap_or("sluice")
    }
}

text_id! {
    /// The name of a Kafka user in the access file: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    ///
    /// It is not the name with which Sluice logs in to Kafka. That one may have any characters.
    pub struct KafkaUserName(max 64, check_url_safe);
}

impl KafkaUserName {
    const LOGIN_PREFIX: &str = "login.";
    /// What a hash and the prefix leave of the longest name.
    const MAX_READABLE_CHARS: usize = 25;

    /// Returns the name under which sessions and clients know a user that has sent its own Kafka
    /// login: `login.alice.HASH`. Sessions are stored with it, so it must never change.
    pub fn of_login(username: &str) -> Self {
        let readable = username.chars().filter(|it| is_url_safe(*it));
        let readable = String::from_iter(readable.take(Self::MAX_READABLE_CHARS));
        let hash = Uuid::new_v5(&Uuid::NAMESPACE_URL, username.as_bytes()).simple();
        Self(format!("{}{readable}.{hash}", Self::LOGIN_PREFIX).into())
    }

    /// Returns whether only the user's own requests bring its credentials to a node.
    pub fn is_login(&self) -> bool {
        let rest = self.0.strip_prefix(Self::LOGIN_PREFIX);
        let parts = rest.and_then(|rest| rest.rsplit_once('.'));
        parts.is_some_and(|(_, hash)| Uuid::try_parse(hash).is_ok())
    }
}

/// The reason why there is no token with which a Kafka client could log in (SASL mechanism
/// `OAUTHBEARER`).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KafkaTokenError {
    /// The identity provider does not accept the credentials. The text is its reason.
    #[error("the identity provider gives no token to sasl.oauthbearer.client.id: {0}")]
    Refused(String),
    /// The identity provider cannot be reached, or its response has no token.
    #[error("there is no token from sasl.oauthbearer.token.endpoint.url: {0}")]
    Unavailable(String),
    /// The node has no credentials of AWS with which it could sign a token.
    #[error("there are no credentials of AWS: {0}")]
    NoAwsCredentials(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_login_has_a_valid_and_lasting_name_of_its_own() {
        let alice = KafkaUserName::of_login("alice");
        assert_eq!(
            alice.as_str(),
            "login.alice.9750dcc2516e5ea08a2654fa6ff6986b"
        );
        assert_ne!(alice, KafkaUserName::of_login("al ice"));
        for username in ["alice", "é", &"a.".repeat(100)] {
            let name = KafkaUserName::of_login(username);
            assert_eq!(name.as_str().parse(), Ok(name.clone()));
            assert!(name.is_login(), "{name} must count as a login");
        }
        assert!(!"login.billing".parse::<KafkaUserName>().unwrap().is_login());
    }

    #[test]
    fn the_client_id_is_the_principal_with_clients_of_its_own_or_else_the_kafka_user() {
        let alice: Option<KafkaUserName> = "alice".parse().ok();
        assert_eq!(KafkaIdentity::NODE.client_id(), None);
        assert_eq!(KafkaIdentity::NODE.session_client_id(), "sluice");
        let shared = KafkaIdentity::shared(alice.clone());
        assert_eq!(shared.client_id(), Some("alice"));
        for user in [None, alice] {
            let own = KafkaIdentity {
                user,
                principal: "corp/billing".parse().ok(),
            };
            assert_eq!(own.client_id(), Some("corp/billing"));
            assert_eq!(own.session_client_id(), "corp/billing");
        }
    }
}
