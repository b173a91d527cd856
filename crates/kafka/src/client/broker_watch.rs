//! Moves all Kafka clients of the process away from a broker that is cut off from the controller.
//!
//! The controller fences such a broker and elects other leaders (KIP-631). But the broker goes on
//! responding as leader and coordinator, and librdkafka sends each request for metadata to the broker
//! that it has used last. A client that reads only from this broker would never see the change.
//!
//! ```text
//!   ask the next broker ──► a client knows a broker ──► it requests metadata ──► librdkafka drops
//!   for all brokers         that is not listed          from a listed one        the fenced broker
//! ```
//! The watch need not decide which broker is right. A fenced broker still lists the others, but they
//! no longer list it. So asking the listed brokers in turn leads away from it, and never back.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

use prometheus::{IntGaugeVec, Opts, Registry};
use rdkafka::client::{Client, ClientContext};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{CurrentCluster, KafkaCluster, code_to_error, ffi, open_clients};
use crate::Error;

const CLIENT_ID: &str = "sluice-broker-watch";
/// A new client can start at the fenced broker, and then waits this long.
const INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How many brokers are asked in turn. Each takes a connection and a thread.
const MAX_ASKED_BROKERS: usize = 8;
/// The time before each probe of an unlisted broker. One that shuts down in order is unlisted too,
/// and responds for a moment longer.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// How long an unlisted broker is probed without a response. It may have been removed for good.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// The addresses of brokers, by their ids.
type Brokers = BTreeMap<i32, String>;

/// The task that tells all clients of a Kafka cluster which brokers it has, and reports those that
/// are fenced but still respond.
pub(crate) struct BrokerWatch {
    shared_client: CurrentCluster,
    /// Created when the cluster has more than one broker. librdkafka would send the other requests of
    /// the shared client to the broker that was asked last, even if that one hangs.
    own_client: Option<KafkaCluster>,
    listed: Brokers,
    unlisted: BTreeMap<i32, UnlistedBroker>,
    round: usize,
    metric: IntGaugeVec,
}

/// A broker that the cluster has listed earlier.
struct UnlistedBroker {
    address: String,
    probe_at: Instant,
    forget_at: Instant,
    responds: bool,
}

impl BrokerWatch {
    /// Registers the metric in which a watch reports fenced brokers.
    pub(crate) fn register_metric(registry: &Registry) -> prometheus::Result<IntGaugeVec> {
        let help = "1 for each broker that the cluster no longer lists, but that still responds";
        let metric = IntGaugeVec::new(Opts::new("sluice_kafka_broker_fenced", help), &["broker"])?;
        registry.register(Box::new(metric.clone()))?;
        Ok(metric)
    }

    /// Creates a watch that logs in like `shared_client`, with which Kafka must be checked regularly.
    pub(crate) fn new(shared_client: CurrentCluster, metric: IntGaugeVec) -> Self {
        metric.reset();
        Self {
            listed: Brokers::from_iter(shared_client.get().checked_brokers()),
            shared_client,
            own_client: None,
            unlisted: BTreeMap::new(),
            round: 0,
            metric,
        }
    }

    /// Watches until the future is dropped, or a check panics.
    pub(crate) async fn run(mut self) {
        loop {
            sleep(INTERVAL).await;
            // Requests that wait for the fenced broker may occupy the whole `BlockingPool`.
            let checking = spawn_blocking(move || {
                self.check();
                self
            });
            match checking.await {
                Ok(watch) => self = watch,
                Err(_) => return,
            }
        }
    }

    fn check(&mut self) {
        match self.fetch_brokers() {
            Ok(brokers) if brokers.is_empty() => {}
            Ok(brokers) => {
                let ids = Vec::from_iter(brokers.keys().copied());
                let shared_client = self.shared_client.get();
                open_clients::announce_brokers(shared_client.bootstrap_servers(), &ids);
                self.note_listed(brokers);
            }
            Err(error) => tracing::debug!(%error, "cannot list the brokers"),
        }
        self.probe_next_unlisted();
    }

    /// Asks the next broker which brokers the cluster has.
    fn fetch_brokers(&mut self) -> Result<Brokers, Error> {
        let shared_client = self.shared_client.get();
        self.own_client
            .take_if(|client| client.login() != shared_client.login());
        let client = match &mut self.own_client {
            Some(client) => client,
            empty => {
                let checked = Brokers::from_iter(shared_client.checked_brokers());
                if checked.len() < 2 {
                    return Ok(checked);
                }
                empty.insert(shared_client.separate_client(|settings| {
                    settings.set("client.id", CLIENT_ID);
                })?)
            }
        };
        client.run_callbacks();
        self.round += 1;
        let Some(broker) = broker_of_round(client.native(), self.round, MAX_ASKED_BROKERS) else {
            return Ok(Brokers::new());
        };
        ffi::brokers_known_to(client.native(), broker, REQUEST_TIMEOUT).map_err(code_to_error)
    }

    fn note_listed(&mut self, brokers: Brokers) {
        let now = Instant::now();
        for (id, address) in std::mem::replace(&mut self.listed, brokers) {
            if !self.listed.contains_key(&id) {
                let broker = UnlistedBroker {
                    address,
                    probe_at: now + PROBE_INTERVAL,
                    forget_at: now + FORGET_AFTER,
                    responds: false,
                };
                self.unlisted.insert(id, broker);
            }
        }
        let is_settled = |id: &i32, broker: &mut UnlistedBroker| {
            let is_replaced = self
                .listed
                .values()
                .any(|address| *address == broker.address);
            self.listed.contains_key(id) || is_replaced || broker.forget_at <= now
        };
        for (id, _) in self.unlisted.extract_if(.., is_settled) {
            // A broker that was never probed has no series.
            let _ = self.metric.remove_label_values(&[id.to_string()]);
        }
    }

    /// Probes at most one broker, so that silent ones delay the next check only once.
    fn probe_next_unlisted(&mut self) {
        let now = Instant::now();
        let due = self
            .unlisted
            .iter_mut()
            .filter(|(_, broker)| broker.probe_at <= now);
        let Some((id, broker)) = due.min_by_key(|(_, broker)| broker.probe_at) else {
            return;
        };
        let responds = responds_at(&self.shared_client.get(), &broker.address);
        if responds && !broker.responds {
            tracing::warn!(
                broker = id,
                address = broker.address,
                "a kafka broker is fenced, but still responds"
            );
        }
        if responds {
            broker.forget_at = now + FORGET_AFTER;
        }
        broker.responds = responds;
        broker.probe_at = Instant::now() + PROBE_INTERVAL;
        let series = self.metric.with_label_values(&[id.to_string()]);
        series.set(responds.into());
    }
}

/// Selects round-robin among at most `limit` of the brokers that a client knows. They are always the
/// same ones, but chosen at random, so that they are rarely all in one zone.
pub(super) fn broker_of_round(
    client: &Client<impl ClientContext>,
    round: usize,
    limit: usize,
) -> Option<i32> {
    static ORDER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let mut brokers = ffi::learned_brokers(client);
    brokers.sort_by_key(|id| ORDER.hash_one(id));
    brokers.truncate(limit);
    Some(brokers[round.checked_rem(brokers.len())?])
}

/// Returns whether a broker of this cluster responds at the address. A TCP connection would not show
/// that, because a load balancer also accepts it for a broker that is down.
fn responds_at(cluster: &KafkaCluster, address: &str) -> bool {
    let probe = cluster.separate_client(|settings| {
        settings.set("client.id", CLIENT_ID);
        // The two names mean the same to librdkafka, but we add other brokers to the first.
        settings.remove("bootstrap.servers");
        settings.set("metadata.broker.list", address);
    });
    probe.is_ok_and(|probe| {
        let found = ffi::cluster_id(probe.native(), REQUEST_TIMEOUT);
        !found.is_empty() && found == ffi::cluster_id(cluster.native(), Duration::ZERO)
    })
}
