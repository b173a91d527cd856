//! A password or token names its user, but only Kafka can say whether that is true.

use std::sync::Arc;

use sluice_access_rules::{KafkaToken, LoginDigest, kafka_user_of_login};
use sluice_kafka::KafkaCredentials;
use sluice_kafka::client::KafkaLogin;
use sluice_types::{Principal, PrincipalName, Timestamp, TokenClaims};

use crate::InvalidCredential;

/// A password or token with the user that it claims to be of. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) digest: LoginDigest,
    pub(crate) principal: Arc<Principal>,
    pub(super) kafka: KafkaLogin,
}

impl Login {
    /// Reads a password if there is a user, and otherwise a token, whose `claim` names the user.
    pub(super) fn parse(
        digest: LoginDigest,
        user: Option<&str>,
        secret: &str,
        claim: &str,
        ignores_claims: bool,
    ) -> Result<Self, InvalidCredential> {
        let (username, claims, credentials) = match user {
            Some(user) => (
                user.to_owned(),
                TokenClaims::new(),
                parse_password(user, secret)?,
            ),
            None => {
                let KafkaToken { user, end, claims } = parse_token(secret, claim)?;
                let claims = if ignores_claims {
                    TokenClaims::new()
                } else {
                    claims
                };
                let token = secret.to_owned();
                (user, claims, KafkaCredentials::Token { token, end })
            }
        };
        // librdkafka trims a name, so Kafka would take ` alice` for `alice` while the rules would not.
        // All users of Event Hubs have the name `$ConnectionString`, and would share their clients.
        if username.is_empty() || username.trim() != username || username.starts_with('$') {
            return Err(InvalidCredential::KafkaUser);
        }
        let name = format!("{}{username}", PrincipalName::LOGIN_PREFIX).parse();
        let principal = Principal {
            claims,
            ..Principal::named(name.map_err(|_| InvalidCredential::KafkaUser)?)
        };
        Ok(Self {
            digest,
            kafka: KafkaLogin {
                user: kafka_user_of_login(&principal).ok_or(InvalidCredential::KafkaUser)?,
                credentials: Arc::new(credentials),
            },
            principal: Arc::new(principal),
        })
    }

    /// Returns when a token expires.
    pub(crate) fn end(&self) -> Option<Timestamp> {
        token_end(&self.kafka.credentials)
    }
}

pub(super) fn token_end(credentials: &KafkaCredentials) -> Option<Timestamp> {
    match credentials {
        KafkaCredentials::Token { end, .. } => Some(*end),
        KafkaCredentials::Password { .. } | KafkaCredentials::Certificate { .. } => None,
    }
}

fn parse_password(user: &str, password: &str) -> Result<KafkaCredentials, InvalidCredential> {
    if password.trim().is_empty() || password.contains('\0') {
        return Err(InvalidCredential::KafkaPassword);
    }
    // librdkafka would remove it, so Kafka would check another password.
    if password.starts_with([' ', '\t', '\n', '\x0b', '\x0c', '\r']) {
        return Err(InvalidCredential::KafkaPasswordStart);
    }
    Ok(KafkaCredentials::Password {
        username: user.to_owned(),
        password: password.to_owned(),
    })
}

fn parse_token(token: &str, claim: &str) -> Result<KafkaToken, InvalidCredential> {
    let is_of_jwt = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let read = KafkaToken::read(token, claim).filter(|_| token.bytes().all(is_of_jwt));
    read.ok_or(InvalidCredential::KafkaToken)
}
