//! Authenticates requests by the Kafka password or token that they have.
//!
//! Kafka checks credentials only when a connection is opened, and keeps it afterwards. So a request
//! never gets a user's open clients by its name alone: Kafka must have accepted exactly its password,
//! on a new connection, within the last minute.
//!
//! ```text
//!   accepted                     asked again in the background    requests wait for Kafka
//!   |----------------------------|--------------------------------|-------------------->
//!   0                            40 s                             50 s
//!
//!   login.rs      reads the user from a password or token
//!   attempts.rs   limits the logins that Kafka has not accepted before
//!   users.rs      the credentials of each user's Kafka clients; seals them for other nodes
//! ```
//!
//! The principal is `kafka/NAME`. Its passwords share Kafka clients, and so do its tokens whose claims
//! agree. Credentials are only in memory, for 65 minutes after the last request. The owner of a session
//! trusts the entry node's check. During an upgrade to protocol version 4,
//! [claims are ignored](KafkaLogins::ignore_claims_while).
//!
//! # What does not run as the user
//! | feature | runs as | what protects it |
//! |---|---|---|
//! | sessions, writes, streams, newest records, `POST /consume` | the user | Nothing is shared between users. Sessions and streams fetch ahead, so they ask for their topics' ACLs at least every 30 s. |
//! | any request that names a group or a queue | | Kafka is asked for the ACL that the request needs on the group, every 20 s. |
//! | queues | the node | Kafka is asked for the user's ACLs on the group and the topics, every 5 s for a worker. |
//! | lag, backlog and alerts of groups | a session's user, or else the node | Each request asks whether the user may describe the group and its topics. |
//! | lists of sessions, events and workers | the node | A user sees its own, the sessions whose group and topics it may read, and the events of queues that it may describe. |
//! | ending a dead node's transactions | the node | Without its ACL, Kafka ends them at their timeout. |
//! | push, tickets | | Refused: nothing could check the login later. |
//! | the schema API | | Needs a role: Kafka's ACLs do not cover the registry. |

mod attempts;
mod login;
#[cfg(test)]
mod tests;
mod users;

use std::collections::HashMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use ring::hmac;
use ring::rand::SystemRandom;
use sluice_access_rules::{LoginDigest, SealingKeys};
use sluice_kafka::client::KafkaLogin;
use sluice_kafka::{Error, Kafka, KafkaCredentials};
use sluice_runtime::{Deadline, Permits};
use sluice_types::{Clock, KafkaUserName, Timestamp};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{InvalidCredential, LoginSource, NotIdentified};
use attempts::Attempts;
use login::Login;
use users::LoginUsers;

/// After this time, a request has Kafka asked again in the background.
const RECHECK_AFTER: Duration = Duration::from_secs(40);
/// How long a login counts as accepted. With [`STREAM_CHECK_INTERVAL`], it is less than a minute.
const ACCEPTED_FOR: Duration = Duration::from_secs(50);
/// How often an open stream has its login confirmed.
pub const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a login counts as refused. It is short, because a new password can reach a client before
/// it reaches every broker.
const REFUSED_FOR: Duration = Duration::from_secs(5);
/// How long a token is remembered without a request. Clients replace theirs all the time.
const TOKEN_RETENTION: Duration = Duration::from_secs(5 * 60);
const FORGET_INTERVAL: Duration = Duration::from_secs(10);

/// A function that asks Kafka whether it accepts a login.
type AskKafka = Box<dyn Fn(KafkaLogin) -> Asking + Send + Sync>;
type Asking = Pin<Box<dyn Future<Output = Result<bool, Error>> + Send>>;

/// The Kafka logins that this node has seen.
pub struct KafkaLogins {
    token_claim: String,
    /// The SASL mechanism with which passwords are sent.
    mechanism: String,
    /// Random, so that the time of a lookup and a digest in a dump say nothing about a password.
    digest_key: hmac::Key,
    checked: Mutex<HashMap<LoginDigest, Checked>>,
    /// Requests with the same login wait for one check.
    checking: Permits<LoginDigest>,
    attempts: Attempts,
    users: LoginUsers,
    ask_kafka: OnceLock<AskKafka>,
    ignores_claims: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    clock: Arc<dyn Clock>,
}

/// What Kafka has last said about a login.
struct Checked {
    login: Login,
    /// `None` if Kafka has refused it.
    accepted_at: Option<Timestamp>,
    checked_at: Instant,
    recheck_at: Instant,
    used_at: Instant,
}

impl Checked {
    fn is_current(&self) -> bool {
        let lifetime = self.accepted_at.map_or(REFUSED_FOR, |_| ACCEPTED_FOR);
        self.checked_at.elapsed() < lifetime
    }

    /// An accepted login is remembered for longer than it counts, so that it never waits behind failed ones.
    fn is_worth_keeping(&self) -> bool {
        let retention = self
            .login
            .end()
            .map_or(users::RETENTION, |_| TOKEN_RETENTION);
        self.is_current() || (self.accepted_at.is_some() && self.used_at.elapsed() < retention)
    }
}

impl KafkaLogins {
    /// Returns `None` if the system has no random numbers.
    pub(crate) fn new(
        token_claim: String,
        mechanism: String,
        keys: SealingKeys,
        clock: Arc<dyn Clock>,
    ) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            token_claim,
            mechanism,
            digest_key: hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).ok()?,
            checked: Mutex::default(),
            checking: Permits::per_key(1),
            attempts: Attempts::default(),
            users: LoginUsers::new(keys),
            ask_kafka: OnceLock::new(),
            ignores_claims: OnceLock::new(),
            clock,
        }))
    }

    /// Has logins checked by this cluster, which is started later because it needs their credentials.
    pub fn connect(&self, kafka: &Arc<Kafka>) {
        let kafka = Arc::downgrade(kafka);
        let ask = move |login: KafkaLogin| -> Asking {
            let kafka = kafka.upgrade().ok_or(Error::ShuttingDown);
            Box::pin(async move { kafka?.accounts.accepts(login).await })
        };
        self.ask_kafka.get_or_init(|| Box::new(ask));
    }

    /// Lets all tokens with the same name be one Kafka user while `condition` holds. A node before
    /// protocol version 4 knows no other rule, and all nodes must find the same user for a request.
    pub fn ignore_claims_while(&self, condition: impl Fn() -> bool + Send + Sync + 'static) {
        self.ignores_claims.get_or_init(|| Box::new(condition));
    }

    /// Returns the login of a request, if Kafka accepts it. `deadline` is computed only if Kafka is asked.
    pub(crate) async fn authenticate(
        self: &Arc<Self>,
        source: &LoginSource,
        secret: &str,
        deadline: impl FnOnce() -> Deadline,
    ) -> Result<Login, NotIdentified> {
        let user = source.basic_user.as_deref();
        let ignores_claims = user.is_none() && self.ignores_claims.get().is_some_and(|it| it());
        let digest = self.digest(user, secret, ignores_claims);
        if source.is_encrypted
            && let Some(decided) = self.decided(digest)
        {
            return decided;
        }
        let login = Login::parse(digest, user, secret, &self.token_claim, ignores_claims)?;
        if !source.is_encrypted {
            return Err(NotIdentified::PlainConnection);
        }
        // Boxed, because the future would enlarge that of every request.
        Box::pin(self.check(login, source.address, deadline())).await
    }

    /// Checks that Kafka still accepts the login with which a stream was opened.
    ///
    /// # Errors
    /// If Kafka refuses it, or cannot be asked in time.
    pub async fn confirm(self: &Arc<Self>, digest: LoginDigest) -> Result<(), NotIdentified> {
        if let Some(decided) = self.decided(digest) {
            return decided.map(drop);
        }
        let login = self.accepted_before(digest);
        let login = login.ok_or(InvalidCredential::KafkaRefusal)?;
        let deadline = Deadline::after(STREAM_CHECK_INTERVAL);
        self.check(login, None, deadline).await.map(drop)
    }

    /// A token has another digest while its claims are ignored, so no login is used under the other rule.
    fn digest(&self, user: Option<&str>, secret: &str, ignores_claims: bool) -> LoginDigest {
        let mut context = hmac::Context::with_key(&self.digest_key);
        // The user of HTTP Basic has no colon, so no two logins have the same text.
        context.update(&[u8::from(user.is_some()), u8::from(ignores_claims)]);
        for part in [user.unwrap_or_default(), ":", secret] {
            context.update(part.as_bytes());
        }
        let mut digest = [0; 32];
        digest.copy_from_slice(context.sign().as_ref());
        LoginDigest(digest)
    }

    /// Returns Kafka's last decision, unless it is too old. An accepted login is offered to its user's clients.
    fn decided(self: &Arc<Self>, digest: LoginDigest) -> Option<Result<Login, NotIdentified>> {
        let mut all = self.checked.lock();
        let checked = all.get_mut(&digest).filter(|it| it.is_current())?;
        let Some(accepted_at) = checked.accepted_at else {
            return Some(Err(self.refusal(&checked.login).into()));
        };
        let login = checked.login.clone();
        checked.used_at = Instant::now();
        let is_due = checked.recheck_at <= checked.used_at;
        if is_due {
            // If this check fails, requests ask themselves when the decision is too old.
            checked.recheck_at += ACCEPTED_FOR;
        }
        drop(all);
        let now = self.clock.now();
        if login.end().is_some_and(|end| end <= now) {
            return Some(Err(InvalidCredential::Ended.into()));
        }
        if is_due {
            tokio::spawn(Arc::clone(self).recheck(login.clone()));
        }
        self.users.offer(&login.kafka, accepted_at, now);
        Some(Ok(login))
    }

    fn refusal(&self, login: &Login) -> InvalidCredential {
        if login.end().is_some() {
            return InvalidCredential::KafkaRefusal;
        }
        let mechanism = self.mechanism.clone();
        InvalidCredential::KafkaPasswordRefusal { mechanism }
    }

    fn accepted_before(&self, digest: LoginDigest) -> Option<Login> {
        let all = self.checked.lock();
        let checked = all.get(&digest).filter(|it| it.accepted_at.is_some())?;
        Some(checked.login.clone())
    }

    async fn recheck(self: Arc<Self>, login: Login) {
        let _only_check = self.checking.acquire(Some(&login.digest)).await;
        if let Err(error) = self.ask(login).await {
            tracing::debug!(%error, "a kafka login cannot be checked again");
        }
    }

    /// Waits for Kafka's decision on a login.
    async fn check(
        self: &Arc<Self>,
        login: Login,
        address: Option<IpAddr>,
        deadline: Deadline,
    ) -> Result<Login, NotIdentified> {
        if login.end().is_some_and(|end| end <= self.clock.now()) {
            return Err(InvalidCredential::Ended.into());
        }
        let checking = timeout_at(deadline.instant(), self.check_in_turn(login, address));
        let checked = checking.await.ok().flatten();
        checked.unwrap_or_else(|| {
            let reason = "no broker has checked the login in time".to_owned();
            Err(NotIdentified::Kafka(Error::KafkaUnavailable(reason)))
        })
    }

    async fn check_in_turn(
        self: &Arc<Self>,
        login: Login,
        address: Option<IpAddr>,
    ) -> Option<Result<Login, NotIdentified>> {
        let digest = login.digest;
        let only_check = self.checking.acquire(Some(&digest)).await;
        if let Some(decided) = self.decided(digest) {
            return Some(decided);
        }
        let mut attempt = None;
        if self.accepted_before(digest).is_none() {
            attempt = self.attempts.begin(address, &login).await;
            if attempt.is_none() {
                return Some(Err(NotIdentified::TooManyLogins));
            }
        }
        // In a task of its own, or a client could free its place by closing the connection.
        let (sender, result) = oneshot::channel();
        let logins = Arc::clone(self);
        tokio::spawn(async move {
            let asked = logins.ask(login).await;
            let is_refused = asked == Ok(false);
            drop(only_check);
            let _ = sender.send(asked);
            if let Some(attempt) = attempt.filter(|_| is_refused) {
                logins.attempts.fail(attempt).await;
            }
        });
        match result.await.ok()? {
            Ok(_) => self.decided(digest),
            Err(Error::KafkaUserUnavailable { .. }) => {
                Some(Err(InvalidCredential::KafkaMechanism.into()))
            }
            Err(error) => Some(Err(NotIdentified::Kafka(error))),
        }
    }

    /// Asks Kafka, and stores its decision.
    async fn ask(&self, login: Login) -> Result<bool, Error> {
        let ask_kafka = self.ask_kafka.get().ok_or(Error::ShuttingDown)?;
        let asked_at = Instant::now();
        let asked_on_clock = self.clock.now();
        let is_accepted = ask_kafka(login.kafka.clone()).await?;
        if !is_accepted {
            self.users.withdraw(&login.kafka);
        }
        let checked = Checked {
            accepted_at: is_accepted.then_some(asked_on_clock),
            // The password may have changed while the response was on its way.
            checked_at: if is_accepted {
                asked_at
            } else {
                Instant::now()
            },
            recheck_at: asked_at + RECHECK_AFTER,
            used_at: asked_at,
            login,
        };
        self.checked.lock().insert(checked.login.digest, checked);
        Ok(is_accepted)
    }

    /// Removes the passwords and tokens that nobody uses from memory. Never ends.
    pub(crate) async fn forget_unused(self: Arc<Self>) {
        loop {
            sleep(FORGET_INTERVAL).await;
            self.checked.lock().retain(|_, it| it.is_worth_keeping());
            self.users.forget_unused();
        }
    }

    /// Returns the credentials with which the Kafka clients of a user log in.
    pub(crate) fn credentials(&self, user: &KafkaUserName) -> Option<Arc<KafkaCredentials>> {
        // A client with an expired token does not fail, but waits for another one.
        let credentials = self.users.credentials(user)?;
        let has_expired = login::token_end(&credentials).is_some_and(|end| end <= self.clock.now());
        (!has_expired).then_some(credentials)
    }

    /// Returns the credentials of a user, encrypted for the other nodes.
    pub fn seal(&self, user: &KafkaUserName) -> Option<String> {
        self.users.seal(user)
    }

    /// Takes the credentials that the entry node of a call has checked and sealed. Returns `false` if
    /// they cannot be read, or are not those of this user.
    pub fn receive(&self, user: &KafkaUserName, sealed: &str) -> bool {
        self.users.offer_sealed(user, sealed, self.clock.now())
    }
}
