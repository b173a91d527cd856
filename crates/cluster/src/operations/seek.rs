//! Moves a session of any principal to other offsets for a reset of its group, whichever node owns it.

use serde::{Deserialize, Serialize};
use sluice_access_rules::RequiredRights;
use sluice_actors::{Commit, Seek, SessionError};
use sluice_kafka::Error::OutcomeUnknown;
use sluice_types::{ConsumerId, GroupId, Offset, Offsets, PartitionMap, Partitions};

use super::{
    Addressed, Call, CallError, Effect, Here, Located, Operations, OwnerCall, Peers, Recipient,
    route,
};
use crate::sessions::{Error, LocalSession, Ownership, SessionChange};

/// A running session of any principal.
#[derive(Serialize, Deserialize)]
pub struct AnySession(ConsumerId);

impl Recipient for AnySession {
    type Node = Ownership;
    type Target = LocalSession;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        Some(&self.0)
    }

    async fn locate(
        &self,
        ownership: &Ownership,
        call: &mut Call<'_>,
    ) -> Result<Located<LocalSession>, CallError> {
        let mut routed = call.routed.for_operator();
        let finding = ownership.find_session(&self.0, call.deadline(), &mut routed);
        let located = finding.await?;
        if let Located::Here(session) = &located {
            call.routed.session_found(session.entry().clone());
        }
        Ok(located)
    }
}

/// A request to a session to continue at other offsets, and to commit them for its group.
#[derive(Debug, Serialize, Deserialize)]
pub struct OperatorSeek {
    pub group: GroupId,
    pub targets: Offsets,
    /// A partition in here is moved only if this is the group's committed offset.
    pub expected: PartitionMap<Option<Offset>>,
}

impl<P: Peers> Operations<'_, P> {
    /// Returns the partitions that are moved and committed. The session has left the others as they
    /// were: it does not hold them, their commit is not the expected one, or it has ended.
    ///
    /// # Errors
    /// Those of [`find_session`](crate::sessions::Ownership::find_session) and of a seek, also
    /// from another node. The outcome is unknown if the session has moved, but not committed.
    pub async fn seek(
        &self,
        call: &Call<'_>,
        id: ConsumerId,
        seek: OperatorSeek,
    ) -> Result<Partitions, CallError> {
        let addressed = Addressed {
            to: AnySession(id),
            arguments: seek,
        };
        let required = addressed.arguments.required_rights(&addressed.to);
        call.caller().check(&required)?;
        let ownership = self.ownership;
        route(
            ownership,
            self.peers,
            ownership,
            &mut call.clone(),
            &addressed,
        )
        .await
    }
}

impl OwnerCall for OperatorSeek {
    const NAME: &'static str = "operator/seek";

    type To = AnySession;
    type Output = Partitions;

    fn effect(&self) -> Effect {
        Effect::WriteOnce
    }

    fn required_rights<'a>(&'a self, _: &'a AnySession) -> RequiredRights<'a> {
        RequiredRights {
            group: Some(&self.group),
            read: self.targets.topics().keys().collect(),
            ..RequiredRights::default()
        }
    }

    async fn run(&self, here: Here<'_, AnySession>) -> Result<Partitions, CallError> {
        let handle = here.target.handle();
        let deadline = here.call.deadline();
        if handle.spec().group_id != self.group {
            return Ok(Partitions::new());
        }
        let targets = self.targets.clone();
        let expected = self.expected.clone();
        let seeking = handle.seek(Seek::Operator { targets, expected }, deadline);
        let offsets = match seeking.await {
            // The registry may have got the seek before the session has ended here.
            Err(SessionError::NotOnThisNode) => return Err(CallError::OutcomeUnknown),
            sought => sought?,
        };
        let partitions = offsets.partitions();
        if partitions.is_empty() {
            return Ok(partitions);
        }
        let operator = here.call.caller().principal().map(|it| &it.name);
        let change = SessionChange::Sought(operator, &offsets);
        here.node.observe(here.target, change);
        let why = match handle.commit(Commit::Operator(offsets), deadline).await {
            Ok(committed) if committed.not_assigned.is_empty() => return Ok(partitions),
            Ok(_) => "the group has revoked a partition".to_owned(),
            Err(error) => error.to_string(),
        };
        let id = &here.to.0;
        let detail = format!("the session {id} has moved, but not committed: {why}");
        Err(OutcomeUnknown(detail).into())
    }

    fn without_recipient(&self, error: Error, _: &Call<'_>) -> Result<Partitions, CallError> {
        match error {
            Error::ConsumerNotFound => Ok(Partitions::new()),
            error => Err(error.into()),
        }
    }
}
