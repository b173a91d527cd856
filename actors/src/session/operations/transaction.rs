//! Writes records and commits a cursor in one transaction.

use sluice_kafka::member::TransactionResult;
use sluice_kafka::transaction::TransactionOutcome;
use sluice_kafka::{Cursor, Error};
use sluice_types::{IsolationLevel, Offsets};

use super::commit::skip_committed;
use super::{ClientOp, FollowUp, OpFuture, Outcome, rejoin};
use crate::session::Member;
use crate::session::polls::Polls;
use crate::session::reply::SessionReply;
use crate::session::setup::Setup;
use crate::{EndReason, SessionError, WriteAndCommit};

/// One attempt of a client's transaction, with its result.
pub(in crate::session) struct Attempt {
    request: WriteAndCommit,
    reply: SessionReply<TransactionOutcome>,
    /// The valid positions of the request's cursor.
    received: Offsets,
    result: Result<TransactionResult, Error>,
}

pub(in crate::session) fn start(
    setup: &Setup,
    member: &mut Member,
    request: WriteAndCommit,
    reply: SessionReply<TransactionOutcome>,
) -> Option<OpFuture> {
    let cursor = match check_cursor(setup, member, &request) {
        Ok(cursor) => cursor,
        Err(error) => {
            reply.refuse(error);
            return None;
        }
    };
    let input = member.state.input_of_cursor(&cursor, &request.cursor);
    if request.records.has_records() && !input.has_records() {
        // The cursor is from an earlier session with this id, and with other topics.
        reply.send(Ok(TransactionOutcome::Superseded));
        return None;
    }
    let received = member.state.valid_positions(&cursor);
    member.state.apply_client_commit(&received);
    let records = request.records.clone();
    let node = request.node.clone();
    let deadline = reply.deadline;
    let write = move |commit| records.write_and_commit(node, commit, deadline);
    let running = member.transact(input, write, deadline);
    Some(Box::pin(async move {
        let result = running.await;
        Outcome::Transacted(Attempt {
            request,
            reply,
            received,
            result,
        })
    }))
}

impl Attempt {
    /// Responds to the client, unless the transaction must be repeated because the group rebalances.
    pub(in crate::session) fn apply(
        mut self,
        setup: &Setup,
        member: &mut Member,
        polls: &mut Polls,
    ) -> FollowUp {
        match self.result {
            Ok(result) => {
                member.note_transaction(&result);
                self.received
                    .retain(|at, end| result.committed.get(at) >= Some(end));
                skip_committed(member, polls, &self.received);
                self.reply.send(Ok(result.outcome));
                FollowUp::None
            }
            Err(Error::Rebalancing) => {
                rejoin::queue_if_needed(setup, member);
                FollowUp::Retry(ClientOp::Transaction(self.request, self.reply))
            }
            Err(Error::Fenced) => {
                self.reply.refuse(Error::Fenced);
                FollowUp::Stop(EndReason::Fenced)
            }
            Err(error) => {
                self.reply.refuse(error);
                FollowUp::None
            }
        }
    }
}

/// Checks that the session can commit the request's cursor in a transaction, and decodes it.
fn check_cursor(
    setup: &Setup,
    member: &Member,
    request: &WriteAndCommit,
) -> Result<Cursor, SessionError> {
    let spec = &setup.spec;
    let needs = |what| Err(Error::NotTransactional(what).into());
    if spec.auto_commit {
        return needs("auto_commit=false, or input would be committed without its output");
    }
    if spec.isolation_level != IsolationLevel::ReadCommitted {
        return needs("isolation_level=read_committed, or a repetition could go unnoticed");
    }
    if member.state.is_manual() {
        return needs("partitions that the group assigns, because Kafka fences only its members");
    }
    let cursor = setup.decode_cursor(&request.cursor)?;
    if request.records.has_records() && cursor.response.starts.is_empty() {
        return Err(SessionError::InvalidCursor(
            "cannot be committed with records: its response must have records, from at most some hundred partitions: lower max_records",
        ));
    }
    Ok(cursor)
}
