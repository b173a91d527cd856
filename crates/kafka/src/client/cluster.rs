//! Sends requests to Kafka that do not belong to a session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rdkafka::ClientConfig;
use rdkafka::client::{Client, ClientContext};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use sluice_runtime::{Capacity, Deadline, Headroom};
use sluice_types::{GroupId, Offset, PartitionMap, Partitions, TopicId, TopicName};
use tokio::time::Instant;

use super::circuit_breaker::CircuitBreaker;
use super::client_config::base_config;
use super::errors::to_error;
use super::librdkafka_client::{LibrdkafkaClient, RefusedLogins, admit_client};
use super::librdkafka_log::{forward_log, without_details};
use super::login::AccountLogin;
use super::offset_lookup::OffsetLookup;
use super::reachability::Outage;
use super::topic_ids::topic_ids;
use super::{ClientUser, ClosedOnDrop, Closer, NeededAcl, ask_in_chunks, ffi, known_brokers};
use crate::admin::{BrokerMetadata, PartitionMetadata, TopicSettings};
use crate::{AclOperation, Config, Denial, Error};

/// How long callbacks are processed in one call. The call takes as long if there are none.
const CALLBACK_TIME: Duration = Duration::from_millis(1);

/// A check can take a thread for each.
const MAX_CHECKED_BROKERS: usize = 8;

const LOGIN_POLL_TIME: Duration = Duration::from_millis(10);

/// How librdkafka's own errors begin. It also reports a connection that breaks during a login as a
/// failed authentication.
const LOCAL_ERROR: &str = "Local: ";

/// A client that asks Kafka for topics and offsets, without a consumer group, for all requests of
/// one account. Its methods block. When it is dropped, the closer's threads close it.
pub struct KafkaCluster {
    client: ClosedOnDrop<LibrdkafkaClient<BaseConsumer<ClusterContext>>>,
    breaker: Arc<CircuitBreaker>,
    checked_brokers: Mutex<Vec<(i32, String)>>,
    settings: ClientConfig,
    login: AccountLogin,
    closer: Closer,
    /// See [`uncommitted`](Self::uncommitted).
    uncommitted: Mutex<Option<Arc<Self>>>,
}

/// The [`KafkaCluster`] with the current credentials of an account. Clones share it.
#[derive(Clone)]
pub struct CurrentCluster(Arc<RwLock<Arc<KafkaCluster>>>);

impl CurrentCluster {
    pub(crate) fn new(cluster: KafkaCluster) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(cluster))))
    }

    pub(crate) fn get(&self) -> Arc<KafkaCluster> {
        Arc::clone(&self.0.read())
    }

    /// The previous client is closed after its last request.
    pub(crate) fn replace(&self, cluster: KafkaCluster) {
        *self.0.write() = Arc::new(cluster);
    }
}

/// A context that stores why no broker can be used. The requests themselves only time out then.
#[derive(Default)]
pub(crate) struct ClusterContext {
    /// Set if Kafka refuses the node's credentials. The error is kept until a broker responds.
    /// librdkafka reports it again only after half a minute, and all requests until then need it.
    auth_error: Mutex<Option<String>>,
    /// Why the last connection could not be made, or was lost. It is kept as long.
    connection_error: Mutex<Option<String>>,
    outage: Outage,
    refused_logins: RefusedLogins,
}

impl ClientContext for ClusterContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        forward_log(level as i32, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.refused_logins.note(&error);
        match error.rdkafka_error_code() {
            Some(Code::Authentication | Code::SaslAuthenticationFailed)
                if !reason.contains(LOCAL_ERROR) =>
            {
                replace(&self.auth_error, Some(reason));
            }
            Some(Code::AllBrokersDown) => self.outage.report_down(Instant::now()),
            _ => replace(&self.connection_error, Some(without_details(reason))),
        }
    }
}

impl ConsumerContext for ClusterContext {}

fn replace(error: &Mutex<Option<String>>, reason: Option<&str>) {
    *error.lock() = reason.map(str::to_owned);
}

impl KafkaCluster {
    /// Creates the Kafka client of an account. All clients share the circuit breaker.
    ///
    /// # Errors
    /// If the login or a property is not valid, or the client cannot be created.
    pub fn new(
        config: &Config,
        login: &AccountLogin,
        breaker: Arc<CircuitBreaker>,
        closer: Closer,
    ) -> Result<Self, Error> {
        let mut settings = base_config(config);
        settings.set("client.id", "sluice-metadata");
        login.apply(&mut settings)?;
        settings.set("isolation.level", "read_committed");
        Self::create(settings, login.clone(), breaker, closer)
    }

    fn create(
        settings: ClientConfig,
        login: AccountLogin,
        breaker: Arc<CircuitBreaker>,
        closer: Closer,
    ) -> Result<Self, Error> {
        let context = |refused_logins| ClusterContext {
            refused_logins,
            ..ClusterContext::default()
        };
        let client = LibrdkafkaClient::create(&settings, context)?;
        Ok(Self {
            client: ClosedOnDrop::new(client, closer.clone()),
            breaker,
            checked_brokers: Mutex::default(),
            settings,
            login,
            closer,
            uncommitted: Mutex::default(),
        })
    }

    /// Returns a second client with `read_uncommitted`, which the first call creates. A client has
    /// one isolation level for all its lookups. librdkafka's admin API takes one for each request,
    /// but drops the error of a broker that fails.
    pub(crate) fn uncommitted(&self) -> Result<Arc<Self>, Error> {
        let mut slot = self.uncommitted.lock();
        if let Some(client) = &*slot {
            return Ok(Arc::clone(client));
        }
        let _admission = admit_client(Headroom::NEEDED)?;
        let mut settings = self.settings.clone();
        settings.set("isolation.level", "read_uncommitted");
        let breaker = Arc::clone(&self.breaker);
        let client = Self::create(settings, self.login.clone(), breaker, self.closer.clone())?;
        Ok(Arc::clone(slot.insert(Arc::new(client))))
    }

    /// Returns whether a broker accepts a user's login, on a connection that nothing else uses. Kafka
    /// checks credentials only when a connection is opened.
    ///
    /// # Errors
    /// If no broker has decided before the deadline.
    pub(crate) fn accepts_login(
        config: &Config,
        login: &AccountLogin,
        closer: Closer,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        let mut settings = base_config(config);
        login.apply(&mut settings)?;
        settings.set("client.id", "sluice-login");
        // A wrong password must not be sent again and again: a directory may lock the user out.
        settings.set("reconnect.backoff.ms", "60000");
        settings.set("reconnect.backoff.max.ms", "60000");
        settings.set("metadata.recovery.strategy", "none");
        let breaker = Arc::new(CircuitBreaker::new()?);
        let cluster = Self::create(settings, login.clone(), breaker, closer)?;
        // A new client asks for the brokers as soon as it has logged in. A request of our own would not end
        // with a refusal, and could need a second connection.
        while !deadline.remaining().is_zero() {
            drop(cluster.client.poll(LOGIN_POLL_TIME));
            if !ffi::learned_brokers(cluster.native()).is_empty() {
                return Ok(true);
            }
            if cluster.client.context().auth_error.lock().is_some() {
                return Ok(false);
            }
        }
        Err(no_response_error())
    }

    /// Creates another client of this account, which shares no connection and no circuit breaker.
    pub(super) fn separate_client(
        &self,
        configure: impl FnOnce(&mut ClientConfig),
    ) -> Result<Self, Error> {
        let _admission = admit_client(Headroom::NEEDED)?;
        let mut settings = self.settings.clone();
        configure(&mut settings);
        let breaker = Arc::new(CircuitBreaker::new()?);
        Self::create(settings, self.login.clone(), breaker, self.closer.clone())
    }

    /// Returns the login with which the client was created.
    pub fn login(&self) -> &AccountLogin {
        &self.login
    }

    pub(crate) fn user(&self) -> &ClientUser {
        &self.client.user
    }

    /// Returns `bootstrap.servers` as it is configured.
    pub(super) fn bootstrap_servers(&self) -> &str {
        self.settings.get("bootstrap.servers").unwrap_or_default()
    }

    /// Returns the client for the functions of [`ffi`].
    pub(crate) fn native(&self) -> &Client<ClusterContext> {
        self.client.client()
    }

    /// Returns the number of partitions of each topic. Topics that Kafka does not have are left
    /// out.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn describe_topics(
        &self,
        topics: &[TopicName],
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicName, i32>, Error> {
        self.describe_topics_for(AclOperation::Describe, topics, deadline)
    }

    /// Does the same before an operation that includes `Describe`. A refusal names that operation,
    /// because a user that is granted only `Describe` would be refused again.
    pub(crate) fn describe_topics_for(
        &self,
        operation: AclOperation,
        topics: &[TopicName],
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicName, i32>, Error> {
        let described = self
            .describe_partitions(operation, topics, deadline)?
            .into_iter();
        let counts = described.map(|(topic, partitions)| (topic, count_as_i32(partitions.len())));
        Ok(counts.collect())
    }

    /// Returns the partitions of those topics that Kafka has. One request covers all topics, and a
    /// refusal names `operation`.
    pub(crate) fn describe_partitions(
        &self,
        operation: AclOperation,
        topics: &[TopicName],
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicName, Vec<PartitionMetadata>>, Error> {
        let mut described = BTreeMap::new();
        let mut asked = BTreeSet::from_iter(topics);
        while !asked.is_empty() {
            let metadata = self.topics_metadata(&asked, deadline)?;
            let mut without_leaders = BTreeSet::new();
            for topic in metadata.topics {
                match topic.error {
                    None => drop(described.insert(topic.name, topic.partitions)),
                    Some(
                        Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::InvalidTopic,
                    ) => {}
                    // A topic that is being created has no leaders for a short time.
                    Some(Code::LeaderNotAvailable) if Instant::now() < deadline.instant() => {
                        without_leaders.insert(topic.name);
                    }
                    Some(code) => {
                        let needed = NeededAcl::topic(operation, &topic.name);
                        return Err(self.user().error(code, [needed]));
                    }
                }
            }
            asked.retain(|topic| without_leaders.contains(*topic));
        }
        Ok(described)
    }

    /// Returns the ids of those topics that exist. There are none if Kafka is too old for topic
    /// ids.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn topic_ids(
        &self,
        topics: &[TopicName],
        wait: Duration,
    ) -> Result<BTreeMap<TopicName, TopicId>, Error> {
        if self.outage().is_confirmed(Instant::now()) {
            return Err(no_response_error());
        }
        topic_ids(self.native(), topics, wait)
    }

    /// Returns the offset that a group has committed in each of these partitions, if any, and its
    /// metadata. It does not wait for open transactions.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn commits(
        &self,
        group: &GroupId,
        partitions: &Partitions,
        deadline: Deadline,
    ) -> Result<PartitionMap<(Option<Offset>, String)>, Error> {
        let listed = ask_in_chunks(partitions, deadline.remaining(), |list, wait| {
            ffi::group_offsets(self.native(), group.as_str(), &list, false, None, wait)
        });
        let listed = match listed {
            Err(Code::GroupIdNotFound) => Vec::new(),
            listed => listed.map_err(|code| {
                let needed = [
                    NeededAcl::group(AclOperation::Describe, group),
                    NeededAcl::topics(AclOperation::Describe, partitions.topics().keys()),
                ];
                self.user().error(code, needed)
            })?,
        };
        let commits = listed.into_iter().map(|listed| {
            let offset = Offset::new(listed.offset).ok();
            (listed.at, (offset, listed.metadata))
        });
        Ok(commits.collect())
    }

    /// Returns all topics that Kafka shows to this node, with their numbers of partitions.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub fn list_topics(&self, deadline: Deadline) -> Result<BTreeMap<TopicName, i32>, Error> {
        let topics = self.all_metadata(deadline)?.topics.into_iter();
        let topics = topics.filter(|topic| !topic.partitions.is_empty());
        let topics = topics.map(|topic| (topic.name, count_as_i32(topic.partitions.len())));
        Ok(topics.collect())
    }

    /// Creates a topic with one partition, unless it exists.
    pub(crate) fn create_topic(&self, name: &str, wait: Duration) -> Result<(), Error> {
        let settings = TopicSettings {
            partitions: Some(1),
            ..TopicSettings::default()
        };
        let created = ffi::create_topic(self.native(), name, &settings, wait);
        match created.map_err(|(code, _)| code) {
            Ok(()) | Err(Code::TopicAlreadyExists) => Ok(()),
            Err(code @ (Code::PolicyViolation | Code::InvalidReplicationFactor)) => {
                Err(Error::TransactionsUnavailable(format!(
                    "{code}. Create the topic {name}, with one partition"
                )))
            }
            Err(code) => {
                let needed = NeededAcl::topic(AclOperation::Create, name);
                Err(self.user().error(code, [needed]))
            }
        }
    }

    /// Fetches the metadata of these topics, of which there is at least one.
    pub(crate) fn topics_metadata(
        &self,
        topics: &BTreeSet<&TopicName>,
        deadline: Deadline,
    ) -> Result<ffi::TopicsMetadata, Error> {
        let request = |wait| ffi::topics_metadata(self.native(), topics, wait);
        self.fetch_metadata(deadline, request)
    }

    /// Fetches the metadata of all topics that Kafka shows.
    pub(crate) fn all_metadata(&self, deadline: Deadline) -> Result<ffi::TopicsMetadata, Error> {
        self.fetch_metadata(deadline, |wait| ffi::all_metadata(self.native(), wait))
    }

    /// Fetches the list of brokers.
    pub(crate) fn brokers(&self, deadline: Deadline) -> Result<Vec<BrokerMetadata>, Error> {
        let request = |wait| ffi::brokers_metadata(self.native(), wait);
        Ok(self.fetch_metadata(deadline, request)?.brokers)
    }

    /// [Asks any broker](ask_any_broker), and stops early if all are down or refuse the login.
    fn fetch_metadata(
        &self,
        deadline: Deadline,
        request: impl Fn(Duration) -> Result<ffi::TopicsMetadata, KafkaError>,
    ) -> Result<ffi::TopicsMetadata, Error> {
        self.run_callbacks();
        if self.outage().is_confirmed(Instant::now()) {
            self.check_login()?;
            return Err(no_response_error());
        }
        let timed_request = |wait| {
            let asked_at = Instant::now();
            request(wait).map(|metadata| (asked_at, metadata))
        };
        let may_repeat = |_: &KafkaError| {
            self.check_login().is_ok() && !self.outage().note_timeout(Instant::now())
        };
        match ask_any_broker(deadline, timed_request, may_repeat) {
            Ok((asked_at, metadata)) => {
                self.note_response(asked_at);
                let addresses = metadata.brokers.iter().map(known_brokers::address);
                self.note_brokers(addresses.collect());
                Ok(metadata)
            }
            Err(error) => {
                self.check_login()?;
                Err(unreachable_error(&error))
            }
        }
    }

    /// Checks that a broker responds within `wait`. The error says why there is no connection.
    pub(crate) fn check_broker(&self, wait: Duration) -> Result<(), Error> {
        // Nothing uses that client during an outage, so its log lines would pile up.
        let uncommitted = self.uncommitted.lock().clone();
        if let Some(client) = uncommitted {
            client.run_callbacks();
        }
        self.run_callbacks();
        let asked_at = Instant::now();
        match ffi::brokers_metadata(self.native(), wait) {
            Ok(metadata) => {
                let brokers = metadata.brokers.iter().take(MAX_CHECKED_BROKERS);
                let brokers = brokers.map(|it| (it.id, known_brokers::address(it)));
                *self.checked_brokers.lock() = brokers.collect();
                self.note_response(asked_at);
                let addresses = metadata.brokers.iter().map(known_brokers::address);
                self.note_brokers(addresses.collect());
                Ok(())
            }
            Err(error) => {
                let login = self.check_login();
                let now = Instant::now();
                // A broker that refuses the credentials can be reached.
                let is_refused = matches!(login, Err(Error::AccessDenied(_)));
                if self.outage().note_timeout(now) && !is_refused {
                    self.breaker.note_unreachable(now);
                }
                let reason = self.client.context().connection_error.lock().clone();
                login.and(Err(match (unreachable_error(&error), reason) {
                    (Error::KafkaUnavailable(what), Some(reason)) => {
                        Error::KafkaUnavailable(format!("{what}: {reason}"))
                    }
                    (error, _) => error,
                }))
            }
        }
    }

    /// Returns the ids and addresses of some brokers, as of the last successful check.
    pub(crate) fn checked_brokers(&self) -> Vec<(i32, String)> {
        self.checked_brokers.lock().clone()
    }

    /// Returns whether this broker responds within `wait`.
    pub(crate) fn responds(&self, broker: i32, wait: Duration) -> bool {
        let asked_at = Instant::now();
        let responds = ffi::brokers_known_to(self.native(), broker, wait).is_ok();
        if responds {
            self.note_response(asked_at);
        }
        responds
    }

    /// Looks up offsets as sessions with this client's isolation level see them. It fetches no
    /// records, so no request has to wait for a fetch.
    pub(crate) fn offset_lookup(&self) -> OffsetLookup<'_, impl ConsumerContext> {
        OffsetLookup::new(&self.client, self.user())
    }

    fn note_brokers(&self, addresses: Vec<String>) {
        let brokers = addresses.len();
        let bootstrap_servers = known_brokers::note(self.bootstrap_servers(), addresses);
        Capacity::of_process().set_brokers(brokers + bootstrap_servers);
    }

    /// Records that a broker has responded. This also means that the credentials are valid.
    fn note_response(&self, asked_at: Instant) {
        // Events from before the response are outdated, so they are processed first.
        self.run_callbacks();
        self.outage().note_response(asked_at);
        self.breaker.note_response();
        let context = self.client.context();
        replace(&context.auth_error, None);
        replace(&context.connection_error, None);
    }

    /// Checks whether anything is known that prevents the login.
    fn check_login(&self) -> Result<(), Error> {
        self.run_callbacks();
        // Without a new token, the brokers refuse the last one.
        self.client.check_token()?;
        let Some(reason) = self.client.context().auth_error.lock().clone() else {
            return Ok(());
        };
        Err(match self.login.user.as_ref().map(|it| it.user.clone()) {
            // They have just changed. A retry has the new ones, or gets 401 when they are checked again.
            Some(user) if user.is_login() => Error::KafkaUserUnavailable {
                user,
                reason: "Kafka no longer accepts its password or token".to_owned(),
            },
            _ => Error::AccessDenied(Denial::Other(format!(
                "{reason}: check this node's Kafka credentials"
            ))),
        })
    }

    fn outage(&self) -> &Outage {
        &self.client.context().outage
    }

    /// Runs the callbacks that wait. With a timeout of zero, rdkafka would stop after the first log
    /// line, and there are dozens per second while no broker can be reached.
    pub(super) fn run_callbacks(&self) {
        while self.client.poll(CALLBACK_TIME).is_some() {}
    }
}

fn count_as_i32(partitions: usize) -> i32 {
    i32::try_from(partitions).unwrap_or(i32::MAX)
}

/// *Blocks.* Repeats a request until a broker responds, or `may_repeat` says no. `request` gets the time
/// for one attempt. That is short, so that a frozen broker or refused credentials do not use up the deadline.
pub(crate) fn ask_any_broker<T>(
    deadline: Deadline,
    request: impl Fn(Duration) -> Result<T, KafkaError>,
    may_repeat: impl Fn(&KafkaError) -> bool,
) -> Result<T, KafkaError> {
    loop {
        let wait = deadline
            .remaining()
            .clamp(Duration::from_millis(1), Duration::from_secs(1));
        match request(wait) {
            Err(error) if may_repeat(&error) && !deadline.remaining().is_zero() => {}
            result => return result,
        }
    }
}

fn unreachable_error(error: &KafkaError) -> Error {
    match to_error(error) {
        Error::KafkaTimeout => no_response_error(),
        other => other,
    }
}

fn no_response_error() -> Error {
    Error::KafkaUnavailable("no broker responded".to_owned())
}
