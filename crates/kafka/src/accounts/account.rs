//! Holds the Kafka clients that requests with the same identity share.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::BlockingPool;
use sluice_types::KafkaIdentity;
use tokio::time::Instant;

use crate::client::{AccountLogin, CircuitBreaker, Closer, KafkaCluster};
use crate::producer::AccountProducers;
use crate::{Config, Error};

/// The Kafka clients that all requests with the same [`KafkaIdentity`] share.
pub struct KafkaAccount {
    pub(super) identity: KafkaIdentity,
    pub login: AccountLogin,
    pub cluster: Arc<KafkaCluster>,
    pub producers: AccountProducers,
    /// The threads for requests of `cluster` about topics. Kafka delays them if the account is over
    /// its quota.
    pub blocking: BlockingPool,
    last_used: Mutex<Instant>,
}

impl KafkaAccount {
    /// Creates the Kafka account for an identity, with its client for topics and offsets.
    pub(super) fn open(
        config: &Config,
        identity: KafkaIdentity,
        login: AccountLogin,
        breaker: Arc<CircuitBreaker>,
        closer: Closer,
        blocking: BlockingPool,
    ) -> Result<Self, Error> {
        let cluster = KafkaCluster::new(config, &login, breaker, closer)?;
        let cluster = Arc::new(cluster);
        let blocking = blocking.new_share();
        Ok(Self {
            identity,
            login,
            producers: AccountProducers::new(Arc::clone(&cluster), blocking.clone()),
            blocking,
            cluster,
            last_used: Mutex::new(Instant::now()),
        })
    }

    /// Records that a request uses the Kafka account now.
    pub(super) fn note_use(&self) {
        *self.last_used.lock() = Instant::now();
    }

    /// Returns how long no request has used the Kafka account.
    pub(super) fn idle_time(&self) -> Duration {
        self.last_used.lock().elapsed()
    }

    /// Returns whether the Kafka account belongs to a single principal.
    pub(super) fn has_principal(&self) -> bool {
        self.identity.principal.is_some()
    }
}
