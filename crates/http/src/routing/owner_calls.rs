//! The handler of a request for a session or a queue runs on the entry node: it parses the request,
//! makes a call, and responds with its output.

use futures::future::OptionFuture;
use sluice_access_rules::RequiredRights;
use sluice_calls::problem::Problem;
use sluice_calls::{
    Addressed, Admitted, Call, Effect, RequestStep, ServedCall, admit_further_call,
};
use sluice_cluster::peers::{PeerCall, ask_living_nodes};
use sluice_cluster::sessions::ServedBy;
use sluice_raft::Node;
use sluice_types::NodeName;

use crate::reply::Reply;
use crate::request::context::RequestContext;
use crate::state::AppState;

/// Serves a request whose handler makes a [call](RequestContext::call_owner) to an owner.
///
/// # Errors
/// Those of the handler, and that of a Kafka login which ends while a poll waits.
pub async fn serve_routed(
    mut request: RequestContext,
    handler: impl AsyncFnOnce(&mut RequestContext) -> Result<Reply, Problem>,
) -> Result<Reply, Problem> {
    // A poll can wait for minutes, and Kafka keeps the connections of a login that it no longer accepts.
    let is_poll_of_login = request.effect() == Effect::Poll && request.caller().has_kafka_login();
    let ending = is_poll_of_login.then(|| Box::pin(request.access_end(&RequiredRights::default())));
    let result = tokio::select! {
        biased;
        result = handler(&mut request) => result,
        Some(problem) = OptionFuture::from(ending) => Err(problem),
    };
    request.leave_window(&result);
    result
}

impl RequestContext {
    /// Admits the request as this call, and has the owner of the recipient run it.
    ///
    /// # Errors
    /// If the request is refused, no node serves it in time, or the call fails.
    pub async fn call_owner<C: ServedCall>(
        &mut self,
        to: C::To,
        arguments: C,
    ) -> Result<C::Output, Problem> {
        let admitted = self.admit_call(to, arguments).await?;
        self.send(&mut self.call(), &admitted).await
    }

    /// Does the same for a further call of a request that has had its turn, as [`admit_further_call`]
    /// says. `call` is usually [`call()`](Self::call).
    ///
    /// # Errors
    /// If the caller may not make the call, no node serves it in time, or it fails.
    pub async fn call_further<C: ServedCall>(
        &self,
        mut call: Call<'_>,
        to: C::To,
        arguments: C,
    ) -> Result<C::Output, Problem> {
        let addressed = Addressed { to, arguments };
        let admitted = admit_further_call(self.state(), &mut call, addressed).await?;
        self.send(&mut call, &admitted).await
    }

    /// Makes a call that has been admitted, and notes for its log line where it has run.
    /// `call` is usually [`call()`](Self::call).
    ///
    /// # Errors
    /// If no node serves the call in time, or it fails.
    pub async fn send<C: ServedCall>(
        &self,
        call: &mut Call<'_>,
        admitted: &Admitted<C>,
    ) -> Result<C::Output, Problem> {
        let result = self.state().send(call, admitted).await;
        self.gate.report_delay_of(call);
        self.details.add(|details| {
            if let Some(ServedBy::OtherNode(node)) = &call.routed.served_by {
                details.served_by = Some(node.clone());
            }
            if let Some((topics, group)) = call.deleted.take() {
                details.note_session(&topics, group);
            }
        });
        result
    }

    /// Sends a query to these nodes, as [`ask_living_nodes`] does. On this node, `respond` serves
    /// it.
    pub async fn ask_nodes<Q: PeerCall>(
        &self,
        nodes: &[Node],
        query: &Q,
        respond: fn(&AppState, &Q) -> Q::Response,
        step: RequestStep,
    ) -> Vec<(NodeName, Option<Q::Response>)> {
        let state = self.state();
        let deadline = self.times().step_deadline(step).instant();
        let own = || respond(state, query);
        ask_living_nodes(&state.peers, &state.identity, nodes, query, own, deadline).await
    }
}
