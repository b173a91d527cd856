//! Writes the proposals that wait on the leader into the Raft log, many in one entry.
//!
//! ```text
//!   proposals ──▶ queue ──▶ a majority confirms the leader ──▶ one log entry ──▶ a result for each
//! ```
//!
//! Proposals that arrive while an entry is being written go into the next one. So they share the
//! cost of a disk sync on the leader and on a majority. openraft itself combines writes only if no
//! other request comes between them, such as a read or the confirmation of the next write.
//!
//! An entry in the leader's log cannot be taken back, even if no majority ever receives it. So a
//! majority must confirm the leadership first: a leader that is cut off reports that, and changes
//! nothing.

use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::ConsensusTiming;
use super::read_index::{KnownLeader, ReadIndex, confirm_leadership, leader_in};
use crate::store::codec::encoded_length;
use crate::types::{CommandBatch, Raft};
use crate::{Command, CommandOutcome};

/// Maximum number of queued proposals. Further callers wait for a free place.
const MAX_QUEUED_PROPOSALS: usize = 1024;

/// Maximum number of commands in one log entry.
const MAX_BATCH_COMMANDS: usize = 256;

/// Maximum size of one log entry in bytes. Only a single command may be larger.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The result of proposing a command to the Raft log.
#[derive(Clone, Debug)]
pub(crate) enum ProposalResult {
    /// The command has been applied, in the entry before `next_index`.
    Applied {
        outcome: CommandOutcome,
        next_index: u64,
    },
    /// This member is not the leader. Nothing has changed. Contains the leader, if it is known.
    NotLeader(Option<KnownLeader>),
    /// No majority responded in time. Nothing has changed.
    NoQuorum,
    /// The command may have been applied, or may still be.
    OutcomeUnknown,
}

/// The queue of the commands that are proposed to the Raft log. Clones share one queue.
#[derive(Clone)]
pub(crate) struct ProposalQueue(mpsc::Sender<QueuedProposal>);

struct QueuedProposal {
    command: Command,
    is_decided: OnceFlag,
    reply_sender: oneshot::Sender<ProposalResult>,
}

/// A flag that only one side can set: the caller that gives up a proposal, or the task that writes
/// it.
#[derive(Clone, Default)]
struct OnceFlag(Arc<AtomicBool>);

impl OnceFlag {
    /// Sets the flag. Returns false if it was set before.
    fn try_set(&self) -> bool {
        !self.0.swap(true, Ordering::SeqCst)
    }
}

impl ProposalQueue {
    /// Starts the task that writes the proposals to the Raft log. It ends when the last clone is
    /// dropped.
    pub(super) fn start(raft: Raft, timing: &ConsensusTiming) -> Self {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_PROPOSALS);
        let writer = ProposalWriter {
            raft,
            receiver,
            left_over: None,
            confirmation_validity: timing.confirmation_validity(),
            write_timeout: timing.request_timeout,
        };
        tokio::spawn(writer.run());
        Self(sender)
    }

    /// Proposes the command for the Raft log, and returns its result at `deadline` at the latest.
    pub(super) async fn propose(&self, command: Command, deadline: Instant) -> ProposalResult {
        let (reply_sender, reply) = oneshot::channel();
        let is_decided = OnceFlag::default();
        let proposal = QueuedProposal {
            command,
            is_decided: is_decided.clone(),
            reply_sender,
        };
        if !matches!(
            timeout_at(deadline, self.0.send(proposal)).await,
            Ok(Ok(()))
        ) {
            return ProposalResult::NoQuorum;
        }
        match timeout_at(deadline, reply).await {
            Ok(Ok(result)) => result,
            // The proposal is still in the queue, and will not be written any more.
            Ok(Err(_)) | Err(_) if is_decided.try_set() => ProposalResult::NoQuorum,
            Ok(Err(_)) | Err(_) => ProposalResult::OutcomeUnknown,
        }
    }
}

struct ProposalWriter {
    raft: Raft,
    receiver: mpsc::Receiver<QueuedProposal>,
    /// The proposal that did not fit into the last entry.
    left_over: Option<QueuedProposal>,
    confirmation_validity: Duration,
    write_timeout: Duration,
}

impl ProposalWriter {
    async fn run(mut self) {
        while let Some(batch) = self.next_batch().await {
            let deadline = Instant::now() + self.write_timeout;
            match confirm_leadership(&self.raft, self.confirmation_validity, deadline).await {
                ReadIndex::Confirmed(_) => self.write_batch(batch).await,
                ReadIndex::NotLeader(leader) => {
                    reject_batch(batch, ProposalResult::NotLeader(leader));
                }
                ReadIndex::NoQuorum => reject_batch(batch, ProposalResult::NoQuorum),
            }
        }
    }

    /// Returns the queued proposals that fit into one entry; `None` when all senders are dropped.
    async fn next_batch(&mut self) -> Option<Vec<QueuedProposal>> {
        let first = match self.left_over.take() {
            Some(first) => first,
            None => self.receiver.recv().await?,
        };
        let size = |proposal: &QueuedProposal| {
            encoded_length(&proposal.command).unwrap_or(MAX_BATCH_BYTES)
        };
        let mut bytes = size(&first);
        let mut batch = vec![first];
        while batch.len() < MAX_BATCH_COMMANDS {
            let Ok(proposal) = self.receiver.try_recv() else {
                break;
            };
            bytes += size(&proposal);
            if bytes > MAX_BATCH_BYTES {
                self.left_over = Some(proposal);
                break;
            }
            batch.push(proposal);
        }
        Some(batch)
    }

    async fn write_batch(&self, mut batch: Vec<QueuedProposal>) {
        batch.retain(|proposal| proposal.is_decided.try_set());
        if batch.is_empty() {
            return;
        }
        let (commands, reply_senders): (Vec<Command>, Vec<oneshot::Sender<ProposalResult>>) = batch
            .into_iter()
            .map(|proposal| (proposal.command, proposal.reply_sender))
            .unzip();
        let written = self.raft.client_write(CommandBatch(commands));
        let response = match timeout(self.write_timeout, written).await {
            Ok(Ok(response)) => response,
            // openraft has refused the entry before appending it.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(refusal)))) => {
                let refused = ProposalResult::NotLeader(leader_in(refusal));
                return send_results(reply_senders, iter::repeat(refused));
            }
            // An entry stays in the log after a timeout. If it was removed from this log, the next
            // leader may still have it.
            Ok(Err(_)) | Err(_) => {
                return send_results(reply_senders, iter::repeat(ProposalResult::OutcomeUnknown));
            }
        };
        let next_index = response.log_id.index + 1;
        let applied = response.data.into_iter();
        send_results(
            reply_senders,
            applied.map(|outcome| ProposalResult::Applied {
                outcome,
                next_index,
            }),
        );
    }
}

fn reject_batch(batch: Vec<QueuedProposal>, result: ProposalResult) {
    let reply_senders = batch.into_iter().map(|proposal| proposal.reply_sender);
    send_results(reply_senders, iter::repeat(result));
}

/// Sends each caller its result. A caller that has given up gets none.
fn send_results(
    reply_senders: impl IntoIterator<Item = oneshot::Sender<ProposalResult>>,
    results: impl Iterator<Item = ProposalResult>,
) {
    for (reply_sender, result) in reply_senders.into_iter().zip(results) {
        let _ = reply_sender.send(result);
    }
}
