//! Tells `sluice-calls` what only the HTTP request knows, so that it can admit the request.

use std::mem;

use actix_web::http::StatusCode;
use actix_web::http::header::EXPECT;
use sluice_access_rules::RequiredRights;
use sluice_calls::overload::Gate;
use sluice_calls::problem::Problem;
use sluice_calls::{
    Addressed, Admitted, Applicant, Call, Requester, ServedCall, TimeLimit, WhenBusy, Work,
};
use sluice_monitor::Activity;
use sluice_types::ConsumerId;

use crate::connection::SendState;
use crate::input::body::discard_rest;
use crate::reply::Reply;
use crate::request::context::RequestContext;

impl Requester for RequestContext {
    fn note_session(&self, id: &ConsumerId) {
        self.set_consumer_id(id);
    }

    fn note_rights(&self, required: &RequiredRights<'_>) {
        self.note_subject(required);
    }

    fn named_topic(&self) -> &str {
        self.path_param("topic")
    }

    fn has_client_left(&self) -> bool {
        let connection = self.connection.as_ref();
        connection.is_some_and(SendState::has_client_left)
    }
}

impl RequestContext {
    /// Lets a request that writes records wait for its turn before it is parsed, because parsing is
    /// much of its cost. Does nothing for other requests, or if only the body names the topic.
    pub(crate) async fn take_turn_to_parse(&mut self) -> Result<(), Problem> {
        if self.gate.activity() != Activity::Write || self.path_param("topic").is_empty() {
            return Ok(());
        }
        let admitted = self.admit(Work::New, &RequiredRights::default()).await;
        // An unread body would close the connection, and a new one costs more than the refusal.
        if admitted.is_err() && !self.headers().contains_key(EXPECT) {
            let limit = self.state().max_records_bytes(self.caller());
            discard_rest(&mut self.take_payload(), limit).await;
        }
        admitted
    }

    /// Admits a request that every node can serve.
    pub(crate) async fn admit(
        &mut self,
        work: Work,
        required: &RequiredRights<'_>,
    ) -> Result<(), Problem> {
        let mut gate = self.take_gate();
        let session = self.consumer_id();
        let applicant = Applicant {
            node: self.state(),
            requester: self,
            caller: self.caller(),
            times: self.times(),
            work,
            required,
            session: session.as_ref(),
        };
        let admitted = sluice_calls::admit(&mut gate, &applicant).await;
        self.gate = gate;
        self.routed.refusal = admitted?.or(self.routed.refusal);
        Ok(())
    }

    /// Admits the request as this call. It is the first step of [`call_owner`](Self::call_owner).
    ///
    /// # Errors
    /// If the request is refused.
    pub async fn admit_call<C: ServedCall>(
        &mut self,
        to: C::To,
        arguments: C,
    ) -> Result<Admitted<C>, Problem> {
        let addressed = Addressed { to, arguments };
        self.set_time_limit(TimeLimit::Default);
        let mut gate = self.take_gate();
        let mut call = self.call();
        let admitted =
            sluice_calls::admit_call(self.state(), self, &mut gate, &mut call, addressed).await;
        let Call { times, routed, .. } = call;
        self.gate = gate;
        self.times = times;
        self.routed = routed;
        admitted
    }

    /// Takes the gate out for a moment, so that the rest of the request can be borrowed beside it.
    fn take_gate(&mut self) -> Gate {
        mem::replace(&mut self.gate, Gate::new(WhenBusy::Serve))
    }

    /// Tells the window of the request's flow how the request has ended.
    pub fn leave_window(&mut self, result: &Result<Reply, Problem>) {
        match result {
            // Its records are not written yet.
            Ok(reply) if reply.status() == StatusCode::ACCEPTED => self.gate.leave_inconclusive(),
            Ok(reply) => self.gate.leave_window(reply.code),
            Err(problem) => self.gate.leave_window(Some(problem.code)),
        }
    }
}
