//! Creates the session's Kafka consumer, and tracks whether the registry has confirmed it.

use std::sync::Arc;
use std::time::Duration;

use sluice_kafka::Error;
use sluice_kafka::client::{GroupMembership, KafkaConsumer, consumer_config};
use sluice_kafka::member::{GroupConnection, ManualCommits, RETRY_DELAY};
use sluice_types::{AssignmentMode, IsolationLevel};
use tokio::time::sleep;

use super::{OpFuture, Outcome};
use crate::session::Member;
use crate::session::lease::SessionLease;
use crate::session::setup::Setup;
use crate::{ClaimStatus, EndReason, SessionRegistryError};

/// How often and how long a new owner looks for the login that a waiting request is about to bring.
const LOGIN_CHECKS: usize = 10;
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// What the session knows about its place in its group.
pub(in crate::session) struct Membership {
    /// Whether the group may have an earlier member of this session, which its Kafka consumer replaces.
    is_takeover: bool,
    confirmed: Confirmed,
}

/// The Kafka consumer for which the registry has last confirmed the session's claim.
#[derive(PartialEq)]
enum Confirmed {
    None,
    /// The one with this member id, which is empty for a manually assigned session.
    MemberId(String),
}

impl Membership {
    pub(in crate::session) fn new(is_takeover: bool) -> Self {
        Self {
            is_takeover,
            confirmed: Confirmed::None,
        }
    }

    pub(super) fn is_takeover(&self) -> bool {
        self.is_takeover
    }

    pub(super) fn begin_takeover(&mut self) {
        self.is_takeover = true;
    }

    /// Returns whether the session has accepted an assignment since it was opened.
    pub(super) fn was_assigned(&self) -> bool {
        self.confirmed != Confirmed::None
    }

    pub(super) fn is_confirmed(&self, member_id: &str) -> bool {
        matches!(&self.confirmed, Confirmed::MemberId(confirmed) if confirmed == member_id)
    }

    pub(super) fn confirm(&mut self, member_id: String) {
        self.confirmed = Confirmed::MemberId(member_id);
    }
}

pub(in crate::session) enum Opened {
    Connected(Arc<GroupConnection>),
    /// The session has nothing to read, and needs no Kafka consumer.
    WithoutTopics,
    /// This node cannot log in as the session's Kafka user. The access file or a password may still be
    /// on its way here.
    WithoutKafkaUser(Error),
    /// No request has brought the client's Kafka login to this node yet. The next one does, so it must
    /// wait instead of failing.
    WithoutLogin,
}

/// Creates the Kafka consumer. That of a subscribed session begins to join its group.
pub(in crate::session) fn start(setup: &Setup, member: &Member) -> OpFuture {
    let setup = setup.clone();
    let mode = member.metadata().mode.clone();
    let has_no_topics = setup.has_no_topics(member);
    Box::pin(async move {
        if has_no_topics {
            return Outcome::Opened(Opened::WithoutTopics);
        }
        if !wait_for_login(&setup).await {
            return Outcome::Opened(Opened::WithoutLogin);
        }
        if !SessionLease::for_mode(&mode, &setup.env.registry).is_valid() {
            return Outcome::Stop(EndReason::LeaseLost);
        }
        match connect(&setup, &mode).await {
            Ok(connection) => Outcome::Opened(Opened::Connected(connection)),
            Err(error @ Error::KafkaUserUnavailable { .. }) => {
                Outcome::Opened(Opened::WithoutKafkaUser(error))
            }
            Err(error) => Outcome::Stop(EndReason::Failed(error)),
        }
    })
}

/// Returns `false` if the session needs a client's Kafka login, and this node does not get it soon.
async fn wait_for_login(setup: &Setup) -> bool {
    let Some(user) = setup.login_user() else {
        return true;
    };
    for _ in 0..LOGIN_CHECKS {
        if setup.env.kafka.accounts.login(Some(user)).is_ok() {
            return true;
        }
        sleep(LOGIN_CHECK_INTERVAL).await;
    }
    false
}

/// Creates a Kafka consumer outside the async threads, and subscribes it if `mode` says so.
pub(super) async fn connect(
    setup: &Setup,
    mode: &AssignmentMode,
) -> Result<Arc<GroupConnection>, Error> {
    let kafka = &setup.env.kafka;
    let spec = &setup.spec;
    let lease = SessionLease::OfNode(setup.env.registry.clone());
    let has_lease = move || lease.is_valid();
    let membership = match mode {
        AssignmentMode::Subscribed => GroupMembership::Member(&setup.claim.id),
        AssignmentMode::Assigned { .. } => GroupMembership::Standalone,
    };
    let mut config = consumer_config(&kafka.config, spec, membership);
    let login = kafka.accounts.login(spec.kafka_user.as_ref())?;
    login.apply(&mut config)?;
    let closer = kafka.closer.clone();
    let wake = setup.wake.clone();
    let create = move || KafkaConsumer::create(&config, closer, move || wake.notify_one());
    let mut consumer = kafka.blocking.run(create).await??;
    let manual = match mode {
        AssignmentMode::Subscribed => {
            consumer.require_join_permit(has_lease);
            consumer.subscribe(&spec.topics)?;
            None
        }
        AssignmentMode::Assigned { .. } => {
            let has_static_members = !kafka.config.has_embedded_broker;
            Some(ManualCommits {
                permit: Arc::new(has_lease),
                lost: kafka.lost_commits.clone(),
                instance_id: has_static_members.then(|| setup.claim.id.group_instance_id()),
            })
        }
    };
    // Another Kafka user may see other topics than the node's own.
    let can_use_cluster =
        spec.isolation_level == IsolationLevel::ReadCommitted && spec.kafka_user.is_none();
    let cluster = can_use_cluster.then(|| kafka.accounts.own().current_cluster.clone());
    let connection = GroupConnection::new(consumer, cluster, setup.creation_stamp, manual);
    Ok(Arc::new(connection))
}

/// Asks the registry for the state of the claim until it responds. Returns `None` if this node has
/// no lease any more: the node may have been replaced, and would then keep the partitions for ever.
pub(super) async fn confirm_claim(setup: &Setup) -> Option<ClaimStatus> {
    loop {
        match setup.env.registry.check_claim(&setup.claim).await {
            Ok(status) => return Some(status),
            Err(SessionRegistryError::StaleClaim) => return Some(ClaimStatus::Fenced),
            Err(SessionRegistryError::Unavailable | SessionRegistryError::OutcomeUnknown) => {}
        }
        if !setup.node_has_lease() {
            return None;
        }
        sleep(RETRY_DELAY).await;
    }
}
