//! Writes records and commits a cursor in one transaction.

use sluice_kafka::transaction::TransactionOutcome;
use sluice_kafka::{Cursor, Error};
use sluice_types::IsolationLevel;

use super::actor::SessionActor;
use super::mailbox::SessionReply;
use super::ops::{ClientOp, OpFuture, then};
use crate::{EndReason, SessionError, WriteAndCommit};

impl SessionActor {
    /// Runs a transaction for the client, and retries until the deadline if the group rebalances.
    pub(super) fn transact(
        &mut self,
        what: WriteAndCommit,
        reply: SessionReply<TransactionOutcome>,
    ) -> Option<OpFuture> {
        let records = what.records.clone();
        let node = what.node.clone();
        let deadline = reply.deadline;
        let cursor = match self.transaction_cursor(&what.cursor, records.has_records()) {
            Ok(cursor) => cursor,
            Err(error) => {
                let _ = reply.send(Err(error));
                return None;
            }
        };
        let state = &mut self.member.state;
        let input = state.input_of_cursor(&cursor, &what.cursor);
        if records.has_records() && !input.has_records() {
            // The cursor is from an earlier session with this id, and with other topics.
            let _ = reply.send(Ok(TransactionOutcome::Superseded));
            return None;
        }
        let mut received = state.valid_positions(&cursor);
        state.apply_client_commit(&received);
        let write = move |commit| records.write_and_commit(node, commit, deadline);
        let running = self.member.transact(input, write, deadline);
        Some(Box::pin(async move {
            let result = running.await;
            then(move |actor, ctx| match result {
                Ok(result) => {
                    actor.member.note_transaction(&result);
                    received.retain(|at, end| result.committed.get(at) >= Some(end));
                    actor.skip_committed(received);
                    let _ = reply.send(Ok(result.outcome));
                }
                Err(Error::Rebalancing) => {
                    actor.queue_rejoin();
                    actor.retry_client_op(ClientOp::Transaction(what, reply), ctx)
                }
                Err(error) => {
                    let is_fenced = error == Error::Fenced;
                    let _ = reply.send(Err(error.into()));
                    if is_fenced {
                        actor.stop(EndReason::Fenced, ctx);
                    }
                }
            })
        }))
    }

    /// Checks that the session can commit this cursor in a transaction, and decodes it.
    fn transaction_cursor(&self, text: &str, has_output: bool) -> Result<Cursor, SessionError> {
        let spec = &self.open_request.spec;
        let needs = |what| Err(Error::NotTransactional(what).into());
        if spec.auto_commit {
            return needs("auto_commit=false, or input would be committed without its output");
        }
        if spec.isolation_level != IsolationLevel::ReadCommitted {
            return needs("isolation_level=read_committed, or a repetition could go unnoticed");
        }
        if self.member.state.is_manual() {
            return needs(
                "partitions that the group assigns, because Kafka fences only its members",
            );
        }
        let cursor = Cursor::decode(text, &self.open_request.claim.id)
            .map_err(SessionError::InvalidCursor)?;
        if has_output && cursor.response.starts.is_empty() {
            return Err(SessionError::InvalidCursor(
                "cannot be committed with records: its response must have records, from at most some hundred partitions: lower max_records",
            ));
        }
        Ok(cursor)
    }
}
