//! Refuses requests at once while no broker can be reached, instead of letting each of them wait
//! until its deadline.
//!
//! ```text
//!              a check gets no response, and      still no response
//!              all connections are lost           after 8 s
//!   closed ------------------------------> doubt -----------------> open
//!     ^                                      |                        |
//!     +--------------------------------------+------------------------+
//!                      any response of any broker, to anyone
//! ```
//! In doubt, requests are still served: most brokers that restart are back in time for them. A slow
//! broker keeps its connections, and one lost broker leaves others, so neither raises a doubt.
//!
//! The checks use one client of the node. If no new connection can be made, the others may still
//! have theirs. So a response to any producer or session also keeps the breaker closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntGauge, Registry};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::Error;

/// How long a doubt must last before requests are refused.
const OPEN_AFTER: Duration = Duration::from_secs(8);

/// A circuit breaker that refuses a node's requests that need Kafka while no broker can be reached.
pub struct CircuitBreaker {
    /// Since when no broker has responded, if there is a doubt.
    doubt_since: Mutex<Option<Instant>>,
    /// Whether there is a doubt. This is read for every record that is written.
    is_in_doubt: AtomicBool,
    /// 1 while requests are refused, otherwise 0.
    open: IntGauge,
    /// One permit, for the session that checks its own connection.
    session_checks: Arc<Semaphore>,
}

impl CircuitBreaker {
    /// Creates a circuit breaker that lets requests to Kafka pass.
    ///
    /// # Errors
    /// If its metric cannot be created or registered.
    pub fn new() -> Result<Self, Error> {
        let open = IntGauge::new(
            "sluice_kafka_breaker_open",
            "1 while requests that need Kafka are refused at once, because no broker has responded for some time",
        );
        Ok(Self {
            doubt_since: Mutex::default(),
            is_in_doubt: AtomicBool::new(false),
            open: open.map_err(|error| Error::Internal(error.to_string()))?,
            session_checks: Arc::new(Semaphore::new(1)),
        })
    }

    /// Registers the metric that shows whether requests are refused.
    pub(crate) fn register_metric(&self, registry: &Registry) -> Result<(), Error> {
        let registered = registry.register(Box::new(self.open.clone()));
        registered.map_err(|error| Error::Internal(error.to_string()))
    }

    /// Refuses a request that needs a broker, while none can be reached.
    ///
    /// # Errors
    /// [`Error::KafkaUnavailable`].
    pub fn check(&self) -> Result<(), Error> {
        if self.open.get() == 0 {
            return Ok(());
        }
        let reason = "no broker has responded for some time";
        Err(Error::KafkaUnavailable(reason.to_owned()))
    }

    /// Returns whether a check of Kafka has got no response, and no broker has answered since.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Relaxed)
    }

    /// Returns a permit if a session should check whether a broker still answers it: there is a
    /// doubt, and no other session is checking.
    pub fn begin_session_check(&self) -> Option<OwnedSemaphorePermit> {
        if !self.is_in_doubt() {
            return None;
        }
        let checks = Arc::clone(&self.session_checks);
        checks.try_acquire_owned().ok()
    }

    /// Records that a check has got no response and that all connections to brokers are lost.
    pub(super) fn note_unreachable(&self, now: Instant) {
        let mut doubt_since = self.doubt_since.lock();
        let since = *doubt_since.get_or_insert(now);
        self.is_in_doubt.store(true, Ordering::Relaxed);
        if now.saturating_duration_since(since) >= OPEN_AFTER && self.open.get() == 0 {
            self.open.set(1);
            tracing::warn!(
                "no broker has responded for some time: requests that need kafka are refused until one does"
            );
        }
    }

    /// Records that a broker has answered any client of this node.
    pub fn note_response(&self) {
        if !self.is_in_doubt() {
            return;
        }
        let mut doubt_since = self.doubt_since.lock();
        *doubt_since = None;
        self.is_in_doubt.store(false, Ordering::Relaxed);
        if self.open.get() == 1 {
            self.open.set(0);
            tracing::info!("a broker has responded: requests that need kafka are served again");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rdkafka::mocking::MockCluster;

    use super::*;
    use crate::Config;
    use crate::client::{AccountLogin, Closer, KafkaCluster};

    /// Returns the client with which a node checks these brokers.
    fn client(bootstrap_servers: String, breaker: &Arc<CircuitBreaker>) -> KafkaCluster {
        let config = Config {
            bootstrap_servers,
            properties: BTreeMap::new(),
            consumer_properties: BTreeMap::new(),
            property_files: Default::default(),
            close_timeout: Duration::ZERO,
            schema_registry: None,
            has_embedded_broker: false,
        };
        let closer = Closer::new(config.close_timeout);
        let login = AccountLogin::default();
        KafkaCluster::new(&config, &login, Arc::clone(breaker), closer).unwrap()
    }

    #[test]
    fn only_the_loss_of_all_brokers_raises_a_doubt() {
        let long = Duration::from_secs(20);
        let short = Duration::from_millis(200);
        let brokers = MockCluster::new(2).unwrap();
        let breaker = Arc::new(CircuitBreaker::new().unwrap());
        let client = client(brokers.bootstrap_servers(), &breaker);
        client.check_broker(long).unwrap();
        brokers.broker_down(1).unwrap();
        // librdkafka may still choose the first broker, until it notices the closed connection.
        let has_response = (0..100).any(|_| {
            let checked = client.check_broker(short);
            assert!(!breaker.is_in_doubt(), "one broker is left");
            checked.is_ok()
        });
        assert!(has_response);
        brokers.broker_round_trip_time(2, long).unwrap();
        client.check_broker(short).unwrap_err();
        assert!(!breaker.is_in_doubt(), "the other broker is slow");
        brokers.broker_down(2).unwrap();
        let mut checks = (0..100).map(|_| client.check_broker(short));
        let noticed = checks.any(|_| breaker.is_in_doubt());
        assert!(noticed, "no broker is left");
        brokers.broker_round_trip_time(2, Duration::ZERO).unwrap();
        brokers.broker_up(2).unwrap();
        client.check_broker(long).unwrap();
        assert!(!breaker.is_in_doubt());
    }

    #[test]
    fn requests_are_refused_only_after_some_time_without_a_response_and_until_the_first_one() {
        let breaker = CircuitBreaker::new().unwrap();
        let start = Instant::now();
        breaker.note_unreachable(start);
        breaker.note_unreachable(start + OPEN_AFTER / 2);
        assert!(breaker.is_in_doubt());
        assert_eq!(breaker.check(), Ok(()), "the broker may only restart");
        breaker.note_unreachable(start + OPEN_AFTER);
        assert!(matches!(breaker.check(), Err(Error::KafkaUnavailable(_))));
        breaker.note_response();
        assert_eq!(breaker.check(), Ok(()));
        assert!(!breaker.is_in_doubt());
    }

    #[test]
    fn a_response_in_between_starts_the_time_again() {
        let breaker = CircuitBreaker::new().unwrap();
        let start = Instant::now();
        breaker.note_unreachable(start);
        breaker.note_response();
        breaker.note_unreachable(start + OPEN_AFTER);
        assert_eq!(breaker.check(), Ok(()));
        breaker.note_unreachable(start + 2 * OPEN_AFTER);
        assert!(breaker.check().is_err());
    }

    #[test]
    fn in_doubt_one_session_at_a_time_checks_its_connection() {
        let breaker = CircuitBreaker::new().unwrap();
        assert!(breaker.begin_session_check().is_none(), "there is no doubt");
        breaker.note_unreachable(Instant::now());
        let permit = breaker.begin_session_check();
        assert!(permit.is_some());
        assert!(breaker.begin_session_check().is_none());
        drop(permit);
        assert!(breaker.begin_session_check().is_some());
    }
}
