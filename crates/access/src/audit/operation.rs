//! Defines what the audit log says about requests.

use std::net::IpAddr;

use serde::Serialize;
use sluice_access_rules::{CredentialKind, KeyHash};
use sluice_types::{ConsumerId, GroupId, NodeName, PrincipalName, Right, TopicName};

/// The maximum number of topics that a line lists.
const MAX_TOPICS: usize = 100;

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AuditedOutcome {
    /// The request was served.
    Ok,
    /// The request was not allowed, or was over a limit.
    Refused,
    /// The request was served, but only because the access rules are not enforced yet.
    WouldRefuse,
    /// The request was allowed, but failed.
    Failed,
    /// The client has closed the connection before the response. The request may have been applied.
    Aborted,
}

/// The topics of a request, up to a maximum number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize)]
pub struct RequestedTopics {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    topics: Vec<TopicName>,
    #[serde(skip_serializing_if = "is_zero")]
    more_topics: usize,
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl RequestedTopics {
    /// Returns whether the request names no topic.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }
}

impl<'a> FromIterator<&'a TopicName> for RequestedTopics {
    fn from_iter<I: IntoIterator<Item = &'a TopicName>>(topics: I) -> Self {
        let mut topics = topics.into_iter();
        Self {
            topics: topics.by_ref().take(MAX_TOPICS).cloned().collect(),
            more_topics: topics.count(),
        }
    }
}

/// A request for the audit log: its action, its principal and its outcome. Requests for
/// which all of this is the same can be joined.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
pub struct Operation {
    /// `None` without access control, or if the credential was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub principal: Option<PrincipalName>,
    /// The kind of credential with which the principal has authenticated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credential: Option<CredentialKind>,
    /// Which of its API keys the principal has used.
    #[serde(
        skip_serializing_if = "Option::is_none",
        serialize_with = "serialize_key"
    )]
    pub key_hash: Option<KeyHash>,
    pub action: AuditedAction,
    #[serde(flatten)]
    pub topics: RequestedTopics,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupId>,
    pub outcome: AuditedOutcome,
    /// The HTTP status; `None` if there was no response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<&'static str>,
    /// The rights that the principal does not have.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        serialize_with = "serialize_rights"
    )]
    pub missing: Vec<Right>,
    /// The limits that the request exceeds, by their names in the access file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exceeded: Vec<&'static str>,
}

#[allow(clippy::ref_option, reason = "serde passes a reference")]
fn serialize_key<S: serde::Serializer>(
    hash: &Option<KeyHash>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    hash.map(|hash| hash.abbreviated()).serialize(serializer)
}

fn serialize_rights<S: serde::Serializer>(
    rights: &[Right],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(rights.iter().take(MAX_TOPICS).map(ToString::to_string))
}

impl Operation {
    /// Returns about how many bytes the names of the request's topics, group and principal take.
    pub(super) fn name_bytes(&self) -> usize {
        let topics = self.topics.topics.iter().map(|topic| topic.as_str().len());
        let principal = self
            .principal
            .as_ref()
            .map_or(0, |name| name.as_str().len());
        let group = self.group.as_ref().map_or(0, |group| group.as_str().len());
        // A missing right names a topic or a group again.
        topics.sum::<usize>() * (1 + usize::from(!self.missing.is_empty())) + principal + group
    }
}

/// The counts of requests, records and bytes for the audit log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    pub requests: u64,
    /// The records that were read or written; `None` if it is not known for all of the requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub records: Option<u64>,
    /// The size of the records in JSON, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

impl Counts {
    /// Adds the requests, records and bytes of `other` to these counts.
    pub(super) fn add(&mut self, other: Self) {
        let sum = |one: Option<u64>, other: Option<u64>| Some(one? + other?);
        *self = match self.requests {
            0 => other,
            _ => Self {
                requests: self.requests + other.requests,
                records: sum(self.records, other.records),
                bytes: sum(self.bytes, other.bytes),
            },
        };
    }
}

/// A request that has ended, for the audit log.
#[derive(Clone, Debug, Serialize)]
pub struct AuditedRequest<'a> {
    pub request_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    #[serde(flatten)]
    pub operation: Operation,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<ConsumerId>,
    /// The node that was drained, removed or given a queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<NodeName>,
    /// Which messages of a queue, or which schema, the request is about. It has no keys and no
    /// reasons. A request with a selection gets a line of its own, whatever its action is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selection: Option<serde_json::Value>,
    /// The partitions in which the offsets of a group were reset, each with its offsets and its result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resets: Option<serde_json::Value>,
    /// The URL and the name of the secret with which a queue is to push.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub push: Option<serde_json::Value>,
    /// What the request changes in a topic, in a broker or in Kafka's ACLs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<serde_json::Value>,
}

/// The action of a request in the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum AuditedAction {
    /// Creates a session, or finds it.
    Subscribe,
    /// Reads records in a group.
    Consume,
    Commit,
    /// Moves a session to other offsets.
    Seek,
    /// Resets the offsets of a group.
    ResetOffsets,
    DeleteGroup,
    /// Assigns partitions to a session.
    Assign,
    /// Ends a session.
    Delete,
    /// Not a request: a session has ended because its principal has lost a right.
    EndSession,
    /// Receives messages of a queue.
    Receive,
    /// Acknowledges messages of a queue.
    Ack,
    /// Gives messages back to their queue.
    Release,
    /// Rejects messages of a queue, so that they become dead letters.
    Reject,
    /// Gives the client more time for messages of a queue.
    Extend,
    CancelMessage,
    /// Looks up messages or dead letters of a queue.
    InspectQueue,
    /// Makes a delayed or retrying message due.
    RunMessage,
    /// Takes a message back from its worker.
    TakeBackMessage,
    /// Makes a message a dead letter, without a receipt.
    RejectMessage,
    /// Starts or previews a replay.
    ReplayQueue,
    StopReplay,
    /// Hands the Kafka group of a queue over to consumers, and deletes the queue.
    HandOverQueue,
    /// Creates a queue, or changes its configuration.
    ConfigureQueue,
    PauseQueue,
    ResumeQueue,
    /// Gives a queue to another node.
    MoveQueue,
    /// Gives the dead letters of a queue back to it.
    RedriveQueue,
    DiscardDeadLetter,
    /// Makes the failed messages of a queue due now.
    RetryQueue,
    PurgeQueue,
    DeleteQueue,
    CreateTopic,
    /// Adds partitions to a topic, or changes its settings.
    ChangeTopic,
    /// Deletes all records of a topic.
    EmptyTopic,
    DeleteTopic,
    /// Changes the settings of a broker, or the defaults of all.
    ChangeBroker,
    CreateAcls,
    DeleteAcls,
    /// Registers a schema, or only checks it.
    RegisterSchema,
    /// Writes records.
    Produce,
    /// Writes records in a transaction, which may also commit.
    Transaction,
    /// Reads the newest records of a topic.
    Messages,
    CreateTicket,
    /// Opens a stream.
    Stream,
    /// Not a request: a stream has ended.
    EndStream,
    /// Moves the sessions away from a node.
    Drain,
    /// Ends a drain.
    Undrain,
    Remove,
    /// Only reads information other than records.
    View,
}

/// How the audit log records the requests of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ActionKind {
    /// The action makes a lasting change: each request gets a line.
    Change,
    /// The action reads or writes records: the requests of an interval are summarized.
    Records,
    /// The action only reads information: a request gets a line only if it was refused.
    View,
}

impl AuditedAction {
    /// Returns how the audit log records the requests of this action.
    pub(super) fn kind(self) -> ActionKind {
        match self {
            Self::Subscribe
            | Self::Seek
            | Self::ResetOffsets
            | Self::DeleteGroup
            | Self::Assign
            | Self::Delete
            | Self::EndSession
            | Self::ConfigureQueue
            | Self::PauseQueue
            | Self::ResumeQueue
            | Self::MoveQueue
            | Self::RunMessage
            | Self::TakeBackMessage
            | Self::RejectMessage
            | Self::ReplayQueue
            | Self::StopReplay
            | Self::HandOverQueue
            | Self::RedriveQueue
            | Self::DiscardDeadLetter
            | Self::RetryQueue
            | Self::PurgeQueue
            | Self::DeleteQueue
            | Self::CreateTopic
            | Self::EmptyTopic
            | Self::DeleteTopic
            | Self::ChangeTopic
            | Self::ChangeBroker
            | Self::CreateAcls
            | Self::DeleteAcls
            | Self::RegisterSchema
            | Self::Drain
            | Self::Undrain
            | Self::Remove => ActionKind::Change,
            Self::Consume
            | Self::Commit
            | Self::Receive
            | Self::Ack
            | Self::Release
            | Self::Reject
            | Self::Extend
            | Self::CancelMessage
            | Self::InspectQueue
            | Self::CreateTicket
            | Self::Produce
            | Self::Stream
            | Self::EndStream
            | Self::Transaction
            | Self::Messages => ActionKind::Records,
            Self::View => ActionKind::View,
        }
    }
}
