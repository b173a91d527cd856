//! Moves a session of any principal to other offsets for a reset of its group, whichever node owns it.

use sluice_actors::{Commit, Seek, SessionError};
use sluice_cluster::sessions::SessionChange;
use sluice_kafka::Error::OutcomeUnknown;
use sluice_types::{Offsets, PartitionMap};

use crate::prelude::*;

/// A running session of any principal.
#[derive(Serialize, Deserialize)]
pub(crate) struct AnySession(ConsumerId);

impl Recipient for AnySession {
    type Node = Services;
    type Target = LocalSession;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        Some(&self.0)
    }

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<LocalSession>, Problem> {
        let mut routed = call.routed.for_operator();
        let finding = node
            .ownership
            .find_session(&self.0, call.deadline(), &mut routed);
        let located = finding.await?;
        if let Located::Here(session) = &located {
            call.routed.session_found(session.entry().clone());
        }
        Ok(located)
    }
}

/// A request to a session to continue at other offsets, and to commit them for its group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct OperatorSeek {
    pub(super) group: GroupId,
    pub(super) targets: Offsets,
    /// A partition in here is moved only if this is the group's committed offset.
    pub(super) expected: PartitionMap<Option<Offset>>,
}

impl OperatorSeek {
    /// Returns the partitions that are moved and committed. The session has left the others as they
    /// were: it does not hold them, their commit is not the expected one, or it has ended.
    ///
    /// # Errors
    /// Those of [`find_session`](sluice_cluster::sessions::Ownership::find_session) and of a seek, also
    /// from another node. The outcome is unknown if the session has moved, but not committed.
    pub(super) async fn send(
        self,
        request: &RequestContext,
        id: ConsumerId,
    ) -> Result<Partitions, Problem> {
        request
            .call_further(request.call(), AnySession(id), self)
            .await
    }
}

impl OwnerCall for OperatorSeek {
    const NAME: &'static str = "operator/seek";
    const EFFECT: Effect = Effect::WriteOnce;
    const WHEN_BUSY: WhenBusy = WhenBusy::Acknowledge;

    type To = AnySession;
    type Output = Partitions;

    fn required_rights<'a>(&'a self, _: &'a AnySession) -> RequiredRights<'a> {
        RequiredRights {
            group: Some(&self.group),
            read: self.targets.topics().keys().collect(),
            ..RequiredRights::default()
        }
    }

    async fn run(&self, here: Here<'_, AnySession>) -> Result<Partitions, Problem> {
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
            Err(SessionError::NotOnThisNode) => return Err(outcome_unknown()),
            sought => sought?,
        };
        let partitions = offsets.partitions();
        if partitions.is_empty() {
            return Ok(partitions);
        }
        let operator = here.call.caller().principal().map(|it| &it.name);
        let change = SessionChange::Sought(operator, &offsets);
        here.node.ownership.observe(here.target, change);
        let why = match handle.commit(Commit::Operator(offsets), deadline).await {
            Ok(committed) if committed.not_assigned.is_empty() => return Ok(partitions),
            Ok(_) => "the group has revoked a partition".to_owned(),
            Err(error) => error.to_string(),
        };
        let id = &here.to.0;
        let detail = format!("the session {id} has moved, but not committed: {why}");
        Err(OutcomeUnknown(detail).into())
    }

    fn without_recipient(&self, problem: Problem, _: &Call<'_>) -> Result<Partitions, Problem> {
        match problem.code {
            Code::ConsumerNotFound => Ok(Partitions::new()),
            _ => Err(problem),
        }
    }
}
