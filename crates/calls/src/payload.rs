//! Records leave their owner as finished JSON, so that no other node parses them. A session or a queue
//! advances only when it learns that the client's connection has taken them.

use std::fmt::Debug;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sluice_actors::{DeliveryAck, PollResponse, ResponseId};
use sluice_cluster::queues::QueueResponse;

/// A JSON document that the owner has written for the client. No other node parses or copies it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Payload {
    /// How many records the call has read or written, if it is about records.
    pub record_count: Option<usize>,
    /// Set if a session must learn that the client has reset its connection after the delivery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub response_id: Option<ResponseId>,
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
            response_id: response.id,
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

impl AckOnDelivery for QueueResponse {
    fn ack(self: Box<Self>) {
        self.received.set_sent();
    }

    fn cancel(mut self: Box<Self>) {
        self.received.set_may_arrive(false);
    }
}
