//! Puts changed certificates, CAs and passwords for Kafka in force, and reports on them.
//!
//! ```text
//!   a file has changed ──▶ a separate client logs in with it ──▶ new clients get it, and the
//!                                       │ fails                  others are replaced
//!                                       ▼
//!                          nothing changes; an alert; the next check tries again
//! ```
//! Only Kafka can tell a half-written password from a whole one, or whether it trusts a certificate
//! yet. So a login is the one test for all files.
//!
//! A user's password can also change in Kafka while its file stays the same. So the credentials of users
//! are tested once a minute even without a change.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use prometheus::{IntGaugeVec, Opts, Registry};
use sluice_access::{KafkaUserFiles, KafkaUserStatus};
use sluice_access_rules::certificate_expiries;
use sluice_config::{KafkaSettings, Properties};
use sluice_kafka::client::{AccountLogin, KafkaLogin};
use sluice_kafka::{Error, Kafka, KafkaCredentials, NodeCredentials};
use sluice_types::{KafkaUserName, Timestamp};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The time between two checks, as for the access file and the certificates of the ports. The files
/// are read and compared, because Kubernetes replaces them by changing a link beside them.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// After how many checks the unchanged credentials of users are tested again.
const CHECKS_PER_RETEST: u64 = 12;
/// A refused login takes seconds, and holds a thread that requests need too.
const MAX_CONCURRENT_LOGINS: usize = 8;

/// Whose credentials for Kafka a metric or an alert is about. `Display` is a phrase for alerts.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CredentialOwner {
    Node,
    /// The CAs with which the node verifies the brokers. Their files count among the node's.
    Ca,
    User(KafkaUserName),
}

impl CredentialOwner {
    /// Returns its name in metrics and logs. The prefix keeps a user called `node` apart.
    fn label(&self) -> String {
        match self {
            Self::Node => "node".to_owned(),
            Self::Ca => "ca".to_owned(),
            Self::User(name) => format!("user:{name}"),
        }
    }
}

impl fmt::Display for CredentialOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => f.write_str("the node's own Kafka user"),
            Self::Ca => f.write_str("Kafka's CA"),
            Self::User(name) => write!(f, "the Kafka user {name}"),
        }
    }
}

/// The result of the last check.
#[derive(Default)]
struct Report {
    expiries: BTreeMap<CredentialOwner, Timestamp>,
    /// The owners whose files were not in use at this check.
    faults: BTreeMap<CredentialOwner, Fault>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The files may just be being replaced, one after the other.
    FirstSeen,
    /// The previous check has failed too.
    Confirmed,
}

/// The task that renews the credentials for Kafka, and what it has found.
pub struct KafkaCredentialsWatch {
    kafka: Arc<Kafka>,
    /// The properties of each kind of client, which can have its own certificates.
    clients: [Properties; 3],
    users: Arc<KafkaUserFiles>,
    report: Mutex<Report>,
    expiry_metric: IntGaugeVec,
    reload_failed_metric: IntGaugeVec,
}

impl KafkaCredentialsWatch {
    pub(crate) fn register(
        kafka: Arc<Kafka>,
        settings: &KafkaSettings,
        users: Arc<KafkaUserFiles>,
        registry: &Registry,
    ) -> prometheus::Result<Arc<Self>> {
        let register = |name: &str, help: &str| {
            let metric = IntGaugeVec::new(Opts::new(name, help), &["owner"])?;
            registry.register(Box::new(metric.clone()))?;
            Ok::<_, prometheus::Error>(metric)
        };
        Ok(Arc::new(Self {
            kafka,
            clients: settings.properties_by_client().map(|(_, all)| all),
            users,
            report: Mutex::default(),
            expiry_metric: register(
                "sluice_kafka_certificate_expiry_timestamp_seconds",
                "When a certificate for Kafka that is in use expires, in seconds since 1970",
            )?,
            reload_failed_metric: register(
                "sluice_kafka_credentials_reload_failed",
                "1 while the files with credentials for Kafka cannot be used",
            )?,
        }))
    }

    /// Returns when the certificates in use expire.
    pub fn expiries(&self) -> BTreeMap<CredentialOwner, Timestamp> {
        self.report.lock().expiries.clone()
    }

    /// Returns the owners whose files cannot be read, or with whose files no login succeeds.
    pub fn rejected(&self) -> Vec<CredentialOwner> {
        let report = self.report.lock();
        let confirmed = report
            .faults
            .iter()
            .filter(|(_, fault)| **fault == Fault::Confirmed);
        confirmed.map(|(owner, _)| owner.clone()).collect()
    }

    /// Checks the files until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut of_node = BTreeMap::new();
        for check in 0..u64::MAX {
            let retests_all = check % CHECKS_PER_RETEST == 0;
            let mut results = BTreeMap::new();
            let previous = self.node_credentials();
            // First, because the logins of users may need its new CAs.
            results.insert(CredentialOwner::Node, self.renew_node().await);
            let users = self.users.statuses().into_iter();
            let renewals = users.map(|(user, status)| self.check_user(user, status, retests_all));
            let renewals = futures::stream::iter(Vec::from_iter(renewals));
            let renewing = renewals.buffer_unordered(MAX_CONCURRENT_LOGINS);
            results.extend(renewing.collect::<Vec<_>>().await);
            self.kafka.accounts.renew_clients().await;
            self.report_results(results);
            // Not at each check, because it is costly to decrypt a keystore.
            if retests_all || previous != self.node_credentials() {
                of_node = self.read_node_expiries().await;
            }
            self.report_expiries(of_node.clone());
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn node_credentials(&self) -> Arc<NodeCredentials> {
        self.kafka.accounts.own().login().node
    }

    async fn renew_node(&self) -> Result<(), String> {
        let kafka = Arc::clone(&self.kafka);
        let reading = spawn_blocking(move || NodeCredentials::read(&kafka.config));
        let in_files = Arc::new(reading.await.map_err(|error| error.to_string())??);
        let accounts = &self.kafka.accounts;
        if in_files == self.node_credentials() {
            return Ok(());
        }
        let login = AccountLogin {
            node: Arc::clone(&in_files),
            ..AccountLogin::default()
        };
        let trying = accounts.try_login(login);
        trying.await.map_err(|error| error.to_string())?;
        let setting = accounts.set_node_credentials(in_files);
        setting.await.map_err(|error| error.to_string())?;
        log_renewal(&CredentialOwner::Node);
        Ok(())
    }

    async fn check_user(
        &self,
        user: KafkaUserName,
        status: KafkaUserStatus,
        retests_all: bool,
    ) -> (CredentialOwner, Result<(), String>) {
        let owner = CredentialOwner::User(user.clone());
        let has_failed = self.report.lock().faults.contains_key(&owner);
        let result = match status.in_files {
            Err(error) => Err(error),
            Ok(changed) if status.in_use.as_ref() != Some(&changed) => {
                self.renew_user(&user, changed).await
            }
            Ok(in_use) if retests_all || has_failed => self.retest_user(&user, in_use).await,
            Ok(_) => Ok(()),
        };
        (owner, result)
    }

    async fn renew_user(
        &self,
        user: &KafkaUserName,
        in_files: Arc<KafkaCredentials>,
    ) -> Result<(), String> {
        let trying = self.try_user(user, Arc::clone(&in_files));
        trying.await.map_err(|error| error.to_string())?;
        self.users.accept(user, in_files);
        log_renewal(&CredentialOwner::User(user.clone()));
        Ok(())
    }

    /// Fails only if Kafka refuses the credentials. An outage has its own alerts.
    async fn retest_user(
        &self,
        user: &KafkaUserName,
        in_use: Arc<KafkaCredentials>,
    ) -> Result<(), String> {
        match self.try_user(user, in_use).await {
            Err(error @ Error::AccessDenied(_)) => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    async fn try_user(
        &self,
        user: &KafkaUserName,
        credentials: Arc<KafkaCredentials>,
    ) -> Result<(), Error> {
        let accounts = &self.kafka.accounts;
        let login = AccountLogin {
            user: Some(KafkaLogin {
                user: user.clone(),
                credentials,
            }),
            ..accounts.own().login()
        };
        accounts.try_login(login).await
    }

    fn report_results(&self, results: BTreeMap<CredentialOwner, Result<(), String>>) {
        let mut report = self.report.lock();
        let before = std::mem::take(&mut report.faults);
        // Users that the access file no longer has must lose their series.
        self.reload_failed_metric.reset();
        for (owner, result) in results {
            let metric = self
                .reload_failed_metric
                .with_label_values(&[owner.label()]);
            let Err(error) = result else { continue };
            let previous = before.get(&owner);
            if previous == Some(&Fault::FirstSeen) {
                tracing::error!(
                    owner = owner.label(),
                    error,
                    "the files with credentials for kafka are not used"
                );
            }
            let fault = match previous {
                Some(_) => Fault::Confirmed,
                None => Fault::FirstSeen,
            };
            metric.set((fault == Fault::Confirmed).into());
            report.faults.insert(owner, fault);
        }
    }

    async fn read_node_expiries(&self) -> BTreeMap<CredentialOwner, Timestamp> {
        let node = self.node_credentials();
        let clients = self.clients.clone();
        let reading = spawn_blocking(move || node_expiries(&node, &clients));
        reading.await.unwrap_or_default()
    }

    /// Reports the expiries of the node's certificates, and adds those of the users.
    fn report_expiries(&self, mut expiries: BTreeMap<CredentialOwner, Timestamp>) {
        for (user, status) in self.users.statuses() {
            if let Some(KafkaCredentials::Certificate { certificate, .. }) =
                status.in_use.as_deref()
                && let Some(expiry) = chain_expiry(certificate.as_bytes())
            {
                expiries.insert(CredentialOwner::User(user), expiry);
            }
        }
        self.expiry_metric.reset();
        for (owner, expiry) in &expiries {
            let metric = self.expiry_metric.with_label_values(&[owner.label()]);
            metric.set(expiry.as_millis() / 1_000);
        }
        self.report.lock().expiries = expiries;
    }
}

/// Returns when the first kind of client loses its certificate, and when the first loses its CAs.
fn node_expiries(
    node: &NodeCredentials,
    clients: &[Properties],
) -> BTreeMap<CredentialOwner, Timestamp> {
    let own = |client: &Properties| chain_expiry(&node.certificate_chain(&client.0));
    // While a CA is being replaced, the file has both, and the old one may expire.
    let ca = |client: &Properties| certificate_expiries(&node.ca_certificates(&client.0)).max();
    let expiries = [
        (CredentialOwner::Node, clients.iter().filter_map(own).min()),
        (CredentialOwner::Ca, clients.iter().filter_map(ca).min()),
    ];
    let known = |(owner, expiry): (_, Option<_>)| Some((owner, expiry?));
    expiries.into_iter().filter_map(known).collect()
}

/// A chain is valid only while all its certificates are.
fn chain_expiry(pem: &[u8]) -> Option<Timestamp> {
    certificate_expiries(pem).min()
}

fn log_renewal(owner: &CredentialOwner) {
    tracing::info!(
        owner = owner.label(),
        "new credentials for kafka are in use"
    );
}
