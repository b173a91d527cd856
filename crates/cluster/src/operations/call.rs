//! Defines what every operation gets, and how it fails.

use std::fmt::Debug;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use serde_json::{Map, Value};
use sluice_access_rules::{AccessDenied, Caller};
use sluice_actors::SessionError;
use tokio::time::Instant;

use super::{Effect, RequestTimes, TimeLimit};
use crate::ownership::{self, RoutedRequest};
use crate::queues;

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
        }
    }

    pub fn caller(&self) -> &Caller {
        self.routed.caller()
    }
}

/// The receiver of the acknowledgement that a response was delivered to the client. If the response
/// is not delivered, it is dropped without a call of [`ack`](Self::ack).
pub trait AckOnDelivery: Debug + Send + Sync {
    /// Records that the client's connection has taken the whole response.
    fn ack(self: Box<Self>);
}

/// The reason why a call has failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Session(#[from] ownership::Error),
    #[error(transparent)]
    Queue(#[from] queues::Error),
    #[error(transparent)]
    AccessDenied(#[from] AccessDenied),
    /// Access rules were put in force while the call of an unidentified caller has waited.
    #[error("the caller is not known")]
    UnknownCaller,
    #[error("the deadline has passed, and nothing has changed")]
    TimedOut,
    #[error("it is not known whether the call was applied")]
    OutcomeUnknown,
    #[error(transparent)]
    Coded(#[from] CodedError),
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
        Self::Session(error.into())
    }
}

/// An error that already has its public code: one of another node, or one that an API has
/// defined.
#[derive(Debug, thiserror::Error)]
#[error("{code}: {detail}")]
pub struct CodedError {
    pub code: &'static str,
    pub detail: String,
    /// Further members of the error response.
    pub members: Map<String, Value>,
    /// Whether it comes from another node, which has logged it.
    pub is_logged: bool,
}
