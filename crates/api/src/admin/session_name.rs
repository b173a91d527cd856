//! Finds the session that an operator names in a path.

use std::collections::BTreeSet;

use percent_encoding::percent_decode_str;
use sluice_cluster::sessions::Error;

use super::scope::Scope;
use crate::prelude::*;

/// The most sessions that an error names.
const MAX_NAMED: usize = 5;

/// The full id of a session, such as `worker-0@billing`, or only its name if no other session has
/// that name.
#[derive(ToSchema)]
#[schema(value_type = String, example = "demo-1", min_length = 1, max_length = 2000)]
pub(super) struct SessionName(#[allow(dead_code, reason = "only for the schema")] String);

/// Returns the full id of the session in the path, which need not exist.
///
/// # Errors
/// 404 if no session can have the id, and 422 if it is the name of several sessions.
pub(super) async fn find_named(request: &RequestContext) -> Result<ConsumerId, Problem> {
    let scope = Scope::with_acls(request).await?;
    let text = percent_decode_str(request.path_param("id")).decode_utf8_lossy();
    let as_sent: ConsumerId = text.parse().map_err(|_| Error::ConsumerNotFound)?;
    let id = resolve(request.state(), &scope, as_sent, &text)?;
    request.set_consumer_id(&id);
    Ok(id)
}

fn resolve(
    state: &AppState,
    scope: &Scope,
    as_sent: ConsumerId,
    text: &str,
) -> Result<ConsumerId, Problem> {
    // A full id needs no search through all sessions and events.
    let exact = state.monitor.registry().lookup(&as_sent);
    if exact.is_some_and(|session| scope.sees_session(&session)) {
        return Ok(as_sent);
    }
    let mut candidates = known_as(state, text);
    candidates.retain(|id| scope.sees_session_id(id));
    match Vec::from_iter(&candidates)[..] {
        [] => Ok(as_sent),
        [only] => Ok(only.clone()),
        _ if candidates.contains(&as_sent) => Ok(as_sent),
        _ => Err(ambiguous(&candidates)),
    }
}

/// Returns the sessions with this full id or name. Those that have ended count too: otherwise, a
/// request for a session that has just expired could end that of another principal.
fn known_as(state: &AppState, text: &str) -> BTreeSet<ConsumerId> {
    let monitor = &state.monitor;
    let sessions = monitor.registry().list(None, None, usize::MAX);
    let active = sessions.iter().map(|session| &session.id);
    let active = active.filter(|id| id.is_named(text));
    let (events, _) = monitor.events().select(0, |event| {
        let id = event.consumer_id.as_ref();
        id.is_some_and(|id| id.is_named(text))
    });
    let recent = events.iter().flat_map(|event| &event.consumer_id);
    active.chain(recent).cloned().collect()
}

fn ambiguous(candidates: &BTreeSet<ConsumerId>) -> Problem {
    let count = candidates.len();
    let examples = candidates.iter().take(MAX_NAMED).map(ConsumerId::as_str);
    let examples = Vec::from_iter(examples).join(", ");
    let message = format!("is the name of {count} sessions: use a full id, such as {examples}");
    invalid_field("id", message)
}
