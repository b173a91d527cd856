//! Defines what every operation gets, and how it fails.

use std::borrow::Cow;
use std::fmt::Debug;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sluice_access_rules::{AccessDenied, Caller};
use sluice_actors::{DeliveryAck, PollResponse, SessionError};
use sluice_runtime::{Deadline, Reservation};
use sluice_types::{GroupId, NodeName, TopicName};
use tokio::time::Instant;

use super::{Applied, Effect, RequestTimes, TargetGone, TimeLimit};
use crate::queues;
use crate::sessions::{self, RoutedRequest, SessionLeft};

/// Who calls an operation, and how long it can take.
#[derive(Clone, Debug)]
pub struct Call<'a> {
    /// The caller. Afterwards it also tells which node has served the call.
    pub routed: RoutedRequest,
    pub times: RequestTimes,
    /// The id under which other nodes log the call.
    pub request_id: Option<&'a str>,
    /// The client's trace context. Other nodes get it if the call has no span of its own.
    pub traceparent: Option<&'a str>,
    pub client_address: Option<IpAddr>,
    /// The most bytes of records that the node accepts which has forwarded the call.
    pub max_response_bytes: NonZeroU64,
    pub attached: Option<&'a AttachedRecords>,
    /// How long the call has waited in its recipient only for other calls.
    pub queueing_delay: OnceLock<Duration>,
    /// The topics and the group of the session that the call deletes, for the audit log. They are
    /// no longer in the registry when it ends.
    pub deleted: Option<(Vec<TopicName>, GroupId)>,
}

impl Call<'_> {
    /// Creates a call that begins now. `timeout` lowers the time that its operation allows.
    pub fn new(caller: Caller, timeout: Option<Duration>) -> Self {
        Self {
            routed: RoutedRequest::from_client(caller),
            times: RequestTimes::new(Instant::now(), timeout, TimeLimit::Default),
            request_id: None,
            traceparent: None,
            client_address: None,
            max_response_bytes: NonZeroU64::MAX,
            attached: None,
            queueing_delay: OnceLock::new(),
            deleted: None,
        }
    }

    pub fn caller(&self) -> &Caller {
        self.routed.caller()
    }

    /// Returns until when the work of the call must end.
    pub fn deadline(&self) -> Deadline {
        self.times.work_deadline
    }
}

/// A body with records that the owner of a session or of a writer may need.
///
/// It travels beside the arguments as the client has sent it. Keys and values are slices of it, so
/// any other encoding would need their memory twice.
#[derive(Debug)]
pub struct AttachedRecords {
    pub json: Bytes,
    /// Its memory, in the producers' budget.
    pub buffered_bytes: Reservation,
}

/// A JSON document that the owner has written for the client. No other node parses or copies it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Payload {
    /// How many records the call has read or written, if it is about records.
    pub record_count: Option<usize>,
    #[serde(skip)]
    pub json: Vec<Bytes>,
    /// Set if a session or a queue waits for the delivery.
    #[serde(skip)]
    pub ack: Option<Box<dyn AckOnDelivery>>,
}

impl Payload {
    /// Creates a document for whose delivery nothing waits.
    pub fn new(json: impl Into<Bytes>) -> Self {
        Self {
            json: vec![json.into()],
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with_record_count(mut self, count: usize) -> Self {
        self.record_count = Some(count);
        self
    }

    /// Returns whether the document can still be sent: see [`AckOnDelivery::may_send`].
    pub fn may_send(&self) -> bool {
        self.ack.as_ref().is_none_or(|ack| ack.may_send())
    }
}

impl From<PollResponse> for Payload {
    fn from(response: PollResponse) -> Self {
        Self {
            record_count: Some(response.record_count),
            json: response.body,
            ack: Some(Box::new(response.delivery_ack)),
        }
    }
}

/// The receiver of the acknowledgement that a response was delivered to the client. If the response
/// is not delivered, it is dropped without a call of [`ack`](Self::ack).
pub trait AckOnDelivery: Debug + Send + Sync {
    /// Records that the client's connection has taken the whole response.
    fn ack(self: Box<Self>);

    /// Records that the client has certainly seen nothing of the response.
    fn cancel(self: Box<Self>) {}

    /// Returns whether the first byte of the response can be sent. It cannot if another node owns
    /// the session by now. Must be called immediately before the response is sent.
    fn may_send(&self) -> bool {
        true
    }
}

impl AckOnDelivery for DeliveryAck {
    fn ack(self: Box<Self>) {
        DeliveryAck::ack(*self);
    }

    fn may_send(&self) -> bool {
        DeliveryAck::may_send(self)
    }
}

/// The reason why a call has failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Session(#[from] sessions::Error),
    #[error(transparent)]
    Queue(#[from] queues::Error),
    #[error(transparent)]
    AccessDenied(#[from] AccessDenied),
    /// The owner is alive, but the link to it is broken. No other owner will follow.
    #[error("this node cannot reach the owner {0}")]
    LinkBroken(NodeName),
    /// The recipient must be located again.
    #[error("the recipient is no longer served here")]
    TargetGone(TargetGone),
    #[error("the deadline has passed, and nothing has changed")]
    TimedOut,
    #[error("it is not known whether the call was applied")]
    OutcomeUnknown,
    #[error(transparent)]
    Coded(Box<CodedError>),
}

impl CallError {
    /// Returns the error of a call whose time is over.
    pub fn timeout(effect: Effect) -> Self {
        if effect.is_lasting() {
            Self::OutcomeUnknown
        } else {
            Self::TimedOut
        }
    }
}

impl From<SessionError> for CallError {
    fn from(error: SessionError) -> Self {
        match SessionLeft::from_error(&error) {
            Some(how) => Self::TargetGone(TargetGone::SessionLeft(how)),
            None => Self::Session(error.into()),
        }
    }
}

impl From<sluice_kafka::Error> for CallError {
    fn from(error: sluice_kafka::Error) -> Self {
        SessionError::from(error).into()
    }
}

/// An error that already has its public code: one of another node, or one that an API has
/// defined.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{code}: {detail}")]
pub struct CodedError {
    pub code: Cow<'static, str>,
    pub detail: Cow<'static, str>,
    /// Further members of the error response.
    pub members: Map<String, Value>,
    pub applied: Applied,
    /// The cause for the log of the node on which it has occurred.
    #[serde(skip)]
    pub cause: Option<String>,
    /// Whether it comes from another node, which has logged it.
    pub is_logged: bool,
}
