//! A password or token names its user, but only Kafka can say whether that is true.

use std::sync::Arc;

use sluice_access_rules::{LoginDigest, read_kafka_token};
use sluice_kafka::KafkaCredentials;
use sluice_kafka::client::KafkaLogin;
use sluice_types::{KafkaUserName, PrincipalName, Timestamp};

use crate::InvalidCredential;

/// A password or token with the user that it claims to be of. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) digest: LoginDigest,
    pub(crate) principal: PrincipalName,
    pub(super) kafka: KafkaLogin,
}

impl Login {
    /// Reads a password if there is a user, and otherwise a token, whose `claim` names the user.
    pub(super) fn parse(
        digest: LoginDigest,
        user: Option<&str>,
        secret: &str,
        claim: &str,
    ) -> Result<Self, InvalidCredential> {
        let (username, credentials) = match user {
            Some(user) => parse_password(user, secret)?,
            None => parse_token(secret, claim)?,
        };
        // librdkafka trims a name, so Kafka would take ` alice` for `alice` while the rules would not.
        // All users of Event Hubs have the name `$ConnectionString`, and would share their clients.
        if username.is_empty() || username.trim() != username || username.starts_with('$') {
            return Err(InvalidCredential::KafkaUser);
        }
        let principal = format!("{}{username}", PrincipalName::LOGIN_PREFIX).parse();
        Ok(Self {
            digest,
            principal: principal.map_err(|_| InvalidCredential::KafkaUser)?,
            kafka: KafkaLogin {
                user: KafkaUserName::of_login(&username),
                credentials: Arc::new(credentials),
            },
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

fn parse_password(
    user: &str,
    password: &str,
) -> Result<(String, KafkaCredentials), InvalidCredential> {
    if password.trim().is_empty() || password.contains('\0') {
        return Err(InvalidCredential::KafkaPassword);
    }
    let credentials = KafkaCredentials::Password {
        username: user.to_owned(),
        password: password.to_owned(),
    };
    Ok((user.to_owned(), credentials))
}

fn parse_token(token: &str, claim: &str) -> Result<(String, KafkaCredentials), InvalidCredential> {
    let is_of_jwt = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let read = read_kafka_token(token, claim).filter(|_| token.bytes().all(is_of_jwt));
    let (user, end) = read.ok_or(InvalidCredential::KafkaToken)?;
    let token = token.to_owned();
    Ok((user, KafkaCredentials::Token { token, end }))
}
