//! Parses a request and has it admitted, before the request has any effect.

use std::pin::pin;

use sluice_access_rules::RequiredRights;
use sluice_calls::problem::Problem;
use sluice_calls::{TimeLimit, Work};
use sluice_types::ConsumerId;
use tokio::time::error::Elapsed;
use tokio::time::timeout_at;

use crate::reply::Reply;
use crate::request::context::RequestContext;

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

    /// Returns the session whose records a stream sends.
    fn streamed_session(&self) -> Option<&ConsumerId> {
        None
    }

    /// Returns how long the request can take.
    fn time_limit(&self) -> TimeLimit {
        TimeLimit::Default
    }

    /// Returns how a busy node treats the request.
    fn work(&self) -> Work {
        Work::New
    }

    /// Returns whether the response is a stream that ends by itself.
    fn has_end(&self) -> bool {
        false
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
    request.set_time_limit(input.time_limit());
    request
        .admit(input.work(), &input.required_rights())
        .await?;
    Ok(input)
}

/// Serves a request whose handler runs on this node. That may send commands to the owner of a queue.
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
    request.end_with(finished)
}

/// Like [`serve_here`], for a handler that writes records. With an idempotency key, it makes a call
/// to another node.
///
/// # Errors
/// If the request is refused, or its handler fails or runs out of time.
pub async fn serve_write<I: Input>(
    mut request: RequestContext,
    write: impl AsyncFnOnce(&mut RequestContext, I) -> Result<Reply, Problem>,
) -> Result<Reply, Problem> {
    let input = parse(&mut request).await?;
    let deadline = request.times().client_deadline;
    let finished = timeout_at(deadline, pin!(write(&mut request, input))).await;
    request.end_with(finished)
}

impl RequestContext {
    fn end_with(
        &mut self,
        finished: Result<Result<Reply, Problem>, Elapsed>,
    ) -> Result<Reply, Problem> {
        let result = finished.unwrap_or_else(|_| Err(self.timeout_problem()));
        self.leave_window(&result);
        result
    }
}
