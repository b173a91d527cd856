//! Routes an operation to the only node that can serve it, in at most one hop and within its time
//! limits.
//!
//! ```text
//!   locate the recipient, for example the running session <--------------------------+
//!     +-- on this node: run -------------> result                                     |
//!     |                               +--> the session ended or moved meanwhile ------+
//!     +-- on another node: send ---------> result                                     |
//!                                     +--> that node could not serve it --------------+
//! ```
//! The other node passes the same steps, but does not forward the operation again.
//!
//! Whether there is another attempt follows from the [`Effect`] of the operation and from whether
//! the last attempt may have been [`Applied`].
//!
//! ```text
//!   the owner's response          applied     what follows
//!   ----------------------------  ----------  --------------------------------------------------
//!   a response, or most errors                the caller gets it
//!   it is not the owner, or it    NotHere     another attempt, when the local registry is up to
//!     is shutting down                          date
//!   unreachable                   NotHere     another attempt; the node is avoided for a moment
//!   the same for long, and alive  NotHere     `owner_unavailable`, so that another node is tried
//!   `no_quorum`                   CutOff      another attempt, if this node is not cut off too
//!   `outcome_unknown`             Unknown     the same, except for `WriteOnce`
//!   connection lost               Unknown     as for unreachable, except for `WriteOnce`
//!   no memory for the response    Unknown     another attempt, for a single record
//!   none in time                  Unknown     Read, Poll: as if the session had no owner
//!                                             the others: `outcome_unknown`
//! ```
//! Another attempt is safe, because a repetition has the same result: a poll removes nothing that
//! was not delivered, a repeated commit or seek changes nothing more, and a subscribe has its id
//! from the first attempt on.

use std::pin::pin;

use serde::{Deserialize, Serialize};
pub use sluice_api_types::problem::Applied;
use tokio::time::{Instant, timeout_at};

use super::{
    Addressed, Attempt, Call, CallError, Here, Located, NodeOf, OwnerCall, PeerError, PeerResponse,
    Peers, Recipient,
};
use crate::sessions::{Error, Owner, Ownership, ServedBy, SessionHost, SessionLeft};

/// What an operation changes. Whether it is sent to another node again, and what the client is told
/// then, follows from this and from [`Applied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// The request leaves no lasting change if its response is lost. Subscribing belongs here: a
    /// session whose client did not get the response is found by the same subscribe, or expires.
    Read,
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
    pub(super) fn is_lasting(self) -> bool {
        matches!(self, Self::Write | Self::Delete | Self::WriteOnce)
    }

    /// Returns whether a forwarded request is sent again after an attempt that has failed, if it
    /// has time left. This is the only rule for retries between nodes.
    fn allows_another_attempt(self, applied: Applied) -> bool {
        match applied {
            Applied::NotHere | Applied::CutOff => true,
            Applied::Unknown => self != Self::WriteOnce,
            Applied::Refused | Applied::No | Applied::Failed => false,
        }
    }
}

/// The reason why a target that was found on this node did not serve an operation, and must be
/// found again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetGone {
    SessionLeft(SessionLeft),
    /// The queue has stopped running here. It may be opened again, on this node or another.
    QueueClosed,
}

/// Serves a call on the node that has its recipient. If the last attempt fails, see
/// [`may_be_applied`](crate::sessions::RoutedRequest::may_be_applied) for the earlier ones.
///
/// # Errors
/// Those of the recipient and of the call, also from another node, and [`CallError::timeout`].
pub async fn route<C: OwnerCall>(
    ownership: &Ownership<impl SessionHost>,
    peers: &impl Peers,
    node: &NodeOf<C>,
    call: &mut Call<'_>,
    addressed: &Addressed<C>,
) -> Result<C::Output, CallError> {
    let Addressed { to, arguments } = addressed;
    let effect = arguments.effect();
    let end = call.times.client_deadline;
    let mut wants_one_record = false;
    // The last target is kept until the next one is found, so that a session does not expire while a
    // request waits for it.
    let mut last_target = None;
    loop {
        // The steps are pinned here, because a future that is passed on by value is copied.
        let located = timeout_at(end, pin!(to.locate(node, call))).await;
        if effect == Effect::Delete && call.deleted.is_none() {
            call.deleted = to.consumer_id().and_then(|id| ownership.topics_of(id));
        }
        let target = match located.map_err(|_| CallError::timeout(effect))? {
            Ok(Located::Here(target)) => &*last_target.insert(target),
            Ok(Located::At(owner)) => {
                last_target = None;
                let one = &mut wants_one_record;
                // Boxed, because the future is large, and most requests are not forwarded.
                match Box::pin(forward(ownership, peers, call, addressed, owner, one)).await {
                    Ok(Some(output)) => return Ok(output),
                    Ok(None) => continue,
                    Err(CallError::Session(error)) => {
                        return arguments.without_recipient(error, call);
                    }
                    Err(error) => return Err(error),
                }
            }
            Err(CallError::Session(error)) => return arguments.without_recipient(error, call),
            Err(error) => return Err(error),
        };
        let here = Here {
            node,
            call: &*call,
            to,
            target,
        };
        let served = timeout_at(end, pin!(arguments.run(here))).await;
        let result = match served.map_err(|_| CallError::timeout(effect))? {
            Ok(mut output) => {
                if C::payload(&mut output).is_none_or(|payload| payload.may_send()) {
                    Ok(output)
                } else if call.routed.is_forwarded() {
                    return Err(Error::Misdirected { epoch: None }.into());
                } else {
                    continue;
                }
            }
            Err(CallError::TargetGone(TargetGone::SessionLeft(how))) => {
                call.routed.session_left(how);
                continue;
            }
            // A queue can close while it runs the call.
            Err(CallError::TargetGone(TargetGone::QueueClosed)) => {
                if effect.allows_another_attempt(Applied::Unknown) {
                    continue;
                }
                Err(CallError::OutcomeUnknown)
            }
            Err(CallError::TimedOut) => Err(CallError::timeout(effect)),
            Err(error) => Err(error),
        };
        call.routed.served_by = Some(ServedBy::ThisNode);
        return result;
    }
}

/// Sends a call to another node once. Returns `None` if another attempt follows.
async fn forward<C: OwnerCall>(
    ownership: &Ownership<impl SessionHost>,
    peers: &impl Peers,
    call: &mut Call<'_>,
    addressed: &Addressed<C>,
    owner: Owner,
    wants_one_record: &mut bool,
) -> Result<Option<C::Output>, CallError> {
    let effect = addressed.arguments.effect();
    let times = call.times;
    let responded = {
        let give_up = pin!(wait_until_useless(ownership, &owner, effect));
        let attempt = Attempt {
            owner: &owner,
            wants_one_record: *wants_one_record,
            give_up,
        };
        peers.forward(call, addressed, attempt).await
    };
    let may_be_applied = match responded {
        // The owner may be cut off while this node is not. Then the next owner decides.
        Ok(PeerResponse::Served(Err(error)))
            if effect.allows_another_attempt(error.applied)
                && timeout_at(times.remote_deadline, ownership.has_quorum()).await == Ok(true) =>
        {
            tracing::debug!(owner = %owner.node, "the owner has no quorum, but this node has");
            error.applied == Applied::Unknown
        }
        Ok(PeerResponse::Served(result)) => {
            call.routed.served_by = Some(ServedBy::OtherNode(owner.node.name));
            return match result {
                Ok(output) => Ok(Some(output)),
                Err(error) => Err(CallError::Coded(Box::new(error))),
            };
        }
        Ok(PeerResponse::Misdirected(epoch)) => match addressed.to.consumer_id().zip(epoch) {
            Some((id, epoch)) if owner.epoch.is_none_or(|known| known < epoch) => {
                ownership
                    .catch_up(id, epoch, times.catch_up_deadline())
                    .await;
                return if Instant::now() < times.remote_deadline {
                    Ok(None)
                } else {
                    Err(Error::OwnerUnavailable.into())
                };
            }
            _ => false,
        },
        Err(error) if !effect.allows_another_attempt(error.applied()) => {
            tracing::debug!(owner = %owner.node, %error, "forwarding failed");
            return Err(CallError::OutcomeUnknown);
        }
        Err(PeerError::NoResponseBudget) => {
            tracing::debug!(owner = %owner.node, "no capacity for a response, asking for one record");
            *wants_one_record = true;
            return Ok(None);
        }
        Err(PeerError::TimedOut) if effect.is_lasting() => return Err(CallError::OutcomeUnknown),
        // Without an epoch, the call has no owner yet, and another node can be chosen.
        Err(error)
            if owner.epoch.is_some()
                && peers.is_unreachable(&owner.node)
                && ownership.is_alive_with(&owner.node) =>
        {
            call.routed.may_be_applied |=
                error.applied() == Applied::Unknown && effect.is_lasting();
            return Err(CallError::LinkBroken(owner.node.name));
        }
        Err(PeerError::TimedOut) => return Err(Error::OwnerUnavailable.into()),
        Err(error) => {
            tracing::debug!(owner = %owner.node, %error, "forwarding failed");
            error.applied() == Applied::Unknown && effect.is_lasting()
        }
    };
    call.routed.may_be_applied |= may_be_applied;
    call.routed.avoid(owner.node);
    Ok(None)
}

/// Waits until the owner cannot respond any more, or another node could serve the operation sooner.
/// A frozen node keeps its connections open, so they do not show that.
async fn wait_until_useless(
    ownership: &Ownership<impl SessionHost>,
    owner: &Owner,
    effect: Effect,
) -> PeerError {
    let reason = tokio::select! {
        biased;
        () = ownership.wait_until_dead(&owner.node) => "it is declared dead",
        // For a new session. While this node has no contact to a majority, it does not notice that
        // the other node is dead, and only a majority can create the session.
        () = ownership.wait_until_lease_lost(), if owner.epoch.is_none() => {
            "this node is cut off"
        }
        // A poll can wait much longer than this node will run. Its client polls again on another
        // node.
        () = ownership.wait_until_stopped(), if effect == Effect::Poll => "this node is stopping",
    };
    PeerError::ConnectionLost(reason.to_owned())
}
