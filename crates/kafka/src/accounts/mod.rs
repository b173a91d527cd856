//! Keeps the Kafka clients that belong to no session: they look topics up, write records, and read
//! the newest records of a topic. Each Kafka user has an account, and each principal with Kafka
//! clients of its own.
//!
//! ```text
//!   a request as `billing` --> KafkaAccounts::get --> KafkaAccount: cluster, producers
//!                                    |
//!                                    |  opened by the first request
//!                                    |  closed after some minutes without a request
//!                                    '  changed credentials: its clients are replaced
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

use crate::client::{
    AccountLogin, CircuitBreaker, Closer, KafkaCluster, KafkaLogin, KafkaUsers, NodeCredentials,
    admit_client,
};
use crate::{Config, Error};
pub(crate) use account::KafkaAccount;

/// How long the clients of an account are kept without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long a client must be unused before it is closed for those of another account. Until then,
/// all records in their queues are written or have failed.
const MIN_IDLE_TIME: Duration = Duration::from_secs(60);
/// How long a broker may take to accept new credentials.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The Kafka accounts of a node: its own, and those of Kafka users and principals in the
/// access rules.
pub struct KafkaAccounts {
    config: Config,
    own: Arc<KafkaAccount>,
    users: Arc<dyn KafkaUsers>,
    /// At most `Config::max_kafka_accounts`.
    open: Arc<Mutex<Vec<Arc<KafkaAccount>>>>,
    /// Held while an account is opened, or its clients are replaced.
    opening_lock: tokio::sync::Mutex<()>,
    breaker: Arc<CircuitBreaker>,
    closer: Closer,
    blocking: BlockingPool,
}

impl KafkaAccounts {
    /// Opens the node's own Kafka account.
    ///
    /// # Errors
    /// [`Error::Internal`] if a file with credentials cannot be read, or librdkafka refuses a
    /// property.
    pub fn new(
        config: Config,
        users: Arc<dyn KafkaUsers>,
        closer: Closer,
        blocking: BlockingPool,
    ) -> Result<Self, Error> {
        let breaker = Arc::new(CircuitBreaker::new()?);
        let login = AccountLogin {
            node: Arc::new(NodeCredentials::read(&config).map_err(Error::Internal)?),
            ..AccountLogin::default()
        };
        let cluster = KafkaCluster::new(&config, &login, Arc::clone(&breaker), closer.clone())?;
        let own = KafkaAccount::new(KafkaIdentity::NODE, cluster, &blocking);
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

    /// Returns how a new client of a Kafka user logs in now; without a user, of the node itself.
    ///
    /// # Errors
    /// [`Error::KafkaUserUnavailable`].
    pub fn login(&self, user: Option<&KafkaUserName>) -> Result<AccountLogin, Error> {
        Ok(AccountLogin {
            user: user.map(|user| self.user_login(user)).transpose()?,
            ..self.own.login()
        })
    }

    fn user_login(&self, user: &KafkaUserName) -> Result<KafkaLogin, Error> {
        let user = user.clone();
        match self.users.credentials(&user) {
            Ok(credentials) => Ok(KafkaLogin { user, credentials }),
            Err(reason) => Err(Error::KafkaUserUnavailable { user, reason }),
        }
    }

    /// Returns how the clients for this identity log in now.
    fn account_login(&self, identity: &KafkaIdentity) -> Result<AccountLogin, Error> {
        Ok(AccountLogin {
            client_id: identity.client_id().map(str::to_owned),
            ..self.login(identity.user.as_ref())?
        })
    }

    /// Checks that a broker accepts a login, with a client that nothing else uses.
    ///
    /// # Errors
    /// [`Error::Internal`] if librdkafka cannot use the credentials, [`Error::AccessDenied`],
    /// [`Error::KafkaUnavailable`], [`Error::KafkaUserUnavailable`], [`Error::LimitReached`].
    pub async fn try_login(&self, login: AccountLogin) -> Result<(), Error> {
        // A failure says nothing about the clients that are in use.
        let breaker = Arc::new(CircuitBreaker::new()?);
        let client = self
            .create_cluster(login, breaker, Headroom::NEEDED)
            .await?;
        let checking = self
            .blocking
            .run(move || client.check_broker(LOGIN_TIMEOUT));
        checking.await?
    }

    /// Gives all new clients these credentials of the node, and replaces those of its own account.
    /// Other accounts follow at [`renew_clients`](Self::renew_clients).
    ///
    /// # Errors
    /// [`Error::Internal`], [`Error::LimitReached`]. Nothing has changed then.
    pub async fn set_node_credentials(&self, node: Arc<NodeCredentials>) -> Result<(), Error> {
        let login = AccountLogin {
            node,
            ..AccountLogin::default()
        };
        self.change_login(&self.own, login).await
    }

    /// Replaces the clients of all accounts whose credentials have changed. A request would do that
    /// too, but accepted records may need the new password before one comes.
    pub async fn renew_clients(&self) {
        let accounts = self.open.lock().clone();
        for account in accounts {
            // The account's next request gets this error.
            let _ = self.renew_clients_of(&account).await;
        }
    }

    async fn renew_clients_of(&self, account: &KafkaAccount) -> Result<(), Error> {
        if account.has_login(&self.account_login(&account.identity)?) {
            return Ok(());
        }
        let _guard = self.opening_lock.lock().await;
        // Another request may have applied this or a newer login meanwhile.
        let login = self.account_login(&account.identity)?;
        if account.has_login(&login) {
            return Ok(());
        }
        self.change_login(account, login).await
    }

    async fn change_login(&self, account: &KafkaAccount, login: AccountLogin) -> Result<(), Error> {
        let breaker = Arc::clone(&self.breaker);
        let cluster = self
            .create_cluster(login, breaker, Headroom::NEEDED)
            .await?;
        account.replace_clients(cluster);
        Ok(())
    }

    async fn create_cluster(
        &self,
        login: AccountLogin,
        breaker: Arc<CircuitBreaker>,
        headroom: Headroom,
    ) -> Result<KafkaCluster, Error> {
        let _admission = admit_client(headroom)?;
        let config = self.config.clone();
        let closer = self.closer.clone();
        let create = move || KafkaCluster::new(&config, &login, breaker, closer);
        self.blocking.run(create).await?
    }

    /// Returns the Kafka account for this identity, and opens it if necessary.
    ///
    /// # Errors
    /// [`Error::KafkaUserUnavailable`], [`Error::TooManyKafkaClients`].
    pub async fn get(&self, identity: &KafkaIdentity) -> Result<Arc<KafkaAccount>, Error> {
        if *identity == KafkaIdentity::NODE {
            return Ok(Arc::clone(&self.own));
        }
        let account = match self.find(identity) {
            Some(account) => account,
            None => self.open_account(identity).await?,
        };
        self.renew_clients_of(&account).await?;
        Ok(account)
    }

    async fn open_account(&self, identity: &KafkaIdentity) -> Result<Arc<KafkaAccount>, Error> {
        let login = self.account_login(identity)?;
        let _guard = self.opening_lock.lock().await;
        // Another request may have opened it meanwhile.
        if let Some(account) = self.find(identity) {
            return Ok(account);
        }
        self.free_capacity(identity)?;
        // Tokens can name any number of principals, which must leave capacity for Kafka users.
        let headroom = Headroom {
            is_new: identity.principal.is_some(),
            ..Headroom::NEEDED
        };
        let breaker = Arc::clone(&self.breaker);
        let cluster = self.create_cluster(login, breaker, headroom).await?;
        let account = Arc::new(KafkaAccount::new(identity.clone(), cluster, &self.blocking));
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

    fn find(&self, identity: &KafkaIdentity) -> Option<Arc<KafkaAccount>> {
        let open = self.open.lock();
        let account = open.iter().find(|account| account.identity == *identity)?;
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
