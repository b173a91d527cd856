//! Lets a request that waits for records count and end like a stream.

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use sluice_access_rules::RequiredRights;
use sluice_calls::problem::{Problem, node_excluded};

use crate::access::prefer_refusal_of_login;
use crate::request::context::RequestContext;

impl RequestContext {
    /// Runs a wait that counts as an open stream, and no longer as a request in progress. `waiting` gets a
    /// future that ends when the node stops, and must then return soon with what it has.
    ///
    /// # Errors
    /// Those of `waiting`, the [`STREAM_ERRORS`](super::STREAM_ERRORS), and the loss of these rights.
    pub async fn wait_like_stream<T, F>(
        &mut self,
        required: &RequiredRights<'_>,
        waiting: impl FnOnce(LocalBoxFuture<'static, ()>) -> F,
    ) -> Result<T, Problem>
    where
        F: Future<Output = Result<T, Problem>>,
    {
        self.gate.leave_inconclusive();
        let state = self.state();
        let principal = self.caller().sharing_principal();
        let _permit = state.streams.take_permit(principal)?;
        if let Some(permit) = &self.permit {
            permit.release_for_stream();
        }
        let stopping = state.streams.wait_for_end().boxed_local();
        let result = tokio::select! {
            biased;
            problem = self.access_end(required) => return Err(problem),
            () = state.member.wait_until_excluded() => return Err(node_excluded()),
            result = waiting(stopping) => result,
        };
        let login = self.caller().grant().and_then(|it| it.validity.login);
        match result {
            Ok(output) => Ok(output),
            Err(problem) => Err(prefer_refusal_of_login(state.clone(), login, problem).await),
        }
    }
}
