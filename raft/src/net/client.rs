//! Sends requests to other Raft members.

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{
    InstallSnapshotError, NetworkError, PayloadTooLarge, RPCError, RaftError, RemoteError,
    SnapshotMismatch, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, SnapshotSegmentId};
use tokio::time::{Instant, timeout};

use super::frame::{Refusal, Request, RequestBody, Response};
use super::{Transport, TransportError};
use crate::store::RaftIdentity;
use crate::store::codec::{CodecError, decode, encode};
use crate::types::{LogId, RaftMember, TypeConfig};
use crate::{ClusterId, RaftId};

/// How long openraft waits after it could not reach a member. It is short, because a restarted node
/// should hear from its leader before it starts an election.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(100);

/// The reason why a request to another Raft member has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    /// The request certainly had no effect.
    #[error("{0}")]
    NotExecuted(String),
    /// The receiver has refused the request, which had no effect.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The request may have taken effect.
    #[error("{0}")]
    OutcomeUnknown(String),
}

impl From<TransportError> for RequestError {
    fn from(error: TransportError) -> Self {
        match &error {
            TransportError::NotReached(_) => Self::NotExecuted(error.to_string()),
            TransportError::NoResponse(_) => Self::OutcomeUnknown(error.to_string()),
        }
    }
}

impl From<CodecError> for RequestError {
    fn from(error: CodecError) -> Self {
        Self::NotExecuted(error.to_string())
    }
}

/// A Raft member's response that is not a refusal, or the reason why there is none.
pub(crate) type RequestResult = Result<Response, RequestError>;

/// A client of other members. Clones share one transport.
#[derive(Clone)]
pub(crate) struct RaftClient {
    transport: Arc<dyn Transport>,
    identity: Arc<RaftIdentity>,
}

impl RaftClient {
    /// Creates the client that sends this Raft member's requests over `transport`.
    pub(crate) fn new(transport: Arc<dyn Transport>, identity: Arc<RaftIdentity>) -> Self {
        Self {
            transport,
            identity,
        }
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.identity.cluster_id()
    }

    /// Sends a request to the member at this address. If `to` is known, only the member with this
    /// id accepts it.
    pub(crate) async fn send_request(
        &self,
        address: &str,
        to: Option<RaftId>,
        body: RequestBody,
        deadline: Instant,
    ) -> RequestResult {
        let request = Request {
            cluster_id: self.identity.cluster_id(),
            from: self.identity.raft_id(),
            to,
            body,
        };
        let frame = encode(&request)?;
        let call = self.transport.call(address, frame, deadline);
        let Ok(response) = tokio::time::timeout_at(deadline, call).await else {
            return Err(RequestError::OutcomeUnknown(
                "no response in time".to_owned(),
            ));
        };
        // The request was delivered. If the response cannot be read, the outcome is unknown.
        let response = decode::<Response>(&response?);
        match response.map_err(|error| RequestError::OutcomeUnknown(error.to_string()))? {
            Response::Refused(refusal) => Err(refusal.into()),
            response => Ok(response),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for RaftClient {
    type Network = RaftConnection;

    async fn new_client(&mut self, target: RaftId, member: &RaftMember) -> RaftConnection {
        RaftConnection {
            client: self.clone(),
            target,
            address: member.address.clone(),
        }
    }
}

/// The connection for openraft's requests to one other Raft member.
pub(crate) struct RaftConnection {
    client: RaftClient,
    target: RaftId,
    address: String,
}

type RpcError<E> = RPCError<RaftId, RaftMember, RaftError<RaftId, E>>;

impl RaftConnection {
    async fn send_request<E: std::error::Error>(
        &self,
        body: RequestBody,
        option: &RPCOption,
    ) -> Result<Response, RpcError<E>> {
        let deadline = Instant::now() + option.hard_ttl();
        let response = self
            .client
            .send_request(&self.address, Some(self.target), body, deadline);
        response.await.map_err(|error| match error {
            RequestError::NotExecuted(_) | RequestError::Refused(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
            RequestError::OutcomeUnknown(_) => RPCError::Network(NetworkError::new(&error)),
        })
    }

    fn unexpected_response<E: std::error::Error>(&self, response: &Response) -> RpcError<E> {
        let error = AnyError::error(format!("{} returned {response:?}", self.target));
        RPCError::Network(NetworkError::from(error))
    }
}

impl RaftNetwork<TypeConfig> for RaftConnection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<RaftId>, RpcError<openraft::error::Infallible>> {
        let entry_count = request.entries.len() as u64;
        let sending = self.send_request(request.into(), &option);
        let response = match entry_count {
            0 | 1 => sending.await?,
            // openraft gives up each request after a heartbeat interval, and then sends the same entries
            // again. If the network or the member needs longer for them, the member would never catch up.
            _ => match timeout(option.soft_ttl(), sending).await {
                Ok(response) => response?,
                Err(_) => {
                    let half = PayloadTooLarge::new_entries_hint(entry_count / 2);
                    return Err(RPCError::PayloadTooLarge(half));
                }
            },
        };
        match response {
            Response::Appended => Ok(AppendEntriesResponse::Success),
            Response::AppendedUpTo(last) => {
                let last = last.map(LogId::from);
                Ok(AppendEntriesResponse::PartialSuccess(last))
            }
            Response::AppendConflict => Ok(AppendEntriesResponse::Conflict),
            Response::HigherVote(vote) => Ok(AppendEntriesResponse::HigherVote(vote.into())),
            other => Err(self.unexpected_response(&other)),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<RaftId>, RpcError<InstallSnapshotError>> {
        let id = request.meta.snapshot_id.clone();
        let sent = request.offset;
        match self.send_request(request.into(), &option).await? {
            Response::ChunkReceived { vote } => Ok(InstallSnapshotResponse { vote: vote.into() }),
            Response::UnexpectedChunk { expected_offset } => {
                let part = |offset| SnapshotSegmentId {
                    id: id.clone(),
                    offset,
                };
                let error = InstallSnapshotError::SnapshotMismatch(SnapshotMismatch {
                    expect: part(expected_offset),
                    got: part(sent),
                });
                let error = RaftError::APIError(error);
                Err(RPCError::RemoteError(RemoteError::new(self.target, error)))
            }
            other => Err(self.unexpected_response(&other)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<RaftId>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftId>, RpcError<openraft::error::Infallible>> {
        match self.send_request(request.into(), &option).await? {
            Response::Voted {
                vote,
                is_granted,
                last_log_id,
            } => Ok(VoteResponse {
                vote: vote.into(),
                vote_granted: is_granted,
                last_log_id: last_log_id.map(LogId::from),
            }),
            other => Err(self.unexpected_response(&other)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF))
    }
}
