//! Moves a session of any principal to other offsets for an operator, whichever node owns it.

use serde::{Deserialize, Serialize};
use sluice_access_rules::RequiredRights;
use sluice_actors::{Commit, Seek, SessionError};
use sluice_kafka::Error::OutcomeUnknown;
use sluice_types::{AdminRight, ConsumerId, GroupId, Offset, Offsets, PartitionMap, Partitions};

use super::{
    Attempt, Call, CallError, Effect, Operations, PeerCall, PeerError, PeerResponse, Peers,
    RoutedOperation, TargetGone, route,
};
use crate::ownership::{Error, LocalSession, RoutedRequest, SessionChange, SessionLeft};

/// A request to a session to continue at other offsets, and to commit them for its group.
#[derive(Debug, Serialize, Deserialize)]
pub struct OperatorSeek {
    pub id: ConsumerId,
    pub group: GroupId,
    pub targets: Offsets,
    /// A partition in here is moved only if this is the group's committed offset.
    pub expected: PartitionMap<Option<Offset>>,
}

impl PeerCall for OperatorSeek {
    const PATH: &'static str = "/calls/seek";

    type Response = Partitions;
}

impl<P: Peers> Operations<'_, P> {
    /// Returns the partitions that are moved and committed. The session has left the others as they
    /// were: it does not hold them, their commit is not the expected one, or it has ended.
    ///
    /// # Errors
    /// Those of [`find_session`](crate::ownership::Ownership::find_session) and of a seek, also
    /// from another node. The outcome is unknown if the session has moved, but not committed.
    pub async fn seek(
        &self,
        call: &Call<'_>,
        seek: &OperatorSeek,
    ) -> Result<Partitions, CallError> {
        call.caller().check(&RequiredRights {
            admin: Some(AdminRight::Write),
            group: Some(&seek.group),
            read: seek.targets.topics().keys().collect(),
            ..RequiredRights::default()
        })?;
        let seeking = Seeking {
            operations: self,
            routed: call.routed.for_operator(),
            call,
            seek,
        };
        match route(self.ownership, Effect::WriteOnce, call.times, seeking).await {
            Err(CallError::Session(Error::ConsumerNotFound)) => Ok(Partitions::new()),
            moved => moved?,
        }
    }
}

struct Seeking<'a, P> {
    operations: &'a Operations<'a, P>,
    routed: RoutedRequest,
    call: &'a Call<'a>,
    seek: &'a OperatorSeek,
}

impl<P> Seeking<'_, P> {
    async fn seek_here(&self, session: &LocalSession) -> Result<Partitions, SessionError> {
        let handle = session.handle();
        let deadline = self.call.times.work_deadline;
        if handle.spec().group_id != self.seek.group {
            return Ok(Partitions::new());
        }
        let targets = self.seek.targets.clone();
        let expected = self.seek.expected.clone();
        let sought = handle.seek(Seek::Operator { targets, expected }, deadline);
        let offsets = sought.await?;
        let partitions = offsets.partitions();
        if partitions.is_empty() {
            return Ok(partitions);
        }
        let operator = self.call.caller().principal().map(|it| &it.name);
        let change = SessionChange::Sought(operator, &offsets);
        self.operations.ownership.observe(session, change);
        let why = match handle.commit(Commit::Operator(offsets), deadline).await {
            Ok(committed) if committed.not_assigned.is_empty() => return Ok(partitions),
            Ok(_) => "the group has revoked a partition".to_owned(),
            Err(error) => error.to_string(),
        };
        let id = &self.seek.id;
        Err(OutcomeUnknown(format!(
            "the session {id} has moved, but not committed: {why}"
        ))
        .into())
    }
}

impl<P: Peers> RoutedOperation for Seeking<'_, P> {
    type Target = LocalSession;
    type Output = Result<Partitions, CallError>;

    fn routed(&mut self) -> &mut RoutedRequest {
        &mut self.routed
    }

    fn consumer_id(&self) -> Option<ConsumerId> {
        Some(self.seek.id.clone())
    }

    async fn find_target(&mut self) -> Result<LocalSession, Error> {
        let ownership = self.operations.ownership;
        let deadline = self.call.times.work_deadline;
        let finding = ownership.find_session(&self.seek.id, deadline, &mut self.routed);
        finding.await
    }

    async fn run(&self, session: &LocalSession) -> Result<Self::Output, TargetGone> {
        match self.seek_here(session).await {
            Ok(moved) => Ok(Ok(moved)),
            Err(SessionError::HandoverInProgress) => {
                Err(TargetGone::SessionLeft(SessionLeft::Moving))
            }
            // The registry may have got the seek before the session has ended here.
            Err(SessionError::NotOnThisNode) => Ok(Err(CallError::OutcomeUnknown)),
            Err(error) => Ok(Err(error.into())),
        }
    }

    async fn send(
        &self,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<Self::Output>, PeerError> {
        let sending = self.operations.peers.forward(self.call, self.seek, attempt);
        Ok(sending.await?.map(|returned| Ok(returned?.value)))
    }
}
