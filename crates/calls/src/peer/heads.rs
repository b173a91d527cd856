//! Defines the heads of calls and of their responses.
//!
//! They are JSON, in which unknown fields are ignored. A new field must be optional, and an older
//! node must be able to do without it. Anything else belongs in the arguments.

use std::borrow::Cow;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sluice_access_rules::IdentifiedSender;
use sluice_runtime::telemetry::traces::{TraceContext, TraceSpan};
use sluice_types::{Epoch, Incarnation, Limit};
use tokio::time::Instant;

use crate::{Call, RequestTimes, TimeLimit};

/// Everything about a call except its arguments.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CallHead {
    /// The name of the call.
    pub name: Cow<'static, str>,
    /// The run of the node for which the call is meant.
    pub receiver: Incarnation,
    /// The time since the request reached its entry node. Deadlines travel as durations, because
    /// the clocks of two nodes differ.
    elapsed_ms: u32,
    /// The total time for the request, if it is less than its operation allows.
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_ms: Option<u32>,
    /// Whom the entry node has authenticated. The receiver looks the rights up in its own rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sender: Option<IdentifiedSender>,
    /// The sender's Kafka login, encrypted with the cluster's secret. No other credential leaves the
    /// entry node. An older node cannot ignore this, because it cannot read such a sender.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sealed_login: Option<String>,
    pub request_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    pub client_address: Option<IpAddr>,
    /// The name of the limit at which the entry node has refused the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<Cow<'static, str>>,
    /// The most bytes of records that the entry node accepts now.
    pub max_response_bytes: Option<NonZeroU64>,
    /// The length of the records that follow the arguments.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record_bytes: Option<usize>,
    /// `HOST=IP` of the calling node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reported_ip: Option<String>,
}

impl CallHead {
    /// Creates the head of a call that a node makes on its own behalf.
    pub(super) fn of_node(name: &'static str, receiver: Incarnation, deadline: Instant) -> Self {
        Self {
            name: name.into(),
            receiver,
            elapsed_ms: 0,
            timeout_ms: Some(millis(deadline.saturating_duration_since(Instant::now()))),
            sender: None,
            sealed_login: None,
            request_id: None,
            traceparent: None,
            client_address: None,
            refusal: None,
            max_response_bytes: None,
            record_bytes: None,
            reported_ip: None,
        }
    }

    /// Creates the head of a call on behalf of a client. It must be sent at once.
    pub(super) fn of_client(name: &'static str, receiver: Incarnation, call: &Call<'_>) -> Self {
        let of_client = || TraceContext::parse(call.traceparent?.as_bytes());
        let parent = TraceSpan::current().context().or_else(of_client);
        Self {
            elapsed_ms: millis(call.times.received_at.elapsed()),
            timeout_ms: call.times.requested.map(millis),
            sender: call.caller().sender(),
            request_id: call.request_id.map(str::to_owned),
            traceparent: parent.map(|context| context.to_string()),
            client_address: call.client_address,
            refusal: call.routed.refusal.map(|limit| limit.name().into()),
            record_bytes: call.attached.map(|records| records.json.len()),
            ..Self::of_node(name, receiver, call.times.remote_deadline)
        }
    }

    pub(crate) fn refusal(&self) -> Option<Limit> {
        let name = self.refusal.as_deref()?;
        Limit::ALL
            .iter()
            .copied()
            .find(|limit| limit.name() == name)
    }

    /// Returns the time limits of a call that has reached this node at `arrived_at`.
    pub(crate) fn times(&self, arrived_at: Instant) -> RequestTimes {
        let duration = |millis: u32| Duration::from_millis(millis.into());
        let received_at = arrived_at.checked_sub(duration(self.elapsed_ms));
        RequestTimes::new(
            received_at.unwrap_or(arrived_at),
            self.timeout_ms.map(duration),
            TimeLimit::Default,
        )
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ResponseHead {
    Served(ServedHead),
    /// Another node must serve the call. It has the current epoch of the session, if that is known.
    Misdirected(Option<Epoch>),
}

/// The head of a body that begins with the JSON of the call's result. Its payload follows.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ServedHead {
    /// The length of the result.
    pub result_bytes: usize,
    /// The time that the owner has needed.
    pub served_micros: u64,
}

pub(super) fn encode(head: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(head).expect("the maps in a head have texts as keys")
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
