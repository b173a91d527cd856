//! Sends incomplete HTTP requests, and can close a connection before the response.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::ApiClient;

/// A connection to a node, with TLS if the client uses it. A test can send a request on it
/// without reading the response.
#[derive(Debug)]
pub struct RawConnection {
    stream: RawStream,
    received: Vec<u8>,
}

#[derive(Debug)]
enum RawStream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl RawStream {
    fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream.get_ref().0,
        }
    }

    fn reader(&mut self) -> &mut (dyn AsyncRead + Send + Unpin) {
        match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream,
        }
    }

    fn writer(&mut self) -> &mut (dyn AsyncWrite + Send + Unpin) {
        match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream,
        }
    }
}

impl RawConnection {
    /// Connects to the same address as `client`.
    ///
    /// # Panics
    /// If no process listens there.
    pub async fn open(client: &ApiClient) -> Self {
        Self::connect(client, None).await
    }

    /// Opens a connection like [`open`](Self::open), but with a receive buffer of a few kilobytes.
    /// So most of a long response stays at the node until the test reads it.
    ///
    /// # Panics
    /// If no process listens there.
    pub async fn open_with_small_buffer(client: &ApiClient) -> Self {
        Self::connect(client, Some(4096)).await
    }

    async fn connect(client: &ApiClient, buffer: Option<u32>) -> Self {
        let (_, address) = client.base_url().split_once("://").unwrap_or_default();
        let address: SocketAddr = address
            .parse()
            .expect("the URL of a test node is an address");
        let socket = TcpSocket::new_v4().expect("a socket can be created");
        if let Some(bytes) = buffer {
            let set = socket.set_recv_buffer_size(bytes);
            set.expect("the buffer size can be set");
        }
        let stream = socket.connect(address).await.expect("the node listens");
        let stream = match client.tls() {
            None => RawStream::Plain(stream),
            Some(tls) => {
                let connector = TlsConnector::from(Arc::new(tls.clone()));
                let connected = connector.connect(address.ip().into(), stream).await;
                RawStream::Tls(Box::new(connected.expect("the node uses TLS")))
            }
        };
        Self {
            stream,
            received: Vec::new(),
        }
    }

    /// Sends a complete POST request with a JSON body.
    ///
    /// # Panics
    /// If the node has closed the connection.
    pub async fn post(&mut self, path: &str, body: &Value) {
        let body = body.to_string();
        self.post_partial(path, &body, body.len()).await;
    }

    /// Sends a POST request as a proxy does, with `X-Forwarded-For`.
    ///
    /// # Panics
    /// If the node has closed the connection.
    pub async fn post_as_proxy(&mut self, path: &str, body: &Value) {
        let body = body.to_string();
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
             x-forwarded-for: 192.0.2.1\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        self.send(&request).await;
    }

    /// Sends a POST request with the beginning of a JSON body. `length` is the announced
    /// `content-length`.
    ///
    /// # Panics
    /// If the node has closed the connection.
    pub async fn post_partial(&mut self, path: &str, part: &str, length: usize) {
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n\
             content-length: {length}\r\n\r\n"
        );
        self.send(&head).await;
        self.send(part).await;
    }

    /// Sends a GET request.
    ///
    /// # Panics
    /// If the node has closed the connection.
    pub async fn get(&mut self, path: &str) {
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
        self.send(&request).await;
    }

    async fn send(&mut self, text: &str) {
        let sent = self.stream.writer().write_all(text.as_bytes()).await;
        sent.expect("the node accepts the request");
    }

    /// Reads until this number of bytes of the response, including its head, has arrived. Returns
    /// `false` if the response is shorter or the connection ends first.
    pub async fn read_at_least(&mut self, bytes: usize) -> bool {
        while self.received.len() < bytes && self.received_body().is_none() {
            if !self.read_more().await {
                break;
            }
        }
        self.received.len() >= bytes
    }

    /// Waits until a part of the response has arrived, and reads at most this number of bytes.
    /// Returns `false` if the connection has ended.
    pub async fn read_part(&mut self, max_bytes: usize) -> bool {
        let mut part = vec![0; max_bytes];
        let read = self.stream.reader().read(&mut part).await;
        let count = read.unwrap_or(0);
        self.received.extend_from_slice(&part[..count]);
        count > 0
    }

    /// Reads the complete response and returns its body.
    ///
    /// # Panics
    /// If the connection ends too early, or if the body is not JSON.
    pub async fn read_response(&mut self) -> Value {
        loop {
            if let Some(body) = self.received_body() {
                return serde_json::from_slice(body).expect("a response is JSON");
            }
            assert!(self.read_more().await, "the connection ended too early");
        }
    }

    /// Closes the connection normally, even if the response was not read. With TLS, there is no
    /// message that ends it, as with many clients.
    pub fn close(self) {}

    /// Resets the connection, as a client that crashes or a broken network does.
    pub fn reset(self) {
        // Closing with a zero linger time sends RST.
        let _ = self.stream.tcp().set_zero_linger();
    }

    async fn read_more(&mut self) -> bool {
        let read = self.stream.reader().read_buf(&mut self.received).await;
        read.is_ok_and(|count| count > 0)
    }

    /// Returns the body if it is complete. That of a stream never is.
    fn received_body(&self) -> Option<&[u8]> {
        let end = self.received.windows(4).position(|at| at == b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(&self.received[..end]).to_lowercase();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length:"))?
            .trim();
        let length: usize = length.parse().expect("content-length is a number");
        self.received[end + 4..].get(..length)
    }
}
