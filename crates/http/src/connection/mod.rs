//! Reads and writes the connection of a client or of another node, with or without TLS.
//!
//! ```text
//! usage.rs             who uses a connection, and its memory; limits the requests on a port
//! stall_timer.rs       closes the connection if the client no longer reads (client_progress.rs)
//! reset_watch.rs       notices that the client has not read a response
//! expect_continue.rs   asks for the body, if the client waits for that
//! missing_length.rs    accepts a POST without a body over HTTP/1.0
//! upgrade_offer.rs     keeps the connection of a client that offers another protocol
//! ```

mod client_progress;
mod cutoff;
pub mod expect_continue;
mod missing_length;
mod reset_watch;
mod stall_timer;
mod upgrade_offer;
pub mod usage;

use std::cell::{Cell, OnceCell};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};

use actix_http::{Extensions, HttpMessage, Request};
use actix_web::HttpResponse;
use actix_web::http::ConnectionType;
use actix_web::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use sluice_types::Clock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::connection::client_progress::ClientProgress;
use crate::connection::cutoff::CurrentCutoff;
pub(crate) use crate::connection::cutoff::Cutoff;
use crate::connection::missing_length::FirstHead;
pub(crate) use crate::connection::reset_watch::OnReset;
use crate::connection::reset_watch::{ResetWatch, was_closed_too_early};
use crate::connection::stall_timer::{ClientStalled, StallTimer};
use crate::connection::usage::{ConnectionUse, FIRST_READ_BYTES};
use crate::tls::ClientCertificate;

/// The most requests that may wait behind the one in progress. The HTTP server has a limit too, but
/// parses all that it has read, which can be thousands.
const MAX_PIPELINED: usize = 128;

/// The limit of actix on the headers of a request.
const MAX_HEADERS: usize = 96;

/// The maximum number of unsent bytes that the kernel buffers for a connection. Without this limit,
/// it buffers up to 4 MB, which would count as delivered long before a client has them. Between
/// nodes, other calls would wait behind them.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 64 * 1024;

/// A connection that the HTTP server reads and writes. If the client stalls while data is written,
/// the write fails, and the HTTP server closes the connection.
pub struct Connection {
    stream: Stream,
    first_head: FirstHead,
    /// Whether the HTTP server may not have parsed all that it has read. It reads several times
    /// before it parses, and flushes after that.
    has_unparsed: bool,
    sending: SendState,
    stall_timer: StallTimer,
    /// The length of the last write.
    written_bytes: usize,
    /// The unsent bytes and the pipelined requests that `usage` counts.
    backlog: (usize, usize),
    /// Set by the server, for the requests of the connection.
    pub usage: Option<ConnectionUse>,
}

/// A connection without TLS (left) or with it (right).
pub(crate) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Whether the kernel has taken everything that was written to a connection, and whether more
/// responses follow. The connection shares this with its requests and responses: the HTTP server
/// and the TLS library buffer data too, and the HTTP server asks for the end of a response while
/// they still do. Clones share one state.
#[derive(Clone, Debug, Default)]
pub struct SendState(Rc<SendFlags>);

#[derive(Debug, Default)]
struct SendFlags {
    has_unsent: Cell<bool>,
    /// Whether the response waits until everything is sent.
    is_awaited: Cell<bool>,
    /// Whether a response has said that the connection closes.
    has_last_response: Cell<bool>,
    /// Whether the connection closes when everything is sent.
    is_closing: Cell<bool>,
    has_client_left: Cell<bool>,
    cutoff: CurrentCutoff,
    reset_watch: ResetWatch,
    /// The HTTP server has one reference to this, and so has each request that it has parsed.
    data: OnceCell<Weak<Extensions>>,
}

impl SendState {
    /// Notes that the HTTP server gets data to send.
    pub(crate) fn add_unsent(&self) {
        self.0.has_unsent.set(true);
    }

    /// Makes the connection close if it still waits for the client when the cutoff is due.
    pub(crate) fn set_cutoff(&self, cutoff: &Cutoff) {
        self.0.cutoff.set(cutoff);
    }

    /// Calls `on_reset` if the client resets the connection before it sends anything more.
    pub(crate) fn watch_for_reset(&self, on_reset: OnReset) {
        self.0.reset_watch.begin(on_reset);
    }

    /// Returns whether the kernel has taken all data that was written to the connection. If not,
    /// the task of the connection is woken when it has.
    pub(crate) fn poll_sent(&self) -> Poll<()> {
        if self.0.has_unsent.get() {
            self.0.is_awaited.set(true);
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Returns whether a request follows the last response of the connection. Such a request must
    /// not be served (RFC 9112, section 9.6), and the connection closes as soon as that response is
    /// sent. Must be called whenever a request arrives.
    pub(crate) fn close_after_last_response(&self) -> bool {
        let is_closing = self.0.has_last_response.get();
        self.0.is_closing.set(is_closing);
        is_closing
    }

    /// Returns whether the client has closed the connection, so that it gets no further response.
    pub(crate) fn has_client_left(&self) -> bool {
        self.0.has_client_left.get()
    }

    /// Returns how many requests the HTTP server has parsed that have no response yet.
    fn open_requests(&self) -> usize {
        let references = self.0.data.get().map_or(0, Weak::strong_count);
        references.saturating_sub(1)
    }

    fn set_sent(&self, cx: &Context<'_>) {
        self.0.has_unsent.set(false);
        if self.0.is_awaited.replace(false) {
            cx.waker().wake_by_ref();
        }
    }
}

impl Connection {
    /// Wraps a connection without TLS.
    pub fn plain(stream: TcpStream) -> Self {
        Self::new(Either::Left(stream))
    }

    /// Wraps a connection on which TLS is established.
    pub fn tls(stream: TlsStream<TcpStream>) -> Self {
        Self::new(Either::Right(Box::new(stream)))
    }

    fn new(stream: Stream) -> Self {
        Self {
            stream,
            first_head: FirstHead::new(),
            has_unparsed: false,
            sending: SendState::default(),
            stall_timer: StallTimer::new(),
            written_bytes: 0,
            backlog: (0, 0),
            usage: None,
        }
    }

    /// Returns the state that tells whether all data of the connection is sent. The state changes
    /// with the connection.
    pub fn send_state(&self) -> SendState {
        self.sending.clone()
    }

    /// Returns the certificate of the client, if it has shown one.
    pub fn client_certificate(&self) -> Option<ClientCertificate> {
        let Either::Right(stream) = &self.stream else {
            return None;
        };
        let chain = stream.get_ref().1.peer_certificates()?;
        Some(ClientCertificate::new(chain.first()?.clone()))
    }

    /// Returns the bare stream, for the transport between nodes.
    pub(crate) fn into_stream(self) -> Stream {
        self.stream
    }

    /// Flushes the stream, and then writes up to `length` bytes with `write`. Without the flush, the
    /// TLS library would take more while the client reads nothing.
    fn flush_and_write(
        &mut self,
        cx: &mut Context<'_>,
        length: usize,
        write: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        self.written_bytes = length;
        let written = match Pin::new(&mut self.stream).poll_flush(cx) {
            Poll::Ready(Ok(())) => write(Pin::new(&mut self.stream), cx),
            unflushed => unflushed.map_ok(|()| 0),
        };
        self.check_client(cx, written)
    }

    /// Returns the result of a write, a flush or a shutdown, or an error if the client has stalled,
    /// is cut off, or pipelines too many requests.
    fn check_client<T>(
        &mut self,
        cx: &mut Context<'_>,
        sent: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let unsent = if sent.is_ready() {
            0
        } else {
            self.written_bytes
        };
        let pipelined = self.sending.open_requests().saturating_sub(1);
        if pipelined > MAX_PIPELINED {
            return Poll::Ready(Err(io::Error::other("too many pipelined requests")));
        }
        if std::mem::replace(&mut self.backlog, (unsent, pipelined)) != self.backlog
            && let Some(usage) = &self.usage
        {
            usage.set_backlog(unsent, pipelined);
        }
        if sent.is_ready() {
            self.stall_timer.stop();
            return sent;
        }
        if self.sending.0.cutoff.is_due(cx) {
            return Poll::Ready(Err(io::Error::other("the client has lost its access")));
        }
        let socket = socket_of(&self.stream);
        let progress = || ClientProgress::of(socket);
        ready!(self.stall_timer.poll_stalled(cx, progress));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, ClientStalled)))
    }
}

fn socket_of(stream: &Stream) -> &TcpStream {
    match stream {
        Either::Left(plain) => plain,
        Either::Right(tls) => tls.get_ref().0,
    }
}

/// Lets the kernel send data at once, and buffer little. Errors are ignored, because some sandboxes
/// do not support these options.
pub fn limit_send_delay(stream: &TcpStream) {
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES);
}

/// Takes the data of its connection out of a request. From then on, the connection can count its
/// pipelined requests.
pub(crate) fn take_connection_data(http: &mut Request) -> Rc<Extensions> {
    let data = http.take_conn_data().unwrap_or_default();
    if let Some(sending) = data.get::<SendState>() {
        sending.0.data.get_or_init(|| Rc::downgrade(&data));
    }
    data
}

/// Returns whether the connection of a request must end with the response, because the certificate
/// that the client has shown must be checked again.
pub(crate) fn has_outdated_certificate(data: &Extensions, clock: &dyn Clock) -> bool {
    let certificate = data.get::<ClientCertificate>();
    certificate.is_some_and(|shown| shown.is_outdated(clock.now()))
}

/// Returns whether the connection can stay open after this request.
///
/// It closes if the client asks for that. After an offer that [`upgrade_offer`] has missed, actix
/// closes it without saying so, and the client's next request would fail.
pub(crate) fn allows_keep_alive(http: &Request) -> bool {
    http.head().connection_type() == ConnectionType::KeepAlive
}

/// Returns whether the body of a request can leave its connection with a large read buffer.
fn has_large_body(http: &Request) -> bool {
    let length = http.headers().get(CONTENT_LENGTH);
    match length.and_then(|length| length.to_str().ok()?.parse::<usize>().ok()) {
        Some(length) => length > FIRST_READ_BYTES,
        None => http.headers().contains_key(TRANSFER_ENCODING),
    }
}

/// Makes a response the last one of its connection.
pub(crate) fn set_last_response(response: &mut HttpResponse, connection: Option<&SendState>) {
    response
        .head_mut()
        .set_connection_type(ConnectionType::Close);
    if let Some(connection) = connection {
        connection.0.has_last_response.set(true);
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = match ready!(Pin::new(&mut this.stream).poll_read(cx, buffer)) {
            // Many clients close the connection without the message that ends TLS. This is a
            // normal end: HTTP itself shows whether a request is complete. As an error, it
            // would drop a response that the client has already read.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            read => read,
        };
        let has_client_left = buffer.filled().len() == before && buffer.remaining() > 0;
        if has_client_left {
            this.sending.0.has_client_left.set(true);
        }
        let is_reset = match &read {
            Ok(()) => has_client_left && was_closed_too_early(socket_of(&this.stream)),
            Err(error) => error.kind() == io::ErrorKind::ConnectionReset,
        };
        if is_reset {
            this.sending.0.reset_watch.note_reset();
        } else {
            this.sending.0.reset_watch.end();
        }
        if !this.has_unparsed && this.sending.open_requests() == 0 {
            upgrade_offer::remove(&mut buffer.filled_mut()[before..]);
        }
        this.has_unparsed = true;
        this.first_head.add_missing_length(buffer, before);
        if let Some(usage) = &this.usage {
            usage.note_received(buffer.filled().len() - before);
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut()
            .flush_and_write(cx, data.len(), |stream, cx| stream.poll_write(cx, data))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let length = data.iter().map(|part| part.len()).sum();
        this.flush_and_write(cx, length, |stream, cx| {
            stream.poll_write_vectored(cx, data)
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// The HTTP server calls this when it has written everything that it had.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let flushed = Pin::new(&mut this.stream).poll_flush(cx);
        ready!(this.check_client(cx, flushed))?;
        this.sending.set_sent(cx);
        this.has_unparsed = false;
        if this.sending.0.is_closing.get() {
            ready!(Pin::new(this).poll_shutdown(cx))?;
            // Otherwise, the HTTP server would wait for the response to the next request.
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // A client that leaves the end of TLS unread resets the connection too.
        this.sending.0.reset_watch.end();
        // With TLS, this sends the message that ends it, and does not wait for that of the client.
        let closed = Pin::new(&mut this.stream).poll_shutdown(cx);
        this.check_client(cx, closed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use rustls::ServerConfig;
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use sluice_runtime::crypto_provider;
    use socket2::SockRef;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;
    use tokio_rustls::{TlsAcceptor, client};

    use super::*;
    use crate::tls::test_certificates::CertificateIssuer;

    /// Connects with TLS. Returns both sides, whose kernel buffers have a few kilobytes.
    async fn connect_with_tls() -> (client::TlsStream<TcpStream>, Connection) {
        let ca = CertificateIssuer::new();
        let own = ca.issue_until(2040);
        let key = PrivateKeyDer::from_pem_slice(own.key_pem.as_bytes()).unwrap();
        let config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![CertificateDer::from(own.der)], key)
            .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let accepting = async {
            let (stream, _) = listener.accept().await.unwrap();
            SockRef::from(&stream).set_send_buffer_size(4096).unwrap();
            let accepted = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
            Connection::tls(accepted.unwrap())
        };
        tokio::join!(ca.connect(address, None), accepting)
    }

    #[tokio::test]
    async fn a_client_that_reads_nothing_cannot_delay_the_end_of_tls() {
        let (_client, mut connection) = connect_with_tls().await;
        // The TLS library keeps most of this, because the kernel does not take it.
        connection.write_all(&[b'x'; 50_000]).await.unwrap();
        tokio::time::pause();
        let closing = timeout(Duration::from_secs(60), connection.shutdown()).await;
        let stalled = closing.expect("the connection is still open").unwrap_err();
        assert_eq!(stalled.kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_response_that_is_written_after_the_client_has_closed_counts_as_reset() {
        for is_read in [false, true] {
            let (mut client, mut connection) = connect_with_tls().await;
            // With unread data, such as a session ticket, the client would not close normally.
            connection.write_all(b"first").await.unwrap();
            connection.flush().await.unwrap();
            client.read_exact(&mut [0; 5]).await.unwrap();
            drop(client);
            if !is_read {
                connection.write_all(b"second").await.unwrap();
            }
            let is_reset = Rc::new(Cell::new(false));
            let noted = Rc::clone(&is_reset);
            let on_reset = Box::new(move || noted.set(true));
            connection.send_state().watch_for_reset(on_reset);
            assert_eq!(connection.read(&mut [0]).await.unwrap_or(0), 0);
            assert_eq!(is_reset.get(), !is_read);
        }
    }

    #[tokio::test]
    async fn tls_ends_without_a_response_of_the_client() {
        let (mut client, mut connection) = connect_with_tls().await;
        connection.write_all(b"response").await.unwrap();
        connection.shutdown().await.unwrap();
        let mut received = String::new();
        // This is an error if the message that ends TLS is missing.
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "response");
    }
}
