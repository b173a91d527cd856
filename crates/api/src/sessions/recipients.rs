//! Defines the recipients of the calls to sessions.

use sluice_actors::ResumeFrom;
use sluice_cluster::sessions::SubscribeResult;
use sluice_raft::SessionView;
use sluice_types::SessionSpec;

use crate::prelude::*;

/// A running session.
#[derive(Serialize, Deserialize)]
pub(crate) struct ToSession(pub(crate) ConsumerId);

impl ToSession {
    pub(crate) fn in_path(request: &RequestContext) -> Result<Self, Problem> {
        request.path_consumer_id().map(Self)
    }
}

impl Recipient for ToSession {
    const COUNTS_REQUESTS: bool = true;

    type Node = Services;
    type Target = LocalSession;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        Some(&self.0)
    }

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem> {
        let deadline = call.times.owner_deadline;
        let finding = node
            .ownership
            .find_or_adopt_session(&self.0, deadline, &mut call.routed);
        Ok(finding.await?)
    }
}

/// A session that is created unless it exists.
#[derive(Serialize, Deserialize)]
pub(crate) struct NewSession {
    pub(crate) id: ConsumerId,
    pub(crate) spec: SessionSpec,
    /// Where reading continues if the session already exists.
    pub(crate) resume_from: ResumeFrom,
}

impl Recipient for NewSession {
    const COUNTS_REQUESTS: bool = true;

    type Node = Services;
    type Target = SubscribeResult;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        Some(&self.id)
    }

    /// Whether a node can have the session is known only when the registry has accepted it.
    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem> {
        let id = self.id.clone();
        let spec = self.spec.clone();
        let from = self.resume_from.clone();
        let deadlines = call.times.subscribe_deadlines();
        let subscribing =
            node.ownership
                .subscribe_or_change(id, spec, from, deadlines, &call.routed);
        Ok(subscribing.await?)
    }
}

/// The registry's entry of a session, which need not run now.
#[derive(Serialize, Deserialize)]
pub(super) struct SessionEntry(pub(super) ConsumerId);

impl Recipient for SessionEntry {
    type Node = Services;
    type Target = SessionView;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        Some(&self.0)
    }

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem> {
        Ok(node.ownership.find_entry(&self.0, &call.routed).await?)
    }
}

/// A session that is to be deleted.
#[derive(Serialize, Deserialize)]
pub(crate) enum SessionToDelete {
    /// One of the caller.
    Own(ConsumerId),
    /// One of any principal, for an operator.
    Any(ConsumerId),
    /// One of any principal, if the caller sees it on the client port.
    OfTeam(ConsumerId),
}

impl SessionToDelete {
    fn id(&self) -> &ConsumerId {
        let (Self::Own(id) | Self::Any(id) | Self::OfTeam(id)) = self;
        id
    }
}

impl Recipient for SessionToDelete {
    type Node = Services;
    type Target = SessionView;

    fn consumer_id(&self) -> Option<&ConsumerId> {
        Some(self.id())
    }

    async fn locate(
        &self,
        node: &Services,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem> {
        let routed = match self {
            Self::Own(_) => call.routed.clone(),
            Self::Any(_) | Self::OfTeam(_) => call.routed.for_operator(),
        };
        let finding = node
            .ownership
            .find_to_delete(self.id(), call.deadline(), &routed);
        Ok(finding.await?)
    }
}
