//! Sends requests on one HTTP connection, with very little memory and CPU time.

use std::io::{self, Write};
use std::ops::Range;

use sluice_tests::ApiClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::relay::find_body;

/// Sends one HTTP request after another on the same connection. The clients of a benchmark share
/// the machine with the measured processes, so each request should cost the client as little as
/// possible.
#[derive(Debug)]
pub(crate) struct KeepAliveConnection {
    stream: TcpStream,
    content_type: &'static str,
    idempotency_key: Option<u64>,
    request: Vec<u8>,
    response: Vec<u8>,
    /// Where the body of the response is.
    body: Range<usize>,
}

impl KeepAliveConnection {
    /// Connects to the node of `client`, without TLS.
    ///
    /// # Panics
    /// If the node does not listen.
    pub(crate) async fn open(client: &ApiClient) -> Self {
        Self::try_open(client).await.expect("the node listens")
    }

    /// Like [`open`](Self::open), but returns the error.
    pub(crate) async fn try_open(client: &ApiClient) -> io::Result<Self> {
        let address = client.base_url().trim_start_matches("http://");
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            content_type: "application/json",
            idempotency_key: None,
            request: Vec::new(),
            response: Vec::new(),
            body: 0..0,
        })
    }

    /// Sets the media type of the requests' bodies, instead of `application/json`.
    pub(crate) fn set_content_type(&mut self, content_type: &'static str) {
        self.content_type = content_type;
    }

    /// Sets the `Idempotency-Key` of the following POST requests.
    pub(crate) fn set_idempotency_key(&mut self, key: Option<u64>) {
        self.idempotency_key = key;
    }

    /// Sends a POST request with a JSON body. Returns the body of the response.
    ///
    /// # Panics
    /// If the response has another status than 200, or if there is none.
    pub(crate) async fn post(&mut self, path: &str, body: &str) -> &[u8] {
        self.try_post(path, body).await;
        self.expect_ok()
    }

    /// Like [`post`](Self::post), but returns the status.
    pub(crate) async fn try_post(&mut self, path: &str, body: &str) -> &[u8] {
        self.send_post(path, body).await.expect("the node responds")
    }

    /// Like [`try_post`](Self::try_post), but returns an error if the connection breaks.
    pub(crate) async fn send_post(&mut self, path: &str, body: &str) -> io::Result<&[u8]> {
        self.request.clear();
        let key = self.idempotency_key;
        let key_header = key.map_or_else(String::new, |key| format!("idempotency-key: {key}\r\n"));
        write!(
            self.request,
            "POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: {}\r\n\
             {key_header}content-length: {}\r\n\r\n{body}",
            self.content_type,
            body.len()
        )
        .expect("a vector takes every byte");
        self.send_request().await
    }

    /// Sends a GET request, in the same way as [`post`](Self::post) sends a POST request.
    pub(crate) async fn get(&mut self, path: &str) -> &[u8] {
        self.request.clear();
        write!(
            self.request,
            "GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n"
        )
        .expect("a vector takes every byte");
        self.send_request().await.expect("the node responds");
        self.expect_ok()
    }

    async fn send_request(&mut self) -> io::Result<&[u8]> {
        self.stream.write_all(&self.request).await?;
        self.response.clear();
        self.body = 0..0;
        let mut found: Option<Range<usize>> = None;
        while found
            .as_ref()
            .is_none_or(|body| self.response.len() < body.end)
        {
            if self.stream.read_buf(&mut self.response).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if found.is_none() {
                found = find_body(&self.response);
                // So that a large response is read in large parts.
                let length = found.as_ref().map_or(0, |body| body.end);
                self.response
                    .reserve(length.saturating_sub(self.response.len()));
            }
        }
        self.body = found.unwrap_or_default();
        Ok(&self.response["HTTP/1.1 ".len()..][..3])
    }

    /// Returns whether the last response allows another request on this connection.
    pub(crate) fn stays_open(&self) -> bool {
        let head = String::from_utf8_lossy(&self.response[..self.body.start]);
        !head.contains("connection: close")
    }

    pub(crate) fn expect_ok(&self) -> &[u8] {
        assert!(
            self.response.starts_with(b"HTTP/1.1 200 "),
            "{}",
            String::from_utf8_lossy(&self.response)
        );
        self.body()
    }

    /// Returns the body of the last response.
    pub(crate) fn body(&self) -> &[u8] {
        &self.response[self.body.clone()]
    }
}
