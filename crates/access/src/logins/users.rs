//! All Kafka clients of a user on a node log in with the same credentials, although its requests can
//! have different ones: each instance of a service has its own token. This chooses them, among those
//! that Kafka has accepted, and takes them to the owner of a session.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sluice_access_rules::SealingKeys;
use sluice_kafka::KafkaCredentials;
use sluice_kafka::client::KafkaLogin;
use sluice_types::{KafkaUserName, Timestamp};
use tokio::time::Instant;

use super::login::token_end;

/// How long credentials are kept without a request. A session can live an hour without one.
pub(super) const RETENTION: Duration = Duration::from_secs(65 * 60);

/// The credentials of the users that have sent their own login. They are only in memory.
pub(super) struct LoginUsers {
    current: Mutex<HashMap<KafkaUserName, Current>>,
    keys: SealingKeys,
}

struct Current {
    credentials: Arc<KafkaCredentials>,
    /// When Kafka has last accepted them, on whichever node.
    accepted_at: Timestamp,
    used_at: Instant,
}

/// What one node seals for another. It has no `Debug`.
#[derive(Serialize, Deserialize)]
struct Forwarded {
    user: KafkaUserName,
    secret: ForwardedSecret,
    accepted_at_ms: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ForwardedSecret {
    Password { username: String, password: String },
    Token { token: String, end_ms: i64 },
}

impl Current {
    /// Returns whether the clients should change to other credentials. That replaces most of them, so
    /// a token stays until another one lasts twice as long.
    fn yields_to(&self, other: &KafkaCredentials, accepted_at: Timestamp, now: Timestamp) -> bool {
        let remaining = |end: Timestamp| end.as_millis().saturating_sub(now.as_millis());
        match (token_end(&self.credentials), token_end(other)) {
            (Some(own), Some(other)) => remaining(own) < remaining(other) / 2,
            // Kafka stops accepting a replaced password, so the new one wins and stays.
            _ => self.accepted_at < accepted_at,
        }
    }
}

impl LoginUsers {
    pub(super) fn new(keys: SealingKeys) -> Self {
        Self {
            current: Mutex::default(),
            keys,
        }
    }

    pub(super) fn credentials(&self, user: &KafkaUserName) -> Option<Arc<KafkaCredentials>> {
        Some(Arc::clone(&self.current.lock().get(user)?.credentials))
    }

    /// Notes that a request has credentials which Kafka has accepted.
    pub(super) fn offer(&self, login: &KafkaLogin, accepted_at: Timestamp, now: Timestamp) {
        let offered = || Current {
            credentials: Arc::clone(&login.credentials),
            accepted_at,
            used_at: Instant::now(),
        };
        let mut all = self.current.lock();
        let current = all.entry(login.user.clone()).or_insert_with(offered);
        if current.credentials == login.credentials {
            current.accepted_at = current.accepted_at.max(accepted_at);
        } else if current.yields_to(&login.credentials, accepted_at, now) {
            *current = offered();
        }
        current.used_at = Instant::now();
    }

    /// Keeps new clients from using credentials that Kafka refuses.
    pub(super) fn withdraw(&self, login: &KafkaLogin) {
        let mut all = self.current.lock();
        if all
            .get(&login.user)
            .is_some_and(|it| it.credentials == login.credentials)
        {
            all.remove(&login.user);
        }
    }

    pub(super) fn forget_unused(&self) {
        let mut all = self.current.lock();
        all.retain(|_, current| current.used_at.elapsed() < RETENTION);
    }

    /// Returns the user's credentials in a form that only the nodes of this cluster can read.
    pub(super) fn seal(&self, user: &KafkaUserName) -> Option<String> {
        let all = self.current.lock();
        let current = all.get(user)?;
        let secret = match KafkaCredentials::clone(&current.credentials) {
            KafkaCredentials::Password { username, password } => {
                ForwardedSecret::Password { username, password }
            }
            KafkaCredentials::Token { token, end } => ForwardedSecret::Token {
                token,
                end_ms: end.as_millis(),
            },
            KafkaCredentials::Certificate { .. } => return None,
        };
        let forwarded = Forwarded {
            user: user.clone(),
            secret,
            accepted_at_ms: current.accepted_at.as_millis(),
        };
        drop(all);
        self.keys.seal(&forwarded)
    }

    /// Offers the credentials that another node has sealed. Returns `false` unless they are this user's.
    pub(super) fn offer_sealed(&self, user: &KafkaUserName, sealed: &str, now: Timestamp) -> bool {
        let opened = self.keys.open::<Forwarded>(sealed);
        let Some(forwarded) = opened.filter(|it| it.user == *user) else {
            return false;
        };
        let credentials = match forwarded.secret {
            ForwardedSecret::Password { username, password } => {
                KafkaCredentials::Password { username, password }
            }
            ForwardedSecret::Token { token, end_ms } => KafkaCredentials::Token {
                token,
                end: Timestamp::from_millis(end_ms),
            },
        };
        let login = KafkaLogin {
            user: forwarded.user,
            credentials: Arc::new(credentials),
        };
        self.offer(
            &login,
            Timestamp::from_millis(forwarded.accepted_at_ms),
            now,
        );
        true
    }
}
