//! Serves the URL to which a queue pushes.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use sluice_runtime::crypto_provider;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;

use crate::certificates::{TestCa, TestCertificate};
use crate::ports::ReservedPort;

/// A request that an endpoint has received.
#[derive(Debug, Clone)]
pub struct PushedRequest {
    /// The request line and the headers.
    pub head: String,
    pub body: Vec<u8>,
    pub arrived_at: Instant,
}

impl PushedRequest {
    /// Returns the first header with this name, which is in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// How an endpoint responds to one request.
#[derive(Debug, Clone, Default)]
pub struct EndpointResponse {
    pub status: u16,
    pub delay: Duration,
    /// Lines that end with `\r\n`.
    pub headers: &'static str,
    pub body: String,
}

impl From<u16> for EndpointResponse {
    fn from(status: u16) -> Self {
        Self {
            status,
            ..Self::default()
        }
    }
}

struct Service {
    respond: Box<dyn Fn(PushedRequest) -> EndpointResponse + Send + Sync>,
    tls: watch::Sender<Option<TlsAcceptor>>,
    open: AtomicUsize,
    most_open: AtomicUsize,
}

/// An HTTP/1.1 server that costs little CPU time. It ends when this is dropped.
pub struct TestEndpoint {
    port: ReservedPort,
    service: Arc<Service>,
    accepting: JoinSet<()>,
    requests: Arc<Mutex<Vec<(PushedRequest, u16)>>>,
}

impl TestEndpoint {
    /// Starts an endpoint that keeps its [`requests`](Self::requests).
    pub fn start(
        respond: impl Fn(&PushedRequest) -> EndpointResponse + Send + Sync + 'static,
    ) -> Self {
        let requests = Arc::<Mutex<Vec<_>>>::default();
        let kept = Arc::clone(&requests);
        let mut endpoint = Self::start_without_history(move |request| {
            let response = respond(&request);
            let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
            kept.push((request, response.status));
            response
        });
        endpoint.requests = requests;
        endpoint
    }

    pub fn start_without_history(
        respond: impl Fn(PushedRequest) -> EndpointResponse + Send + Sync + 'static,
    ) -> Self {
        let mut endpoint = Self {
            port: ReservedPort::reserve().expect("a port is free"),
            service: Arc::new(Service {
                respond: Box::new(respond),
                tls: watch::Sender::new(None),
                open: AtomicUsize::new(0),
                most_open: AtomicUsize::new(0),
            }),
            accepting: JoinSet::new(),
            requests: Arc::default(),
        };
        endpoint.listen();
        endpoint
    }

    pub fn url(&self) -> String {
        let suffix = self.service.tls.borrow().as_ref().map_or("", |_| "s");
        format!("http{suffix}://{}/hook", self.port.address())
    }

    /// Serves further connections with TLS.
    ///
    /// # Panics
    /// If the certificate and its key do not fit together.
    pub fn set_certificate(&self, own: &TestCertificate) {
        self.set_tls(own, WebPkiClientVerifier::no_client_auth());
    }

    /// Like [`set_certificate`](Self::set_certificate), and clients need a certificate of this CA too.
    ///
    /// # Panics
    /// As that does.
    pub fn require_certificate(&self, ca: &TestCa) {
        let mut roots = RootCertStore::empty();
        let pem = ca.certificate();
        roots.add_parsable_certificates(CertificateDer::from_pem_slice(pem.as_bytes()));
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), crypto_provider());
        self.set_tls(&ca.issue(), clients.build().expect("there is a CA"));
    }

    fn set_tls(&self, own: &TestCertificate, clients: Arc<dyn ClientCertVerifier>) {
        let certificate = CertificateDer::from_pem_slice(own.certificate.as_bytes());
        let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).expect("it is a key");
        let config = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .expect("the provider supports TLS 1.2 and 1.3")
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![certificate.expect("it is a certificate")], key);
        let config = Arc::new(config.expect("the key belongs to the certificate"));
        self.service.tls.send_replace(Some(config.into()));
    }

    /// Closes all connections, and refuses new ones until [`listen`](Self::listen).
    pub async fn close(&mut self) {
        self.accepting.shutdown().await;
    }

    pub fn listen(&mut self) {
        let listener = TcpSocket::new_v4().and_then(|socket| {
            socket.set_reuseaddr(true)?;
            socket.bind(([127, 0, 0, 1], self.port.number()).into())?;
            socket.listen(4096)
        });
        let listener = listener.expect("the port is reserved");
        let service = self.service.clone();
        self.accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(stream, Arc::clone(&service)));
                while connections.try_join_next().is_some() {}
            }
        });
    }

    /// Returns the requests in the order of their arrival, each with the status of its response.
    pub fn requests(&self) -> Vec<(PushedRequest, u16)> {
        self.requests
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns how many of the requests have this status.
    pub fn count(&self, status: u16) -> usize {
        let requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        requests.iter().filter(|it| it.1 == status).count()
    }

    /// Returns the highest number of requests that have waited for a status of 200 at the same time.
    pub fn most_open(&self) -> usize {
        self.service.most_open.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for TestEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url())
    }
}

struct OpenRequest<'a>(&'a Service);

impl<'a> OpenRequest<'a> {
    fn count(service: &'a Service) -> Self {
        let open = service.open.fetch_add(1, Ordering::Relaxed) + 1;
        service.most_open.fetch_max(open, Ordering::Relaxed);
        Self(service)
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn serve(stream: TcpStream, service: Arc<Service>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let tls = service.tls.borrow().clone();
    match tls {
        Some(tls) => serve_requests(tls.accept(stream).await?, &service).await,
        None => serve_requests(stream, &service).await,
    }
}

async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    service: &Service,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::with_capacity(1024);
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let mut request = PushedRequest {
            head,
            body: Vec::new(),
            arrived_at: Instant::now(),
        };
        let length = request
            .header("content-length")
            .and_then(|it| it.parse().ok());
        request
            .body
            .resize(length.expect("a request has its length"), 0);
        stream.read_exact(&mut request.body).await?;
        let EndpointResponse {
            status,
            delay,
            headers,
            body,
        } = (service.respond)(request);
        if !delay.is_zero() {
            let _open = (status == 200).then(|| OpenRequest::count(service));
            // Only the end of the connection can come before the response.
            if timeout(delay, stream.fill_buf()).await.is_ok() {
                return Ok(());
            }
        }
        let length = body.len();
        let response =
            format!("HTTP/1.1 {status} \r\n{headers}content-length: {length}\r\n\r\n{body}");
        stream.write_all(response.as_bytes()).await?;
        stream.flush().await?;
    }
}
