//! Collects the state of this node that its heartbeats report to the leader.

use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{Gauge, IntGauge, Registry};
use sluice_kafka::{Error, Kafka};
use sluice_raft::agent::{HeartbeatSource, KafkaContact};
use sluice_types::ConsumerId;
use tokio::time::{Instant, sleep, timeout};

use crate::Watchdog;
use crate::sessions::Ownership;

/// The time between two checks of Kafka.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The same while no broker responds. A check waits for a connection, and ends as soon as a broker
/// responds. Until then, requests may be refused.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How long after a failed check the contact with Kafka is lost, unless one succeeds. If Kafka
/// fails, the checks of all other nodes have failed by then too: each takes about two seconds,
/// and begins within [`CHECK_INTERVAL`].
const LOST_AFTER: Duration = Duration::from_secs(7);

/// How long all checks must succeed until the contact with Kafka is stable. If Kafka comes back,
/// the other nodes have this time to connect too.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// How long a starting node waits for its first check of Kafka before it registers.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two log lines while Kafka cannot be reached.
const OUTAGE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of sessions with waiting requests in a heartbeat.
const MAX_WAITING_SESSIONS: usize = 1_000;

/// The hint in the log if Kafka cannot be reached.
const UNREACHABLE_HINT: &str = "check that these are the brokers (--kafka, \
                    kafka.bootstrap_servers), that the network allows the connection, and that \
                    certificates and credentials are correct (kafka.properties). The node keeps \
                    trying";

/// The state of this node: whether it reaches Kafka, its sessions, and sessions with waiting
/// requests.
pub struct NodeHealth {
    /// The threads without which the node cannot serve what it owns: those of the main runtime and of the
    /// internal port.
    pub owner_threads: Watchdog,
    /// The threads of the client port. If only one of these is blocked, other nodes can still forward.
    pub client_threads: Watchdog,
    /// 1 if Kafka is reachable, otherwise 0.
    reaches_kafka: IntGauge,
    /// When `reaches_kafka` last changed, and whether that was the first time in this incarnation.
    last_change: Mutex<Option<(Instant, bool)>>,
    used_ratio: Gauge,
    /// When the result of a check was last logged. `None` before the first check.
    logged_at: Mutex<Option<Instant>>,
    /// Set later, because the sessions need the registry, which needs this object.
    ownership: OnceLock<Ownership>,
}

impl NodeHealth {
    /// Registers the metrics that show whether Kafka is reachable, and how full the node is.
    ///
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn register(registry: &Registry) -> prometheus::Result<Self> {
        let reaches_kafka = IntGauge::new(
            "sluice_kafka_reachable",
            "1 if a Kafka broker responded to the last check of this node, which checks every two seconds",
        )?;
        registry.register(Box::new(reaches_kafka.clone()))?;
        let used_ratio = Gauge::new(
            "sluice_capacity_used_ratio",
            "Use of open files, threads or memory, whichever is highest. Above 1, new sessions are refused",
        )?;
        registry.register(Box::new(used_ratio.clone()))?;
        Ok(Self {
            owner_threads: Watchdog::default(),
            client_threads: Watchdog::default(),
            reaches_kafka,
            last_change: Mutex::default(),
            used_ratio,
            logged_at: Mutex::default(),
            ownership: OnceLock::new(),
        })
    }

    /// Checks Kafka before the first heartbeat. A node that restarts gets its sessions back only if
    /// it reaches Kafka by then.
    pub async fn check_kafka_once(&self, kafka: &Kafka, bootstrap_servers: &str) {
        if let Ok(result) = timeout(FIRST_CHECK_TIMEOUT, kafka.check()).await {
            self.record_check(result, bootstrap_servers);
        }
    }

    /// Checks Kafka, and how full the node is, at regular intervals, forever.
    pub async fn watch_kafka(&self, kafka: &Kafka, bootstrap_servers: &str) {
        loop {
            let ownership = self.ownership.get();
            self.used_ratio
                .set(ownership.map_or(0.0, Ownership::used_ratio));
            let mut result = kafka.check_contact().await;
            if result.is_ok() && ownership.is_some_and(Ownership::has_handover_target) {
                result = kafka.check_new_connection().await;
            }
            self.record_check(result, bootstrap_servers);
            let is_reached = self.reaches_kafka();
            sleep(if is_reached {
                CHECK_INTERVAL
            } else {
                RETRY_INTERVAL
            })
            .await;
        }
    }

    /// Stores the result of a check whether Kafka is reachable. Logs the first result and every
    /// change, and repeats an outage every minute. Returns whether it did.
    pub fn record_check(&self, result: Result<(), Error>, bootstrap_servers: &str) -> bool {
        let was_reached = self.reaches_kafka();
        let is_reached = result.is_ok();
        if was_reached != is_reached {
            let mut last_change = self.last_change.lock();
            *last_change = Some((Instant::now(), last_change.is_none()));
            self.reaches_kafka.set(i64::from(is_reached));
        }
        let is_known = |logged_at: Instant| {
            was_reached == is_reached && (is_reached || logged_at.elapsed() < OUTAGE_LOG_INTERVAL)
        };
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_some_and(is_known) {
            return false;
        }
        *logged_at = Some(Instant::now());
        drop(logged_at);
        match result {
            Ok(()) => tracing::info!("kafka is reachable"),
            Err(error) => {
                let cause = match error {
                    Error::KafkaUnavailable(why) => why,
                    Error::AccessDenied(denial) => denial.to_string(),
                    other => other.to_string(),
                };
                tracing::warn!(
                    kafka.bootstrap_servers = bootstrap_servers,
                    cause,
                    hint = UNREACHABLE_HINT,
                    "kafka cannot be reached"
                );
            }
        }
        true
    }

    /// Returns whether a broker responded to the last check.
    pub fn reaches_kafka(&self) -> bool {
        self.reaches_kafka.get() == 1
    }

    /// Sets the sessions about which this node reports. Called once.
    pub fn set_ownership(&self, ownership: Ownership) {
        // Only a second call could fail.
        let _ = self.ownership.set(ownership);
    }
}

impl HeartbeatSource for NodeHealth {
    fn can_open_sessions(&self) -> bool {
        self.reaches_kafka() && self.ownership.get().is_none_or(Ownership::has_capacity)
    }

    fn kafka_contact(&self) -> KafkaContact {
        let last_change = self.last_change.lock();
        let Some((at, is_first)) = *last_change else {
            return KafkaContact::Lost;
        };
        let reaches_kafka = self.reaches_kafka();
        if reaches_kafka && at.elapsed() >= STABLE_AFTER {
            KafkaContact::Stable
        } else if reaches_kafka && is_first {
            KafkaContact::New
        } else if !reaches_kafka && at.elapsed() >= LOST_AFTER {
            KafkaContact::Lost
        } else {
            KafkaContact::Unsteady
        }
    }

    fn forget_kafka_outage(&self) {
        let mut last_change = self.last_change.lock();
        let reached_since = last_change.filter(|_| self.reaches_kafka());
        *last_change = reached_since.map(|(at, _)| (at, true));
    }

    fn blocked_for(&self) -> Duration {
        self.owner_threads.blocked_for()
    }

    fn awaited_sessions(&self) -> Vec<ConsumerId> {
        let ownership = self.ownership.get();
        ownership.map_or_else(Vec::new, |ownership| {
            ownership.awaited_sessions(MAX_WAITING_SESSIONS)
        })
    }

    fn longest_idle(&self, max: usize) -> Vec<ConsumerId> {
        let ownership = self.ownership.get();
        ownership.map_or_else(Vec::new, |ownership| ownership.longest_idle(max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn contact_with_kafka_is_lost_or_stable_only_after_a_while() {
        use KafkaContact::{Lost, New, Stable, Unsteady};
        let health = NodeHealth::register(&Registry::new()).unwrap();
        // The result of a check, and the contact so many seconds later.
        for (is_reached, seconds, expected) in [
            (false, 0, Lost),
            (true, 9, New),
            (true, 1, Stable),
            (false, 6, Unsteady),
            (false, 1, Lost),
            (true, 9, Unsteady),
            (false, 0, Unsteady),
            (true, 9, Unsteady),
            (true, 1, Stable),
        ] {
            let result = is_reached.then_some(()).ok_or(Error::KafkaTimeout);
            health.record_check(result, "localhost:9092");
            tokio::time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(health.kafka_contact(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_check_and_every_change_are_logged_and_an_outage_every_minute() {
        let registry = Registry::new();
        let node_health = NodeHealth::register(&registry).unwrap();
        assert!(!node_health.reaches_kafka());
        let unreachable = || Err(Error::KafkaUnavailable("no broker responded".to_owned()));
        for (result, is_logged) in [
            (unreachable(), true),
            (unreachable(), false),
            (Ok(()), true),
            (Ok(()), false),
            (unreachable(), true),
        ] {
            let reached = result.is_ok();
            assert_eq!(
                node_health.record_check(result, "localhost:9092"),
                is_logged
            );
            assert_eq!(node_health.reaches_kafka(), reached);
            let shown = registry.gather();
            assert_eq!(shown[1].name(), "sluice_kafka_reachable");
            let value = shown[1].get_metric()[0].get_gauge().get_value();
            assert_eq!(value, f64::from(reached));
        }
        tokio::time::advance(OUTAGE_LOG_INTERVAL).await;
        assert!(node_health.record_check(unreachable(), "localhost:9092"));
        assert!(!node_health.record_check(unreachable(), "localhost:9092"));
        assert!(node_health.record_check(Ok(()), "localhost:9092"));
        tokio::time::advance(OUTAGE_LOG_INTERVAL).await;
        assert!(!node_health.record_check(Ok(()), "localhost:9092"));
    }
}
