//! Gives the sessions of this node access to the registry.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sluice_actors::{ClaimStatus, SessionRegistry, SessionRegistryError};
use sluice_kafka::SessionMetadata;
use sluice_raft::{Command, CommandOutcome, RegistryHandle, Session, SessionView};
use sluice_types::{
    Claim, GroupId, KnownTopics, NewSubscription, OffsetReset, PartitionMap, Partitions, SeekSeq,
    StartOverride, Timestamp, TopicName,
};

use crate::identity::NodeIdentity;

/// The access of this process's sessions to the registry.
///
/// [`SessionRegistryError::StaleClaim`] may also mean that a sequence number or revision is already
/// used: an earlier seek or assignment with an unknown outcome did take effect.
/// [`SessionRegistry::check_claim`] distinguishes the two cases.
#[derive(Clone, Debug)]
pub struct ClusterSessionRegistry {
    registry: RegistryHandle,
    identity: NodeIdentity,
}

impl ClusterSessionRegistry {
    /// Creates the sessions' view of `registry`, for the process with this identity.
    pub fn new(registry: RegistryHandle, identity: NodeIdentity) -> Self {
        Self { registry, identity }
    }

    async fn read_session(
        &self,
        claim: &Claim,
    ) -> Result<Option<SessionView>, SessionRegistryError> {
        let session = self.registry.lookup_linearizable(&claim.id).await;
        session.map_err(|_| SessionRegistryError::Unavailable)
    }

    async fn propose(&self, command: Command) -> Result<SessionView, SessionRegistryError> {
        match self.registry.propose(command).await {
            Ok(CommandOutcome::SessionChanged(session)) => Ok(session),
            Ok(_) => Err(SessionRegistryError::StaleClaim),
            Err(sluice_raft::Error::NoQuorum | sluice_raft::Error::UpgradeInProgress) => {
                Err(SessionRegistryError::Unavailable)
            }
            Err(sluice_raft::Error::OutcomeUnknown) => Err(SessionRegistryError::OutcomeUnknown),
        }
    }
}

#[async_trait]
impl SessionRegistry for ClusterSessionRegistry {
    fn remaining_lease(&self) -> Duration {
        self.identity.remaining_lease()
    }

    async fn check_claim(&self, claim: &Claim) -> Result<ClaimStatus, SessionRegistryError> {
        // If the local copy has a pending handover of this epoch, no read is needed before it is
        // used. Only this claim can have used it since then.
        let mut session = self.registry.lookup(&claim.id);
        if !session
            .as_deref()
            .is_some_and(|seen| has_pending_handover(seen, claim))
        {
            session = self.read_session(claim).await?;
        }
        // Repeats only if the claim has ended between the read and the write.
        while session
            .as_deref()
            .is_some_and(|seen| has_pending_handover(seen, claim))
        {
            let claim = claim.clone();
            session = match self
                .propose(Command::HandoverUsed {
                    claim: claim.clone(),
                })
                .await
            {
                Ok(joined) => Some(joined),
                Err(SessionRegistryError::StaleClaim) => self.read_session(&claim).await?,
                Err(error) => return Err(error),
            };
        }
        Ok(session.map_or(ClaimStatus::Deleted, |session| {
            claim_status(&session, claim, &self.identity)
        }))
    }

    async fn record_seek(
        &self,
        claim: &Claim,
        seq: SeekSeq,
        start_overrides: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError> {
        let claim = claim.clone();
        let seek = Command::Seek {
            claim,
            seq,
            start_overrides,
        };
        self.propose(seek).await.map(drop)
    }

    async fn record_topics(
        &self,
        claim: &Claim,
        topics: KnownTopics,
    ) -> Result<(), SessionRegistryError> {
        let claim = claim.clone();
        self.propose(Command::RecordTopics { claim, topics })
            .await
            .map(drop)
    }

    async fn record_assignment(
        &self,
        claim: &Claim,
        partitions: Partitions,
        revision: u32,
        start_overrides: PartitionMap<StartOverride>,
    ) -> Result<(), SessionRegistryError> {
        self.propose(Command::Assign {
            claim: claim.clone(),
            partitions,
            revision,
            start_overrides,
        })
        .await
        .map(drop)
    }

    async fn record_subscription(
        &self,
        claim: &Claim,
        seq: SeekSeq,
        subscription: NewSubscription,
    ) -> Result<(), SessionRegistryError> {
        let change = Command::ChangeTopics {
            claim: claim.clone(),
            seq,
            subscription,
        };
        self.propose(change).await.map(drop)
    }

    fn remembered_partitions(&self, group: &GroupId) -> Arc<Partitions> {
        let remembered = self.registry.remembered_group(group);
        remembered.map(|it| it.partitions).unwrap_or_default()
    }

    fn partitions_begun_with_latest(&self, group: &GroupId) -> Partitions {
        let mut begun = Partitions::new();
        for session in self.registry.list(Some(group), None, usize::MAX) {
            if session.spec.auto_offset_reset != OffsetReset::Latest {
                continue;
            }
            let counts: BTreeMap<TopicName, i32> = (&session.initial_partition_counts).into();
            begun.extend(Partitions::all_of(&counts).iter());
            for (at, start) in session.start_overrides.iter() {
                if start.commit_at_write.is_none() {
                    begun.insert(at);
                }
            }
        }
        begun
    }

    async fn remember_partitions(
        &self,
        claim: &Claim,
        group: &GroupId,
        partitions: Partitions,
        now: Timestamp,
    ) -> Result<(), SessionRegistryError> {
        let remembered = self.registry.remembered_group(group);
        if remembered.is_some_and(|it| it.is_current(&partitions, now)) {
            return Ok(());
        }
        let remember = Command::RememberGroup {
            claim: claim.clone(),
            partitions,
            at: now,
        };
        self.propose(remember).await.map(drop)
    }

    fn response_limit(&self, group: &GroupId, now: Timestamp) -> Option<NonZeroU32> {
        self.registry.response_limit(group, now)
    }

    async fn record_response_limit(
        &self,
        claim: &Claim,
        max_records: Option<NonZeroU32>,
        now: Timestamp,
    ) -> Result<(), SessionRegistryError> {
        let limit = Command::LimitResponses {
            claim: claim.clone(),
            max_records,
            at: now,
        };
        self.propose(limit).await.map(drop)
    }
}

/// Returns whether the session has a handover from its previous owner that this claim has not used
/// yet.
fn has_pending_handover(session: &Session, claim: &Claim) -> bool {
    session.claim() == *claim && session.is_active() && session.handover.is_some()
}

fn claim_status(session: &Session, claim: &Claim, identity: &NodeIdentity) -> ClaimStatus {
    if !identity.is(&session.owner) {
        return ClaimStatus::Fenced;
    }
    if session.is_deleting() {
        return ClaimStatus::Deleted;
    }
    if session.epoch != claim.epoch {
        return ClaimStatus::Fenced;
    }
    ClaimStatus::Owner(Box::new(session_metadata(session)))
}

/// Returns the metadata that the owner of a session needs.
pub(super) fn session_metadata(session: &Session) -> SessionMetadata {
    SessionMetadata {
        seek_seq: session.seek_seq,
        start_overrides: session.start_overrides.clone(),
        mode: session.mode.clone(),
        initial_partition_counts: (&session.initial_partition_counts).into(),
        known_topics: session.known_topics.clone(),
        pending_handover: session.handover.as_deref().cloned(),
    }
}

#[cfg(test)]
mod tests {
    use sluice_raft::{Move, NewSession};
    use sluice_types::{CreationStamp, Handover, Incarnation, NodeId, SystemClock};

    use super::*;
    use crate::membership::NodeInfo;
    use crate::sessions::fixtures::spec;

    fn node() -> NodeId {
        NodeId {
            name: "n".parse().unwrap(),
            incarnation: Incarnation::random(),
        }
    }

    async fn propose_done(registry: &RegistryHandle, command: Command) -> SessionView {
        match registry.propose(command).await.unwrap() {
            CommandOutcome::SessionChanged(session) => session,
            other => panic!("{other:?}"),
        }
    }

    /// Returns a registry with a session of `owner`, its access for that node, and the claim.
    async fn registry_with_session(
        owner: &NodeId,
    ) -> (RegistryHandle, ClusterSessionRegistry, Claim) {
        let registry = NodeInfo::single_node_registry(owner, &SystemClock);
        let creation = NewSession {
            id: "c".parse().unwrap(),
            creation_stamp: CreationStamp::random(),
            spec: spec(&["orders"]),
            session_limit: None,
            group_partition_counts: Default::default(),
            owner: owner.clone(),
            created_at: Timestamp::from_millis(0),
            known_topics: KnownTopics::with_partition_counts(
                &[("orders".parse().unwrap(), 3)].into(),
            ),
        };
        let session = propose_done(&registry, Command::Create(creation)).await;
        let session_registry =
            ClusterSessionRegistry::new(registry.clone(), NodeIdentity::standalone(owner.clone()));
        (registry, session_registry, session.claim())
    }

    #[tokio::test]
    async fn the_owner_learns_what_the_registry_holds() {
        let (_, session_registry, claim) = registry_with_session(&node()).await;
        let seq = SeekSeq::NONE.next();
        session_registry
            .record_seek(&claim, seq, PartitionMap::new())
            .await
            .unwrap();
        let Ok(ClaimStatus::Owner(metadata)) = session_registry.check_claim(&claim).await else {
            panic!("the claim holds")
        };
        assert_eq!(metadata.seek_seq, seq);
        assert_eq!(metadata.mode, sluice_types::AssignmentMode::Subscribed);
        assert_eq!(metadata.initial_partition_counts.len(), 1);
    }

    /// Moves the session from its owner to itself, with a handover.
    async fn hand_over_to_self(registry: &RegistryHandle, owner: &NodeId, claim: &Claim) -> Claim {
        let handover = Handover {
            start_overrides: PartitionMap::new(),
            client_positions: PartitionMap::new(),
            first_uncommitted: PartitionMap::new(),
            held_since: Default::default(),
            idle_time: Duration::from_secs(4),
        };
        let planned_move = Move {
            epoch: claim.epoch,
            assignment_revision: 0,
            to: owner.clone(),
            handover: Some(handover),
        };
        let moves = [(claim.id.clone(), planned_move)].into();
        registry.propose(Command::Move { moves }).await.unwrap();
        registry.lookup(&claim.id).unwrap().claim()
    }

    fn has_handover(registry: &RegistryHandle, claim: &Claim) -> bool {
        let session = registry.lookup(&claim.id).unwrap();
        session.handover.is_some()
    }

    #[tokio::test]
    async fn a_pending_handover_is_used_before_the_claim_is_confirmed() {
        let owner = node();
        let (registry, session_registry, claim) = registry_with_session(&owner).await;
        let claim = hand_over_to_self(&registry, &owner, &claim).await;
        let opened = session_metadata(&registry.lookup(&claim.id).unwrap());
        let idle = opened.pending_handover.map(|handover| handover.idle_time);
        assert_eq!(idle, Some(Duration::from_secs(4)));
        // The second call is like a repetition after the first response was lost.
        for _ in 0..2 {
            let status = session_registry.check_claim(&claim).await;
            assert!(matches!(status, Ok(ClaimStatus::Owner(_))), "{status:?}");
            assert!(!has_handover(&registry, &claim));
        }
    }

    #[tokio::test]
    async fn a_stale_claim_uses_no_handover() {
        let owner = node();
        let (registry, session_registry, first) = registry_with_session(&owner).await;
        let second = hand_over_to_self(&registry, &owner, &first).await;
        let status = session_registry.check_claim(&first).await;
        assert!(matches!(status, Ok(ClaimStatus::Fenced)), "{status:?}");
        assert!(has_handover(&registry, &second));
        registry.set_quorum_for_tests(false);
        let status = session_registry.check_claim(&second).await;
        assert!(
            matches!(status, Err(SessionRegistryError::Unavailable)),
            "{status:?}"
        );
        assert!(has_handover(&registry, &second));
    }

    #[tokio::test]
    async fn a_claim_of_an_earlier_epoch_is_fenced_and_changes_nothing() {
        let owner = node();
        let (registry, session_registry, claim) = registry_with_session(&owner).await;
        let claims = [(claim.id.clone(), claim.epoch)].into();
        registry
            .propose(Command::Reopen { owner, claims })
            .await
            .unwrap();
        let status = session_registry.check_claim(&claim).await;
        assert!(matches!(status, Ok(ClaimStatus::Fenced)), "{status:?}");
        let seek = session_registry
            .record_seek(&claim, SeekSeq::NONE.next(), PartitionMap::new())
            .await;
        assert!(matches!(seek, Err(SessionRegistryError::StaleClaim)));
        let assign = session_registry
            .record_assignment(&claim, Partitions::new(), 1, PartitionMap::new())
            .await;
        assert!(matches!(assign, Err(SessionRegistryError::StaleClaim)));
    }

    #[tokio::test]
    async fn the_session_of_another_node_is_fenced() {
        let (registry, _, claim) = registry_with_session(&node()).await;
        let other = ClusterSessionRegistry::new(registry, NodeIdentity::standalone(node()));
        assert!(matches!(
            other.check_claim(&claim).await,
            Ok(ClaimStatus::Fenced)
        ));
    }

    #[tokio::test]
    async fn deleting_and_unknown_sessions_are_reported_as_deleted() {
        let (registry, session_registry, claim) = registry_with_session(&node()).await;
        let at = Timestamp::from_millis(0);
        let delete = Command::Delete {
            claim: claim.clone(),
            at,
            lost_rights: Vec::new(),
        };
        let deleting = propose_done(&registry, delete).await.claim();
        for claim in [&claim, &deleting] {
            assert!(matches!(
                session_registry.check_claim(claim).await,
                Ok(ClaimStatus::Deleted)
            ));
        }
        propose_done(
            &registry,
            Command::Remove {
                claim: deleting,
                at,
            },
        )
        .await;
        assert!(matches!(
            session_registry.check_claim(&claim).await,
            Ok(ClaimStatus::Deleted)
        ));
    }

    #[tokio::test]
    async fn without_a_quorum_the_registry_is_unavailable() {
        let (registry, session_registry, claim) = registry_with_session(&node()).await;
        registry.set_quorum_for_tests(false);
        let confirmed = session_registry.check_claim(&claim).await;
        assert!(matches!(confirmed, Err(SessionRegistryError::Unavailable)));
        let seek = session_registry
            .record_seek(&claim, SeekSeq::NONE.next(), PartitionMap::new())
            .await;
        assert!(matches!(seek, Err(SessionRegistryError::Unavailable)));
    }
}
