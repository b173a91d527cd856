//! Sends requests to a running session and returns its responses.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::Addr;
use parking_lot::Mutex;
use sluice_kafka::client::AccountLogin;
use sluice_kafka::transaction::TransactionOutcome;
use sluice_kafka::{Error, SessionMetadata};
use sluice_runtime::Deadline;
use sluice_runtime::telemetry::traces::{SpanKind, TraceSpan};
use sluice_types::{Claim, CreationStamp, Handover, Offsets, Partitions, SessionSpec, Timestamp};
use tokio::sync::{oneshot, watch};
use tokio::time::timeout_at;

use crate::session::{
    ClientCommit, ClientOp, EndOp, EndStep, FinishReason, GroupMembershipOperation, SessionActor,
    SessionReply, SessionRequest,
};
use crate::{
    AnsweredCommit, Assignment, Commit, Committed, LeftOutTopics, PollRequest, PollResponse,
    Positions, ReadySession, ResumeFrom, Seek, SessionError, SessionSnapshot, TopicChange,
    WriteAndCommit,
};

/// How long after its deadline a request still waits for the session's own response.
const REPLY_GRACE: Duration = Duration::from_secs(1);

/// A session that a node wants to open.
#[derive(Clone, Debug)]
pub struct OpenRequest {
    /// The claim under which the session runs. It allows exactly one Kafka consumer.
    pub claim: Claim,
    pub creation_stamp: CreationStamp,
    /// What the client chose when it subscribed.
    pub spec: SessionSpec,
    /// What the registry stores about the session.
    pub metadata: SessionMetadata,
    /// When the session was created.
    pub created_at: Timestamp,
    /// Whether the session has run before, on this node or another one. For such sessions the
    /// node's session limit is 50% higher, because a session without an owner is worse than a full
    /// node.
    pub is_takeover: bool,
}

/// Why a session has ended on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// No request has renewed the session during the session timeout.
    Expired,
    Panicked,
    /// Another member replaced the session in the group, or its claim is no longer valid.
    Fenced,
    /// The node's lease, under which the session was served, has ended.
    LeaseLost,
    /// One of the session's topics was deleted and created again. Its Kafka consumer would continue
    /// in the new topic at the position of the old one, or read nothing.
    TopicRecreated,
    /// Kafka refuses the session permanently, or its Kafka consumer has failed.
    Failed(Error),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionEnd {
    /// The `consumer_id` and the epoch under which the session ran.
    pub claim: Claim,
    pub reason: EndReason,
}

/// A handle for requests to a running session. It is cheap to clone. If the session has ended,
/// requests return [`SessionError::NotOnThisNode`].
#[derive(Clone)]
pub struct SessionHandle(Arc<SessionHandleInner>);

struct SessionHandleInner {
    claim: Claim,
    spec: watch::Receiver<Arc<SessionSpec>>,
    first_login: Option<AccountLogin>,
    actor: Addr<SessionActor>,
    end_reason: Arc<OnceLock<EndReason>>,
    previous_commit: Mutex<AnsweredCommit>,
}

impl SessionHandle {
    /// Creates the handle of a session's actor. `end_reason` is set before the actor has ended.
    pub(crate) fn new(
        claim: Claim,
        spec: watch::Receiver<Arc<SessionSpec>>,
        first_login: Option<AccountLogin>,
        actor: Addr<SessionActor>,
        end_reason: Arc<OnceLock<EndReason>>,
    ) -> Self {
        Self(Arc::new(SessionHandleInner {
            claim,
            spec,
            first_login,
            actor,
            end_reason,
            previous_commit: Mutex::default(),
        }))
    }

    /// Returns the login for Kafka from when the session was opened. Its Kafka consumer has this one
    /// or a newer one. `None` if the session's Kafka user was not available.
    pub(crate) fn first_login(&self) -> Option<&AccountLogin> {
        self.0.first_login.as_ref()
    }

    /// Returns the claim (consumer id and epoch) under which the session runs.
    pub fn claim(&self) -> &Claim {
        &self.0.claim
    }

    /// Returns the session's settings, with the topics that it has now.
    pub fn spec(&self) -> Arc<SessionSpec> {
        self.0.spec.borrow().clone()
    }

    /// Returns what [`remember_commit`](Self::remember_commit) got last. A new owner starts without offsets.
    pub fn previous_commit(&self) -> AnsweredCommit {
        self.0.previous_commit.lock().clone()
    }

    pub fn remember_commit(&self, commit: AnsweredCommit) {
        *self.0.previous_commit.lock() = commit;
    }

    /// Waits until the group has assigned partitions and the session can read from them. At the
    /// deadline it returns the partitions that the session has.
    ///
    /// Renews the session. It also ends a waiting poll, unless the session continues at its
    /// [current position](ResumeFrom::Position).
    ///
    /// # Errors
    /// The reason why the session gets no partitions: [`Error::AccessDenied`],
    /// [`Error::InconsistentProtocol`], [`Error::NoCommittedOffset`]; [`Error::KafkaUnavailable`]
    /// if no broker was reached before the deadline.
    pub async fn wait_until_ready(
        &self,
        from: ResumeFrom,
        deadline: Deadline,
    ) -> Result<ReadySession, SessionError> {
        self.send_request(deadline, |reply| {
            SessionRequest::WaitUntilReady(from, reply)
        })
        .await
    }

    /// Waits for records and returns them. If the future is dropped, no records are lost. Renews
    /// the session.
    ///
    /// # Errors
    /// [`SessionError::Superseded`] if a newer poll or subscribe replaced this poll,
    /// [`Error::LimitReached`], [`SessionError::InvalidCursor`],
    /// [`Error::OffsetOutOfRange`], [`Error::KafkaUnavailable`] if no broker could be reached, and
    /// the reasons why a session gets no partitions.
    pub async fn poll(
        &self,
        poll: PollRequest,
        deadline: Deadline,
    ) -> Result<PollResponse, SessionError> {
        let _span = self.kafka_span("poll");
        self.send_request(deadline, |reply| SessionRequest::Poll(poll, reply))
            .await
    }

    /// Commits offsets and waits for the broker's response, also during a rebalance. Renews the
    /// session.
    ///
    /// # Errors
    /// [`Error::NotAssigned`] if none of the partitions is assigned to the session,
    /// [`Error::GroupHasMembers`], [`SessionError::InvalidCursor`], [`Error::Rebalancing`],
    /// [`Error::OutcomeUnknown`] if the broker did not respond in time.
    pub async fn commit(
        &self,
        what: Commit,
        deadline: Deadline,
    ) -> Result<Committed, SessionError> {
        let _span = self.kafka_span("commit");
        self.run_op(deadline, |reply| {
            ClientOp::Commit(ClientCommit::new(what, reply))
        })
        .await
    }

    /// Writes records and commits a cursor, all or nothing. Renews the session.
    ///
    /// # Errors
    /// [`Error::NotTransactional`], [`SessionError::InvalidCursor`], [`Error::Rebalancing`],
    /// [`Error::OffsetsExpired`], and those of a transaction.
    /// After each, it is safe to send the same request again.
    pub async fn write_and_commit(
        &self,
        what: WriteAndCommit,
        deadline: Deadline,
    ) -> Result<TransactionOutcome, SessionError> {
        self.run_op(deadline, |reply| ClientOp::Transaction(what, reply))
            .await
    }

    /// Moves the positions of all these partitions, or of none, and returns their new offsets. Renews
    /// the session.
    ///
    /// # Errors
    /// [`Error::NotAssigned`], [`Error::KafkaUnavailable`], [`SessionError::NoQuorum`],
    /// [`Error::OutcomeUnknown`] if a rebalance interrupted the seek.
    pub async fn seek(&self, what: Seek, deadline: Deadline) -> Result<Offsets, SessionError> {
        self.run_op(deadline, |reply| ClientOp::Seek(what, reply))
            .await
    }

    /// Returns the positions: for each partition the next offset that a poll returns. Waits until
    /// the session has its partitions. Renews the session.
    ///
    /// # Errors
    /// [`Error::Rebalancing`], and the other reasons why a session gets no partitions.
    pub async fn positions(&self, deadline: Deadline) -> Result<Positions, SessionError> {
        self.run_op(deadline, ClientOp::Positions).await
    }

    /// Assigns these partitions manually, instead of those that the group assigns. Renews the
    /// session.
    ///
    /// # Errors
    /// [`Error::TopicNotFound`], [`Error::PartitionNotFound`]. Nothing has changed then.
    pub async fn assign(
        &self,
        partitions: Partitions,
        deadline: Deadline,
    ) -> Result<Assignment, SessionError> {
        self.run_op(deadline, |reply| ClientOp::Assign(partitions, reply))
            .await
    }

    /// Changes the topics of a subscribed session while it stays in its group. It keeps its partitions
    /// and positions in the topics that stay. Does not renew the session.
    ///
    /// # Errors
    /// [`SessionError::HandoverInProgress`] if another change has come first,
    /// [`SessionError::NoQuorum`], [`Error::OutcomeUnknown`].
    pub async fn change_topics(
        &self,
        change: TopicChange,
        deadline: Deadline,
    ) -> Result<(), SessionError> {
        self.run_op(deadline, |reply| {
            ClientOp::ChangeTopics(Box::new(change), reply)
        })
        .await
    }

    /// Notes for operators which topics the session's pattern leaves out.
    pub fn note_left_out(&self, topics: LeftOutTopics) {
        self.0.actor.do_send(SessionRequest::NoteLeftOut(topics));
    }

    /// Reports that the client has reset the connection of a [response](crate::ResponseId), so it has
    /// probably not read it.
    pub fn note_reset(&self, response_number: u64) {
        self.0
            .actor
            .do_send(SessionRequest::NoteReset(response_number));
    }

    /// Renews the session, for a request that would not do that itself.
    pub fn renew(&self) {
        self.0.actor.do_send(SessionRequest::Renew);
    }

    /// Returns the assigned partitions. Does not renew the session.
    ///
    /// # Errors
    /// [`SessionError::NotOnThisNode`].
    pub async fn assignment(&self) -> Result<Assignment, SessionError> {
        let deadline = Deadline::after(REPLY_GRACE);
        self.send_request(deadline, SessionRequest::Assignment)
            .await
    }

    /// Describes the session. Does not renew it.
    ///
    /// # Errors
    /// [`SessionError::NotOnThisNode`].
    pub async fn snapshot(&self, deadline: Deadline) -> Result<SessionSnapshot, SessionError> {
        self.send_request(deadline, SessionRequest::Snapshot).await
    }

    /// Stops the session for a planned move and returns its positions for the next owner. Returns
    /// `None` if the session never had partitions: then the next owner needs no positions.
    ///
    /// The waiting poll gets the records that are there. A response that is being sent,
    /// a commit and a rebalance are completed first. From now on, requests get
    /// [`SessionError::HandoverInProgress`], until [`close`](Self::close) ends the session here or
    /// [`resume`](Self::resume) continues it. After an error, or if the future is dropped, the
    /// session continues by itself.
    ///
    /// # Errors
    /// [`SessionError::HandoverInProgress`] if the session is already being handed over;
    /// [`Error::KafkaTimeout`], [`Error::KafkaUnavailable`] and other errors if Kafka does not
    /// return the committed offsets; [`SessionError::NotOnThisNode`].
    pub async fn hand_over(&self, deadline: Deadline) -> Result<Option<Handover>, SessionError> {
        let resuming = ResumeOnDrop(Some(self));
        let handover = self.send_request(deadline, SessionRequest::HandOver).await;
        if let Ok(_) | Err(SessionError::HandoverInProgress) = handover {
            resuming.disarm();
        }
        handover
    }

    /// Cancels the handover of the session to another node. The session continues at its current
    /// positions.
    pub fn resume(&self) {
        self.0.actor.do_send(SessionRequest::Resume);
    }

    /// Stops the session, as the first step of a delete. The waiting poll returns without
    /// records, and further requests get [`SessionError::NotOnThisNode`]. With auto-commit, the
    /// final commit is made.
    pub async fn finish(&self, deadline: Deadline) {
        self.finish_with_reason(FinishReason::Deleted, deadline)
            .await;
    }

    /// Stops the session like [`finish`](Self::finish), but commits nothing, because the session
    /// may no longer use its group.
    pub async fn finish_without_commit(&self, deadline: Deadline) {
        self.finish_with_reason(FinishReason::AccessLost, deadline)
            .await;
    }

    /// Stops the session like [`finish`](Self::finish), for the given reason.
    pub(crate) async fn finish_with_reason(&self, why: FinishReason, deadline: Deadline) {
        self.end(EndStep::Finish(why), deadline).await;
    }

    /// Leaves the group and closes the Kafka consumer, as the last step of a delete. Returns
    /// whether the group was left before the deadline. The consumer is closed in any case.
    pub async fn leave(&self, deadline: Deadline) -> bool {
        self.close(GroupMembershipOperation::LeaveGroup, deadline)
            .await
    }

    /// Closes the Kafka consumer and ends the session on this node. In a planned move this is the
    /// last step, with [`GroupMembershipOperation::RemainInGroup`]. No [`SessionEnd`] is sent to
    /// the node. Returns whether the session released the consumer before the deadline. The
    /// consumer is closed after that.
    pub async fn close(
        &self,
        membership_operation: GroupMembershipOperation,
        deadline: Deadline,
    ) -> bool {
        self.end(EndStep::Leave(membership_operation), deadline)
            .await
    }

    async fn end(&self, step: EndStep, deadline: Deadline) -> bool {
        let (reply, done) = oneshot::channel();
        let op = EndOp {
            step,
            deadline,
            reply,
        };
        self.0.actor.do_send(SessionRequest::End(op));
        timeout_at(deadline.instant() + REPLY_GRACE, done).await == Ok(Ok(true))
    }

    /// Ends the session at once, without leaving the group. Returns whether it ended before the
    /// deadline.
    pub async fn abandon(&self, deadline: Deadline) -> bool {
        let (reply, done) = oneshot::channel();
        let op = EndOp {
            step: EndStep::Leave(GroupMembershipOperation::RemainInGroup),
            deadline,
            reply,
        };
        self.0.actor.do_send(SessionRequest::Abandon(op));
        matches!(timeout_at(deadline.instant(), done).await, Ok(Ok(true)))
    }

    /// Makes the session's actor panic while it processes this request, and returns the response to
    /// the request. For tests.
    ///
    /// # Errors
    /// If the session has panicked as intended, or had already ended.
    #[cfg(feature = "test-util")]
    pub async fn panic_for_tests(&self) -> Result<(), SessionError> {
        let deadline = Deadline::after(REPLY_GRACE);
        self.send_request(deadline, SessionRequest::Panic).await
    }

    async fn run_op<T>(
        &self,
        deadline: Deadline,
        op: impl FnOnce(SessionReply<T>) -> ClientOp,
    ) -> Result<T, SessionError> {
        self.send_request(deadline, |reply| SessionRequest::Op(op(reply)))
            .await
    }

    async fn send_request<T>(
        &self,
        deadline: Deadline,
        make_request: impl FnOnce(SessionReply<T>) -> SessionRequest,
    ) -> Result<T, SessionError> {
        let (reply, response) = SessionReply::new(deadline);
        // `send` would also wait until the actor has handled the message, and wake this task twice.
        // The mailbox needs no limit, because each client connection has one request at a time. If
        // the actor has ended, the request is dropped together with its reply.
        self.0.actor.do_send(make_request(reply));
        match timeout_at(deadline.instant() + REPLY_GRACE, response).await {
            Ok(response) => response.unwrap_or_else(|_| Err(self.no_reply_error())),
            Err(_) => Err(Error::KafkaTimeout.into()),
        }
    }

    fn kafka_span(&self, operation: &str) -> TraceSpan {
        let span = TraceSpan::current().kafka(SpanKind::Client, operation, None);
        span.set_text("messaging.consumer.group.name", &self.spec().group_id);
        span.set_text("sluice.consumer_id", &self.claim().id);
        span
    }

    /// Returns why there was no reply.
    fn no_reply_error(&self) -> SessionError {
        match self.0.end_reason.get() {
            Some(EndReason::Panicked) => SessionError::SessionFailed,
            Some(
                EndReason::Expired
                | EndReason::Fenced
                | EndReason::LeaseLost
                | EndReason::TopicRecreated
                | EndReason::Failed(_),
            ) => SessionError::NotOnThisNode,
            None if !self.0.actor.connected() => SessionError::NotOnThisNode,
            None => SessionError::from(Error::OutcomeUnknown(
                "a rebalance interrupted the request; check the positions of the session"
                    .to_owned(),
            )),
        }
    }
}

/// A guard that cancels the handover of a session when it is dropped, unless it is disarmed.
struct ResumeOnDrop<'a>(Option<&'a SessionHandle>);

impl ResumeOnDrop<'_> {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for ResumeOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.0 {
            session.resume();
        }
    }
}
