//! Holds what all users of Kafka in a node share, and answers questions about the cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::future::select_ok;
use prometheus::IntGaugeVec;
use sluice_formats::CachedSchemaRegistry;
use sluice_runtime::{BlockingPool, Deadline};
use sluice_types::{KafkaIdentity, KnownTopics, TopicId, TopicName};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::accounts::KafkaAccounts;
use crate::client::{
    BrokerWatch, Closer, KafkaCluster, KafkaUsers, ReachabilityCache, TopicIdCache, ffi,
    member_timeout,
};
use crate::member::ignore_refusal;
use crate::{AclOperation, Config, Error, Feature, LostCommits};

/// How long a broker may take to answer a check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same after a check without a response, so that a slow broker is not taken for a lost one.
const SLOW_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for a check on which a client waits.
const QUICK_PROBE_TIMEOUT: Duration = Duration::from_millis(900);
/// The time between connections to different brokers. Usually only the first one is made.
const CONNECT_STAGGER: Duration = Duration::from_millis(50);
const TOPIC_IDS_TIMEOUT: Duration = Duration::from_secs(5);

/// The Kafka cluster, as a node uses it. Sessions, producers and readers are started with it.
pub struct Kafka {
    pub config: Config,
    pub accounts: Arc<KafkaAccounts>,
    pub blocking: BlockingPool,
    pub closer: Closer,
    pub topic_id_cache: TopicIdCache,
    pub lost_commits: Arc<LostCommits>,
    pub schemas: Option<CachedSchemaRegistry>,
    reachability: ReachabilityCache,
    fenced_brokers: IntGaugeVec,
    logged_features: Once,
    topic_changes: AtomicU64,
}

impl Kafka {
    /// Creates the node's own client, which connects in the background. If a schema registry is
    /// configured, call this within a tokio runtime: requests to the schema registry run on it.
    ///
    /// # Errors
    /// [`Error::Internal`]: a file with credentials cannot be read, librdkafka refuses a property,
    /// threads cannot be started, or an address or a certificate of the schema registry is not valid.
    pub fn start(
        config: Config,
        users: Arc<dyn KafkaUsers>,
        metrics: &prometheus::Registry,
    ) -> Result<Arc<Self>, Error> {
        let registry = config.schema_registry.as_ref();
        let schemas = registry.map(|registry| CachedSchemaRegistry::start(registry, metrics));
        let schemas = schemas.transpose()?;
        let closer = Closer::new(config.close_timeout);
        let blocking = BlockingPool::new()?;
        let accounts = KafkaAccounts::new(config.clone(), users, closer.clone(), blocking.clone())?;
        accounts.breaker().register_metric(metrics)?;
        let fenced_brokers = BrokerWatch::register_metric(metrics)
            .map_err(|error| Error::Internal(error.to_string()))?;
        Ok(Arc::new(Self {
            config,
            accounts: Arc::new(accounts),
            blocking,
            closer,
            topic_id_cache: TopicIdCache::default(),
            lost_commits: Arc::default(),
            schemas,
            reachability: ReachabilityCache::default(),
            fenced_brokers,
            logged_features: Once::new(),
            topic_changes: AtomicU64::new(0),
        }))
    }

    /// Notes that a topic was changed through Sluice, so that readers stop relying on their descriptions.
    /// That is too rare to tell topics apart.
    pub fn note_topic_change(&self) {
        self.topic_changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns how many changes of topics were noted.
    pub(crate) fn topic_changes(&self) -> u64 {
        self.topic_changes.load(Ordering::SeqCst)
    }

    /// Returns the number of partitions of each topic. Topics that Kafka does not have are left
    /// out. Kafka is asked as `identity`.
    ///
    /// # Errors
    /// [`Error::AccessDenied`], [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`],
    /// [`Error::KafkaUserUnavailable`], [`Error::LimitReached`].
    pub async fn describe_topics(
        &self,
        topics: &[TopicName],
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicName, i32>, Error> {
        self.describe_topics_for(AclOperation::Describe, topics, identity, deadline)
            .await
    }

    /// Does the same before an operation that includes `Describe`, which a refusal then names.
    ///
    /// # Errors
    /// As [`describe_topics`](Self::describe_topics).
    pub async fn describe_topics_for(
        &self,
        operation: AclOperation,
        topics: &[TopicName],
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicName, i32>, Error> {
        self.accounts.breaker().check()?;
        let topics = topics.to_vec();
        let request =
            move |cluster: &KafkaCluster| cluster.describe_topics_for(operation, &topics, deadline);
        self.run(identity, request).await?
    }

    /// Returns the same as [`describe_topics`](Self::describe_topics), and also the ids of the
    /// topics. The registry stores both with a session. So its owners notice if a topic was deleted
    /// and created again.
    ///
    /// # Errors
    /// As [`describe_topics`](Self::describe_topics).
    pub async fn describe_topics_with_ids(
        &self,
        topics: &[TopicName],
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<KnownTopics, Error> {
        if topics.is_empty() {
            return Ok(KnownTopics::default());
        }
        let counts = self
            .describe_topics_for(AclOperation::Read, topics, identity, deadline)
            .await?;
        let mut described = KnownTopics::with_partition_counts(&counts);
        let found = counts.into_keys().collect();
        // If they are not known now, the first owner gets them.
        if let Ok(ids) = self.topic_ids(found, identity).await {
            described.add_ids(&ids);
        }
        Ok(described)
    }

    /// Returns all topics that Kafka shows to `identity`, also internal ones, with their numbers of
    /// partitions.
    ///
    /// # Errors
    /// As [`describe_topics`](Self::describe_topics).
    pub async fn list_topics(
        &self,
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicName, i32>, Error> {
        self.accounts.breaker().check()?;
        self.run(identity, move |cluster| cluster.list_topics(deadline))
            .await?
    }

    pub fn has_schema_registry(&self) -> bool {
        self.schemas.is_some()
    }

    /// Returns whether a broker responds now.
    pub async fn is_reachable(&self) -> bool {
        self.check().await.is_ok()
    }

    /// Sends a request to a broker and waits for the response.
    ///
    /// If this is called regularly and no broker responds for some time, all requests that need one
    /// get [`Error::KafkaUnavailable`] at once, until a broker responds.
    ///
    /// # Errors
    /// Why there is no response: [`Error::AccessDenied`], [`Error::KafkaUnavailable`].
    pub async fn check(&self) -> Result<(), Error> {
        let timeout = if self.accounts.breaker().is_in_doubt() {
            SLOW_PROBE_TIMEOUT
        } else {
            PROBE_TIMEOUT
        };
        self.probe(timeout).await?;
        self.logged_features.call_once(|| {
            for feature in Feature::ALL {
                if self.require(feature).is_err() && !self.config.has_embedded_broker {
                    tracing::warn!(%feature, "kafka lacks a feature");
                }
            }
        });
        Ok(())
    }

    /// Does a [`check`](Self::check), which also counts as passed if a broker responds to any write or
    /// fetch meanwhile. On a busy node, the check can wait behind other requests of its client.
    ///
    /// # Errors
    /// Those of `check`. A refused login always fails, because no new client would work.
    pub async fn check_contact(&self) -> Result<(), Error> {
        let responses_before = ffi::record_responses();
        match self.check().await {
            Err(Error::KafkaUnavailable(_)) if ffi::record_responses() > responses_before => Ok(()),
            checked => checked,
        }
    }

    /// Moves all clients of this cluster away from brokers that the controller has fenced, until the
    /// future is dropped. [`check`](Self::check) must be called regularly meanwhile.
    pub fn watch_brokers(&self) -> impl Future<Output = ()> + Send + use<> {
        let cluster = self.accounts.own().current_cluster.clone();
        BrokerWatch::new(cluster, self.fenced_brokers.clone()).run()
    }

    /// Returns the ids of the brokers that the cluster no longer lists, but that still respond.
    pub fn fenced_brokers(&self) -> Vec<String> {
        sluice_runtime::raised_labels(&self.fenced_brokers)
    }

    /// Checks that a broker accepts a new TCP connection: a new firewall rule often spares open ones.
    /// It does not log in, so a broker that only limits connections passes.
    ///
    /// # Errors
    /// [`Error::KafkaUnavailable`].
    pub async fn check_new_connection(&self) -> Result<(), Error> {
        let brokers = self.accounts.own().cluster().checked_brokers();
        if brokers.is_empty() {
            return Ok(());
        }
        let attempts = (0_u32..)
            .zip(brokers)
            .map(|(index, (_, address))| Box::pin(try_connect(address, CONNECT_STAGGER * index)));
        select_ok(Vec::from_iter(attempts)).await.map(drop)
    }

    /// Checks that the brokers have a feature. Succeeds if none has responded yet.
    ///
    /// # Errors
    /// [`Error::FeatureMissing`].
    pub fn require(&self, feature: Feature) -> Result<(), Error> {
        feature.require(self.accounts.own().cluster().native())
    }

    /// Refuses a request that needs a broker, while none can be reached. Sessions and producers
    /// check this themselves.
    ///
    /// # Errors
    /// [`Error::KafkaUnavailable`].
    pub fn check_circuit_breaker(&self) -> Result<(), Error> {
        self.accounts.breaker().check()
    }

    /// Returns whether a broker responds, or did within the last second. Waits for about a second
    /// at most. Any number of calls at the same time cause only one request to Kafka.
    pub async fn was_reachable(&self) -> bool {
        let probe = self.probe(QUICK_PROBE_TIMEOUT);
        let is_reachable = async move { probe.await.is_ok() };
        self.reachability.is_reachable(is_reachable).await
    }

    /// Returns how long Kafka keeps a group member without heartbeats (`session.timeout.ms`).
    pub fn member_timeout(&self) -> Duration {
        member_timeout(&self.config)
    }

    /// As [`describe_topics`](Self::describe_topics), but asks even if the circuit breaker is open.
    ///
    /// # Errors
    /// If Kafka refuses the request, or does not respond in time.
    pub async fn partition_counts(
        &self,
        topics: Vec<TopicName>,
        identity: &KafkaIdentity,
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicName, i32>, Error> {
        let request = move |cluster: &KafkaCluster| cluster.describe_topics(&topics, deadline);
        self.run(identity, request).await?
    }

    /// Fetches the ids of topics from Kafka, as `identity`. Topics that do not exist are left
    /// out. If Kafka refuses to return ids, the result is empty.
    ///
    /// # Errors
    /// [`Error::KafkaUnavailable`], [`Error::KafkaTimeout`].
    pub async fn topic_ids(
        &self,
        topics: Vec<TopicName>,
        identity: &KafkaIdentity,
    ) -> Result<BTreeMap<TopicName, TopicId>, Error> {
        // Ids show that a topic was deleted and created again. The embedded broker deletes none.
        if self.config.has_embedded_broker {
            return Ok(BTreeMap::new());
        }
        let request = move |cluster: &KafkaCluster| cluster.topic_ids(&topics, TOPIC_IDS_TIMEOUT);
        ignore_refusal(self.run(identity, request).await?)
    }

    /// Runs a blocking request with the client of `identity`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        identity: &KafkaIdentity,
        request: impl FnOnce(&KafkaCluster) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let account = self.accounts.get(identity).await?;
        let blocking = account.blocking.clone();
        Ok(blocking.run(move || request(&account.cluster())).await?)
    }

    /// Refreshes the cached topic ids in the background, if they are due.
    pub fn refresh_topic_ids(self: &Arc<Self>) {
        if let Some(topics) = self.topic_id_cache.take_due_topics() {
            let kafka = self.clone();
            tokio::spawn(async move {
                let ids = kafka.topic_ids(topics, &KafkaIdentity::NODE).await;
                kafka.topic_id_cache.store_response(ids.ok());
            });
        }
    }

    /// Checks whether a broker responds within `timeout`. Must be called within a tokio runtime.
    ///
    /// It does not use the [`BlockingPool`]: requests that Kafka does not respond may occupy all
    /// threads of that pool.
    fn probe(&self, timeout: Duration) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let cluster = self.accounts.own().cluster();
        async move {
            let others = any_broker_responds(cluster.clone(), timeout / 2);
            let asking = spawn_blocking(move || cluster.check_broker(timeout));
            let asked = tokio::select! {
                asked = asking => asked,
                true = others => return Ok(()),
            };
            asked.unwrap_or_else(|error| Err(Error::Internal(error.to_string())))
        }
    }
}

/// Fails only if the network prevents a connection, and not for slow DNS or a lack of descriptors.
async fn try_connect(address: String, delay: Duration) -> Result<(), Error> {
    const EMFILE: i32 = 24;
    sleep(delay).await;
    let resolved = timeout(PROBE_TIMEOUT / 2, lookup_host(address.clone())).await;
    let resolved = Vec::from_iter(resolved.into_iter().flatten().flatten());
    if resolved.is_empty() {
        return Ok(());
    }
    let connecting = select_ok(
        resolved
            .into_iter()
            .map(|it| Box::pin(TcpStream::connect(it))),
    );
    let cause = match timeout(PROBE_TIMEOUT, connecting).await {
        Ok(Err(error)) if error.raw_os_error() != Some(EMFILE) => error.to_string(),
        Ok(_) => return Ok(()),
        Err(_) => "no response".to_owned(),
    };
    let reason = format!("no broker accepts a new connection: {address}: {cause}");
    Err(Error::KafkaUnavailable(reason))
}

/// After `time`, asks several brokers, and returns whether one responds within another `time`.
/// librdkafka keeps choosing the broker that it has used last, even if that one hangs.
async fn any_broker_responds(cluster: Arc<KafkaCluster>, time: Duration) -> bool {
    sleep(time).await;
    let brokers = cluster.checked_brokers();
    if brokers.len() < 2 {
        return false;
    }
    let mut asking = JoinSet::new();
    for (broker, _) in brokers {
        let cluster = cluster.clone();
        asking.spawn_blocking(move || cluster.responds(broker, time));
    }
    while let Some(responds) = asking.join_next().await {
        if matches!(responds, Ok(true)) {
            return true;
        }
    }
    false
}

#[cfg(any(test, feature = "test-util"))]
impl Kafka {
    /// Returns a cluster of which no broker can be reached.
    pub fn for_tests(metrics: &prometheus::Registry) -> Arc<Self> {
        let config = Config {
            bootstrap_servers: "127.0.0.1:1".to_owned(),
            ..Config::default()
        };
        Self::start(config, Arc::new(crate::client::NoKafkaUsers), metrics)
            .expect("the settings are valid")
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::consumer::{BaseConsumer, Consumer};
    use rdkafka::mocking::MockCluster;
    use rdkafka::{Offset, TopicPartitionList};

    use super::*;
    use crate::client::{LibrdkafkaClient, LoggingContext};

    #[tokio::test]
    async fn a_fetch_is_contact_although_the_check_gets_no_response() {
        let kafka = Kafka::for_tests(&prometheus::Registry::new());
        let brokers = MockCluster::new(1).unwrap();
        brokers.create_topic("orders", 1, 1).unwrap();
        let mut config = rdkafka::ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers());
        config.set("group.id", "billing");
        config.set("enable.partition.eof", "true");
        let consumer: LibrdkafkaClient<BaseConsumer<LoggingContext>> =
            ffi::create_observed(&config, LoggingContext, |_| {}).unwrap();
        let fetching = async {
            let mut partitions = TopicPartitionList::new();
            partitions
                .add_partition_offset("orders", 0, Offset::Offset(0))
                .unwrap();
            consumer.assign(&partitions).unwrap();
            assert!(consumer.poll(Duration::from_secs(30)).is_some());
        };
        let (checked, ()) = futures::join!(kafka.check_contact(), fetching);
        assert_eq!(checked, Ok(()));
    }

    /// Otherwise, a node whose client has chosen a hanging broker would be excluded.
    #[tokio::test]
    async fn a_check_succeeds_while_any_broker_responds() {
        let brokers = MockCluster::new(2).unwrap();
        let config = Config {
            bootstrap_servers: brokers.bootstrap_servers(),
            ..Config::default()
        };
        let users = Arc::new(crate::NoKafkaUsers);
        let metrics = prometheus::Registry::new();
        let kafka = Kafka::start(config, users, &metrics).unwrap();
        // The client's only connection is to the broker that is about to hang.
        brokers.broker_down(2).unwrap();
        kafka.probe(Duration::from_secs(30)).await.unwrap();
        brokers.broker_up(2).unwrap();
        while kafka.accounts.own().cluster().checked_brokers().len() < 2 {
            kafka.probe(SLOW_PROBE_TIMEOUT).await.unwrap();
        }
        let forever = Duration::from_secs(60);
        brokers.broker_round_trip_time(1, forever).unwrap();
        kafka.probe(SLOW_PROBE_TIMEOUT).await.unwrap();
        brokers.broker_round_trip_time(2, forever).unwrap();
        kafka.probe(QUICK_PROBE_TIMEOUT).await.unwrap_err();
    }
}
