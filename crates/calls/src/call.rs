//! A call declares everything about itself once, because its entry node and its owner must treat it
//! alike: its recipient, its effect, its rights and how a busy node treats it.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sluice_access_rules::RequiredRights;
use sluice_cluster::Located;
use sluice_monitor::Activity;
use sluice_services::Services;
use sluice_types::ConsumerId;

use crate::problem::{Applied, Problem};
use crate::{Call, Payload, TimeLimit};

/// The arguments of a call that only one node can serve: the owner of its [`Recipient`].
/// [`send`](crate::LocalNode::send) has it run there.
///
/// Arguments and output travel as JSON, and the two nodes can run different releases. Read "Change a
/// message" in `docs/internals/architecture.md` before you change them, or a type in them.
pub trait OwnerCall: Serialize + DeserializeOwned + 'static {
    /// The name by which the owner finds the call. Operators see its last segment.
    const NAME: &'static str;
    const EFFECT: Effect;
    const WHEN_BUSY: WhenBusy = WhenBusy::Refuse(Activity::Other);

    type To: Recipient;
    type Output: Serialize + DeserializeOwned;

    /// Returns what these arguments change. That can be less than `EFFECT`, as for a preview.
    fn effect(&self) -> Effect {
        Self::EFFECT
    }

    fn time_limit(&self) -> TimeLimit {
        TimeLimit::Default
    }

    fn work(&self) -> Work {
        Work::New
    }

    /// Returns whether the call waits in a queue that bounds the wait itself. Its time then does not
    /// count as a sign of overload.
    fn has_own_queue(&self) -> bool {
        false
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
    ) -> Result<(), Problem> {
        Ok(())
    }

    /// Returns the rights that both nodes check after `resolve`. Those for an existing session, and for
    /// the queue of a command, are checked when it is located.
    fn required_rights<'a>(&'a self, _to: &'a Self::To) -> RequiredRights<'a> {
        RequiredRights::default()
    }

    /// Serves the call on the owner.
    ///
    /// # Errors
    /// After one with a [`relocation`](Problem::relocation), the recipient is located again. The caller
    /// gets all others.
    async fn run(&self, here: Here<'_, Self::To>) -> Result<Self::Output, Problem>;

    /// Returns the result of a call whose recipient has not been found, or not in time.
    ///
    /// # Errors
    /// By default `problem`.
    fn without_recipient(
        &self,
        problem: Problem,
        _call: &Call<'_>,
    ) -> Result<Self::Output, Problem> {
        Err(problem)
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
    /// Whether only the entry node can refuse its calls because it is busy. They are steps of a
    /// request that has had its turn there, or acknowledgements: the commands to a queue.
    const IS_ADMITTED_ONCE: bool = false;

    /// The node that its calls use: [`Services`], except in the simulation of a cluster.
    type Node;
    /// The recipient on its owner, for example the running session.
    type Target;

    /// Returns the session, if it is one.
    fn consumer_id(&self) -> Option<&ConsumerId> {
        None
    }

    /// Finds the recipient. Waits while it has no owner that can be reached.
    ///
    /// Only a call with [`Effect::Create`] or [`Effect::Poll`] may have a recipient that is created
    /// here. The registry stores a new session and decides its owner in one step.
    ///
    /// # Errors
    /// If it does not exist for the caller, or is not found in time.
    async fn locate(
        &self,
        node: &Self::Node,
        call: &mut Call<'_>,
    ) -> Result<Located<Self::Target>, Problem>;
}

/// The parts of a node that a call uses.
pub type NodeOf<C> = <<C as OwnerCall>::To as Recipient>::Node;

/// A call that a real node can serve.
pub trait ServedCall: OwnerCall<To: Recipient<Node = Services>> {}

impl<C: OwnerCall<To: Recipient<Node = Services>>> ServedCall for C {}

/// A call with its recipient, as the owner gets it.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Addressed<C: OwnerCall> {
    pub to: C::To,
    pub arguments: C,
}

/// What a call has while it runs on its owner.
pub struct Here<'a, R: Recipient> {
    pub node: &'a R::Node,
    pub call: &'a Call<'a>,
    pub to: &'a R,
    pub target: &'a R::Target,
    pub effect: Effect,
}

/// What a request changes. Whether it is sent to another node again, and what the client is told
/// then, follows from this and from [`Applied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// The request changes nothing.
    Read,
    /// The request creates a session unless it exists. That does not last if the response is lost:
    /// the same request finds the session, or it expires.
    Create,
    /// Like `Read`, and the request waits for records. If this node stops meanwhile, the client
    /// polls again on another node. Acknowledgements that it carries, and a queue that it creates,
    /// do last, but repeating them changes nothing more.
    Poll,
    /// The request makes a lasting change, and is idempotent. If its response is lost, the client
    /// is told that the request may have been applied.
    Write,
    /// Like `Write`, and if a repetition finds nothing to delete, the first attempt has deleted it.
    Delete,
    /// The request makes a lasting change, and a repetition can have another result: a record is
    /// written twice, or a receipt that the first attempt has used is reported as expired.
    WriteOnce,
}

impl Effect {
    /// Returns whether a request without a response may have changed something that lasts.
    pub(crate) fn is_lasting(self) -> bool {
        matches!(self, Self::Write | Self::Delete | Self::WriteOnce)
    }

    /// Returns whether a forwarded request is sent again after an attempt that has failed, if it
    /// has time left. This is the only rule for retries of calls.
    pub(crate) fn allows_another_attempt(self, applied: Applied) -> bool {
        match applied {
            Applied::NotHere | Applied::CutOff => true,
            Applied::Unknown => self != Self::WriteOnce,
            Applied::Refused | Applied::No | Applied::Failed => false,
        }
    }
}

/// How a [busy node](crate::overload) treats requests, and how they are treated above the limit
/// `requests`. Public routes and those of the admin port are always served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenBusy {
    /// They wait for their turn in a flow of this activity, and can be refused.
    Refuse(Activity),
    /// They do not wait, because they end work.
    Serve,
    /// Like `Serve`, for requests that only finish or commit what their client has received. They
    /// need no permit on their port, and wait for memory that other requests cannot use.
    Acknowledge,
}

/// The relation of a request to the earlier ones of its client, for a busy node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// It only begins something. If it is refused, it does not run.
    New,
    /// It also acknowledges, commits or renews, and gets its turn earlier. If it is refused, it
    /// must do only that, and return the [`refusal`](sluice_cluster::sessions::RoutedRequest::refusal).
    Continued,
}
