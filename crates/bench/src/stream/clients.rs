//! Follows a stream with many clients, which cost as little CPU time as possible.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};

use futures::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Begins each value, and occurs nowhere else in a stream. The time of writing follows.
const MARK: u8 = b'@';
const TIME_DIGITS: usize = 12;
/// How many clients note the delays of their records.
const TIMED_CLIENTS: usize = 100;

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns a value of 100 bytes with the current time.
pub(super) fn timed_value() -> String {
    format!("@{:0TIME_DIGITS$}{:x<87}", EPOCH.elapsed().as_micros(), "")
}

#[derive(Default)]
struct Received {
    records: AtomicU64,
    delays_ms: Mutex<Vec<f64>>,
}

/// Open streams. They are closed when this is dropped.
pub(super) struct Clients {
    received: Arc<Received>,
    _tasks: JoinSet<()>,
}

/// Sends the request for a stream.
async fn request(url: &str, path: &str) -> TcpStream {
    let connecting = TcpStream::connect(url.trim_start_matches("http://"));
    let mut socket = connecting.await.expect("`ulimit -n` allows the clients");
    let head =
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n");
    let writing = socket.write_all(head.as_bytes());
    writing.await.expect("the server takes the request");
    socket
}

impl Clients {
    /// Returns when every stream has begun. `path` gets the number of the client.
    pub(super) async fn connect(url: &str, count: usize, path: impl Fn(usize) -> String) -> Self {
        let connect = async |number| {
            let mut socket = request(url, &path(number)).await;
            let mut status = [0; 12];
            let reading = socket.read_exact(&mut status);
            reading.await.expect("the server responds");
            assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200");
            socket
        };
        let sockets: Vec<_> = stream::iter(0..count)
            .map(connect)
            .buffered(100)
            .collect()
            .await;
        let received = Arc::<Received>::default();
        let mut tasks = JoinSet::new();
        for (number, socket) in sockets.into_iter().enumerate() {
            let is_timed = number % count.div_ceil(TIMED_CLIENTS) == 0;
            tasks.spawn(read(socket, is_timed, Arc::clone(&received)));
        }
        Self {
            received,
            _tasks: tasks,
        }
    }

    /// Returns how many records all clients together have received.
    pub(super) fn deliveries(&self) -> u64 {
        self.received.records.load(Ordering::Relaxed)
    }

    /// Returns the delays since the last call, sorted.
    pub(super) fn take_delays_ms(&self) -> Vec<f64> {
        let mut delays = std::mem::take(&mut *self.received.delays_ms.lock().expect("no panic"));
        delays.sort_by(f64::total_cmp);
        delays
    }
}

async fn read(mut socket: TcpStream, is_timed: bool, received: Arc<Received>) {
    let mut buffer = vec![0; 4096];
    while let Ok(length @ 1..) = socket.read(&mut buffer).await {
        let bytes = &buffer[..length];
        let marks = bytes.iter().filter(|byte| **byte == MARK).count();
        received.records.fetch_add(marks as u64, Ordering::Relaxed);
        if is_timed {
            let now = EPOCH.elapsed().as_micros() as f64;
            let values = bytes.split(|byte| *byte == MARK).skip(1);
            let delays = values.filter_map(|value| {
                let written: f64 = str::from_utf8(value.get(..TIME_DIGITS)?)
                    .ok()?
                    .parse()
                    .ok()?;
                Some((now - written) / 1000.0)
            });
            received.delays_ms.lock().expect("no panic").extend(delays);
        }
    }
}
