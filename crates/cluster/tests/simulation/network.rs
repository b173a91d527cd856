//! Carries calls between clients and nodes. Between nodes, it delays, loses and repeats them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use sluice_raft::agent::{KafkaContact, Prober};
use sluice_raft::liveness::ProbeResult;
use sluice_raft::{ConsensusTiming, NodeAddress, ProtocolVersion, Transport, TransportError};
use sluice_types::NodeId;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::Node;
use crate::{chance, ms};

static RUNTIME: OnceLock<Handle> = OnceLock::new();

#[derive(Default)]
pub(crate) struct Network {
    /// The nodes whose ports are open.
    pub(crate) nodes: BTreeMap<usize, Arc<Node>>,
    /// Callers and receivers between which everything is lost. Calls in the other direction work.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// The nodes whose calls arrive, but break off before the response.
    pub(crate) without_responses: BTreeSet<usize>,
    /// The nodes that a firewall makes look dead while they have a lease.
    pub(crate) firewalled: BTreeSet<usize>,
    pub(crate) without_kafka: BTreeSet<usize>,
    /// What these nodes report about Kafka, whatever their checks find.
    pub(crate) kafka_contacts: BTreeMap<usize, KafkaContact>,
    /// Since when the watchdogs of these nodes report a blocked thread.
    pub(crate) blocked_since: BTreeMap<usize, Duration>,
    /// One in so many messages suffers each kind of fault. `None` in a healthy network.
    pub(crate) fault_rate: Option<u32>,
    /// The limit with which nodes start.
    pub(crate) sessions_per_node: Option<u32>,
    /// Whether nodes start without the task that hands their sessions over.
    pub(crate) without_handovers: bool,
    /// The timeouts with which nodes start.
    pub(crate) timing: ConsensusTiming,
    /// The highest version that starting nodes support, if it is not the latest.
    pub(crate) version: Option<ProtocolVersion>,
    /// The incarnations whose own processes have been told to drop their sessions.
    pub(crate) abandoned: BTreeSet<NodeId>,
    /// When a node was last frozen or thawed.
    pub(crate) last_freeze: Duration,
}

pub(crate) fn network() -> MutexGuard<'static, Network> {
    static NETWORK: LazyLock<Mutex<Network>> = LazyLock::new(Mutex::default);
    NETWORK.lock()
}

pub(crate) fn start(runtime: Handle) {
    RUNTIME.set(runtime).unwrap();
}

/// Runs a task outside of all nodes.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    RUNTIME.get().unwrap().spawn(task);
}

pub(crate) fn address(number: usize) -> String {
    format!("n{number}:7000")
}

pub(crate) fn number_at(address: &str) -> usize {
    address[1..2].parse().unwrap()
}

fn has_fault() -> bool {
    network().fault_rate.is_some_and(chance)
}

/// Waits until a call or its response arrives, and returns whether it does. `None` is a client.
async fn travel(caller: Option<usize>, receiver: usize) -> bool {
    let Some(caller) = caller else {
        return true;
    };
    if network().cut.contains(&(caller, receiver)) || has_fault() {
        return false;
    }
    if has_fault() {
        let longest = if chance(4) { 8_000 } else { 500 };
        sleep(ms(fastrand::u64(..longest))).await;
    } else if chance(4) {
        sleep(ms(fastrand::u64(..20))).await;
    }
    true
}

pub(crate) enum ConnectionError {
    Refused,
    /// The node may have received the call.
    Reset,
}

/// Runs `handler` on a node, even if the future is dropped. Never returns if a message is lost.
pub(crate) async fn call<R: Send + 'static>(
    from: Option<usize>,
    to: usize,
    handler: impl FnOnce(Arc<Node>) -> BoxFuture<'static, R> + Send + 'static,
) -> Result<R, ConnectionError> {
    let (reply, response) = oneshot::channel();
    spawn(async move {
        if !travel(from, to).await {
            return;
        }
        let node = network().nodes.get(&to).cloned();
        let result = match node {
            None => Err(ConnectionError::Refused),
            Some(node) => {
                let handled = node.runtime.clone().spawn(handler(node)).await;
                let is_broken = from.is_some_and(|it| network().without_responses.contains(&it));
                let handled = handled.ok().filter(|_| !is_broken && !has_fault());
                handled.ok_or(ConnectionError::Reset)
            }
        };
        if travel(from, to).await {
            let _ = reply.send(result);
        }
    });
    match response.await {
        Ok(result) => result,
        Err(_) => pending().await,
    }
}

/// The connections of the node with this number.
pub(crate) struct Link(pub(crate) usize);

#[async_trait]
impl Transport for Link {
    async fn call(
        &self,
        address: &str,
        frame: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, TransportError> {
        let from = Some(self.0);
        let to = number_at(address);
        let handler = |node: Arc<Node>| {
            async move { node.membership().server.handle_frame(&frame).await }.boxed()
        };
        let is_repeated = has_fault();
        if is_repeated {
            spawn(call(from, to, handler.clone()).map(drop));
        }
        match timeout_at(deadline, call(from, to, handler)).await {
            Ok(Ok(response)) if !is_repeated => Ok(response),
            Ok(Err(ConnectionError::Refused)) if !is_repeated => {
                Err(TransportError::NotReached("refused".to_owned()))
            }
            // A repeated frame has no response, because it could deny what the copy has done.
            _ => Err(TransportError::NoResponse("lost".to_owned())),
        }
    }
}

#[async_trait]
impl Prober for Link {
    async fn probe(&self, address: &NodeAddress) -> ProbeResult {
        let from = self.0;
        let to = number_at(address.as_str());
        let network = network();
        let is_cut = network.cut.contains(&(from, to));
        let is_cut_in_return = network.cut.contains(&(to, from));
        if network.firewalled.contains(&to) && (is_cut || is_cut_in_return) {
            ProbeResult::Refused
        } else if is_cut {
            ProbeResult::Unknown
        } else if network.nodes.contains_key(&to) {
            ProbeResult::Connected
        } else {
            ProbeResult::Refused
        }
    }
}
