//! Runs NATS JetStream, and workers for it.
//!
//! The workers speak the [text protocol](https://docs.nats.io/reference/reference-protocols/nats-protocol)
//! themselves, so that they take as little CPU time from their server as those of Sluice do.

use std::io::Write;

use serde_json::{Value, json};
use sluice_tests::cpu_time::CpuTime;
use sluice_tests::{TestServer, unique, workspace};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::worker::Worker;

/// Where `make bench-queue` installs the server.
const PROGRAM: &str = ".cache/tools/nats-server";
const CONFIG: &str = "listen: \"{address}\"\njetstream { store_dir: \"{folder}\" }";
/// How many messages are published before one is confirmed. The server drops what exceeds its buffer.
const PUBLISH_WINDOW: usize = 1_000;

/// One server with file storage.
pub(super) struct JetStream(TestServer);

impl JetStream {
    pub(super) async fn start() -> Self {
        let program = workspace::root().join(PROGRAM);
        Self(TestServer::start(program, &["--config"], CONFIG).await)
    }

    pub(super) fn cpu_seconds(&self) -> f64 {
        CpuTime::of(self.0.pid()).seconds()
    }

    /// Creates a stream with `count` messages, and returns its name.
    pub(super) async fn fill(&self, count: usize, value_bytes: usize) -> String {
        let stream = unique("stream");
        let mut connection = Connection::open(&self.0).await;
        let settings = json!({"name": stream, "storage": "file"});
        let create = format!("$JS.API.STREAM.CREATE.{stream}");
        connection.call(&create, &settings).await;
        let value = "x".repeat(value_bytes);
        for _ in 0..count.div_ceil(PUBLISH_WINDOW) {
            for _ in 1..PUBLISH_WINDOW {
                connection.publish(&stream, &value);
            }
            connection.request(&stream, &value).await;
            connection.read_success().await;
        }
        stream
    }

    /// Creates a durable consumer with explicit acknowledgements, and connects `count` workers to it.
    pub(super) async fn workers(
        &self,
        stream: &str,
        count: usize,
        batch: usize,
    ) -> Vec<NatsWorker> {
        let consumer = unique("consumer");
        let settings = json!({"stream_name": stream, "config": {
            "durable_name": consumer,
            "ack_policy": "explicit",
            "max_ack_pending": -1,
            "max_waiting": count + 1,
        }});
        let create = format!("$JS.API.CONSUMER.CREATE.{stream}.{consumer}");
        let mut connection = Connection::open(&self.0).await;
        connection.call(&create, &settings).await;
        let mut workers = Vec::new();
        for _ in 0..count {
            workers.push(NatsWorker {
                connection: Connection::open(&self.0).await,
                next_subject: format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}"),
                batch,
                ack_subjects: Vec::new(),
            });
        }
        workers
    }
}

/// A worker that fetches full batches, and waits for the confirmation of its last acknowledgement.
pub(super) struct NatsWorker {
    connection: Connection,
    next_subject: String,
    batch: usize,
    ack_subjects: Vec<String>,
}

impl Worker for NatsWorker {
    async fn next_batch(&mut self) -> usize {
        if let Some(last) = self.ack_subjects.pop() {
            for subject in self.ack_subjects.drain(..) {
                self.connection.publish(&subject, "+ACK");
            }
            self.connection.request(&last, "+ACK").await;
            self.connection.read_message().await;
        }
        let batch = self.batch.to_string();
        self.connection.request(&self.next_subject, &batch).await;
        for _ in 0..self.batch {
            let ack_subject = self.connection.read_message().await;
            self.ack_subjects.extend(ack_subject);
        }
        assert_eq!(self.ack_subjects.len(), self.batch, "a fetch has failed");
        self.batch
    }
}

/// A connection with one subscription, for the responses to its requests.
struct Connection {
    stream: BufReader<TcpStream>,
    inbox: String,
    unsent: Vec<u8>,
    line: String,
    /// That of the last message, and the line break after it.
    payload: Vec<u8>,
}

impl Connection {
    async fn open(server: &TestServer) -> Self {
        let stream = TcpStream::connect(server.address()).await;
        let stream = stream.expect("the server listens");
        stream.set_nodelay(true).expect("the connection is open");
        let inbox = unique("inbox");
        let greeting = format!("CONNECT {{\"verbose\":false}}\r\nSUB {inbox} 1\r\n");
        let mut connection = Self {
            stream: BufReader::with_capacity(64 << 10, stream),
            inbox,
            unsent: greeting.into_bytes(),
            line: String::new(),
            payload: Vec::new(),
        };
        connection.flush().await;
        connection
    }

    /// Adds a message to those that go with the next request.
    fn publish(&mut self, subject: &str, payload: &str) {
        let length = payload.len();
        write!(self.unsent, "PUB {subject} {length}\r\n{payload}\r\n")
            .expect("a vector takes every byte");
    }

    async fn request(&mut self, subject: &str, payload: &str) {
        self.publish(&format!("{subject} {}", self.inbox), payload);
        self.flush().await;
    }

    /// Calls the API of JetStream.
    async fn call(&mut self, subject: &str, body: &Value) {
        self.request(subject, &body.to_string()).await;
        self.read_success().await;
    }

    async fn flush(&mut self) {
        let sent = self.stream.write_all(&self.unsent).await;
        sent.expect("the server accepts the request");
        self.unsent.clear();
    }

    async fn read_success(&mut self) {
        self.read_message().await;
        let response: Value = serde_json::from_slice(&self.payload).expect("the response is JSON");
        assert!(response["error"].is_null(), "{response}");
    }

    /// Reads the next message. Returns the subject for a response to it, if it has one.
    async fn read_message(&mut self) -> Option<String> {
        loop {
            self.line.clear();
            let read = self.stream.read_line(&mut self.line).await;
            read.expect("the server responds");
            let words = Vec::from_iter(self.line.split_ascii_whitespace());
            match words[..] {
                ["MSG", _subject, _subscription, ref reply_to @ .., length] => {
                    let length: usize = length.parse().expect("a length is a number");
                    self.payload.resize(length + "\r\n".len(), 0);
                    let read = self.stream.read_exact(&mut self.payload).await;
                    read.expect("the server sends the payload");
                    return reply_to.first().map(ToString::to_string);
                }
                ["PING"] => {
                    self.unsent.extend(b"PONG\r\n");
                    self.flush().await;
                }
                ["INFO", ..] => {}
                _ => panic!("the server has sent {:?}", self.line),
            }
        }
    }
}
