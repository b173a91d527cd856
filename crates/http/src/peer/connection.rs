//! Sends a request on an HTTP/1.1 connection to another node, and reads its response.
//!
//! The task of the request writes and reads the connection itself, with the codec of the HTTP
//! server. So there is no second task, and headers need no conversion. If that task is dropped, the
//! connection closes, and the other node drops the request.

use std::error::Error;
use std::{io, mem};

use actix_http::body::BodySize;
use actix_http::h1::{ClientCodec, ClientPayloadCodec, Message, MessageType};
use actix_http::{RequestHead, RequestHeadType, ResponseHead, ServiceConfig};
use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap};
use bytes::{Buf, Bytes, BytesMut};
use futures::FutureExt;
use sluice_raft::NodeAddress;
use sluice_runtime::root_cause;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::coop::unconstrained;
use tokio::time::timeout;
use tokio_util::codec::{Decoder, Encoder};

use super::{Body, PeerError, check_was_read, socket};
use crate::tls::{PeerConnector, PeerStream};

/// The sizes of read buffers, in bytes. They grow with the response, because its parts keep their
/// buffers until the client has them.
const MIN_BUFFER_BYTES: usize = 8 * 1024;
const MAX_BUFFER_BYTES: usize = 256 * 1024;

/// A connection to another node, on which no request is in progress.
pub(super) struct PeerConnection {
    reader: BufferedStream,
    codec: ClientCodec,
}

/// The body of another node's response while it arrives.
pub(super) struct IncomingBody {
    reader: BufferedStream,
    codec: ClientPayloadCodec,
    is_complete: bool,
}

/// A stream, and what was read from it and is not decoded yet.
struct BufferedStream {
    stream: Box<dyn PeerStream>,
    buffer: BytesMut,
    /// How many bytes of the current response were read.
    response_bytes: usize,
}

impl PeerConnection {
    /// Connects to a node.
    ///
    /// # Errors
    /// [`PeerError::Unreachable`].
    pub(super) async fn open(
        address: &NodeAddress,
        connector: &PeerConnector,
        config: ServiceConfig,
    ) -> Result<Self, PeerError> {
        let connecting = async {
            let stream = socket::connect(address, &connector.resolver).await?;
            connector.secure(stream, address).await
        };
        let connected = timeout(socket::CONNECT_TIMEOUT, connecting).await;
        let stream = connected
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| PeerError::Unreachable(root_cause(&error)))?;
        Ok(Self {
            reader: BufferedStream {
                stream,
                buffer: BytesMut::new(),
                response_bytes: 0,
            },
            codec: ClientCodec::new(config),
        })
    }

    /// Returns whether the other node has neither closed the connection nor sent anything, as far
    /// as the runtime knows.
    pub(super) fn is_usable(&mut self) -> bool {
        // Otherwise tokio lets each read wait after a task has made many, as if nothing had arrived.
        let read = unconstrained(self.reader.stream.read_u8());
        read.now_or_never().is_none()
    }

    /// Sends a request, and waits for the status and the headers of its response.
    ///
    /// # Errors
    /// [`PeerError::ConnectionLost`]; [`PeerError::Unreachable`] if the other node has not read the
    /// request in time.
    pub(super) async fn send(
        mut self,
        head: RequestHead,
        body: Bytes,
    ) -> Result<(StatusCode, HeaderMap, IncomingBody), PeerError> {
        let size = BodySize::Sized(body.len() as u64);
        let head = Message::Item((RequestHeadType::Owned(head), size));
        let mut encoded = BytesMut::new();
        self.codec.encode(head, &mut encoded).map_err(lost)?;
        // The other node may have refused the request and closed the connection before the end of the
        // body. Then its response can still be read. If there is none, reading fails too.
        let _ = self.reader.write(encoded.chain(body)).await;
        let head = self.read_head().await?;
        let has_type = head.headers.contains_key(CONTENT_TYPE);
        check_was_read(head.status.as_u16(), has_type)?;
        let has_body = self.codec.message_type() != MessageType::None;
        let is_empty =
            head.status == StatusCode::NO_CONTENT || head.headers.contains_key(CONTENT_LENGTH);
        if !has_body && !is_empty {
            // Its body ends with the connection (RFC 9112, section 6.3), so nothing shows that it is
            // complete. Nodes send no such responses.
            return Err(PeerError::ConnectionLost(
                "the response has no length".to_owned(),
            ));
        }
        let body = IncomingBody {
            is_complete: !has_body,
            reader: self.reader,
            codec: self.codec.into_payload_codec(),
        };
        Ok((head.status, head.headers, body))
    }

    async fn read_head(&mut self) -> Result<ResponseHead, PeerError> {
        loop {
            match self.codec.decode(&mut self.reader.buffer).map_err(lost)? {
                // A proxy between the nodes may send these before the response (RFC 9110, section
                // 15.2).
                Some(head)
                    if head.status.is_informational()
                        && self.codec.message_type() == MessageType::None => {}
                Some(head) => return Ok(head),
                None => self.reader.read_more().await?,
            }
        }
    }
}

impl IncomingBody {
    /// Returns the next part of the response's body, or `None` at its end.
    ///
    /// # Errors
    /// [`PeerError::ConnectionLost`], also if the connection ends before the body.
    pub(super) async fn next_part(&mut self) -> Result<Option<Bytes>, PeerError> {
        while !self.is_complete {
            match self.codec.decode(&mut self.reader.buffer).map_err(lost)? {
                Some(Some(part)) => return Ok(Some(part)),
                Some(None) => self.is_complete = true,
                None => self.reader.read_more().await?,
            }
        }
        Ok(None)
    }

    /// Returns all parts of the response's body that were not taken yet.
    ///
    /// # Errors
    /// As [`next_part`](Self::next_part).
    pub(super) async fn read_to_end(&mut self) -> Result<Body, PeerError> {
        let mut body = Body::default();
        while let Some(part) = self.next_part().await? {
            body.push(part);
        }
        Ok(body)
    }

    /// Returns the connection if it can be used for another request. Otherwise closes it.
    pub(super) fn into_connection(mut self) -> Option<PeerConnection> {
        if !self.is_complete || !self.codec.keep_alive() || !self.reader.buffer.is_empty() {
            return None;
        }
        if mem::take(&mut self.reader.response_bytes) > MIN_BUFFER_BYTES {
            // An idle connection does not keep a large buffer.
            self.reader.buffer = BytesMut::new();
        }
        Some(PeerConnection {
            reader: self.reader,
            codec: self.codec.into_message_codec(),
        })
    }
}

impl BufferedStream {
    async fn write(&mut self, mut bytes: impl Buf) -> io::Result<()> {
        self.stream.write_all_buf(&mut bytes).await?;
        self.stream.flush().await
    }

    /// Waits for more bytes of the response.
    async fn read_more(&mut self) -> Result<(), PeerError> {
        let size = self
            .response_bytes
            .clamp(MIN_BUFFER_BYTES, MAX_BUFFER_BYTES);
        if self.buffer.capacity() - self.buffer.len() < size / 2 {
            self.buffer.reserve(size);
        }
        let count = self.stream.read_buf(&mut self.buffer).await.map_err(lost)?;
        if count == 0 {
            let reason = "the connection was closed before the end of the response";
            return Err(PeerError::ConnectionLost(reason.to_owned()));
        }
        self.response_bytes += count;
        Ok(())
    }
}

fn lost(error: impl Error + 'static) -> PeerError {
    PeerError::ConnectionLost(root_cause(&error))
}

#[cfg(test)]
mod tests;
