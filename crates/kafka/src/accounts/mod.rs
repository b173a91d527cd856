//! Keeps the Kafka clients that belong to no session: they look topics up, write records, and read
//! the newest records of a topic. Each Kafka user has an account, and each principal with Kafka
//! clients of its own.
//!
//! ```text
//!   a request as `billing` --> KafkaAccounts::get --> KafkaAccount: cluster, producers
//!                                    |
//!                                    |  opened by the first request
//!                                    |  closed after some minutes without a request, or for room
//!                                    '  changed credentials: its clients are replaced
//! ```
//! Sessions do not keep an account: each has its own Kafka consumer.

mod account;
mod acls;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::{Admission, BlockingPool, Capacity, Deadline, Headroom};
use sluice_types::{KafkaIdentity, KafkaUserName};
use tokio::time::sleep;

use crate::client::{
    AccountLogin, CircuitBreaker, Closer, KafkaCluster, KafkaLogin, KafkaUsers, NodeCredentials,
};
use crate::{Config, Error};
pub(crate) use account::KafkaAccount;

/// How long the clients of an account are kept without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The same while the node has no capacity for new work, such as sessions.
const IDLE_TIMEOUT_WHEN_FULL: Duration = Duration::from_secs(10);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new client waits for the room that closed accounts leave.
const ROOM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long closing an account takes to show in the node's measurements.
const CLOSE_TIME: Duration = Duration::from_millis(100);
/// How long a broker may take to accept new credentials.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

type OpenAccounts = Mutex<HashMap<KafkaIdentity, Arc<KafkaAccount>>>;

/// The Kafka accounts of a node: its own, and those of Kafka users and principals. Only the node's
/// [`Capacity`] limits their number.
pub struct KafkaAccounts {
    config: Config,
    own: Arc<KafkaAccount>,
    users: Arc<dyn KafkaUsers>,
    open: Arc<OpenAccounts>,
    /// Held while an account is opened, or its clients are replaced.
    opening_lock: tokio::sync::Mutex<()>,
    breaker: Arc<CircuitBreaker>,
    closer: Closer,
    blocking: BlockingPool,
    /// The share of `blocking` on which the logins of users are checked.
    login_checks: BlockingPool,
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
            login_checks: blocking.new_share(),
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

    /// Returns whether Kafka accepts the password or token that a user has sent. No other client is
    /// affected.
    ///
    /// # Errors
    /// [`Error::KafkaUnavailable`], [`Error::LimitReached`]. [`Error::KafkaUserUnavailable`] if the
    /// node's settings have no use for credentials of this kind.
    pub async fn accepts(&self, user: KafkaLogin) -> Result<bool, Error> {
        self.breaker.check()?;
        let login = AccountLogin {
            user: Some(user),
            ..self.own.login()
        };
        let _admission = self.admit(Headroom::NEEDED).await?;
        let config = self.config.clone();
        let closer = self.closer.clone();
        let checking = self.login_checks.run(move || {
            KafkaCluster::accepts_login(&config, &login, closer, Deadline::after(LOGIN_TIMEOUT))
        });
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
        let accounts = Vec::from_iter(self.open.lock().values().cloned());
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
        let _admission = self.admit(headroom).await?;
        let config = self.config.clone();
        let closer = self.closer.clone();
        let create = move || KafkaCluster::new(&config, &login, breaker, closer);
        self.blocking.run(create).await?
    }

    /// Returns the Kafka account for this identity, and opens it if necessary.
    ///
    /// # Errors
    /// [`Error::KafkaUserUnavailable`], [`Error::LimitReached`].
    pub async fn get(&self, identity: &KafkaIdentity) -> Result<Arc<KafkaAccount>, Error> {
        if *identity == KafkaIdentity::NODE {
            return Ok(Arc::clone(&self.own));
        }
        let account = match self.find(identity) {
            Some(account) => account,
            // Boxed, because the future would enlarge that of every request.
            None => Box::pin(self.open_account(identity)).await?,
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
        // The room for new work includes that for the account's producers.
        self.make_room(Headroom::NEW).await;
        // Tokens can name any number of principals, which must leave capacity for Kafka users.
        let headroom = Headroom {
            is_new: identity.principal.is_some(),
            ..Headroom::NEEDED
        };
        let breaker = Arc::clone(&self.breaker);
        let cluster = self.create_cluster(login, breaker, headroom).await?;
        let account = Arc::new(KafkaAccount::new(identity.clone(), cluster, &self.blocking));
        self.open
            .lock()
            .insert(identity.clone(), Arc::clone(&account));
        self.close_when_idle(&account);
        Ok(account)
    }

    /// Returns all Kafka accounts that are open, also the node's own.
    pub fn all(&self) -> Vec<Arc<KafkaAccount>> {
        let mut all = Vec::from_iter(self.open.lock().values().cloned());
        all.push(Arc::clone(&self.own));
        all
    }

    fn find(&self, identity: &KafkaIdentity) -> Option<Arc<KafkaAccount>> {
        let open = self.open.lock();
        let account = open.get(identity)?;
        // The lock prevents that the account is closed at this moment.
        account.note_use();
        Some(Arc::clone(account))
    }

    /// Admits a client. If it does not fit, this waits for the clients that are starting, each of which
    /// reserves the most that it can need, and closes unused accounts.
    async fn admit(&self, headroom: Headroom) -> Result<Admission, Error> {
        let deadline = Deadline::after(ROOM_TIMEOUT);
        loop {
            let admitted = Capacity::of_process().admit(headroom);
            if admitted.is_ok() || deadline.remaining().is_zero() || !self.expects_room(headroom) {
                return admitted.map_err(Error::LimitReached);
            }
            sleep(CLOSE_TIME).await;
        }
    }

    /// Closes the least recently used accounts until a new client has this headroom. Gives up after
    /// [`ROOM_TIMEOUT`], or if no account is left that could be closed.
    pub(crate) async fn make_room(&self, headroom: Headroom) {
        let deadline = Deadline::after(ROOM_TIMEOUT);
        while Capacity::of_process().check_now(headroom).is_err()
            && !deadline.remaining().is_zero()
            && self.expects_room(headroom)
        {
            sleep(CLOSE_TIME).await;
        }
    }

    /// Closes an account if the node is full. Returns `false` if waiting will bring no room.
    fn expects_room(&self, headroom: Headroom) -> bool {
        Capacity::of_process().check(headroom).is_ok()
            || self.close_least_recently_used()
            || self.closer.backlog() > 0
    }

    /// Returns `false` if all accounts are in use.
    fn close_least_recently_used(&self) -> bool {
        let mut open = self.open.lock();
        let unused = open.values().filter(|account| is_unused(account));
        let oldest = unused.max_by_key(|account| account.idle_time());
        let identity = oldest.map(|account| account.identity.clone());
        identity.is_some_and(|identity| open.remove(&identity).is_some())
    }

    fn close_when_idle(&self, account: &Arc<KafkaAccount>) {
        let open = Arc::downgrade(&self.open);
        let identity = account.identity.clone();
        let watched = Arc::downgrade(account);
        tokio::spawn(async move {
            loop {
                sleep(IDLE_CHECK_INTERVAL).await;
                let Some(open) = open.upgrade() else { return };
                let mut open = open.lock();
                let current = open.get(&identity);
                let Some(account) = current.filter(|it| Arc::as_ptr(it) == watched.as_ptr()) else {
                    return;
                };
                if is_expired(account) {
                    open.remove(&identity);
                    return;
                }
            }
        });
    }
}

/// Returns whether closing an open account would disturb no request, and free its clients.
fn is_unused(account: &Arc<KafkaAccount>) -> bool {
    Arc::strong_count(account) == 1 && !account.producers.has_open_requests()
}

fn is_expired(account: &Arc<KafkaAccount>) -> bool {
    let idle_time = account.idle_time();
    let is_full = || Capacity::of_process().check(Headroom::NEW).is_err();
    idle_time >= IDLE_TIMEOUT
        || (idle_time >= IDLE_TIMEOUT_WHEN_FULL && is_unused(account) && is_full())
}
