//! Calls other nodes, and receives their responses within this node's memory budget.

use std::collections::HashMap;
use std::num::NonZeroU64;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sluice_access::KafkaLogins;
use sluice_cluster::peers::{PeerCall, Peers};
use sluice_cluster::sessions::Owner;
use sluice_config::ClusterSettings;
use sluice_raft::Node;
use sluice_runtime::{HeldBytes, ResponseBudget};
use sluice_transport::{CallError, Client, Connector, DeliveryAck, Failure, Lane, Response};
use sluice_types::NodeId;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};

use super::heads::{CallHead, ResponseHead, ServedHead, encode};
use super::resolver::own_report;
use super::{
    Attempt, Forward, ForwardMetrics, Links, PeerError, PeerResolver, PeerResponse, credentials,
    peer_error,
};
use crate::problem::Problem;
use crate::{AckOnDelivery, Addressed, Call, OwnerCall, Recipient};

/// How long a response waits at its owner if this node has no memory for it.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node counts as silent after a connection to it was. The registry cannot tell, because
/// only the link between two nodes may be broken.
const SILENT_DURATION: Duration = Duration::from_secs(30);

/// The client for calls to other nodes. Clones share its connections.
#[derive(Clone)]
pub struct PeerClient {
    client: Client,
    pub(super) resolver: PeerResolver,
    reported_ip: Option<String>,
    response_budget: ResponseBudget,
    silent_since: Arc<Mutex<HashMap<NodeId, Instant>>>,
    links: Arc<Links>,
    metrics: ForwardMetrics,
    logins: Option<Arc<KafkaLogins>>,
}

/// The delivery acknowledgement of another node's response, with the memory of that response.
#[derive(Debug)]
struct RemoteAck {
    ack: DeliveryAck,
    _held: HeldBytes,
}

impl AckOnDelivery for RemoteAck {
    fn ack(self: Box<Self>) {
        self.ack.ack();
    }
}

impl PeerClient {
    /// Creates a client. The memory of received responses counts towards `response_budget`. Call it
    /// within a tokio runtime that outlives the HTTP server.
    pub fn new(
        cluster: &ClusterSettings,
        connector: impl Connector,
        resolver: PeerResolver,
        response_budget: ResponseBudget,
        metrics: ForwardMetrics,
        logins: Option<Arc<KafkaLogins>>,
    ) -> Self {
        Self {
            resolver,
            client: Client::new(credentials(cluster), connector, Handle::current()),
            reported_ip: own_report(cluster),
            response_budget,
            silent_since: Arc::default(),
            links: Arc::new(Links::new(cluster.death_after)),
            metrics,
            logins,
        }
    }

    /// Waits until the owners have all delivery acknowledgements. Call it after the last response.
    pub async fn flush(&self) {
        self.client.flush().await;
    }

    /// Makes a call and receives the complete response. Dropping the future cancels the call.
    async fn exchange<C: OwnerCall>(
        &self,
        call: &Call<'_>,
        addressed: &Addressed<C>,
        owner: &Owner,
        wants_one_record: bool,
    ) -> Result<PeerResponse<C::Output>, PeerError> {
        if <C::To>::ANY_NODE_CAN_SERVE && self.was_silent(&owner.node) {
            return Err(peer_error(CallError::NotSent(Failure::Silent)));
        }
        let started_at = Instant::now();
        let failed = |error| self.note_failure(&owner.node, error);
        let connecting = self.client.connect(owner.address.as_str(), Lane::Clients);
        let connection = connecting.await.map_err(failed)?;
        let budget = self.response_budget.of(call.caller().sharing_principal());
        let max_bytes = if wants_one_record {
            NonZeroU64::MIN
        } else {
            budget.max_response_bytes()
        };
        let mut head = CallHead::of_client(C::NAME, owner.node.incarnation, call);
        head.max_response_bytes = Some(max_bytes);
        head.sealed_login = self.seal_login(call);
        let mut body = encode_arguments(addressed)?;
        body.extend(call.attached.map(|records| records.json.clone()));
        let response = connection.call(&encode(&head), body).await;
        let response = response.map_err(failed)?;
        self.links.note_response(&owner.node);
        let served = match decode_head(&response)? {
            ResponseHead::Served(served) => served,
            ResponseHead::Misdirected(epoch) => return Ok(PeerResponse::Misdirected(epoch)),
        };
        let held = reserve_memory(&budget, &response, max_bytes).await?;
        let (mut body, ack) = response.read().await.map_err(failed)?;
        let owner_time = Duration::from_micros(served.served_micros);
        let added_time = started_at.elapsed().saturating_sub(owner_time);
        self.metrics.observe_added_time(added_time);
        let mut result = take_result(&served, &mut body);
        if let Some(payload) = result.as_mut().ok().and_then(C::payload) {
            payload.json = vec![body];
            if let Some(ack) = ack {
                payload.ack = Some(Box::new(RemoteAck { ack, _held: held }));
            }
        }
        Ok(PeerResponse::Served(result))
    }

    fn seal_login(&self, call: &Call<'_>) -> Option<String> {
        self.logins.as_ref()?.seal(call.caller().kafka_user()?)
    }

    fn note_failure(&self, node: &NodeId, error: CallError) -> PeerError {
        if let CallError::NotSent(Failure::Silent) | CallError::NoResponse(Failure::Silent) = error
        {
            let mut silent = self.silent_since.lock();
            silent.retain(|_, since| since.elapsed() < SILENT_DURATION);
            silent.insert(node.clone(), Instant::now());
        }
        peer_error(error)
    }

    fn was_silent(&self, node: &NodeId) -> bool {
        let since = self.silent_since.lock().get(node).copied();
        since.is_some_and(|since| since.elapsed() < SILENT_DURATION)
    }
}

fn encode_arguments(arguments: &impl Serialize) -> Result<Vec<Bytes>, PeerError> {
    match serde_json::to_vec(arguments) {
        Ok(json) => Ok(vec![json.into()]),
        Err(error) => Err(PeerError::Unreachable(error.to_string())),
    }
}

/// Takes the result of a call from the body of its response, and leaves the payload.
fn take_result<T: DeserializeOwned>(head: &ServedHead, body: &mut Bytes) -> Result<T, Problem> {
    let json = body.split_to(head.result_bytes.min(body.len()));
    serde_json::from_slice::<Result<T, Problem>>(&json)
        .map_err(|error| Problem::internal(format!("cannot read a response: {error}")))?
}

fn decode_head(response: &Response) -> Result<ResponseHead, PeerError> {
    serde_json::from_slice(response.head())
        .map_err(|error| PeerError::ConnectionLost(format!("its response is malformed: {error}")))
}

/// Reserves the memory for a response. Records wait at their owner until there is enough. A single
/// record never waits, because otherwise a session with large records could not continue.
async fn reserve_memory(
    budget: &ResponseBudget,
    response: &Response,
    max_bytes: NonZeroU64,
) -> Result<HeldBytes, PeerError> {
    let length = response.body_length() as u64;
    if !response.is_tracked() || max_bytes == NonZeroU64::MIN {
        return Ok(budget.hold(length));
    }
    let held = timeout(BUDGET_TIMEOUT, budget.hold_when_free(length)).await;
    held.map_err(|_| PeerError::NoResponseBudget)
}

impl Peers for PeerClient {
    async fn ask<C: PeerCall>(
        &self,
        node: &Node,
        arguments: &C,
        deadline: Instant,
    ) -> Option<C::Response> {
        let body = encode_arguments(arguments).ok()?;
        let asking = async {
            let connecting = self.client.connect(node.address.as_str(), Lane::Node);
            let connection = connecting.await.ok()?;
            let mut head = CallHead::of_node(C::NAME, node.id.incarnation, deadline);
            head.reported_ip.clone_from(&self.reported_ip);
            connection.call(&encode(&head), body).await.ok()
        };
        let Ok(Some(response)) = timeout_at(deadline, asking).await else {
            self.links.note_failure(&node.id);
            return None;
        };
        self.links.note_response(&node.id);
        let reading = async {
            let ResponseHead::Served(served) = decode_head(&response).ok()? else {
                return None;
            };
            let (mut body, _) = response.read().await.ok()?;
            take_result(&served, &mut body).ok()
        };
        timeout_at(deadline, reading).await.ok()?
    }
}

impl Forward for PeerClient {
    fn is_unreachable(&self, node: &NodeId) -> bool {
        self.links.is_broken(node)
    }

    async fn forward<C: OwnerCall>(
        &self,
        call: &Call<'_>,
        addressed: &Addressed<C>,
        attempt: Attempt<'_, impl Future<Output = PeerError>>,
    ) -> Result<PeerResponse<C::Output>, PeerError> {
        let sending = pin!(self.exchange(call, addressed, attempt.owner, attempt.wants_one_record));
        let responded = tokio::select! {
            biased;
            responded = timeout_at(call.times.remote_deadline, sending) => {
                responded.unwrap_or(Err(PeerError::TimedOut))
            }
            error = attempt.give_up => Err(error),
        };
        self.metrics.count(&responded);
        responded
    }
}
