//! Defines where the settings of Kafka clients come from.

use std::collections::BTreeMap;

use async_trait::async_trait;
use sluice_types::{KafkaTokenError, KafkaUserName};

/// Returns the settings of this node's Kafka clients. The node implements it.
#[async_trait]
pub trait KafkaProperties: Send + Sync + 'static {
    /// Returns the properties as librdkafka names them, for example `bootstrap.servers`,
    /// `security.protocol`, `sasl.username` or `ssl.ca.location`, for a Kafka user. `None` means
    /// the node's own. New connections use the current properties.
    ///
    /// # Errors
    /// Why this node cannot log in as this user, as the end of a sentence.
    fn properties(&self, user: Option<&KafkaUserName>) -> Result<BTreeMap<String, String>, String>;

    /// Returns the first message of a login with a valid token (RFC 7628), if the properties have
    /// `sasl.mechanisms=OAUTHBEARER`. By default there are no tokens.
    ///
    /// # Errors
    /// Why there is no valid token.
    async fn login_message(&self) -> Result<String, KafkaTokenError> {
        Err(KafkaTokenError::Unavailable("no tokens".to_owned()))
    }

    /// Has the token renewed, because a broker has refused it.
    fn note_refused_token(&self) {}
}
