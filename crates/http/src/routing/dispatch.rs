//! Parses a request and checks the rights of its caller, before the request has any
//! effect.

use std::pin::pin;

use sluice_access_rules::RequiredRights;
use sluice_cluster::operations::TimeLimit;
use tokio::time::timeout_at;

use crate::error::{Problem, invalid_field};
use crate::overload::Work;
use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::state::AppState;

/// The typed input of a handler, which is parsed from a request.
pub trait Input: Sized {
    /// Parses path, query, headers and body.
    ///
    /// # Errors
    /// One error that lists everything that is wrong with the request.
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem>;

    /// Returns the topics and the group that the request uses by itself. The topics and the group
    /// of an existing session are checked when the session is found. There is no default, so that no
    /// new input is left unchecked by mistake.
    fn required_rights(&self) -> RequiredRights<'_>;

    /// Returns how long the request can take.
    fn time_limit(&self) -> TimeLimit {
        TimeLimit::Default
    }

    /// Returns how a busy node treats the request.
    fn work(&self) -> Work {
        Work::New
    }
}

/// The input of a request that has no parameters.
#[derive(Debug)]
pub struct NoParameters;

impl Input for NoParameters {
    async fn parse(request: &mut RequestContext) -> Result<Self, Problem> {
        request.check_no_query()?;
        Ok(Self)
    }

    fn required_rights(&self) -> RequiredRights<'_> {
        RequiredRights::default()
    }
}

/// Parses a request, sets its time limits and checks the rights of its caller.
///
/// # Errors
/// If the request is not valid, or its caller may not send it.
pub async fn parse<I: Input>(request: &mut RequestContext) -> Result<I, Problem> {
    request.take_turn_to_parse().await?;
    let input = I::parse(request).await?;
    let required = input.required_rights();
    admit(request, input.time_limit(), input.work(), &required).await?;
    Ok(input)
}

/// Every request passes here before it has an effect.
pub(super) async fn admit(
    request: &mut RequestContext,
    time_limit: TimeLimit,
    work: Work,
    required: &RequiredRights<'_>,
) -> Result<(), Problem> {
    request.set_time_limit(time_limit);
    request.check_rights(required)?;
    refuse_reserved(request.state(), required)?;
    request.take_turn(work, required).await
}

/// Keeps clients from the topics and groups that Sluice uses itself.
pub(crate) fn refuse_reserved(
    state: &AppState,
    required: &RequiredRights<'_>,
) -> Result<(), Problem> {
    refuse_reserved_topics(required)?;
    refuse_reserved_group(state, required)
}

/// Hides the topics in which Sluice keeps its own data, whatever the access rules allow.
fn refuse_reserved_topics(required: &RequiredRights<'_>) -> Result<(), Problem> {
    let topics = required.read.iter().chain(&required.write).copied();
    let reserved: Vec<_> = topics
        .chain(required.manage_topic)
        .filter(|topic| topic.is_reserved())
        .cloned()
        .collect();
    if reserved.is_empty() {
        Ok(())
    } else {
        Err(sluice_kafka::Error::TopicNotFound(reserved).into())
    }
}

/// Keeps clients out of the groups of writers. A member would stop the writer.
fn refuse_reserved_group(state: &AppState, required: &RequiredRights<'_>) -> Result<(), Problem> {
    let Some(group) = required
        .group
        .filter(|group| state.guarded.is_reserved_group(group))
    else {
        return Ok(());
    };
    let message = format!(
        "may not be {group}: ids that begin with kafka.transaction_prefix and `:writer:` are reserved for writers"
    );
    Err(invalid_field("group_id", message))
}

/// Serves a request that every node can serve.
///
/// # Errors
/// If the request is refused, or its handler fails or runs out of time.
pub async fn serve_here<I: Input>(
    mut request: RequestContext,
    run: impl AsyncFnOnce(&RequestContext, I) -> Result<Reply, Problem>,
) -> Result<Reply, Problem> {
    let input = parse(&mut request).await?;
    let finished = {
        // Pinned here, because a future that is passed on by value is copied, and this one can be large.
        let running = pin!(run(&request, input));
        timeout_at(request.times().client_deadline, running).await
    };
    let result = finished.unwrap_or_else(|_| Err(request.timeout_problem()));
    request.leave_window(&result);
    result
}
