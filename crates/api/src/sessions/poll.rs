//! Polls a session, for all APIs.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::time::Duration;

use sluice_access::schema_rights;
use sluice_actors::{Commit, PollRequest, PollResponse, ResponseWriter, SessionError};

use super::ToSession;
use crate::prelude::*;

/// A request to a session for records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Poll {
    /// How long to wait for the first record, counted from the start of the call.
    pub(crate) wait: Duration,
    /// The most bytes of keys, values and headers in the response. The first record may exceed it.
    pub(crate) max_bytes: NonZeroU64,
    /// The cursor of the last response that the client has received.
    pub(crate) after: Option<String>,
    /// Whether `after` is committed first.
    pub(crate) commit: bool,
}

impl Poll {
    pub(crate) fn time_limit(&self) -> TimeLimit {
        if self.commit {
            return TimeLimit::CommittingPoll { wait: self.wait };
        }
        TimeLimit::Poll {
            wait: self.wait,
            join: Duration::ZERO,
        }
    }

    /// Waits for records. If the caller has lost a right meanwhile, the next poll gets them.
    pub(crate) async fn run(
        &self,
        here: &Here<'_, ToSession>,
        writer: Arc<dyn ResponseWriter>,
        max_records: NonZeroU32,
    ) -> Result<PollResponse, Problem> {
        let call = here.call;
        let handle = here.target.handle();
        let deadline = call.deadline();
        if self.commit
            && let Some(cursor) = &self.after
        {
            let commit = Commit::Cursor(cursor.clone());
            match handle.commit(commit, deadline).await {
                // The generation of the response tells the client that it has lost partitions.
                Ok(_) | Err(SessionError::Kafka(sluice_kafka::Error::NotAssigned(_))) => {}
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(limit) = call.routed.refusal {
            handle.renew();
            return Err(sluice_kafka::Error::LimitReached(limit).into());
        }
        let request = PollRequest {
            wait: call.times.wait_deadline.remaining(),
            max_records,
            max_bytes: self.max_bytes.min(call.max_response_bytes),
            writer,
            cursor: self.after.clone(),
            shared: None,
            principal: call.caller().sharing_principal().cloned(),
            schema_rights: schema_rights(call.caller(), &here.node.kafka),
            trace: TraceSpan::current(),
        };
        let response = handle.poll(request, deadline).await?;
        // The rules may only have been observed when another principal began to poll.
        let caller = here.node.access.update_rights(call.caller());
        here.target.check_caller(&caller?)?;
        Ok(response)
    }

    /// Succeeds if the session had no owner for as long as the poll waited, so that the response has
    /// no records. A poll that commits gets the error instead, because nothing was committed.
    pub(crate) fn without_session(&self, problem: Problem, call: &Call<'_>) -> Result<(), Problem> {
        let wait_end = call.times.wait_deadline.instant();
        if !self.commit && call.is_wait_over(&problem, wait_end) {
            Ok(())
        } else {
            Err(problem)
        }
    }
}
