//! Defines the calls that only one node can serve.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sluice_access_rules::RequiredRights;
use sluice_types::ConsumerId;

use super::{Call, CallError, Effect, Payload, TimeLimit};
use crate::sessions::{Error, Owner};

/// The arguments of a call that only one node can serve: the owner of its [`Recipient`].
/// [`route`](super::route) has it run there.
///
/// Arguments and output travel as JSON, and the two nodes can run different releases. Read "Change a
/// message" in `docs/internals/transport.md` before you change them, or a type in them.
pub trait OwnerCall: Serialize + DeserializeOwned + 'static {
    /// The name by which the owner finds the call. Operators see its last segment.
    const NAME: &'static str;

    type To: Recipient;
    type Output: Serialize + DeserializeOwned;

    fn effect(&self) -> Effect;

    fn time_limit(&self) -> TimeLimit {
        TimeLimit::Default
    }

    fn work(&self) -> Work {
        Work::New
    }

    /// Adds what follows from this node's access rules, registry and configuration. It runs on the
    /// entry node, and again on the owner, which does not rely on those of the entry node.
    ///
    /// # Errors
    /// If this node refuses the call.
    async fn resolve(
        &mut self,
        _to: &mut Self::To,
        _node: &NodeOf<Self>,
        _call: &Call<'_>,
    ) -> Result<(), CallError> {
        Ok(())
    }

    /// Returns the rights that both nodes check after `resolve`. Those for the topics and the group
    /// of an existing session are checked when it is located.
    fn required_rights<'a>(&'a self, _to: &'a Self::To) -> RequiredRights<'a> {
        RequiredRights::default()
    }

    /// Serves the call on the owner.
    ///
    /// # Errors
    /// After [`CallError::TargetGone`], the recipient is located again. The caller gets all others.
    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, CallError>;

    /// Returns the result of a call whose recipient has not been found, or not in time.
    ///
    /// # Errors
    /// By default `error`.
    fn without_recipient(&self, error: Error, _call: &Call<'_>) -> Result<Self::Output, CallError> {
        Err(error.into())
    }

    /// Returns the part of an output that travels beside its JSON, if there is one.
    fn payload(_output: &mut Self::Output) -> Option<&mut Payload> {
        None
    }
}

/// The address of a call, such as a session or a queue.
pub trait Recipient: Serialize + DeserializeOwned {
    /// Whether its node is only preferred, so that a call does not wait for one that is alive but
    /// cannot be reached from here.
    const ANY_NODE_CAN_SERVE: bool = false;
    /// Whether operators see its calls among the requests of a session's clients.
    const COUNTS_REQUESTS: bool = false;

    /// The parts of a node that its calls use.
    type Node;
    /// The recipient on its owner, for example the running session.
    type Target;

    /// Returns the session, if it is one.
    fn consumer_id(&self) -> Option<&ConsumerId> {
        None
    }

    /// Finds the recipient. Waits while it has no owner that can be reached.
    ///
    /// # Errors
    /// If it does not exist for the caller, or is not found in time.
    async fn locate(
        &self,
        node: &Self::Node,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, CallError>;
}

/// The parts of a node that a call uses.
pub type NodeOf<C> = <<C as OwnerCall>::To as Recipient>::Node;

/// A call with its recipient, as the owner gets it.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Addressed<C: OwnerCall> {
    pub to: C::To,
    pub arguments: C,
}

/// The place of something that one node has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Located<T> {
    Here(T),
    At(Owner),
}

impl<T> Located<T> {
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Located<U> {
        match self {
            Self::Here(found) => Located::Here(convert(found)),
            Self::At(owner) => Located::At(owner),
        }
    }
}

/// What a call has while it runs on its owner.
pub struct Here<'a, R: Recipient> {
    pub node: &'a R::Node,
    pub call: &'a Call<'a>,
    pub to: &'a R,
    pub target: &'a R::Target,
}

/// The relation of a request to the earlier ones of its client, for a busy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// It only begins something. If it is refused, it does not run.
    New,
    /// It also acknowledges, commits or renews, and gets its turn earlier. If it is refused, it
    /// must do only that, and return the [`refusal`](crate::sessions::RoutedRequest::refusal).
    Continued,
}
