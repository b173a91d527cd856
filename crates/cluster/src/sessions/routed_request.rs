//! Records what is known of a request while it is routed: who sent it, the nodes to which it was
//! sent, and the session on this node.

use std::sync::OnceLock;
use std::time::Duration;

use sluice_access_rules::Caller;
use sluice_actors::SessionError;
use sluice_raft::{NodeAddress, NodeState, RegistryHandle, SessionView};
use sluice_types::{Epoch, Limit, NodeId, NodeName};
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a request avoids a node that could not be reached, unless the registry reports a change
/// before.
const AVOID_DURATION: Duration = Duration::from_millis(250);

/// The node that must handle a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub node: NodeId,
    /// The address of its internal port.
    pub address: NodeAddress,
    /// The epoch of the session on that node; `None` if the session does not exist yet.
    pub epoch: Option<Epoch>,
}

/// The reason why a session that was found on this node did not serve a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionLeft {
    Ended,
    /// The session is being handed over to another node.
    Moving,
}

impl SessionLeft {
    /// Returns the reason if a session has responded with this error because it is no longer served
    /// here.
    pub fn from_error(error: &SessionError) -> Option<Self> {
        match error {
            SessionError::NotOnThisNode => Some(Self::Ended),
            SessionError::HandoverInProgress => Some(Self::Moving),
            _ => None,
        }
    }
}

/// Which node has served a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServedBy {
    ThisNode,
    OtherNode(NodeName),
}

/// A handle that tells whether a request has ended.
#[derive(Clone, Debug)]
pub(super) struct RequestWatch(watch::Receiver<()>);

impl RequestWatch {
    pub(super) fn has_ended(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(super) async fn wait_for_end(mut self) {
        // Nothing is ever sent, so this returns only when the channel closes.
        let _ = self.0.changed().await;
    }
}

/// The attempts of one call. Each call gets a clone of that of its request, so read `may_be_applied`
/// from the call.
#[derive(Clone, Debug)]
pub struct RoutedRequest {
    caller: Caller,
    /// The node that has forwarded the request.
    entry_node: Option<NodeName>,
    avoided: Vec<(NodeId, Instant)>,
    /// The session that was found last on this node.
    found: Option<SessionView>,
    /// Why that session did not serve the request.
    left: Option<SessionLeft>,
    /// Allocated on demand, because only subscribes are watched.
    watched: OnceLock<watch::Sender<()>>,
    /// `None` as long as no node has served the request.
    pub served_by: Option<ServedBy>,
    /// Whether an attempt that was followed by another one may have applied the request.
    pub may_be_applied: bool,
    /// The limit at which a node has refused the request. It then only acknowledges, commits and
    /// renews, and gets no records.
    pub refusal: Option<Limit>,
}

impl RoutedRequest {
    /// Creates the state of a request that a client has sent to this node.
    pub const fn from_client(caller: Caller) -> Self {
        Self {
            caller,
            entry_node: None,
            avoided: Vec::new(),
            found: None,
            left: None,
            watched: OnceLock::new(),
            served_by: None,
            may_be_applied: false,
            refusal: None,
        }
    }

    /// Creates the state of a request that another node forwarded. It is not forwarded again,
    /// because it could go round in circles.
    pub fn from_other_node(caller: Caller, entry_node: NodeName) -> Self {
        Self {
            entry_node: Some(entry_node),
            ..Self::from_client(caller)
        }
    }

    /// Returns this request as one that finds the sessions of all principals. Check the sender's
    /// rights as an operator before.
    #[must_use]
    pub fn for_operator(&self) -> Self {
        Self {
            caller: Caller::UNRESTRICTED,
            ..self.clone()
        }
    }

    /// Returns who sent the request.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns whether another node forwarded the request.
    pub fn is_forwarded(&self) -> bool {
        self.entry_node.is_some()
    }

    pub(super) fn entry_node(&self) -> Option<&NodeName> {
        self.entry_node.as_ref()
    }

    /// Watches this request. It ends when it and the clones that are made from now on are dropped.
    pub(super) fn watch(&self) -> RequestWatch {
        RequestWatch(self.watched.get_or_init(watch::Sender::default).subscribe())
    }

    /// Records that a node could not be reached.
    pub fn avoid(&mut self, node: NodeId) {
        self.avoided.retain(|(avoided, _)| *avoided != node);
        self.avoided.push((node, Instant::now() + AVOID_DURATION));
    }

    /// Returns whether another node has failed to serve the request.
    pub fn has_failed_attempt(&self) -> bool {
        !self.avoided.is_empty()
    }

    /// Records that the session that was found last did not serve the request.
    pub fn session_left(&mut self, how: SessionLeft) {
        self.left = Some(how);
    }

    /// Records that a session was found on this node.
    pub fn session_found(&mut self, session: SessionView) {
        self.found = Some(session);
        self.left = None;
    }

    /// Returns the session that did not serve the request, and why.
    pub(super) fn left_session(&self) -> Option<(SessionLeft, &SessionView)> {
        self.left.zip(self.found.as_ref())
    }

    /// Returns the nodes that could not be reached recently.
    pub(super) fn avoided(&self) -> impl Iterator<Item = &NodeId> {
        let now = Instant::now();
        let avoided = self.avoided.iter().filter(move |(_, until)| *until > now);
        avoided.map(|(node, _)| node)
    }

    /// Returns whether a node has failed to serve the request at any time.
    pub(super) fn was_avoided(&self, node: &NodeId) -> bool {
        self.avoided.iter().any(|(avoided, _)| avoided == node)
    }

    /// Returns the address of a node if it is alive in the registry and not avoided.
    pub(crate) fn reachable_address(
        &self,
        node: &NodeId,
        registry: &RegistryHandle,
    ) -> Option<NodeAddress> {
        let known = registry.node(&node.name)?;
        let runs = known.id == *node && known.state != NodeState::Dead;
        (runs && self.avoided().all(|avoided| avoided != node)).then_some(known.address)
    }
}
