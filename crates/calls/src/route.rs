//! The only sender of calls. It takes one to the node that can serve it, in at most one hop and
//! within its time limits. What a node asks on its own behalf, such as the outcome of a push, is a
//! query (`PeerCall`) and no call.
//!
//! ```text
//!   locate the recipient, for example the running session <--------------------------+
//!     +-- on this node: run -------------> result                                     |
//!     |                               +--> the session ended or moved meanwhile ------+
//!     +-- on another node: send ---------> result                                     |
//!                                     +--> that node could not serve it --------------+
//! ```
//! The other node passes the same steps, but does not forward the call again.
//!
//! Whether there is another attempt follows from the [`Effect`] of the call and from whether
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
//!   none in time                  Unknown     a lasting effect: `outcome_unknown`
//!                                             otherwise as if there were no owner
//! ```
//! A node that is only preferred responds with `owner_unavailable` or `outcome_unknown` when Kafka has
//! fenced it. It is not avoided then: if it is still preferred, any other node would fence it again.
//!
//! Another attempt is safe, because a repetition has the same result: a poll removes nothing that
//! was not delivered, a repeated commit or seek changes nothing more, and a subscribe has its id
//! from the first attempt on.

#[cfg(test)]
mod tests;

use std::pin::pin;
use std::time::Duration;

use sluice_cluster::Located;
use sluice_cluster::sessions::{Owner, Ownership, ServedBy, SessionHost, SessionLeft};
use sluice_runtime::Backoff;
use sluice_types::NodeName;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::peer::{Attempt, Forward, PeerError, PeerResponse};
use crate::problem::{
    Applied, Code, Problem, Relocation, outcome_unknown, owner_unavailable, timed_out,
};
use crate::{Addressed, Call, Effect, Here, NodeOf, OwnerCall, Recipient};

/// The pause before a call is routed again after its preferred node was fenced. It grows, so that one
/// of two nodes that disagree about the preferred one can finish.
const REROUTING_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// What the earlier attempts of a call change for the next one.
#[derive(Default)]
struct Retries {
    /// Whether this node had no memory for a response.
    wants_one_record: bool,
    /// How often the preferred node was fenced.
    reroutings: u32,
}

impl Retries {
    /// Pauses and returns `true` if this is the entry node of a call that any node can serve, and time is left.
    async fn wait_to_route_again<R: Recipient>(&mut self, call: &Call<'_>) -> bool {
        if !R::ANY_NODE_CAN_SERVE || call.routed.is_forwarded() {
            return false;
        }
        self.reroutings += 1;
        let at = Instant::now() + REROUTING_BACKOFF.jittered_delay(self.reroutings);
        if at >= call.times.remote_deadline {
            return false;
        }
        sleep_until(at).await;
        true
    }
}

/// Serves a call on the node that has its recipient. Only the feature `test-util` exports it, for the
/// simulation of a cluster, whose nodes have no [`LocalNode`](crate::LocalNode). Handlers use
/// [`send`](crate::LocalNode::send).
///
/// # Errors
/// That of the last attempt, also from another node. But if this attempt has not applied the call,
/// and an earlier one may have, the outcome is unknown.
#[allow(unreachable_pub, reason = "only a feature exports it")]
pub async fn route<C: OwnerCall>(
    ownership: &Ownership<impl SessionHost>,
    peers: &impl Forward,
    node: &NodeOf<C>,
    call: &mut Call<'_>,
    addressed: &Addressed<C>,
) -> Result<C::Output, Problem> {
    let Addressed { to, arguments } = addressed;
    let effect = arguments.effect();
    let end = call.times.client_deadline;
    let mut retries = Retries::default();
    // The last target is kept until the next one is found, so that a session does not expire while a
    // request waits for it.
    let mut last_target = None;
    let result = loop {
        // The steps are pinned here, because a future that is passed on by value is copied.
        let located = timeout_at(end, pin!(to.locate(node, call))).await;
        if effect == Effect::Delete && call.deleted.is_none() {
            call.deleted = to.consumer_id().and_then(|id| ownership.topics_of(id));
        }
        let target = match located.map_err(|_| timed_out(effect))? {
            Ok(Located::Here(target)) => &*last_target.insert(target),
            Ok(Located::At(owner)) => {
                last_target = None;
                // Boxed, because the future is large, and most requests are not forwarded.
                match Box::pin(forward(
                    ownership,
                    peers,
                    call,
                    addressed,
                    owner,
                    &mut retries,
                ))
                .await
                {
                    Some(result) => break result,
                    None => continue,
                }
            }
            // The entry node makes the next attempt.
            Err(problem) if problem.relocation.is_some() => break Err(problem),
            Err(problem) => break arguments.without_recipient(problem, call),
        };
        let here = Here {
            node,
            call: &*call,
            to,
            target,
            effect,
        };
        let served = timeout_at(end, pin!(arguments.run(here))).await;
        let result = match served.map_err(|_| timed_out(effect))? {
            Ok(mut output) => {
                if C::payload(&mut output).is_none_or(|payload| payload.may_send()) {
                    Ok(output)
                } else if call.routed.is_forwarded() {
                    break Err(Relocation::Misdirected(None).into());
                } else {
                    continue;
                }
            }
            Err(problem) => match problem.relocation {
                Some(Relocation::SessionLeft(how)) => {
                    // A session can end while Kafka has its commit. A handover waits for the commit.
                    call.routed.may_be_applied |=
                        how == SessionLeft::Ended && effect == Effect::Write;
                    call.routed.session_left(how);
                    continue;
                }
                // A queue can close while it runs the call.
                Some(Relocation::QueueClosed)
                    if effect.allows_another_attempt(Applied::Unknown) =>
                {
                    call.routed.may_be_applied |= effect.is_lasting();
                    continue;
                }
                Some(Relocation::QueueClosed) => Err(outcome_unknown()),
                None if problem.code == Code::OwnerUnavailable
                    && retries.wait_to_route_again::<C::To>(call).await =>
                {
                    continue;
                }
                Some(Relocation::Misdirected(_)) | None => Err(problem),
            },
        };
        call.routed.served_by = Some(ServedBy::ThisNode);
        break result;
    };
    result.map_err(|problem| {
        if call.routed.may_be_applied && problem.code.applied().is_temporary_refusal() {
            outcome_unknown()
        } else {
            problem
        }
    })
}

/// Sends a call to another node once. Returns `None` if another attempt follows.
async fn forward<C: OwnerCall>(
    ownership: &Ownership<impl SessionHost>,
    peers: &impl Forward,
    call: &mut Call<'_>,
    addressed: &Addressed<C>,
    owner: Owner,
    retries: &mut Retries,
) -> Option<Result<C::Output, Problem>> {
    let arguments = &addressed.arguments;
    let effect = arguments.effect();
    let times = call.times;
    let responded = {
        let give_up = pin!(wait_until_useless(ownership, &owner, effect));
        let attempt = Attempt {
            owner: &owner,
            wants_one_record: retries.wants_one_record,
            give_up,
        };
        peers.forward(call, addressed, attempt).await
    };
    let may_be_applied = match responded {
        Ok(PeerResponse::Served(Err(error)))
            if matches!(error.code, Code::OwnerUnavailable | Code::OutcomeUnknown)
                && effect != Effect::WriteOnce
                && retries.wait_to_route_again::<C::To>(call).await =>
        {
            call.routed.may_be_applied |= error.code == Code::OutcomeUnknown;
            return None;
        }
        // The owner may be cut off while this node is not. Then the next owner decides.
        Ok(PeerResponse::Served(Err(error)))
            if effect.allows_another_attempt(error.code.applied())
                && timeout_at(times.remote_deadline, ownership.has_quorum()).await == Ok(true) =>
        {
            tracing::debug!(owner = %owner.node, "the owner has no quorum, but this node has");
            error.code.applied() == Applied::Unknown
        }
        Ok(PeerResponse::Served(result)) => {
            call.routed.served_by = Some(ServedBy::OtherNode(owner.node.name));
            return Some(result);
        }
        Ok(PeerResponse::Misdirected(epoch)) => match addressed.to.consumer_id().zip(epoch) {
            Some((id, epoch)) if owner.epoch.is_none_or(|known| known < epoch) => {
                ownership
                    .catch_up(id, epoch, times.catch_up_deadline())
                    .await;
                let is_late = Instant::now() >= times.remote_deadline;
                return is_late.then(|| arguments.without_recipient(owner_unavailable(), call));
            }
            _ => false,
        },
        Err(error) if !effect.allows_another_attempt(error.applied()) => {
            tracing::debug!(owner = %owner.node, %error, "forwarding failed");
            return Some(Err(outcome_unknown()));
        }
        Err(PeerError::NoResponseBudget) => {
            tracing::debug!(owner = %owner.node, "no capacity for a response, asking for one record");
            retries.wants_one_record = true;
            return None;
        }
        Err(PeerError::TimedOut) if effect.is_lasting() => return Some(Err(outcome_unknown())),
        // Without an epoch, the call has no owner yet, and another node can be chosen.
        Err(error)
            if owner.epoch.is_some()
                && peers.is_unreachable(&owner.node)
                && ownership.is_alive_with(&owner.node) =>
        {
            call.routed.may_be_applied |=
                error.applied() == Applied::Unknown && effect.is_lasting();
            return Some(Err(link_broken(&owner.node.name)));
        }
        Err(PeerError::TimedOut) => {
            return Some(arguments.without_recipient(owner_unavailable(), call));
        }
        Err(error) => {
            tracing::debug!(owner = %owner.node, %error, "forwarding failed");
            error.applied() == Applied::Unknown && effect.is_lasting()
        }
    };
    call.routed.may_be_applied |= may_be_applied;
    call.routed.avoid(owner.node);
    None
}

/// Returns the error for an owner that is alive, but cannot be reached. No other owner will follow.
fn link_broken(owner: &NodeName) -> Problem {
    let detail = format!(
        "This node cannot reach {owner}, which must serve the request and is running; try again on another node."
    );
    Problem::new(Code::OwnerUnavailable, detail)
}

/// Waits until the owner cannot respond any more, or another node could serve the call sooner.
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
