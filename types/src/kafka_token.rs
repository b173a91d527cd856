//! Defines the error of a Kafka client that cannot get an OAuth token.

/// Explains why there is no token with which a Kafka client could log in (SASL mechanism
/// `OAUTHBEARER`).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KafkaTokenError {
    /// The identity provider does not accept the credentials. The text is its reason.
    #[error("the identity provider gives no token to sasl.oauthbearer.client.id: {0}")]
    Refused(String),
    /// The identity provider cannot be reached, or its answer has no token.
    #[error("there is no token from sasl.oauthbearer.token.endpoint.url: {0}")]
    Unavailable(String),
}
