//! Finds the sender of a webhook by the signature of its body.
//!
//! The body must be read before it is known who sends it. So it counts for `anonymous`, in the
//! budget for bodies without records: a forged request uses up nothing that writers need, and
//! nothing of the principal that it claims to be. While rules are only observed, it has the limits
//! of a body without rules.

use actix_http::{Payload, Request};
use futures::{StreamExt, future, stream};
use sluice_access::webhook::SignedRequest;
use sluice_access_rules::Caller;
use sluice_runtime::work;
use sluice_types::{Limit, PrincipalName};
use tokio::time::{Instant, timeout_at};

use crate::input::body::read_body_reserving;
use crate::request::context::request_timeout;
use crate::request::times::times_before_parsing;
use crate::state::AppState;
use sluice_calls::memory::UnverifiedBody;
use sluice_calls::problem::{Code, Problem};

/// Reads the body, checks its signature, and puts it back for the handler.
pub(crate) async fn identify_signer(
    state: &AppState,
    signed: SignedRequest,
    http: &mut Request,
    started_at: Instant,
) -> Result<Caller, Problem> {
    let memory = &state.request_memory;
    let anonymous = PrincipalName::anonymous();
    let is_enforced = signed.is_enforced();
    let mut limit = state.config.limits.body_bytes;
    if is_enforced {
        limit = limit.min(memory.max_unverified_bytes());
    }
    let mut payload = http.take_payload();
    let mut unverified = UnverifiedBody::default();
    let headers = &http.head().headers;
    let proxies = &state.recorder.trusted_proxies;
    let sender = (http.peer_addr()).map(|connected| proxies.client_address(connected, headers));
    let mut buffered = state.guarded.produce_budget().of(None).begin();
    let reserve = async |bytes: usize| {
        if is_enforced {
            unverified.grow(memory, sender, bytes)
        } else {
            buffered.try_grow(bytes as u64).map_err(|_| {
                buffered.shrink_to(0);
                Problem::from(Limit::ProduceBufferBytes)
            })
        }
    };
    let checking = async {
        let body = read_body_reserving(&mut payload, headers, limit, reserve).await;
        let body = body.map_err(|mut problem| {
            if problem.code == Code::BodyTooLarge && limit < state.config.limits.body_bytes {
                problem.detail = format!(
                    "A signed body can have at most {limit} bytes: send less, or raise limits.memory_bytes."
                )
                .into();
            }
            problem
        })?;
        let hashed_bytes = body.len().saturating_mul(signed.passes());
        let check = move || (signed.identify(&body), body);
        let checked = work::by_size(Some(&anonymous), hashed_bytes, check).await;
        checked.map_err(|error| Problem::internal(error.to_string()))
    };
    let deadline = times_before_parsing(started_at, headers).work_deadline;
    let checked = timeout_at(deadline.instant(), checking).await;
    let (caller, body) = checked.map_err(|_| request_timeout())??;
    *http.payload() = Payload::from(stream::once(future::ok(body)).boxed_local());
    Ok(caller?)
}

/// Adds what a signature needs to the error of a sender that is not known.
pub(crate) fn explain_signatures(mut problem: Problem) -> Problem {
    if problem.code == Code::Unauthorized {
        let hint = "A signature needs the secret of a principal that may write to this topic, and a time within 5 minutes.";
        problem.detail = format!("{} {hint}", problem.detail).into();
    }
    problem
}
