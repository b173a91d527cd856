//! Keeps the Kafka clients that belong to no session: they look topics up, write records, and read
//! the newest records of a topic. Each Kafka user has an account, and each principal with Kafka
//! clients of its own.
//!
//! ```text
//!   a request as `billing` --> KafkaAccounts::get --> KafkaAccount: cluster, producers
//!                                    |
//!                                    |  opened by the first request
//!                                    |  closed after some minutes without a request
//!                                    '  changed credentials: a new account is opened
//! ```
//! Sessions do not keep an account: each has its own Kafka consumer.

mod account;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::{BlockingPool, Headroom};
use sluice_types::{KafkaIdentity, KafkaUserName};
use tokio::time::sleep;

use crate::client::{AccountLogin, CircuitBreaker, Closer, KafkaLogin, KafkaUsers, admit_client};
use crate::{Config, Error};
pub(crate) use account::KafkaAccount;

/// How long the clients of an account are kept without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long a client must be unused before it is closed for those of another account. Until then,
/// all records in their queues are written or have failed.
const MIN_IDLE_TIME: Duration = Duration::from_secs(60);

/// The Kafka accounts of a node: its own, and those of Kafka users and principals in the
/// access rules.
pub struct KafkaAccounts {
    config: Config,
    own: Arc<KafkaAccount>,
    users: Arc<dyn KafkaUsers>,
    /// At most `Config::max_kafka_accounts`. If the credentials of a user have changed, its former
    /// account stays until it is idle.
    open: Arc<Mutex<Vec<Arc<KafkaAccount>>>>,
    /// Held while an account is opened.
    opening_lock: tokio::sync::Mutex<()>,
    breaker: Arc<CircuitBreaker>,
    closer: Closer,
    blocking: BlockingPool,
}

impl KafkaAccounts {
    /// Opens the node's own Kafka account.
    ///
    /// # Errors
    /// [`Error::Internal`] if librdkafka refuses a property.
    pub fn new(
        config: Config,
        users: Arc<dyn KafkaUsers>,
        closer: Closer,
        blocking: BlockingPool,
    ) -> Result<Self, Error> {
        let breaker = Arc::new(CircuitBreaker::new()?);
        let own = KafkaAccount::open(
            &config,
            KafkaIdentity::NODE,
            AccountLogin::default(),
            Arc::clone(&breaker),
            closer.clone(),
            blocking.clone(),
        )?;
        Ok(Self {
            config,
            own: Arc::new(own),
            users,
            open: Arc::default(),
            opening_lock: tokio::sync::Mutex::default(),
            breaker,
            closer,
            blocking,
        })
    }

    pub fn own(&self) -> &Arc<KafkaAccount> {
        &self.own
    }

    /// Returns the circuit breaker, which all Kafka accounts share.
    pub fn breaker(&self) -> &Arc<CircuitBreaker> {
        &self.breaker
    }

    /// Returns a Kafka user with its current credentials.
    ///
    /// # Errors
    /// [`Error::KafkaUserUnavailable`].
    pub fn login(&self, user: &KafkaUserName) -> Result<KafkaLogin, Error> {
        let user = user.clone();
        match self.users.credentials(&user) {
            Ok(credentials) => Ok(KafkaLogin { user, credentials }),
            Err(reason) => Err(Error::KafkaUserUnavailable { user, reason }),
        }
    }

    /// Returns how the clients for this identity log in now.
    fn account_login(&self, identity: &KafkaIdentity) -> Result<AccountLogin, Error> {
        let user = identity.user.as_ref().map(|user| self.login(user));
        Ok(AccountLogin {
            user: user.transpose()?,
            client_id: identity.client_id().map(str::to_owned),
        })
    }

    /// Returns the Kafka account for this identity, and opens it if necessary.
    ///
    /// # Errors
    /// [`Error::KafkaUserUnavailable`], [`Error::TooManyKafkaClients`].
    pub async fn get(&self, identity: &KafkaIdentity) -> Result<Arc<KafkaAccount>, Error> {
        if *identity == KafkaIdentity::NODE {
            return Ok(Arc::clone(&self.own));
        }
        let login = self.account_login(identity)?;
        if let Some(account) = self.find(identity, &login) {
            return Ok(account);
        }
        let _guard = self.opening_lock.lock().await;
        if let Some(account) = self.find(identity, &login) {
            return Ok(account);
        }
        self.free_capacity(identity)?;
        // Tokens can name any number of principals, which must leave capacity for Kafka users.
        let _admission = admit_client(Headroom {
            is_new: identity.principal.is_some(),
            ..Headroom::NEEDED
        })?;
        let config = self.config.clone();
        let identity = identity.clone();
        let breaker = Arc::clone(&self.breaker);
        let closer = self.closer.clone();
        let blocking = self.blocking.clone();
        let opening = self
            .blocking
            .run(move || KafkaAccount::open(&config, identity, login, breaker, closer, blocking));
        let account = Arc::new(opening.await??);
        self.open.lock().push(Arc::clone(&account));
        self.close_when_idle(&account);
        Ok(account)
    }

    /// Returns all Kafka accounts that are open, also the node's own.
    pub fn all(&self) -> Vec<Arc<KafkaAccount>> {
        let mut all = self.open.lock().clone();
        all.push(Arc::clone(&self.own));
        all
    }

    fn find(&self, identity: &KafkaIdentity, login: &AccountLogin) -> Option<Arc<KafkaAccount>> {
        let open = self.open.lock();
        let account = open
            .iter()
            .find(|account| account.identity == *identity && account.login == *login)?;
        // The lock prevents that the account is closed at this moment.
        account.note_use();
        Some(Arc::clone(account))
    }

    /// Closes the account that has been idle for the longest time, if there is no capacity for a
    /// further one.
    ///
    /// Principals can have only half of the places. Tokens can name any number of principals, and
    /// the Kafka users in the access file must still have capacity.
    fn free_capacity(&self, identity: &KafkaIdentity) -> Result<(), Error> {
        let max_accounts = self.config.max_kafka_accounts;
        let max_principals = max_accounts / 2;
        let mut open = self.open.lock();
        let principals = open.iter().filter(|account| account.has_principal());
        let replaces_principal =
            identity.principal.is_some() && principals.count() >= max_principals;
        if open.len() < max_accounts && !replaces_principal {
            return Ok(());
        }
        let replaceable = open
            .iter()
            .enumerate()
            .filter(|(_, account)| !replaces_principal || account.has_principal());
        let idle_times = replaceable.map(|(index, account)| (index, account.idle_time()));
        match idle_times.max_by_key(|(_, idle_time)| *idle_time) {
            Some((index, idle_time)) if idle_time >= MIN_IDLE_TIME => {
                open.swap_remove(index);
                Ok(())
            }
            _ => Err(Error::TooManyKafkaClients {
                limit: if replaces_principal {
                    max_principals
                } else {
                    max_accounts
                },
            }),
        }
    }

    fn close_when_idle(&self, account: &Arc<KafkaAccount>) {
        let open = Arc::downgrade(&self.open);
        let account = Arc::downgrade(account);
        tokio::spawn(async move {
            while let Some(idle_time) = account.upgrade().map(|account| account.idle_time()) {
                let remaining = IDLE_TIMEOUT.saturating_sub(idle_time);
                sleep(remaining.max(Duration::from_secs(1))).await;
                let Some(open) = open.upgrade() else { return };
                open.lock()
                    .retain(|account| account.idle_time() < IDLE_TIMEOUT);
            }
        });
    }
}
