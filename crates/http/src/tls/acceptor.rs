//! Accepts the connections of a port, with or without TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::metrics::PortMetrics;
use super::watch::CurrentCredentials;
use crate::connection::Connection;

/// A TLS connection begins with a record of this type (RFC 8446, section 5.1). A plain request
/// begins with a letter, and the hello of a node with 0.
const HANDSHAKE_RECORD: u8 = 22;

/// The acceptor of the connections of a port.
#[derive(Clone)]
pub struct Acceptor {
    /// `None` if the port does not use TLS.
    credentials: Option<CurrentCredentials>,
    /// Whether connections without TLS are accepted too.
    accepts_plain: bool,
    handshake_timeout: Duration,
    metrics: PortMetrics,
}

impl Acceptor {
    /// Creates the acceptor of a port, which uses TLS if it has `credentials`.
    pub(super) fn new(
        credentials: Option<CurrentCredentials>,
        accepts_plain: bool,
        handshake_timeout: Duration,
        metrics: PortMetrics,
    ) -> Self {
        Self {
            credentials,
            accepts_plain,
            handshake_timeout,
            metrics,
        }
    }

    pub fn uses_tls(&self) -> bool {
        self.credentials.is_some()
    }

    /// Returns the scheme of this port's URLs.
    pub fn scheme(&self) -> &'static str {
        match self.credentials {
            Some(_) => "https",
            None => "http",
        }
    }

    /// Establishes TLS on a new connection, if the port uses it.
    ///
    /// # Errors
    /// If the client does not complete the handshake in time, or shows no valid certificate on a
    /// port that requires one.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<Connection> {
        let Some(credentials) = &self.credentials else {
            return Ok(Connection::plain(stream));
        };
        let accepting = async {
            if self.accepts_plain && !begins_with_handshake(&stream).await? {
                return Ok(Connection::plain(stream));
            }
            let config = Arc::clone(&credentials.borrow().server);
            let stream = TlsAcceptor::from(config).accept(stream).await?;
            Ok(Connection::tls(stream))
        };
        let accepted = timeout(self.handshake_timeout, accepting).await;
        let accepted = accepted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if let Err(error) = &accepted {
            self.metrics.failed_handshakes().inc();
            tracing::debug!(port = self.metrics.name(), %error, "a TLS handshake failed");
        }
        accepted
    }
}

async fn begins_with_handshake(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    Ok(first == [HANDSHAKE_RECORD])
}
