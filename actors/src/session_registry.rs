//! Defines the trait through which sessions use the registry.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sluice_kafka::SessionMetadata;
use sluice_types::{
    Claim, GroupId, KnownTopics, NewSubscription, PartitionMap, Partitions, SeekSeq, StartOverride,
    Timestamp,
};

/// Whether a node still owns a session, as the registry's response about its claim.
#[derive(Clone, Debug)]
pub enum ClaimStatus {
    Owner(Box<SessionMetadata>),
    /// Another node, or a later epoch, owns the session. Drop the Kafka consumer without leaving
    /// the group.
    Fenced,
    /// The session is deleted or being deleted. Leave the group.
    Deleted,
}

/// Why the registry did not do what a session requested.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SessionRegistryError {
    /// The registry has no majority now. Nothing has changed.
    #[error("the registry has no majority now")]
    Unavailable,
    /// It is not known whether the change was made.
    #[error("it is not known whether the registry made the change")]
    OutcomeUnknown,
    /// The claim is no longer valid. Nothing has changed.
    #[error("the claim is no longer valid")]
    StaleClaim,
}

/// The part of the Raft registry with which a session checks its claim and stores its changes.
///
/// # Correctness
/// An implementation must compare the claim's epoch in each command: if the claim is no longer
/// valid, nothing changes. `check_claim` must be linearizable: it may return [`ClaimStatus::Owner`]
/// only if the claim was valid at some time between call and answer. A change that was acknowledged
/// must survive the loss of the node.
///
/// A session may get a [`Handover`](sluice_types::Handover) when it is opened, and uses it after `check_claim` has
/// responded. Before that response, the registry must have recorded that it is used: a session that
/// is opened under a later epoch must not get it, whatever happens to this one.
///
/// `remaining_lease` must end before another node may serve this node's manually assigned sessions,
/// which Kafka cannot fence. It must count the time during which the process is suspended. Sessions
/// call it again each time, directly before they rely on the lease.
#[async_trait]
pub trait SessionRegistry: Send + Sync + 'static {
    /// Returns how long this process may still serve manually assigned sessions. Zero means not
    /// now.
    fn remaining_lease(&self) -> Duration;

    /// Asks the registry whether the claim is valid.
    async fn check_claim(&self, claim: &Claim) -> Result<ClaimStatus, SessionRegistryError>;

    /// Writes the start overrides of a seek, which replace those of the same partitions, and stores
    /// `seq` as the number of the session's last seek.
    async fn record_seek(
        &self,
        claim: &Claim,
        seq: SeekSeq,
        start_overrides: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError>;

    /// Adds partition counts and ids of topics to the known ones.
    async fn record_topics(
        &self,
        claim: &Claim,
        topics: KnownTopics,
    ) -> Result<(), SessionRegistryError>;

    /// Makes the session a manually assigned one with these partitions. `start_overrides` replaces
    /// all earlier ones.
    async fn record_assignment(
        &self,
        claim: &Claim,
        partitions: Partitions,
        revision: u32,
        start_overrides: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError>;

    /// Replaces the topics and options of a subscribed session, and stores `seq` like the number of a
    /// seek.
    async fn record_subscription(
        &self,
        claim: &Claim,
        seq: SeekSeq,
        subscription: NewSubscription,
    ) -> Result<(), SessionRegistryError>;

    /// Returns the partitions in which the group is known to have had commits. This sends no request.
    fn remembered_partitions(&self, group: &GroupId) -> Arc<Partitions>;

    /// Returns the partitions that the group's present sessions with `latest` have begun to read without
    /// a commit. This sends no request.
    fn partitions_begun_with_latest(&self, _group: &GroupId) -> Partitions {
        Partitions::new()
    }

    /// Adds to the [`remembered_partitions`](Self::remembered_partitions) of the session's group. It
    /// writes nothing if the registry has recently got them.
    async fn remember_partitions(
        &self,
        claim: &Claim,
        group: &GroupId,
        partitions: Partitions,
        now: Timestamp,
    ) -> Result<(), SessionRegistryError>;

    /// Returns the most records in the first response of a session of this group, if there is a limit.
    fn response_limit(&self, group: &GroupId, now: Timestamp) -> Option<NonZeroU32>;

    /// Sets or lifts the [`response_limit`](Self::response_limit) of the session's group.
    async fn record_response_limit(
        &self,
        claim: &Claim,
        max_records: Option<NonZeroU32>,
        now: Timestamp,
    ) -> Result<(), SessionRegistryError>;
}
