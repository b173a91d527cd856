//! Encodes and decodes the frames that follow the handshake. Numbers are big-endian.
//!
//! ```text
//!   frame:    | length of the rest: 4 | kind: 1 | call id: 8 | payload |
//!   message:  | length of the head: 4 | length of the body: 4 | head | body, if it is small |
//! ```
//! A new kind or layout needs a new version in `handshake.rs`.

use bytes::{Buf, BufMut, TryGetError};

use crate::Failure;

/// The size up to which a body is sent together with its head, in bytes.
pub const MAX_INLINE_BYTES: usize = 32 << 10;
/// A head can hold the URL and the token claims of a client's request.
pub(crate) const MAX_HEAD_BYTES: usize = 256 << 10;
pub(crate) const MAX_FRAME_BYTES: usize = MAX_HEAD_BYTES + MAX_INLINE_BYTES + 64;

const REQUEST: u8 = 1;
const RESPONSE: u8 = 2;
const TRACKED_RESPONSE: u8 = 3;
const CONTINUE: u8 = 4;
const DATA: u8 = 5;
const DELIVERED: u8 = 6;
const CANCELLED: u8 = 7;
const ABORT: u8 = 8;
const REFUSE: u8 = 9;
const PING: u8 = 10;
const GO_AWAY: u8 = 11;
const ERROR: u8 = 12;
const UNKNOWN: u8 = 13;

/// The id of a call. It is unique across connections, so that a report can use another connection
/// than its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CallId(pub(crate) u64);

/// How a call has ended for its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The caller has passed the whole response on.
    Delivered,
    /// The caller has given up before it had the response, so nobody has seen any of it.
    Cancelled,
    /// The caller may have passed on some or all of the response, or is gone.
    Unknown,
}

/// A cancellation or a delivery acknowledgement. Receiving it twice has no further effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) call: CallId,
    pub(crate) outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageKind {
    Request,
    Response,
    /// A response whose sender waits for a [`Report`].
    TrackedResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Message<'a> {
    pub(crate) kind: MessageKind,
    pub(crate) head: &'a [u8],
    pub(crate) body_bytes: u32,
    /// The whole body, or nothing of it.
    pub(crate) inline: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Frame<'a> {
    Message(CallId, Message<'a>),
    /// The receiver of a message asks for its body.
    Continue(CallId),
    /// A chunk of that body.
    Data(CallId, &'a [u8]),
    Report(Report),
    /// Nothing more follows for this call.
    Abort(CallId),
    /// The call was not served: it came after `GoAway`, or the server is full.
    Refuse(CallId),
    /// A call with an empty response, which shows that all earlier frames have arrived.
    Ping(CallId),
    /// The server completes the open calls of this connection, but serves no new ones.
    GoAway,
    /// Why the sender closes the connection, as text.
    Error(&'a [u8]),
}

impl<'a> Frame<'a> {
    /// Appends the frame with its length.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let mut put = |kind: u8, call: CallId, payload: &[&[u8]]| {
            let payload_bytes: usize = payload.iter().map(|part| part.len()).sum();
            let length = size_of::<u8>() + size_of::<u64>() + payload_bytes;
            out.reserve(size_of::<u32>() + length);
            out.put_u32(length as u32);
            out.put_u8(kind);
            out.put_u64(call.0);
            for part in payload {
                out.put_slice(part);
            }
        };
        match self {
            Self::Message(call, message) => {
                let kind = match message.kind {
                    MessageKind::Request => REQUEST,
                    MessageKind::Response => RESPONSE,
                    MessageKind::TrackedResponse => TRACKED_RESPONSE,
                };
                let head_bytes = (message.head.len() as u32).to_be_bytes();
                let body_bytes = message.body_bytes.to_be_bytes();
                let payload = [&head_bytes, &body_bytes, message.head, message.inline];
                put(kind, call, &payload);
            }
            Self::Continue(call) => put(CONTINUE, call, &[]),
            Self::Data(call, chunk) => put(DATA, call, &[chunk]),
            Self::Report(report) => match report.outcome {
                Outcome::Delivered => put(DELIVERED, report.call, &[]),
                Outcome::Cancelled => put(CANCELLED, report.call, &[]),
                Outcome::Unknown => put(UNKNOWN, report.call, &[]),
            },
            Self::Abort(call) => put(ABORT, call, &[]),
            Self::Refuse(call) => put(REFUSE, call, &[]),
            Self::Ping(call) => put(PING, call, &[]),
            Self::GoAway => put(GO_AWAY, CallId(0), &[]),
            Self::Error(text) => put(ERROR, CallId(0), &[text]),
        }
    }

    /// Reads a frame without its length.
    pub(crate) fn decode(mut bytes: &'a [u8]) -> Result<Self, Failure> {
        let kind = bytes.try_get_u8().map_err(truncated)?;
        let call = CallId(bytes.try_get_u64().map_err(truncated)?);
        let message = |kind| Ok(Self::Message(call, Message::decode(kind, bytes)?));
        let report = |outcome| Ok(Self::Report(Report { call, outcome }));
        match (kind, bytes) {
            (REQUEST, _) => message(MessageKind::Request),
            (RESPONSE, _) => message(MessageKind::Response),
            (TRACKED_RESPONSE, _) => message(MessageKind::TrackedResponse),
            (CONTINUE, []) => Ok(Self::Continue(call)),
            (DATA, chunk) => Ok(Self::Data(call, chunk)),
            (DELIVERED, []) => report(Outcome::Delivered),
            (CANCELLED, []) => report(Outcome::Cancelled),
            (UNKNOWN, []) => report(Outcome::Unknown),
            (ABORT, []) => Ok(Self::Abort(call)),
            (REFUSE, []) => Ok(Self::Refuse(call)),
            (PING, []) => Ok(Self::Ping(call)),
            (GO_AWAY, []) => Ok(Self::GoAway),
            (ERROR, text) => Ok(Self::Error(text)),
            _ => Err(Failure::Protocol(format!(
                "unknown frame of kind {kind} with {} bytes",
                bytes.len()
            ))),
        }
    }
}

impl<'a> Message<'a> {
    pub(crate) const PONG: Self = Self {
        kind: MessageKind::Response,
        head: &[],
        body_bytes: 0,
        inline: &[],
    };

    fn decode(kind: MessageKind, mut bytes: &'a [u8]) -> Result<Self, Failure> {
        let head_bytes = bytes.try_get_u32().map_err(truncated)?;
        let body_bytes = bytes.try_get_u32().map_err(truncated)?;
        match bytes.split_at_checked(head_bytes as usize) {
            Some((head, inline)) if inline.is_empty() || inline.len() == body_bytes as usize => {
                Ok(Self {
                    kind,
                    head,
                    body_bytes,
                    inline,
                })
            }
            _ => Err(Failure::Protocol(
                "a message does not have its declared length".to_owned(),
            )),
        }
    }
}

fn truncated(_: TryGetError) -> Failure {
    Failure::Protocol("a frame is truncated".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of two releases share a cluster during an upgrade.
    #[test]
    fn the_bytes_of_version_1_do_not_change() {
        let call = CallId(7);
        let message = |kind| {
            let message = Message {
                kind,
                head: b"h",
                body_bytes: 2,
                inline: b"bb",
            };
            Frame::Message(call, message)
        };
        let report = |outcome| Frame::Report(Report { call, outcome });
        let of_message = b"\0\0\0\x01\0\0\0\x02hbb".as_slice();
        for (frame, kind, id, payload) in [
            (message(MessageKind::Request), 1, 7, of_message),
            (message(MessageKind::Response), 2, 7, of_message),
            (message(MessageKind::TrackedResponse), 3, 7, of_message),
            (Frame::Continue(call), 4, 7, b""),
            (Frame::Data(call, b"d"), 5, 7, b"d"),
            (report(Outcome::Delivered), 6, 7, b""),
            (report(Outcome::Cancelled), 7, 7, b""),
            (Frame::Abort(call), 8, 7, b""),
            (Frame::Refuse(call), 9, 7, b""),
            (Frame::Ping(call), 10, 7, b""),
            (Frame::GoAway, 11, 0, b""),
            (Frame::Error(b"e"), 12, 0, b"e"),
            (report(Outcome::Unknown), 13, 7, b""),
        ] {
            let length = 9 + payload.len() as u8;
            let start = [0, 0, 0, length, kind, 0, 0, 0, 0, 0, 0, 0, id];
            let mut encoded = Vec::new();
            frame.encode(&mut encoded);
            assert_eq!(encoded, [&start, payload].concat());
            assert_eq!(Frame::decode(&encoded[4..]), Ok(frame));
        }
    }
}
