//! Finds out who sends a request, with the rules that are in force.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::Registry;
use sluice_access_rules::{
    Caller, CertificateNames, CredentialKind, DeadLetterSources, Grant, IdentifiedSender, Identity,
    InvalidMeshHeader, InvalidToken, KeyHash, Mode, Rules, SealingKeys, TicketKeys, Validity,
};
use sluice_config::{ClusterSettings, Config};
use sluice_kafka::{KafkaCredentials, KafkaUsers};
use sluice_runtime::{Deadline, Tasks};
pub use sluice_types::AccessMode;
use sluice_types::{Clock, IssuerName, KafkaUserName, PortKind, Principal, RoleName, Timestamp};
use tokio::sync::watch;

use crate::audit::AuditLog;
use crate::credential::{InvalidCredential, RequestCredentials};
use crate::kafka_users::KafkaUserFiles;
use crate::logins::KafkaLogins;
use crate::remote_end::remote_end;
use crate::rules_file::{RulesFileError, watch_file};
use crate::status_metrics;
use crate::tokens::TokenVerifier;
use crate::webhook::SecretFiles;

/// The authentication of requests with the access rules that are in force. Clones share the rules.
#[derive(Clone)]
pub struct AccessControl {
    /// `None` without access control: everybody can do everything.
    rules: watch::Sender<Option<Arc<Rules>>>,
    pub(crate) tokens: Arc<TokenVerifier>,
    /// Its lock is held while rules are put in force, so that they never get outdated sources.
    dead_letters: Arc<Mutex<DeadLetterSources>>,
    ticket_keys: Arc<TicketKeys>,
    /// `None` unless `access.kafka_logins` is set.
    pub logins: Option<Arc<KafkaLogins>>,
    pub(crate) kafka_users: Arc<KafkaUserFiles>,
    pub(crate) secret_files: Arc<SecretFiles>,
    pub(crate) clock: Arc<dyn Clock>,
    is_file_rejected: Arc<AtomicBool>,
    pub audit: AuditLog,
}

/// The reason why access control cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("access control cannot start")]
    Rules(#[from] RulesFileError),
    #[error("the audit log cannot be written to {target}")]
    Audit { target: String, source: io::Error },
    #[error("the system has no random numbers")]
    NoRandomNumbers,
    #[error("metrics cannot be registered")]
    Metrics(#[from] prometheus::Error),
}

/// The reason why a request is refused because its sender is not known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotIdentified {
    /// The request has no credential.
    NoCredential,
    /// The credential is not valid.
    InvalidCredential(InvalidCredential),
    /// The request has a token, and the keys of its issuer cannot be fetched.
    IssuerUnavailable(IssuerName),
    /// The request has a Kafka login, and others may have read it.
    PlainConnection,
    /// The request has a new Kafka login, which has waited too long behind others.
    TooManyLogins,
    /// Kafka cannot be asked about the login.
    Kafka(sluice_kafka::Error),
}

impl AccessControl {
    /// Opens the audit log, reads the access file, and keeps the rules up to date. Call it within a
    /// tokio runtime.
    ///
    /// # Errors
    /// If one of the files cannot be used now. Later, a faulty access file is reported, and the
    /// last good rules stay in force.
    pub fn start(
        config: &Config,
        check_query: crate::QueryCheck,
        clock: &Arc<dyn Clock>,
        metrics: &Registry,
        tasks: &Tasks,
    ) -> Result<Self, StartError> {
        let node = config.cluster.node_name.clone();
        let audit = AuditLog::start(&config.audit, node, Arc::clone(clock), metrics, tasks)?;
        let mut access = Self::new(ticket_keys(&config.cluster), Arc::clone(clock), audit);
        if config.access.kafka_logins {
            let claim = config.access.kafka_token_claim.clone();
            let properties = &config.kafka.properties.0;
            let mechanism = properties.get("sasl.mechanisms");
            let mechanism = mechanism.or(properties.get("sasl.mechanism"));
            let mechanism = mechanism.cloned().unwrap_or_default();
            let keys = login_keys(&config.cluster);
            let logins = KafkaLogins::new(claim, mechanism, keys, Arc::clone(clock));
            let logins = logins.ok_or(StartError::NoRandomNumbers)?;
            tasks.spawn("kafka_logins", Arc::clone(&logins).forget_unused());
            access.logins = Some(logins);
            if config.access.file.is_none() {
                access.set_rules(Arc::new(Rules::of_kafka_logins()));
            }
        }
        if let Some(path) = &config.access.file {
            tasks.spawn(
                "access_file",
                watch_file(path.clone(), check_query, access.clone(), metrics)?,
            );
        }
        status_metrics::register(&access, metrics)?;
        Ok(access)
    }

    fn new(ticket_keys: TicketKeys, clock: Arc<dyn Clock>, audit: AuditLog) -> Self {
        Self {
            rules: watch::Sender::new(None),
            tokens: Arc::default(),
            dead_letters: Arc::default(),
            ticket_keys: Arc::new(ticket_keys),
            logins: None,
            kafka_users: Arc::default(),
            secret_files: Arc::default(),
            clock,
            is_file_rejected: Arc::default(),
            audit,
        }
    }

    /// Returns whether the access file cannot be read or has mistakes, so that older rules are in force.
    pub fn is_file_rejected(&self) -> bool {
        self.is_file_rejected.load(Ordering::Relaxed)
    }

    pub(crate) fn set_file_rejected(&self, is_rejected: bool) {
        self.is_file_rejected.store(is_rejected, Ordering::Relaxed);
    }

    /// Returns the names of the issuers whose keys could not be fetched at the last attempt.
    pub fn unreachable_issuers(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (issuer, has_failed) in self.tokens.issuers() {
            if has_failed {
                names.push(issuer.as_str().to_owned());
            }
        }
        names
    }

    /// Reads the files with passwords and secrets that the rules name. This blocks.
    pub(crate) fn read_secrets(&self, rules: &Rules) {
        self.kafka_users.read(rules);
        self.secret_files.read(rules);
    }

    /// Puts rules in force.
    pub(crate) fn set_rules(&self, rules: Arc<Rules>) {
        self.tokens.set_issuers(rules.issuers());
        self.audit.record_rules(&rules);
        let sources = self.dead_letters.lock();
        self.publish(rules, &sources);
    }

    /// Lets each `deny` of the rules also cover these dead letters.
    pub fn set_dead_letters(&self, sources: DeadLetterSources) {
        let mut known = self.dead_letters.lock();
        if *known == sources {
            return;
        }
        *known = sources;
        if let Some(rules) = self.rules().filter(|rules| rules.has_denials()) {
            self.publish(rules, &known);
        }
    }

    fn publish(&self, mut rules: Arc<Rules>, sources: &DeadLetterSources) {
        if rules.has_denials() {
            rules = Arc::new(rules.with_dead_letters(sources.clone()));
        }
        self.rules.send_replace(Some(rules));
    }

    /// Returns a channel with the rules that are in force; `None` without an access file.
    pub fn watch_rules(&self) -> watch::Receiver<Option<Arc<Rules>>> {
        self.rules.subscribe()
    }

    /// Returns the credentials of the Kafka users that the rules define.
    pub fn kafka_users(&self) -> Arc<KafkaUserFiles> {
        self.kafka_users.clone()
    }

    /// Returns a ticket for the caller, and when it expires: after `lifetime`, or with the
    /// credential. `None` if the cluster has no secret for tickets.
    pub fn create_ticket(
        &self,
        caller: &Caller,
        lifetime: Duration,
    ) -> Option<(String, Timestamp)> {
        let lifetime = i64::try_from(lifetime.as_millis()).ok()?;
        let end = Timestamp::from_millis(self.clock.now().as_millis() + lifetime);
        let Some((rules, mut grant)) = self.rules().zip(caller.grant()) else {
            // Nothing checks this ticket. It lets a page run unchanged without access rules.
            return Some((TicketKeys::random().seal(None)?, end));
        };
        let end = rules
            .end_of(&grant.validity)
            .map_or(end, |own| own.min(end));
        grant.validity.end = Some(end);
        grant.validity.is_ticket = true;
        Some((self.ticket_keys.seal(Some(&grant))?, end))
    }

    /// Returns the access rules that apply to requests now.
    pub fn rules(&self) -> Option<Arc<Rules>> {
        self.rules.borrow().clone()
    }

    /// Returns who sends a request to this node, by its credential. If the keys of an issuer must
    /// be fetched first, waits for them until `deadline`, which is computed only for tokens.
    ///
    /// # Errors
    /// If the credential is missing or not valid, or the keys of its issuer cannot be fetched.
    pub async fn identify(
        &self,
        request: &impl RequestCredentials,
        deadline: impl FnOnce() -> Deadline,
    ) -> Result<Caller, NotIdentified> {
        let Some(rules) = self.rules() else {
            return Ok(Caller::UNRESTRICTED);
        };
        caller(&rules, self.find_sender(&rules, request, deadline).await)
    }

    /// A key, token or ticket in the request counts first: whoever forwards requests of others, such as an
    /// ingress, has a certificate of its own. An invalid one is never ignored.
    async fn find_sender(
        &self,
        rules: &Arc<Rules>,
        request: &impl RequestCredentials,
        deadline: impl FnOnce() -> Deadline,
    ) -> Result<Caller, NotIdentified> {
        let found = |identity: Identity, credential, end, key| {
            let validity = Validity {
                end,
                key,
                ..Validity::default()
            };
            Ok(Caller::restricted(identity, credential, rules.mode()).with_validity(validity))
        };
        let mesh_client = rules.identify_mesh_client(
            || remote_end(request.peer_address()),
            |header| request.header(header),
        )?;
        // Without API keys, an `X-API-Key` beside `Authorization` is that of a gateway.
        let secret = if rules.has_keys() || request.header("authorization").is_empty() {
            request.secret()?
        } else {
            request.authorization()?
        };
        if let Some(ticket) = request.ticket() {
            if secret.is_some() {
                return Err(InvalidCredential::Contradictory.into());
            }
            let grant = self.ticket_keys.open(ticket);
            let renewed = rules.renew(&grant.ok_or(InvalidCredential::Ticket)?, self.clock.now());
            return Ok(renewed.ok_or(InvalidCredential::Ended)?);
        }
        if let Some(secret) = secret {
            let hash = KeyHash::of(&secret);
            let now = self.clock.now();
            if let Some(identity) = rules.identify_key_hash(&hash, now) {
                return found(identity, CredentialKind::ApiKey, None, Some(hash));
            }
            if let Some(logins) = self.logins.as_ref().filter(|_| rules.is_for_kafka(&secret)) {
                let source = request.login_source();
                let login = logins.authenticate(&source, &secret, deadline).await?;
                let validity = Validity {
                    end: login.end(),
                    login: Some(login.digest),
                    ..Validity::default()
                };
                let identity = rules.identify(Arc::unwrap_or_clone(login.principal));
                let caller = Caller::restricted(identity, CredentialKind::KafkaLogin, rules.mode());
                return Ok(caller.with_validity(validity));
            }
            // Boxed, because the future would enlarge that of every request.
            let tokens = &self.tokens;
            let identifying = tokens.identify(rules, &secret, hash, now, deadline());
            let (identity, end) = Box::pin(identifying).await?;
            return found(identity, CredentialKind::Token, Some(end), None);
        }
        if let Some(identity) = mesh_client {
            return found(identity, CredentialKind::MeshHeader, None, None);
        }
        if let Some((der, end)) = request.certificate()
            && let Some(identity) = rules.identify_certificate(&CertificateNames::from_der(der))
        {
            return found(identity, CredentialKind::Certificate, end, None);
        }
        let anonymous = rules.anonymous().ok_or(NotIdentified::NoCredential)?;
        found(anonymous, CredentialKind::Anonymous, None, None)
    }

    /// Returns the caller of a request that another node has forwarded. That node has checked the
    /// credential, and names the sender.
    ///
    /// # Errors
    /// If the access rules require a credential and do not accept this sender.
    pub fn identify_forwarded(
        &self,
        sender: Option<IdentifiedSender>,
    ) -> Result<Caller, NotIdentified> {
        Caller::of_sender(self.rules().as_deref(), sender).ok_or(NotIdentified::NoCredential)
    }

    /// Returns the caller of a request that has waited, with the rights that the rules give it now.
    ///
    /// # Errors
    /// If the access rules no longer accept the caller.
    pub fn update_rights(&self, caller: &Caller) -> Result<Caller, NotIdentified> {
        let updated = caller.with_rules(self.rules().as_deref());
        updated.ok_or(NotIdentified::NoCredential)
    }

    /// Returns the caller of a stream under these rules, if its credential is still valid at `now`.
    ///
    /// # Errors
    /// If the credential is missing, or no longer valid.
    pub fn renew(
        rules: &Rules,
        grant: Option<&Grant>,
        now: Timestamp,
    ) -> Result<Caller, NotIdentified> {
        // The stream is one of the admin port.
        if grant.is_none() && !rules.has_file() {
            return Ok(Caller::UNRESTRICTED);
        }
        let renewed = grant.ok_or(NotIdentified::NoCredential).and_then(|grant| {
            let renewed = rules.renew(grant, now);
            renewed.ok_or(InvalidCredential::Ended.into())
        });
        caller(rules, renewed)
    }
}

/// Returns keys with which tickets are valid at all nodes of the cluster. A node that no other can
/// join has a random key, unless it has a secret.
fn ticket_keys(cluster: &ClusterSettings) -> TicketKeys {
    if cluster.bind.is_none() && cluster.secret.is_empty() {
        return TicketKeys::random();
    }
    let secrets = cluster.secret.iter();
    TicketKeys::from_secrets(
        &cluster.id,
        secrets.map(|secret| secret.reveal().as_bytes()),
    )
}

/// Returns the keys with which nodes seal Kafka logins for each other.
fn login_keys(cluster: &ClusterSettings) -> SealingKeys {
    let secrets = cluster.secret.iter().map(|it| it.reveal().as_bytes());
    SealingKeys::derive("sluice kafka login 1", &cluster.id, secrets)
}

impl KafkaUsers for AccessControl {
    fn credentials(&self, user: &KafkaUserName) -> Result<Arc<KafkaCredentials>, String> {
        let Some(logins) = self.logins.as_ref().filter(|_| user.is_login()) else {
            return self.kafka_users.credentials(user);
        };
        let credentials = logins.credentials(user);
        credentials.ok_or_else(|| "no request has brought valid credentials here".to_owned())
    }
}

/// Returns the caller of a request. While rules are only observed, it need not be known who that
/// is.
pub(crate) fn caller(
    rules: &Rules,
    sender: Result<Caller, NotIdentified>,
) -> Result<Caller, NotIdentified> {
    match sender {
        Err(_) if rules.mode() == Mode::Observe => Ok(Caller::unidentified()),
        other => other,
    }
}

impl From<InvalidCredential> for NotIdentified {
    fn from(invalid: InvalidCredential) -> Self {
        Self::InvalidCredential(invalid)
    }
}

impl From<InvalidToken> for NotIdentified {
    fn from(invalid: InvalidToken) -> Self {
        Self::InvalidCredential(invalid.into())
    }
}

impl From<InvalidMeshHeader> for NotIdentified {
    fn from(invalid: InvalidMeshHeader) -> Self {
        Self::InvalidCredential(invalid.into())
    }
}

/// The fingerprint of a node that has no access file.
const NO_RULES: &str = "none";

impl AccessControl {
    /// Returns whether the node now enforces access rules, only observes them, or has none.
    pub fn mode(&self) -> AccessMode {
        match self.rules().map(|rules| rules.mode()) {
            None => AccessMode::Off,
            Some(Mode::Observe) => AccessMode::Observe,
            Some(Mode::Enforce) => AccessMode::Enforce,
        }
    }

    /// Returns the same for one port. Kafka's ACLs say nothing about the admin port, so only an access
    /// file controls it.
    pub fn mode_of(&self, port: PortKind) -> AccessMode {
        if port == PortKind::Admin && !self.rules().is_some_and(|rules| rules.has_file()) {
            return AccessMode::Off;
        }
        self.mode()
    }

    /// Returns a short text that differs for different rules, to compare the nodes of a cluster.
    pub fn fingerprint(&self) -> String {
        let rules = self.rules();
        rules.map_or_else(
            || NO_RULES.to_owned(),
            |rules| rules.fingerprint().to_owned(),
        )
    }

    /// Returns the roles of a principal that the rules define.
    pub fn role_names(&self, principal: &Principal) -> Vec<RoleName> {
        let rules = self.rules();
        rules.map_or_else(Vec::new, |rules| rules.role_names(principal))
    }
}

#[cfg(test)]
mod tests {
    use sluice_access_rules::RequiredRights;
    use sluice_types::{Right, SystemClock, TopicName};

    use super::*;

    impl AccessControl {
        /// Returns an access control without rules and without an audit log.
        pub(crate) fn for_tests() -> Self {
            Self::new(TicketKeys::random(), Arc::new(SystemClock), AuditLog::OFF)
        }
    }

    #[tokio::test]
    async fn a_right_that_is_lost_while_a_request_waits_is_recorded_with_the_request() {
        let rules = |role: &str| {
            let text = format!("[principal.billing]\nroles = [\"r\"]\n[role.r]\n{role}");
            Arc::new(Rules::parse(&text).unwrap())
        };
        let reads_orders = "read = [\"orders\"]";
        let access = AccessControl::for_tests();
        access.set_rules(rules(reads_orders));
        let waiting = Caller::for_tests("billing", reads_orders);
        let orders: TopicName = "orders".parse().unwrap();
        let required = RequiredRights {
            read: vec![&orders],
            ..RequiredRights::default()
        };
        let check = || access.update_rights(&waiting).unwrap().check(&required);
        assert_eq!(check(), Ok(()));
        access.set_rules(rules(""));
        assert!(check().is_err());
        let missing = [Right::Read(orders.clone())];
        assert_eq!(waiting.take_decisions().missing(), missing);
    }
}
