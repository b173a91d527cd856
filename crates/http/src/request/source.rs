//! Holds the raw input of a request, which comes from a client or in a call of another node.

use std::net::SocketAddr;
use std::sync::LazyLock;

use actix_http::{HttpMessage, Request};
use actix_web::dev::Payload;
use actix_web::http::header::HeaderMap;
use sluice_transport::IncomingBody;

use crate::peer::heads::{CallHead, RequestParts};
use crate::request::context::TRACEPARENT;

pub(super) enum RequestSource {
    Client {
        http: Request,
        /// The path without percent-encoding, if it has any.
        decoded_path: Option<String>,
    },
    Peer {
        head: Box<CallHead>,
        body: Option<IncomingBody>,
    },
}

/// A body that has not been read yet.
pub(super) enum UnreadBody {
    Client(Payload),
    Peer(IncomingBody),
}

impl RequestSource {
    /// Returns the head of the call, if another node has sent the request.
    pub(super) fn call_head(&self) -> Option<&CallHead> {
        match self {
            Self::Client { .. } => None,
            Self::Peer { head, .. } => Some(head),
        }
    }

    pub(super) fn forwarded_parts(&self) -> Option<&RequestParts> {
        self.call_head()?.request.as_ref()
    }

    /// A call has no headers: its entry node has dealt with them.
    pub(super) fn headers(&self) -> &HeaderMap {
        static NONE: LazyLock<HeaderMap> = LazyLock::new(HeaderMap::new);
        match self {
            Self::Client { http, .. } => http.headers(),
            Self::Peer { .. } => &NONE,
        }
    }

    /// Returns the path without percent-encoding.
    pub(super) fn path(&self) -> &str {
        match self {
            Self::Client { http, decoded_path } => decoded_path.as_deref().unwrap_or(http.path()),
            Self::Peer { head, .. } => head.path(),
        }
    }

    pub(super) fn query(&self) -> &str {
        match self {
            Self::Client { http, .. } => http.uri().query().unwrap_or_default(),
            Self::Peer { .. } => self.forwarded_parts().map_or("", |parts| &parts.query),
        }
    }

    pub(super) fn traceparent(&self) -> Option<&str> {
        match self {
            Self::Client { http, .. } => http.headers().get(TRACEPARENT)?.to_str().ok(),
            Self::Peer { head, .. } => head.traceparent.as_deref(),
        }
    }

    /// Returns the other end of a client's connection.
    pub(super) fn connected_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Client { http, .. } => http.peer_addr(),
            Self::Peer { .. } => None,
        }
    }

    /// Takes the body, and leaves an empty one.
    pub(super) fn take_body(&mut self) -> UnreadBody {
        if let Self::Peer { body, .. } = self
            && let Some(body) = body.take()
        {
            return UnreadBody::Peer(body);
        }
        UnreadBody::Client(self.take_payload())
    }

    /// Takes the body of a client's request as a stream.
    pub(super) fn take_payload(&mut self) -> Payload {
        match self {
            Self::Client { http, .. } => http.take_payload(),
            Self::Peer { .. } => Payload::None,
        }
    }
}
