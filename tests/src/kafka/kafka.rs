//! Runs a Kafka cluster whose brokers tests can disrupt.

use std::collections::HashMap;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;
use std::{env, fmt};

use futures::future::try_join_all;
use kacrab_protocol::generated::ApiKey;
use rdkafka::ClientConfig;
use rdkafka::admin::AdminClient;
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::producer::FutureProducer;
use tokio::sync::{OnceCell, watch};

use super::broker::Broker;
use super::builder::{TestKafkaBuilder, run_blocking};
use super::client_proxy::ClientProxy;
use super::held_request::HeldRequest;
use crate::fault_proxy::FaultProxy;
use crate::{Error, load, wait};

/// Limits how long a request of the harness to Kafka may take.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The time that brokers have, once they listen, until all partitions have leaders.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Controls a running Apache Kafka cluster. Each broker is a JVM process.
///
/// Methods that send a request to Kafka return an [`Error`] with a description of the request, so a
/// test can use `unwrap()`. When this value is dropped, its brokers are killed and their data is
/// removed. If the test fails, their logs are kept and the path is printed.
///
/// ```no_run
/// # async fn example() -> Result<(), sluice_tests::Error> {
/// use sluice_tests::{TestKafka, kafka::TestRecord, unique};
///
/// let kafka = TestKafka::shared().await;
/// let topic = unique("orders");
/// kafka.create_topic(&topic, 3).await?;
/// kafka.produce(&topic, [TestRecord::value("hello").key("k").partition(2)]).await?;
/// # Ok(()) }
/// ```
pub struct TestKafka {
    bootstrap: String,
    admin: OnceLock<AdminClient<DefaultClientContext>>,
    /// By the name of their compression.
    producers: Mutex<HashMap<&'static str, watch::Sender<FutureProducer>>>,
    /// Empty for an external Kafka. Stands after the clients, so that they are dropped first.
    brokers: Vec<Broker>,
    /// Set by [`separate_controller`](TestKafkaBuilder::separate_controller).
    controller: Option<Broker>,
    /// Set by [`shared_with_proxy`](Self::shared_with_proxy).
    own_proxy: Option<ClientProxy>,
}

impl TestKafka {
    /// Returns the Kafka that all tests of this process share. The first call starts it; it ends
    /// with the test process. Use [`unique`](crate::unique) names for topics and groups.
    ///
    /// If the environment variable `SLUICE_TEST_KAFKA` (`host:port`) is set, that running Kafka is
    /// used instead.
    ///
    /// # Panics
    /// If Kafka cannot be started or reached. The message says what to do.
    pub async fn shared() -> &'static Self {
        static SHARED: OnceCell<TestKafka> = OnceCell::const_new();
        // Nearly every test comes here.
        load::admit_test().await;
        let started = SHARED
            .get_or_try_init(async || match env::var("SLUICE_TEST_KAFKA") {
                Ok(bootstrap) if !bootstrap.is_empty() => Self::connect(&bootstrap).await,
                _ => {
                    let builder = Self::builder()
                        // It keeps the topics of all tests, and 1,000 partitions need 20 MiB.
                        .heap_mib(512)
                        // Nobody kills this broker, and it must not count as dead on a busy machine.
                        .property("broker.session.timeout.ms", 60_000)
                        // Kafka's default, because the benchmarks use this broker.
                        .property("num.network.threads", 3);
                    builder.try_start().await
                }
            })
            .await;
        match started {
            Ok(kafka) => {
                // Printed in each test, so that it is shown if the test fails.
                for broker in &kafka.brokers {
                    eprintln!("log of the shared Kafka: {}", broker.log_file().display());
                }
                kafka
            }
            Err(error) => panic!("{error}"),
        }
    }

    /// Returns the [shared](Self::shared) Kafka with a [`proxy`](Self::proxy) for this test alone.
    /// To clients at [`proxied_bootstrap`](Self::proxied_bootstrap), a stalled proxy is like a frozen
    /// broker, and one that refuses connections is like a dead broker. The Kafka counts as external.
    ///
    /// # Panics
    /// If Kafka or the proxy cannot be started.
    pub async fn shared_with_proxy() -> Self {
        let bootstrap = Self::shared().await.bootstrap();
        let proxy = ClientProxy::for_broker(bootstrap).await;
        let mut kafka = Self::new(bootstrap.to_owned(), Vec::new());
        kafka.own_proxy = Some(proxy.expect("a proxy can be started"));
        kafka
    }

    /// Starts a single broker for one test, which can kill, freeze or configure it.
    ///
    /// # Panics
    /// If it cannot be started. The message says what to do.
    pub async fn start() -> Self {
        Self::builder().start().await
    }

    /// Starts several brokers and a [separate controller](TestKafkaBuilder::separate_controller) for
    /// one test. With three brokers, every partition has three replicas.
    ///
    /// # Panics
    /// If they cannot be started. The message says what to do.
    pub async fn start_cluster(brokers: usize) -> Self {
        let builder = Self::builder().brokers(brokers);
        builder.separate_controller().start().await
    }

    /// Returns a builder for a single broker with the usual settings of the harness.
    pub fn builder() -> TestKafkaBuilder {
        TestKafkaBuilder::new()
    }

    /// Connects to an external Kafka. Tests cannot kill or freeze it.
    ///
    /// # Errors
    /// If it does not respond.
    pub async fn connect(bootstrap: &str) -> Result<Self, Error> {
        let kafka = Self::new(bootstrap.to_owned(), Vec::new());
        let what = format!("cannot reach the Kafka at {bootstrap}");
        kafka
            .query(&what, None, |consumer| {
                consumer.fetch_metadata(None, REQUEST_TIMEOUT).map(drop)
            })
            .await?;
        Ok(kafka)
    }

    pub(super) fn from_brokers(brokers: Vec<Broker>, controller: Option<Broker>) -> Self {
        let addresses: Vec<String> = brokers.iter().map(Broker::address).collect();
        Self {
            controller,
            ..Self::new(addresses.join(","), brokers)
        }
    }

    fn new(bootstrap: String, brokers: Vec<Broker>) -> Self {
        Self {
            bootstrap,
            brokers,
            controller: None,
            own_proxy: None,
            admin: OnceLock::new(),
            producers: Mutex::default(),
        }
    }

    /// Returns the direct addresses of the brokers (`host:port`, separated by commas).
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// Returns the addresses of the proxies in front of the brokers.
    ///
    /// # Panics
    /// Unless Kafka is from [`shared_with_proxy`](Self::shared_with_proxy), or was built with
    /// [`through_proxy`](TestKafkaBuilder::through_proxy).
    pub fn proxied_bootstrap(&self) -> String {
        let address = |proxy: &FaultProxy| proxy.address().to_string();
        let addresses: Vec<String> = self.fault_proxies().map(address).collect();
        addresses.join(",")
    }

    /// Returns the proxy in front of the first broker.
    ///
    /// # Panics
    /// As [`proxied_bootstrap`](Self::proxied_bootstrap).
    pub fn proxy(&self) -> &FaultProxy {
        &self.client_proxies()[0].faults
    }

    pub(super) fn fault_proxies(&self) -> impl Iterator<Item = &FaultProxy> {
        self.client_proxies().into_iter().map(|proxy| &proxy.faults)
    }

    fn client_proxies(&self) -> Vec<&ClientProxy> {
        let of_brokers = self.brokers.iter().filter_map(Broker::client_proxy);
        let proxies: Vec<&ClientProxy> = of_brokers.chain(&self.own_proxy).collect();
        assert!(!proxies.is_empty(), "this Kafka has no proxy");
        proxies
    }

    /// Returns the addresses of the listeners that require a user and a password.
    ///
    /// # Panics
    /// If Kafka was not built with [`sasl`](TestKafkaBuilder::sasl).
    #[track_caller]
    pub fn sasl_bootstrap(&self) -> String {
        let address = |broker: &Broker| Some(format!("127.0.0.1:{}", broker.listeners().sasl?));
        let addresses: Vec<String> = self.brokers.iter().filter_map(address).collect();
        assert!(
            !addresses.is_empty(),
            "this Kafka was not built with sasl()"
        );
        addresses.join(",")
    }

    /// Returns librdkafka's settings for a native client: the brokers' addresses and short
    /// reconnect delays. The client creates no topic by using it, although the brokers allow that.
    pub fn client_config(&self) -> ClientConfig {
        let is_cut_off = |address: &str| {
            let mut brokers = self.brokers.iter();
            brokers.any(|broker| broker.is_cut_off() && broker.address() == address)
        };
        let current: Vec<&str> = self
            .bootstrap
            .split(',')
            .filter(|at| !is_cut_off(at))
            .collect();
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", current.join(","))
            .set("reconnect.backoff.ms", "50")
            .set("reconnect.backoff.max.ms", "500")
            .set("enable.metrics.push", "false")
            .set("topic.metadata.propagation.max.ms", "2000")
            .set("allow.auto.create.topics", "false");
        config
    }

    /// Returns the brokers in the order of their ids. The list is empty for an external Kafka.
    pub fn brokers(&self) -> &[Broker] {
        &self.brokers
    }

    /// Holds back the next request to any broker at [`proxied_bootstrap`](Self::proxied_bootstrap),
    /// like [`RewritingProxy::hold_request`](super::RewritingProxy::hold_request).
    ///
    /// # Panics
    /// As [`proxied_bootstrap`](Self::proxied_bootstrap).
    pub fn hold_request(&self, key: impl Into<Option<ApiKey>>, containing: &str) -> HeldRequest {
        let held = HeldRequest::new(key.into(), containing);
        for proxy in self.client_proxies() {
            proxy.holding.arm(&held);
        }
        held
    }

    /// Kills all brokers with SIGKILL.
    ///
    /// # Errors
    /// For an external Kafka.
    pub fn kill(&self) -> Result<(), Error> {
        self.managed_brokers("kill")?.iter().for_each(Broker::kill);
        Ok(())
    }

    /// Stops all brokers with SIGSTOP. Connections stay open, but no request is answered.
    ///
    /// # Errors
    /// For an external Kafka.
    pub fn freeze(&self) -> Result<(), Error> {
        self.managed_brokers("freeze")?
            .iter()
            .for_each(Broker::freeze);
        Ok(())
    }

    /// Continues frozen brokers with SIGCONT.
    ///
    /// # Errors
    /// For an external Kafka.
    pub fn unfreeze(&self) -> Result<(), Error> {
        self.managed_brokers("unfreeze")?
            .iter()
            .for_each(Broker::unfreeze);
        Ok(())
    }

    /// Starts all brokers again with the same ports and data, and waits until they are ready.
    /// Brokers that still run are killed first.
    ///
    /// # Errors
    /// If a broker does not start, or for an external Kafka.
    pub async fn restart(&self) -> Result<(), Error> {
        let brokers = self.managed_brokers("restart")?;
        try_join_all(brokers.iter().map(Broker::restart)).await?;
        self.wait_until_serving().await
    }

    /// Waits until all running brokers are in Kafka's metadata and every partition has a leader.
    ///
    /// # Errors
    /// If this takes more than a minute.
    pub async fn wait_until_serving(&self) -> Result<(), Error> {
        let running = self
            .brokers
            .iter()
            .filter(|broker| broker.is_connected())
            .count();
        let seen = wait::retry_until(SERVE_TIMEOUT, async || {
            let metadata = self
                .query("metadata", None, |consumer| {
                    consumer.fetch_metadata(None, Duration::from_secs(5))
                })
                .await
                .map_err(|error| error.to_string())?;
            let leaderless: Vec<&str> = metadata
                .topics()
                .iter()
                .filter(|topic| topic.partitions().iter().any(|p| p.leader() < 0))
                .map(|topic| topic.name())
                .collect();
            match metadata.brokers().len() {
                found if found < running => Err(format!("{found} of {running} brokers")),
                _ if !leaderless.is_empty() => Err(format!("no leader: {leaderless:?}")),
                _ => Ok(()),
            }
        })
        .await;
        seen.map_err(|seen| {
            let what = format!("Kafka is not ready: {seen}");
            match self.brokers.first() {
                Some(broker) => broker.error_with_log(what),
                None => Error::Timeout {
                    what,
                    deadline: SERVE_TIMEOUT,
                },
            }
        })
    }

    /// Returns the replication factor of the topics that the harness creates; -1 is Kafka's default.
    pub(super) fn replication_factor(&self) -> i32 {
        match self.controller {
            // It does not know the default of the brokers.
            Some(_) => self.brokers.len().min(3) as i32,
            None => -1,
        }
    }

    /// Returns the brokers that the harness runs. For an external Kafka, it returns an error that
    /// names the action `what`.
    pub(super) fn managed_brokers(&self, what: &'static str) -> Result<&[Broker], Error> {
        if self.brokers.is_empty() {
            return Err(Error::ExternalKafka { what });
        }
        Ok(&self.brokers)
    }

    /// Returns the admin client for this Kafka, and creates it at the first call.
    pub(crate) fn admin(&self) -> &AdminClient<DefaultClientContext> {
        self.admin.get_or_init(|| {
            self.client_config()
                .create()
                .expect("an admin client can be created")
        })
    }

    /// Returns the idempotent producer for this Kafka, and creates it at the first call. It is
    /// replaced when a broker is [cut off](Self::cut_off).
    pub(crate) fn producer(&self, compression: &'static str) -> watch::Receiver<FutureProducer> {
        let mut producers = self
            .producers
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let producer = producers.entry(compression);
        let producer =
            producer.or_insert_with(|| watch::Sender::new(self.new_producer(compression)));
        producer.subscribe()
    }

    /// librdkafka would go on asking a broker that is cut off for the leaders.
    pub(super) fn replace_producers(&self) {
        let producers = self
            .producers
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for (compression, producer) in &*producers {
            drop(producer.send_replace(self.new_producer(compression)));
        }
    }

    fn new_producer(&self, compression: &str) -> FutureProducer {
        self.client_config()
            .set("enable.idempotence", "true")
            .set("compression.type", compression)
            .set("queue.buffering.max.messages", "100000")
            .set("message.max.bytes", "10000000")
            .create()
            .expect("a producer can be created")
    }

    /// Sends a request to Kafka through a native consumer. If `group` is set, the consumer has this
    /// group id, but it never joins the group.
    pub(crate) async fn query<T: Send + 'static>(
        &self,
        what: &str,
        group: Option<&str>,
        request: impl FnOnce(&BaseConsumer) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T, Error> {
        query(self.client_config(), what, group, request).await
    }
}

/// Sends a request to Kafka like [`TestKafka::query`], with these settings for the consumer.
pub(super) async fn query<T: Send + 'static>(
    mut config: ClientConfig,
    what: &str,
    group: Option<&str>,
    request: impl FnOnce(&BaseConsumer) -> KafkaResult<T> + Send + 'static,
) -> Result<T, Error> {
    config
        .set("enable.auto.commit", "false")
        .set("group.id", group.unwrap_or("sluice-tests-never-joined"));
    let failed = Error::kafka(what.to_owned());
    run_blocking(move || {
        let asking = || request(&config.create::<BaseConsumer>()?);
        asking().map_err(failed)
    })
    .await
}

impl fmt::Debug for TestKafka {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestKafka")
            .field("bootstrap", &self.bootstrap)
            .field("brokers", &self.brokers)
            .finish_non_exhaustive()
    }
}
