//! Configures and starts Kafka for a test.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::broker::{Broker, BrokerSetup};
use super::client_proxy::ClientProxy;
use super::jars::{Jars, default_jars, jars_of};
use super::kafka::TestKafka;
use super::settings::{Listeners, ProxiedListener, SEPARATE_CONTROLLER, SharedSettings};
use super::{class_archive, settings};
use crate::fault_proxy::{Direction, FaultProxy};
use crate::ports::ReservedPort;
use crate::{Error, TestTokenIssuer, load};

/// How many Kafka clusters start at the same time. Each needs a processor for several seconds.
static STARTING: Semaphore = Semaphore::const_new(2);

/// Which processes are Kafka's controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Controllers {
    AllBrokers,
    FirstBroker,
    Separate,
}

/// Configures Kafka before its start. Created by [`TestKafka::builder`].
#[derive(Debug, Clone)]
#[must_use = "Kafka is not started before start()"]
pub struct TestKafkaBuilder {
    version: Option<&'static str>,
    brokers: usize,
    heap_mib: u32,
    port: Option<u16>,
    initial_rebalance_delay: Duration,
    replication_delay: Option<Duration>,
    proxied: bool,
    controllers: Controllers,
    sasl: bool,
    properties: BTreeMap<String, String>,
}

impl TestKafkaBuilder {
    /// Creates a builder for a single broker without a proxy and without SASL.
    pub(crate) fn new() -> Self {
        Self {
            version: None,
            brokers: 1,
            heap_mib: 256,
            port: None,
            initial_rebalance_delay: Duration::ZERO,
            replication_delay: None,
            proxied: false,
            controllers: Controllers::AllBrokers,
            sasl: false,
            properties: BTreeMap::new(),
        }
    }

    /// Sets another version of Kafka than that of `crates/local-kafka/pom.xml`, such as `"4.2.0"`.
    /// Kafka 2 runs with ZooKeeper, and only as a single broker.
    pub fn version(mut self, version: &'static str) -> Self {
        self.version = Some(version);
        self
    }

    /// Sets the number of brokers. The default is 1. With three brokers, every partition has three
    /// replicas, and one broker may fail.
    pub fn brokers(mut self, brokers: usize) -> Self {
        self.brokers = brokers;
        self
    }

    /// Sets the largest heap of a single broker. Each of several brokers has a smaller one.
    pub(super) fn heap_mib(mut self, heap_mib: u32) -> Self {
        self.heap_mib = heap_mib;
        self
    }

    /// Sets the port of the first broker. By default, a free port is chosen.
    pub fn port(mut self, port: u16) -> Self {
        self.port = Some(port);
        self
    }

    /// Sets `group.initial.rebalance.delay.ms`. The default here is 0; Kafka's own default is 3 s.
    pub fn initial_rebalance_delay(mut self, delay: Duration) -> Self {
        self.initial_rebalance_delay = delay;
        self
    }

    /// Delays the traffic between the [`brokers`](Self::brokers) by this time in each direction. A
    /// write with `acks=all` then takes at least twice as long. Clients are not delayed.
    pub fn replication_delay(mut self, each_way: Duration) -> Self {
        self.replication_delay = Some(each_way);
        self
    }

    /// Puts a [`FaultProxy`] in front of each broker. Clients reach the proxies at
    /// [`proxied_bootstrap`](TestKafka::proxied_bootstrap); the brokers then advertise the proxies'
    /// addresses to them. The harness itself connects directly to the brokers.
    pub fn through_proxy(mut self) -> Self {
        self.proxied = true;
        self
    }

    /// Makes the first broker the only controller, so that each other broker can be
    /// [cut off](TestKafka::cut_off) from it. Two [`brokers`](Self::brokers) are enough for that.
    pub fn single_controller(mut self) -> Self {
        self.controllers = Controllers::FirstBroker;
        self.property("auto.leader.rebalance.enable", false)
    }

    /// Runs the only controller in a process of its own, as in production. Tests cannot disrupt it.
    /// It gets the properties of the brokers, except `default.replication.factor` and
    /// `num.partitions`: a request for a topic with the default numbers gets 1 for both.
    pub fn separate_controller(mut self) -> Self {
        self.controllers = Controllers::Separate;
        self
    }

    /// Adds a listener that requires a user and a password (`SASL_PLAINTEXT`, mechanism `PLAIN`),
    /// and turns on ACLs. `admin` (password `admin-secret`) may do everything. `alice` (password
    /// `alice-secret`) and `bob` (`bob-secret`) may do only what [`TestKafka::allow`] has granted.
    /// The address is [`sasl_bootstrap`](TestKafka::sasl_bootstrap).
    pub fn sasl(mut self) -> Self {
        self.sasl = true;
        self
    }

    /// Lets clients also log in at the [`sasl`](Self::sasl) listener with the tokens of this issuer
    /// (mechanism `OAUTHBEARER`). Their claim `sub` is the user.
    pub fn tokens_of(mut self, issuer: &TestTokenIssuer) -> Self {
        for (key, value) in settings::token_properties(&issuer.url()) {
            self = self.property(key, value);
        }
        self
    }

    /// Sets a broker property. It replaces the value that the harness sets.
    pub fn property(mut self, key: &str, value: impl ToString) -> Self {
        self.properties.insert(key.to_owned(), value.to_string());
        self
    }

    /// Starts Kafka and waits until it is ready: 4 s on an idle machine, 8 s with three brokers.
    ///
    /// # Panics
    /// If [`try_start`](Self::try_start) returns an error.
    pub async fn start(self) -> TestKafka {
        match self.try_start().await {
            Ok(kafka) => kafka,
            Err(error) => panic!("{error}"),
        }
    }

    /// Starts Kafka and waits until it is ready.
    ///
    /// # Errors
    /// If Java or Maven is missing, if a port is in use, or if a broker does not start.
    pub async fn try_start(self) -> Result<TestKafka, Error> {
        load::admit_test().await;
        let _turn = STARTING
            .acquire()
            .await
            .expect("the semaphore is never closed");
        let ports = self.reserve_ports()?;
        if let Some(version) = self.version {
            // An archive of classes does not pay for a single test.
            let jars = run_blocking(move || jars_of(version)).await?;
            return self.start_brokers(ports, jars).await;
        }
        let jars = run_blocking(default_jars).await?;
        let jars = class_archive::add_to(jars).await;
        self.start_brokers(ports, jars).await
    }

    /// Starts Kafka like [`try_start`](Self::try_start), with these jars.
    pub(super) async fn start_with(self, jars: Jars) -> Result<TestKafka, Error> {
        let ports = self.reserve_ports()?;
        self.start_brokers(ports, jars).await
    }

    fn reserve_ports(&self) -> Result<Vec<BrokerPorts>, Error> {
        let reserve = |index| {
            let first_port = self.port.filter(|_| index == 0);
            let is_linked = self.controllers == Controllers::FirstBroker && index > 0;
            BrokerPorts::reserve(first_port, self.sasl, self.proxied, is_linked)
        };
        (0..self.brokers).map(reserve).collect()
    }

    async fn start_brokers(&self, ports: Vec<BrokerPorts>, jars: Jars) -> Result<TestKafka, Error> {
        let has_separate_controller = self.controllers == Controllers::Separate;
        let controller_port = has_separate_controller.then(ReservedPort::reserve);
        let controller_port = controller_port.transpose()?;
        let voters: Vec<String> = match &controller_port {
            Some(port) => vec![format!("{SEPARATE_CONTROLLER}@{}", port.address())],
            None => (1..)
                .zip(&ports)
                .filter(|(_, ports)| ports.controller_proxy.is_none())
                .map(|(id, ports): (usize, _)| format!("{id}@{}", ports.controller.address()))
                .collect(),
        };
        let controller_links = (1..).zip(&ports).filter_map(|(id, ports)| {
            let link = ProxiedListener {
                listens: ports.controller.number(),
                advertises: ports.controller_proxy.as_ref()?.number(),
            };
            Some((id, link))
        });
        let common = SharedSettings {
            voters: voters.join(","),
            has_separate_controller,
            controller_links: controller_links.collect(),
            brokers: self.brokers,
            initial_rebalance_delay_ms: self.initial_rebalance_delay.as_millis(),
            acls: self.sasl,
            zookeeper: jars.needs_zookeeper(),
            overrides: self.properties.clone(),
        };
        let heap_mib = if self.brokers == 1 {
            self.heap_mib
        } else {
            160
        };
        let mut setups = Vec::new();
        for (id, ports) in (1..).zip(ports) {
            let mut setup = ports.into_setup(id, heap_mib).await?;
            if let Some(each_way) = self.replication_delay {
                delay_replication(&mut setup, each_way).await?;
            }
            setups.push(setup);
        }
        setups.extend(controller_port.map(BrokerSetup::of_controller));
        let prepared = setups.into_iter().map(|setup| {
            let common = common.clone();
            let jars = jars.clone();
            run_blocking(move || {
                let broker = Broker::prepare(setup, &common, jars)?;
                broker.launch()?;
                Ok(broker)
            })
        });
        let mut brokers = try_join_all(prepared).await?;
        try_join_all(brokers.iter().map(Broker::wait_until_listening)).await?;
        let controller = brokers.pop_if(|last| last.id() == SEPARATE_CONTROLLER);
        let kafka = TestKafka::from_brokers(brokers, controller);
        kafka.wait_until_serving().await?;
        Ok(kafka)
    }
}

struct BrokerPorts {
    plain: ReservedPort,
    /// With a `controller_proxy`, the first broker listens here.
    controller: ReservedPort,
    controller_proxy: Option<ReservedPort>,
    sasl: Option<ReservedPort>,
    proxied: Option<(ReservedPort, ReservedPort)>,
}

impl BrokerPorts {
    fn reserve(
        plain: Option<u16>,
        sasl: bool,
        proxied: bool,
        is_linked: bool,
    ) -> Result<Self, Error> {
        Ok(Self {
            plain: plain.map_or_else(ReservedPort::reserve, ReservedPort::fixed)?,
            controller: ReservedPort::reserve()?,
            controller_proxy: is_linked.then(ReservedPort::reserve).transpose()?,
            sasl: sasl.then(ReservedPort::reserve).transpose()?,
            proxied: if proxied {
                Some((ReservedPort::reserve()?, ReservedPort::reserve()?))
            } else {
                None
            },
        })
    }

    async fn into_setup(self, id: usize, heap_mib: u32) -> Result<BrokerSetup, Error> {
        let listeners = Listeners {
            plain: self.plain.number(),
            controller: self.controller.number(),
            sasl: self.sasl.as_ref().map(ReservedPort::number),
            proxied: self.proxied.as_ref().map(|(inner, outer)| ProxiedListener {
                listens: inner.number(),
                advertises: outer.number(),
            }),
            replication: None,
        };
        let controller_link = match self.controller_proxy {
            Some(port) => Some(FaultProxy::start_at(port, &self.controller.address()).await?),
            None => None,
        };
        let mut ports = vec![self.plain, self.controller];
        ports.extend(self.sasl);
        let client_proxy = match self.proxied {
            None => None,
            Some((inner, outer)) => {
                let proxy = ClientProxy::for_listener(&inner.address(), outer).await?;
                ports.push(inner);
                Some(proxy)
            }
        };
        Ok(BrokerSetup {
            id,
            listeners,
            ports,
            client_proxy,
            controller_link,
            replication_link: None,
            heap_mib,
        })
    }
}

/// Gives a broker a listener for the other brokers, behind a proxy with this delay.
async fn delay_replication(setup: &mut BrokerSetup, each_way: Duration) -> Result<(), Error> {
    let port = ReservedPort::reserve()?;
    let proxy = FaultProxy::start(&port.address()).await?;
    proxy.delay(Direction::Both, each_way);
    setup.listeners.replication = Some(ProxiedListener {
        listens: port.number(),
        advertises: proxy.address().port(),
    });
    setup.ports.push(port);
    setup.replication_link = Some(proxy);
    Ok(())
}

/// Runs blocking work on a thread for blocking tasks.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(error) => panic!("the runtime ended: {error}"),
        },
    }
}
