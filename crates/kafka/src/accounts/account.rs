//! Holds the Kafka clients that requests with the same identity share.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sluice_runtime::BlockingPool;
use sluice_types::{GroupAcl, GroupId, KafkaIdentity, TopicName};
use tokio::time::Instant;

use super::acls::Allowed;
use crate::AclOperation;
use crate::client::{AccountLogin, CurrentCluster, KafkaCluster};
use crate::producer::AccountProducers;

/// The Kafka clients that all requests with the same [`KafkaIdentity`] share.
pub struct KafkaAccount {
    pub(super) identity: KafkaIdentity,
    pub current_cluster: CurrentCluster,
    pub producers: AccountProducers,
    /// The threads for requests about topics. Kafka delays them if the account is over
    /// its quota.
    pub blocking: BlockingPool,
    pub(super) allowed_groups: Allowed<(GroupId, GroupAcl)>,
    pub(super) allowed_topics: Allowed<(TopicName, AclOperation)>,
    last_used: Mutex<Instant>,
}

impl KafkaAccount {
    /// Creates the Kafka account for an identity, with its client for topics and offsets.
    pub(super) fn new(
        identity: KafkaIdentity,
        cluster: KafkaCluster,
        blocking: &BlockingPool,
    ) -> Self {
        let current_cluster = CurrentCluster::new(cluster);
        let blocking = blocking.new_share();
        Self {
            identity,
            producers: AccountProducers::new(current_cluster.clone(), blocking.clone()),
            blocking,
            current_cluster,
            allowed_groups: Allowed::new(),
            allowed_topics: Allowed::new(),
            last_used: Mutex::new(Instant::now()),
        }
    }

    /// Returns the client for topics and offsets that has the current credentials.
    pub fn cluster(&self) -> Arc<KafkaCluster> {
        self.current_cluster.get()
    }

    /// Returns the login for new clients.
    pub fn login(&self) -> AccountLogin {
        self.cluster().login().clone()
    }

    /// Returns whether a client with this login has the current credentials.
    pub fn has_login(&self, login: &AccountLogin) -> bool {
        self.cluster().login() == login
    }

    /// Changes to the login of this client. Requests that have begun finish with their clients.
    pub(super) fn replace_clients(&self, cluster: KafkaCluster) {
        self.current_cluster.replace(cluster);
        self.producers.retire_all(&self.login());
    }

    /// Records that a request uses the Kafka account now.
    pub(super) fn note_use(&self) {
        *self.last_used.lock() = Instant::now();
    }

    /// Returns how long no request has used the Kafka account.
    pub(super) fn idle_time(&self) -> Duration {
        self.last_used.lock().elapsed()
    }
}
