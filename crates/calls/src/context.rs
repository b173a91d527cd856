//! A call carries its caller and its deadlines, because its owner has no HTTP request from which to
//! read them.

use std::net::IpAddr;
use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use sluice_access_rules::Caller;
use sluice_cluster::sessions::RoutedRequest;
use sluice_runtime::{Deadline, Reservation};
use sluice_types::{GroupId, TopicName};
use tokio::time::Instant;

use crate::problem::{Code, Problem};
use crate::{RequestTimes, TimeLimit};

/// Who makes a call, and how long it can take.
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

    /// Returns whether a poll that found no session returns without records: because it has
    /// waited until `wait_end`, or because this node stops while the poll waits at another one.
    pub fn is_wait_over(&self, problem: &Problem, wait_end: Instant) -> bool {
        match problem.code {
            Code::OwnerUnavailable => Instant::now() >= wait_end,
            Code::ShuttingDown => self.routed.has_failed_attempt(),
            _ => false,
        }
    }
}

/// A body with records that the owner of a session or of a writer may need.
///
/// It travels beside the arguments, and keys and values are slices of it. It is the body as the client
/// has sent it, except in the call for an idempotency key, which serves the bodies of all APIs.
#[derive(Debug)]
pub struct AttachedRecords {
    pub json: Bytes,
    /// Its memory, in the producers' budget.
    pub buffered_bytes: Reservation,
}
