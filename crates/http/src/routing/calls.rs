//! Connects requests with the typed calls of [`sluice_cluster::operations`].

use sluice_cluster::operations::{
    Applied, CallError, CodedError, Operations, PeerCall, RequestStep, ask_living_nodes,
};
use sluice_cluster::reset_offsets::{OffsetResetter, ResetError};
use sluice_cluster::sessions;
use sluice_raft::{Node, Session};
use sluice_types::{GroupId, NodeName};

use crate::error::{Code, Problem, kafka_timeout};
use crate::peer::PeerClient;
use crate::request::context::RequestContext;
use crate::state::AppState;

impl AppState {
    pub fn operations(&self) -> Operations<'_, PeerClient> {
        Operations {
            ownership: &self.ownership,
            queues: &self.queues,
            peers: &self.peers,
        }
    }
}

impl RequestContext {
    pub fn offset_resetter<'a>(
        &'a self,
        group: &'a GroupId,
        sees_session: &'a dyn Fn(&Session) -> bool,
    ) -> OffsetResetter<'a, PeerClient> {
        OffsetResetter {
            group,
            call: self.call(),
            admin: self.admin(),
            operations: self.state().operations(),
            registry: self.state().monitor.registry(),
            identity: &self.state().identity,
            sees_session,
            late_commit_window: self.state().config.admin.late_commit_window,
        }
    }

    /// Sends a query to these nodes, as [`ask_living_nodes`] does. On this node, `respond` serves
    /// it.
    pub async fn ask_nodes<Q: PeerCall>(
        &self,
        nodes: &[Node],
        query: &Q,
        respond: fn(&AppState, &Q) -> Q::Response,
        step: RequestStep,
    ) -> Vec<(NodeName, Option<Q::Response>)> {
        let state = self.state();
        let deadline = self.times().step_deadline(step).instant();
        let own = || respond(state, query);
        ask_living_nodes(&state.peers, &state.identity, nodes, query, own, deadline).await
    }
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Session(error) => error.into(),
            CallError::Queue(error) => error.into(),
            CallError::AccessDenied(denied) => denied.into(),
            CallError::LinkBroken(owner) => Self::new(
                Code::OwnerUnavailable,
                format!(
                    "This node cannot reach {owner}, which must serve the request and is running; try again on another node."
                ),
            ),
            CallError::TargetGone(_) => sessions::Error::OwnerUnavailable.into(),
            CallError::TimedOut => kafka_timeout(),
            CallError::OutcomeUnknown => Self::new(
                Code::OutcomeUnknown,
                "The deadline passed before the outcome was known: the request may or may not have been applied. Send it again, or check.",
            ),
            CallError::Coded(error) => {
                // A newer node can have codes that this one does not know.
                let nearest = if error.applied.is_temporary_refusal() {
                    Code::OwnerUnavailable
                } else {
                    Code::Internal
                };
                let code = Code::from_name(&error.code).unwrap_or(nearest);
                Self {
                    extensions: error.members,
                    cause: error.cause,
                    is_logged: error.is_logged,
                    ..Self::new(code, error.detail)
                }
            }
        }
    }
}

impl ResetError for Problem {
    fn group_has_members(detail: String) -> Self {
        Self::new(Code::GroupHasMembers, detail)
    }

    fn applied(&self) -> Applied {
        self.code.applied()
    }
}

impl From<Problem> for CodedError {
    fn from(problem: Problem) -> Self {
        Self {
            code: problem.code.info().code.into(),
            detail: problem.detail,
            applied: problem.code.applied(),
            cause: problem.cause,
            members: problem.extensions,
            is_logged: problem.is_logged,
        }
    }
}

impl From<Problem> for CallError {
    fn from(problem: Problem) -> Self {
        Self::Coded(Box::new(problem.into()))
    }
}
