//! Reads and writes the frames of one connection, for a client or a server.
//!
//! Calls append their frames to one buffer, and the task of the connection writes whatever has
//! accumulated. Messages and the chunks of large bodies each have a limited part of that buffer,
//! for which they wait in order. Large bodies therefore share the connection round-robin, and a
//! small message does not queue up with them. Reading never waits for a call.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::convert::Infallible;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SetOnce, oneshot};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use crate::frame::{CallId, Frame, MAX_FRAME_BYTES, MAX_HEAD_BYTES, Message, MessageKind, Report};
use crate::handshake::FramedStream;
use crate::{Failure, MAX_INLINE_BYTES, PING_INTERVAL, SILENCE_TIMEOUT, Stream};

const CHUNK_BYTES: usize = 64 << 10;
/// The parts of the write buffer. Other frames are not counted: they have a few bytes for each call.
const MAX_BUFFERED_CHUNK_BYTES: usize = 4 * CHUNK_BYTES;
const MAX_BUFFERED_MESSAGE_BYTES: usize = MAX_FRAME_BYTES;

/// How long a connection stays open to tell the other node about a protocol error.
const ERROR_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that the task of a connection shares with its calls.
pub(crate) struct Link {
    unwritten: Mutex<WriteBuffer>,
    wake_writer: Notify,
    message_space: Arc<Semaphore>,
    chunk_space: Arc<Semaphore>,
    /// The large bodies for which the other node has not asked yet.
    offered: Mutex<HashMap<CallId, oneshot::Sender<()>>>,
    /// The large bodies for which this node has asked.
    arriving: Mutex<HashMap<CallId, PartialBody>>,
    /// Silence is counted in intervals, not read from a clock. Otherwise a process that was
    /// suspended would close its connections before it has read what they hold.
    silent_intervals: AtomicU32,
    failure: SetOnce<Failure>,
}

#[derive(Default)]
struct WriteBuffer {
    frames: Vec<u8>,
    space: Vec<OwnedSemaphorePermit>,
}

struct PartialBody {
    received: Vec<u8>,
    length: usize,
    complete: oneshot::Sender<Bytes>,
}

impl Link {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            unwritten: Mutex::default(),
            wake_writer: Notify::new(),
            message_space: Arc::new(Semaphore::new(MAX_BUFFERED_MESSAGE_BYTES)),
            chunk_space: Arc::new(Semaphore::new(MAX_BUFFERED_CHUNK_BYTES)),
            offered: Mutex::default(),
            arriving: Mutex::default(),
            silent_intervals: AtomicU32::new(0),
            failure: SetOnce::new(),
        })
    }

    /// Queues a frame of a few bytes.
    pub(crate) fn send(&self, frame: Frame<'_>) {
        frame.encode(&mut self.unwritten.lock().frames);
        self.wake_writer.notify_one();
    }

    fn send_counted(&self, frame: Frame<'_>, space: OwnedSemaphorePermit) {
        let mut unwritten = self.unwritten.lock();
        frame.encode(&mut unwritten.frames);
        unwritten.space.push(space);
        drop(unwritten);
        self.wake_writer.notify_one();
    }

    /// Waits until the write buffer has space for a message. Nothing is sent yet.
    pub(crate) async fn prepare<'a>(
        &'a self,
        head: &'a [u8],
        body: Vec<Bytes>,
    ) -> Result<PreparedMessage<'a>, Failure> {
        let length: usize = body.iter().map(Bytes::len).sum();
        let body_bytes = u32::try_from(length).map_err(|_| Failure::TooLarge)?;
        if head.len() > MAX_HEAD_BYTES {
            return Err(Failure::TooLarge);
        }
        let frame_bytes = head.len() + length.min(MAX_INLINE_BYTES);
        Ok(PreparedMessage {
            space: self.reserve(&self.message_space, frame_bytes).await?,
            link: self,
            head,
            body,
            body_bytes,
        })
    }

    async fn reserve(
        &self,
        space: &Arc<Semaphore>,
        bytes: usize,
    ) -> Result<OwnedSemaphorePermit, Failure> {
        let acquiring = Arc::clone(space).acquire_many_owned(bytes as u32);
        let acquired = self.while_open(acquiring).await?;
        acquired.map_err(|_| Failure::Closed)
    }

    /// Runs `work` until it ends or the connection is closed.
    pub(crate) async fn while_open<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        tokio::select! {
            biased;
            output = work => Ok(output),
            failure = self.failure.wait() => Err(failure.clone()),
        }
    }

    /// Returns why the connection is closed; `None` while it is open.
    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.get().cloned()
    }

    /// Marks the connection as closed. The first reason stays.
    pub(crate) fn close(&self, failure: Failure) {
        let _ = self.failure.set(failure);
        self.wake_writer.notify_one();
    }

    /// Returns for how long nothing has arrived, up to the end of the connection.
    pub(crate) fn silence(&self) -> Duration {
        PING_INTERVAL * self.silent_intervals.load(Ordering::Relaxed)
    }

    /// Reads and writes until the connection fails. `on_frame` gets the frames that a client and a
    /// server treat differently.
    pub(crate) async fn run(
        &self,
        stream: FramedStream<impl Stream>,
        peer: &str,
        on_frame: impl FnMut(Frame<'_>) -> Result<(), Failure>,
    ) {
        let mut parts = stream.into_parts();
        parts.codec.set_max_frame_length(MAX_FRAME_BYTES);
        let (reader, writer) = tokio::io::split(parts.io);
        // The handshake may have read more than its own frames.
        let reader = AsyncReadExt::chain(&parts.read_buf[..], reader);
        let frames = FramedRead::new(reader, parts.codec);
        let mut writing = pin!(self.write_frames(writer));
        let Err(failure) = tokio::select! {
            failed = self.read_frames(frames, on_frame) => failed,
            failed = &mut writing => failed,
            failed = self.watch_silence() => failed,
        };
        self.close(failure.clone());
        if let Failure::Protocol(error) = failure {
            tracing::warn!(peer, error, "closing a connection after a protocol error");
            self.send(Frame::Error(error.as_bytes()));
            let _ = timeout(ERROR_WRITE_TIMEOUT, writing).await;
        } else {
            tracing::debug!(peer, reason = %failure, "a connection between nodes has ended");
        }
    }

    async fn write_frames(
        &self,
        mut writer: impl AsyncWrite + Unpin,
    ) -> Result<Infallible, Failure> {
        loop {
            while self.unwritten.lock().frames.is_empty() && !self.failure.initialized() {
                self.wake_writer.notified().await;
            }
            // tokio runs this task before those that another thread has woken, which are the calls
            // whose results have arrived. Each of their responses would get a write of its own.
            yield_now().await;
            let is_last = self.failure.initialized();
            let buffer = mem::take(&mut *self.unwritten.lock());
            writer.write_all(&buffer.frames).await?;
            writer.flush().await?;
            if is_last {
                return Err(Failure::Closed);
            }
        }
    }

    async fn read_frames(
        &self,
        mut frames: FramedRead<impl AsyncRead + Unpin, LengthDelimitedCodec>,
        mut on_frame: impl FnMut(Frame<'_>) -> Result<(), Failure>,
    ) -> Result<Infallible, Failure> {
        loop {
            let bytes = frames.next().await.ok_or(Failure::Closed)??;
            self.silent_intervals.store(0, Ordering::Relaxed);
            match Frame::decode(&bytes)? {
                Frame::Continue(call) => self.release_body(call),
                Frame::Data(call, chunk) => self.add_chunk(call, chunk)?,
                ending @ (Frame::Abort(call) | Frame::Report(Report { call, .. })) => {
                    self.arriving.lock().remove(&call);
                    on_frame(ending)?;
                }
                Frame::Error(text) => {
                    let text = String::from_utf8_lossy(text);
                    let error = format!("the other node reports: {text:.200}");
                    return Err(Failure::Protocol(error));
                }
                other => on_frame(other)?,
            }
        }
    }

    async fn watch_silence(&self) -> Result<Infallible, Failure> {
        while self.silence() <= SILENCE_TIMEOUT {
            sleep(PING_INTERVAL).await;
            self.silent_intervals.fetch_add(1, Ordering::Relaxed);
        }
        Err(Failure::Silent)
    }

    fn release_body(&self, call: CallId) {
        let offered = self.offered.lock().remove(&call);
        if offered.is_none_or(|sender| sender.send(()).is_err()) {
            self.send(Frame::Abort(call));
        }
    }

    fn add_chunk(&self, call: CallId, chunk: &[u8]) -> Result<(), Failure> {
        let mut arriving = self.arriving.lock();
        let Entry::Occupied(mut entry) = arriving.entry(call) else {
            // Its receiver has given up.
            return Ok(());
        };
        let body = entry.get_mut();
        if body.received.len() + chunk.len() > body.length {
            let error = "a body exceeds its declared length";
            return Err(Failure::Protocol(error.to_owned()));
        }
        body.received.extend_from_slice(chunk);
        if body.received.len() == body.length {
            let body = entry.remove();
            let _ = body.complete.send(body.received.into());
        }
        Ok(())
    }
}

/// A message for which the write buffer has space.
pub(crate) struct PreparedMessage<'a> {
    link: &'a Link,
    head: &'a [u8],
    body: Vec<Bytes>,
    body_bytes: u32,
    space: OwnedSemaphorePermit,
}

impl PreparedMessage<'_> {
    /// Queues the message. With a large body, this waits until the receiver has asked for it and
    /// its last chunk is queued.
    pub(crate) async fn send(self, call: CallId, kind: MessageKind) -> Result<(), Failure> {
        let link = self.link;
        let message = Message {
            kind,
            head: self.head,
            body_bytes: self.body_bytes,
            inline: &[],
        };
        if self.body_bytes as usize <= MAX_INLINE_BYTES {
            let inline = &self.body.concat();
            let message = Message { inline, ..message };
            link.send_counted(Frame::Message(call, message), self.space);
            return Ok(());
        }
        let (ask, asked) = oneshot::channel();
        let _offered = TableEntry::insert(&link.offered, call, ask);
        link.send_counted(Frame::Message(call, message), self.space);
        link.while_open(asked)
            .await?
            .map_err(|_| Failure::Aborted)?;
        for part in self.body {
            for chunk in part.chunks(CHUNK_BYTES) {
                let space = link.reserve(&link.chunk_space, chunk.len()).await?;
                link.send_counted(Frame::Data(call, chunk), space);
            }
        }
        Ok(())
    }
}

/// The body of a request or a response. Until it is read, it takes at most [`MAX_INLINE_BYTES`] of
/// this node's memory.
pub struct IncomingBody {
    link: Arc<Link>,
    call: CallId,
    length: usize,
    inline: Bytes,
}

impl IncomingBody {
    pub(crate) fn new(link: &Arc<Link>, call: CallId, message: Message<'_>) -> Self {
        Self {
            link: Arc::clone(link),
            call,
            length: message.body_bytes as usize,
            // A slice would keep the whole read buffer allocated for as long as the call waits.
            inline: Bytes::copy_from_slice(message.inline),
        }
    }

    /// Returns how many bytes [`read`](Self::read) allocates and returns.
    pub fn length(&self) -> usize {
        self.length
    }

    /// Receives the whole body.
    ///
    /// # Errors
    /// If the connection fails, or the sender has dropped the call.
    pub async fn read(self) -> Result<Bytes, Failure> {
        if self.inline.len() == self.length {
            return Ok(self.inline);
        }
        let (complete, completed) = oneshot::channel();
        let body = PartialBody {
            received: Vec::with_capacity(self.length),
            length: self.length,
            complete,
        };
        let _arriving = TableEntry::insert(&self.link.arriving, self.call, body);
        self.link.send(Frame::Continue(self.call));
        let body = self.link.while_open(completed).await?;
        body.map_err(|_| Failure::Aborted)
    }
}

/// A guard that removes the entry of a call from a table, even if the call is cancelled.
struct TableEntry<'a, T> {
    table: &'a Mutex<HashMap<CallId, T>>,
    call: CallId,
}

impl<'a, T> TableEntry<'a, T> {
    fn insert(table: &'a Mutex<HashMap<CallId, T>>, call: CallId, value: T) -> Self {
        table.lock().insert(call, value);
        Self { table, call }
    }
}

impl<T> Drop for TableEntry<'_, T> {
    fn drop(&mut self) {
        self.table.lock().remove(&self.call);
    }
}
