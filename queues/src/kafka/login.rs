//! Logs a connection in to Kafka with SASL.

use std::time::Duration;

use bytes::Bytes;
use kacrab_protocol::generated::{
    ErrorCode, SaslAuthenticateRequestData, SaslAuthenticateResponseData, SaslHandshakeRequestData,
};

use super::connection::BrokerConnection;
use super::error::Error;
use super::requests::kafka_text;
use super::scram::ScramExchange;
pub(super) use super::scram::ScramHash;
use crate::KafkaProperties;

/// Selects the SASL mechanism and the credentials with which a Kafka client logs in. It has no
/// `Debug`, because it contains secrets.
pub(super) enum Login {
    Plain(Password),
    Scram(ScramHash, Password),
    /// With a token of an identity provider, which the node gets.
    Token,
}

/// Holds a Kafka user with its password.
pub(super) struct Password {
    pub(super) username: String,
    pub(super) password: String,
}

impl Login {
    fn mechanism(&self) -> &'static str {
        match self {
            Self::Plain(_) => "PLAIN",
            Self::Scram(ScramHash::Sha256, _) => "SCRAM-SHA-256",
            Self::Scram(ScramHash::Sha512, _) => "SCRAM-SHA-512",
            Self::Token => "OAUTHBEARER",
        }
    }

    /// Logs the broker connection in with SASL. This can be repeated on the same connection
    /// (KIP-368). Returns for how long the login is valid, if that is limited.
    pub(super) async fn log_in(
        &self,
        connection: &mut BrokerConnection,
        properties: &dyn KafkaProperties,
    ) -> Result<Option<Duration>, Error> {
        let handshake = SaslHandshakeRequestData {
            mechanism: kafka_text(self.mechanism()),
            ..SaslHandshakeRequestData::default()
        };
        let answer = connection.exchange(&handshake).await?;
        if answer.error_code != ErrorCode::None.code() {
            let offered: Vec<&str> = answer.mechanisms.iter().map(|name| name.as_str()).collect();
            return Err(Error::LoginRefused(format!(
                "the broker does not offer {}, only {}",
                self.mechanism(),
                offered.join(", ")
            )));
        }
        let last = match self {
            Self::Plain(login) => {
                let message = format!("\0{}\0{}", login.username, login.password);
                authenticate(connection, message).await?
            }
            Self::Scram(hash, login) => {
                let (exchange, first) = ScramExchange::start(*hash, login)?;
                let answer = authenticate(connection, first).await?;
                let (signature, last) = exchange.finish(&answer.auth_bytes)?;
                let answer = authenticate(connection, last).await?;
                signature.check(&answer.auth_bytes)?;
                answer
            }
            Self::Token => {
                let message = properties.login_message().await?;
                let answer = authenticate_with_token(connection, message).await;
                if let Err(Error::LoginRefused(_)) = answer {
                    properties.note_refused_token();
                }
                answer?
            }
        };
        let lifetime = u64::try_from(last.session_lifetime_ms).unwrap_or(0);
        Ok((lifetime > 0).then(|| Duration::from_millis(lifetime)))
    }
}

/// Sends the token. The answer to one that the broker refuses has no error code, but a text.
async fn authenticate_with_token(
    connection: &mut BrokerConnection,
    message: String,
) -> Result<SaslAuthenticateResponseData, Error> {
    let answer = authenticate(connection, message).await?;
    if answer.auth_bytes.is_empty() {
        return Ok(answer);
    }
    // The broker records the failed login when it gets this message (RFC 7628, section 3.2.3).
    let _ = authenticate(connection, "\x01".to_owned()).await;
    let reason = String::from_utf8_lossy(&answer.auth_bytes);
    Err(Error::LoginRefused(format!(
        "the broker refuses the token: {reason}"
    )))
}

async fn authenticate(
    connection: &mut BrokerConnection,
    message: String,
) -> Result<SaslAuthenticateResponseData, Error> {
    let request = SaslAuthenticateRequestData {
        auth_bytes: Bytes::from(message),
        ..SaslAuthenticateRequestData::default()
    };
    let answer = connection.exchange(&request).await?;
    match answer.error_code {
        0 => Ok(answer),
        _ => Err(Error::LoginRefused(match answer.error_message {
            Some(message) => message.to_string(),
            None => "the broker gives no reason".to_owned(),
        })),
    }
}
