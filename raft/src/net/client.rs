//! Sends requests to other Raft members.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio::time::Instant;

use super::frame::{Refusal, Request, RequestBody, Response};
use super::lost_entries::Acknowledgements;
use super::{Transport, TransportError, snapshot_chunks};
use crate::store::RaftIdentity;
use crate::store::codec::{CodecError, decode, encode};
use crate::types::{LogId, RaftMember, Snapshot, TypeConfig, Vote};
use crate::{ClusterId, RaftId};

/// How long openraft waits after it could not reach a member. It is short, because a restarted node
/// should hear from its leader before it starts an election.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(100);

/// Time limit for a request with log entries, in heartbeat intervals. If it were as short as that
/// of a heartbeat, a busy member would get the same entries again while it still writes them.
const ENTRIES_TIMEOUT_HEARTBEATS: u32 = 4;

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
    pub(crate) acknowledgements: Arc<Acknowledgements>,
}

impl RaftClient {
    /// Creates the client that sends this Raft member's requests over `transport`.
    pub(crate) fn new(transport: Arc<dyn Transport>, identity: Arc<RaftIdentity>) -> Self {
        Self {
            transport,
            identity,
            acknowledgements: Arc::default(),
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
            max_entries: usize::MAX,
        }
    }
}

/// The connection for openraft's requests to one other Raft member.
pub(crate) struct RaftConnection {
    client: RaftClient,
    target: RaftId,
    address: String,
    /// How many entries the next request may carry. If the network or the member needs too long for
    /// a request, the same entries would time out again, and the member would never catch up.
    max_entries: usize,
}

type RpcError = RPCError<TypeConfig>;

impl RaftConnection {
    async fn send_request(
        &self,
        body: RequestBody,
        timeout: Duration,
    ) -> Result<Response, RpcError> {
        let deadline = Instant::now() + timeout;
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

    async fn request_vote(
        &self,
        body: RequestBody,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        match self.send_request(body, option.hard_ttl()).await? {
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

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &Snapshot,
        option: &RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, RpcError> {
        for chunk in snapshot_chunks::split(vote, snapshot) {
            let body = RequestBody::InstallSnapshot(chunk);
            match self.send_request(body, option.hard_ttl()).await? {
                Response::ChunkReceived => {}
                Response::SnapshotReceived { vote } => {
                    return Ok(SnapshotResponse::new(vote.into()));
                }
                other => return Err(self.unexpected_response(&other)),
            }
        }
        Err(self.unexpected_response(&Response::ChunkReceived))
    }

    /// Returns an error while the responses of the member must not count. `acknowledged` is its last
    /// index from before the request.
    fn check_lost_entries(
        &self,
        vote: Vote,
        acknowledged: Option<u64>,
        result: &AppendResult<TypeConfig>,
    ) -> Result<(), RpcError> {
        let acknowledgements = &self.client.acknowledgements;
        match result {
            Ok(Some(last)) => acknowledgements.record(vote, self.target, last.index),
            Err(AppendError::Conflict { log_id, .. }) if Some(log_id.index) <= acknowledged => {
                acknowledgements.record_loss(vote, self.target);
            }
            Ok(None) | Err(_) => {}
        }
        if acknowledgements
            .members_with_lost_entries()
            .contains(&self.target)
        {
            let error = RequestError::NotExecuted("the member has lost log entries".to_owned());
            return Err(RPCError::Unreachable(Unreachable::new(&error)));
        }
        Ok(())
    }

    fn unexpected_response(&self, response: &Response) -> RpcError {
        let message = format!("{} returned {response:?}", self.target);
        RPCError::Network(NetworkError::from_string(message))
    }
}

impl RaftNetworkV2<TypeConfig> for RaftConnection {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        // The response names the last entry that has arrived, and openraft continues after it.
        request.entries.truncate(self.max_entries);
        let entry_count = request.entries.len();
        let heartbeat_interval = option.hard_ttl();
        let timeout = match entry_count {
            0 => heartbeat_interval,
            _ => heartbeat_interval * ENTRIES_TIMEOUT_HEARTBEATS,
        };
        let vote = request.vote;
        let acknowledged = self.client.acknowledgements.last_index(vote, self.target);
        let response = self.send_request(request.into(), timeout).await;
        match response {
            Ok(_) => self.max_entries = self.max_entries.saturating_mul(2),
            Err(RPCError::Network(_)) if entry_count > 0 => {
                self.max_entries = entry_count.div_ceil(2);
            }
            Err(_) => {}
        }
        let result = match response? {
            Response::Appended(last) => Ok(last.map(LogId::from)),
            Response::AppendConflict(missing) => Err(AppendError::Conflict {
                log_id: missing.into(),
                hint: None,
            }),
            Response::HigherVote(vote) => return Ok(Err(AppendError::HigherVote(vote.into()))),
            other => return Err(self.unexpected_response(&other)),
        };
        self.check_lost_entries(vote, acknowledged, &result)?;
        Ok(result)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            response = self.send_snapshot(vote, &snapshot, &option) => Ok(response?),
            closed = cancel => Err(closed.into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let body = RequestBody::RequestVote(request.into());
        self.request_vote(body, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let body = RequestBody::PreVote(request.into());
        self.request_vote(body, &option).await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        match self.send_request(request.into(), option.hard_ttl()).await? {
            // openraft would only log a refusal, which the receiver does itself.
            Response::TransferReceived => Ok(Ok(())),
            other => Err(self.unexpected_response(&other)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(UNREACHABLE_BACKOFF)))
    }
}
