//! Writes the lines of a log on a separate thread, so that logging never blocks. The node's own log
//! and the audit log use it.
//!
//! A write blocks if nobody reads the output, for example because a pipe is full or a terminal is
//! paused. Therefore, lines wait in a queue. If the queue is full, further lines are dropped and
//! counted. So are lines that cannot be written, for example because a disk is full.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

/// The time between two calls of [`OutputObserver::tick`].
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// An observer that gets reports about dropped log lines, and a call at regular intervals.
pub trait OutputObserver: Send + Sync + 'static {
    /// Counts a dropped line. It is called by the thread that logs, and must not log.
    fn count_dropped(&self);

    /// Returns the line that says that lines are missing at this place; empty if there should be
    /// none. It is called by the thread that writes `output`.
    fn gap_notice(&self, output: &LogOutput, lines: u64, cause: &str) -> Vec<u8>;

    /// Called about once a second, unless the output is blocked.
    fn tick(&self) {}
}

/// A queue of log lines, and the thread that writes them. Clones share the same queue.
#[derive(Clone)]
pub struct LogOutput(Arc<LogOutputInner>);

struct LogOutputInner {
    queue: Mutex<LineQueue>,
    max_bytes: usize,
    observer: Box<dyn OutputObserver>,
    /// Notified when a line is added.
    line_added: Condvar,
    /// Notified when all lines are written.
    all_written: Condvar,
}

#[derive(Default)]
struct LineQueue {
    lines: VecDeque<LogLine>,
    bytes: usize,
    is_writing: bool,
    /// The number of lines that were dropped since the last line was queued.
    dropped: u64,
    capture: Option<LineCapture>,
}

/// The log lines that the writing thread logs itself. They are written before the queued lines.
struct LineCapture {
    thread: ThreadId,
    lines: Vec<u8>,
}

struct LogLine {
    text: Box<[u8]>,
    dropped_before: u64,
}

/// The next step of the writing thread.
enum WriterStep {
    Line(LogLine),
    /// This number of lines is missing, and no line follows yet.
    Gap(u64),
    Tick,
}

/// Lines that are missing in the output, and the reason.
#[derive(Default)]
struct LogGap {
    lines: u64,
    cause: Option<io::Error>,
}

impl LogGap {
    fn cause_text(&self) -> String {
        let cause = self.cause.as_ref().map(ToString::to_string);
        cause.unwrap_or_else(|| "they were not read in time".to_owned())
    }
}

impl LogOutput {
    /// Starts the thread that writes log lines to `out`. `max_bytes` is the maximum size of all
    /// queued lines.
    pub fn start(
        thread_name: &str,
        max_bytes: usize,
        out: impl Write + Send + 'static,
        observer: impl OutputObserver,
    ) -> Self {
        let output = Self(Arc::new(LogOutputInner {
            queue: Mutex::default(),
            max_bytes,
            observer: Box::new(observer),
            line_added: Condvar::new(),
            all_written: Condvar::new(),
        }));
        let writer = output.clone();
        let thread = thread::Builder::new().name(thread_name.to_owned());
        // If the thread cannot start, there is no log, and no way to report it.
        let _ = thread.spawn(move || writer.run(out));
        output
    }

    /// Adds a line to the queue if there is capacity. Never blocks.
    pub fn push(&self, text: &[u8]) {
        let mut queue = self.0.queue.lock();
        if let Some(capture) = &mut queue.capture
            && capture.thread == thread::current().id()
        {
            return capture.lines.extend_from_slice(text);
        }
        // After a dropped line, half of the queue must be free. One large gap is better than many
        // small ones.
        let max_bytes = match queue.dropped {
            0 => self.0.max_bytes,
            _ => self.0.max_bytes / 2,
        };
        // A line that is larger than the whole queue is accepted if the queue is empty.
        if !queue.lines.is_empty() && queue.bytes + text.len() > max_bytes {
            queue.dropped += 1;
            drop(queue);
            return self.0.observer.count_dropped();
        }
        let dropped_before = std::mem::take(&mut queue.dropped);
        queue.bytes += text.len();
        queue.lines.push_back(LogLine {
            text: text.into(),
            dropped_before,
        });
        drop(queue);
        self.0.line_added.notify_one();
    }

    /// Runs `log`, and returns the lines that it adds to this output. They are not queued. Only one
    /// thread may do this at a time.
    pub(super) fn capture_lines(&self, log: impl FnOnce()) -> Vec<u8> {
        self.0.queue.lock().capture = Some(LineCapture {
            thread: thread::current().id(),
            lines: Vec::new(),
        });
        log();
        let capture = self.0.queue.lock().capture.take();
        capture.map(|capture| capture.lines).unwrap_or_default()
    }

    /// Waits until all log lines are written, at most for `max_wait`. Returns whether none is left.
    pub fn flush(&self, max_wait: Duration) -> bool {
        let deadline = Instant::now() + max_wait;
        let mut queue = self.0.queue.lock();
        while queue.is_writing || !queue.lines.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            self.0.all_written.wait_for(&mut queue, left);
        }
        true
    }

    fn run(&self, out: impl Write) {
        let observer = &self.0.observer;
        let mut out = WholeLineWriter::new(out);
        let mut gap = LogGap::default();
        let mut ticked = Instant::now();
        loop {
            let (line, dropped) = match self.next_step(ticked + TICK_INTERVAL) {
                WriterStep::Line(line) => (Some(line.text), line.dropped_before),
                WriterStep::Gap(dropped) => (None, dropped),
                WriterStep::Tick => {
                    ticked = Instant::now();
                    observer.tick();
                    continue;
                }
            };
            gap.lines += dropped;
            if gap.lines > 0 {
                let notice = observer.gap_notice(self, gap.lines, &gap.cause_text());
                if let Err(error) = out.write(&notice) {
                    gap.cause = Some(error);
                } else {
                    gap = LogGap::default();
                }
            }
            let Some(line) = line else { continue };
            // If the gap could not be reported, the line after it is dropped too.
            let written = match gap.lines {
                0 => out.write(&line),
                _ => Err(gap.cause.take().unwrap_or(ErrorKind::Other.into())),
            };
            if let Err(error) = written {
                gap.lines += 1;
                gap.cause = Some(error);
                observer.count_dropped();
            }
        }
    }

    fn next_step(&self, tick: Instant) -> WriterStep {
        let mut queue = self.0.queue.lock();
        queue.is_writing = false;
        loop {
            let left = tick.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return WriterStep::Tick;
            }
            if let Some(line) = queue.lines.pop_front() {
                queue.bytes -= line.text.len();
                queue.is_writing = true;
                return WriterStep::Line(line);
            }
            if queue.dropped > 0 {
                queue.is_writing = true;
                return WriterStep::Gap(std::mem::take(&mut queue.dropped));
            }
            self.0.all_written.notify_all();
            self.0.line_added.wait_for(&mut queue, left);
        }
    }
}

/// Each write is a complete line.
impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The delay before a write is repeated on a non-blocking output that is not ready.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A writer of complete lines. If a line was written only in part, the next one starts on a new
/// line.
pub(super) struct WholeLineWriter<W> {
    out: W,
    has_partial_line: bool,
}

impl<W: Write> WholeLineWriter<W> {
    /// Creates a writer that writes complete log lines to `out`.
    pub(super) fn new(out: W) -> Self {
        Self {
            out,
            has_partial_line: false,
        }
    }

    /// Writes a line, which ends with a line break.
    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.has_partial_line {
            self.write_all(b"\n")?;
        }
        self.write_all(line)
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut left = bytes;
        while !left.is_empty() {
            match self.out.write(left) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    left = &left[written..];
                    self.has_partial_line = !left.is_empty();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Another process that shares the output may have made it non-blocking.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    thread::park_timeout(WRITE_RETRY_DELAY)
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_secs(30);

    /// An output whose writes wait until the test reads the line. The test can also make a write
    /// fail.
    struct BlockingWriter {
        lines: SyncSender<String>,
        errors: Receiver<ErrorKind>,
    }

    impl Write for BlockingWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if let Ok(error) = self.errors.try_recv() {
                return Err(error.into());
            }
            let line = String::from_utf8_lossy(bytes).into_owned();
            self.lines.send(line).map_err(io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[derive(Clone, Default)]
    struct CountingObserver(Arc<AtomicU64>);

    impl OutputObserver for CountingObserver {
        fn count_dropped(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }

        fn gap_notice(&self, _: &LogOutput, lines: u64, cause: &str) -> Vec<u8> {
            format!("{lines} missing: {cause}").into_bytes()
        }
    }

    impl CountingObserver {
        fn get(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn output(
        max_bytes: usize,
    ) -> (
        LogOutput,
        CountingObserver,
        Receiver<String>,
        SyncSender<ErrorKind>,
    ) {
        let (lines, read) = sync_channel(0);
        let (fail, errors) = sync_channel(8);
        let count = CountingObserver::default();
        let writer = BlockingWriter { lines, errors };
        let output = LogOutput::start("log", max_bytes, writer, count.clone());
        (output, count, read, fail)
    }

    fn next(read: &Receiver<String>) -> String {
        read.recv_timeout(TEST_TIMEOUT).unwrap()
    }

    #[test]
    fn logging_never_blocks_and_gaps_are_reported_in_place() {
        let (output, count, read, _fail) = output(10);
        output.push(b"first");
        while !output.0.queue.lock().lines.is_empty() {
            thread::yield_now();
        }
        (10..100).for_each(|n| output.push(n.to_string().as_bytes()));
        assert_eq!(count.get(), 85);
        for line in ["first", "10", "11", "12"] {
            assert_eq!(next(&read), line);
        }
        // Now there is capacity again.
        while output.0.queue.lock().lines.len() > 1 {
            thread::yield_now();
        }
        output.push(b"on");
        for line in ["13", "14"] {
            assert_eq!(next(&read), line);
        }
        assert_eq!(next(&read), "85 missing: they were not read in time");
        assert_eq!(next(&read), "on");
        // A gap is also reported if no line follows.
        output.push(b"then");
        while !output.0.queue.lock().lines.is_empty() {
            thread::yield_now();
        }
        (10..17).for_each(|n| output.push(n.to_string().as_bytes()));
        for line in ["then", "10", "11", "12", "13", "14"] {
            assert_eq!(next(&read), line);
        }
        assert_eq!(next(&read), "2 missing: they were not read in time");
        assert_eq!(count.get(), 87);
    }

    #[test]
    fn lines_that_cannot_be_written_are_counted_and_reported_later() {
        let (output, count, read, fail) = output(100);
        fail.send(ErrorKind::StorageFull).unwrap();
        output.push(b"lost");
        output.flush(TEST_TIMEOUT);
        assert_eq!(count.get(), 1);
        output.push(b"next");
        assert_eq!(next(&read), "1 missing: no storage space");
        assert_eq!(next(&read), "next");
    }

    #[test]
    fn a_capture_has_only_the_lines_of_its_own_thread() {
        let (output, _, read, _fail) = output(100);
        let captured = output.capture_lines(|| {
            output.push(b"own");
            thread::scope(|scope| drop(scope.spawn(|| output.push(b"other"))));
        });
        output.push(b"later");
        assert_eq!(captured, b"own");
        assert_eq!([next(&read), next(&read)], ["other", "later"]);
    }

    #[test]
    fn flush_waits_for_the_last_lines_within_a_limit() {
        let (output, _, read, _fail) = output(100);
        output.push(b"last");
        assert!(!output.flush(Duration::from_millis(20)));
        assert_eq!(next(&read), "last");
        assert!(output.flush(TEST_TIMEOUT));
        assert!(output.0.queue.lock().lines.is_empty());
    }

    #[test]
    fn a_partial_line_is_ended_before_the_next_one() {
        struct FullDisk(Vec<u8>, usize);
        impl Write for FullDisk {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                let max_bytes = self.1.min(bytes.len());
                self.1 -= max_bytes;
                self.0.extend_from_slice(&bytes[..max_bytes]);
                match max_bytes {
                    0 => Err(ErrorKind::StorageFull.into()),
                    _ => Ok(max_bytes),
                }
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let mut out = WholeLineWriter::new(FullDisk(Vec::new(), 6));
        out.write(b"one\n").unwrap();
        out.write(b"two\n").unwrap_err();
        out.write(b"three\n").unwrap_err();
        out.out.1 = 100;
        out.write(b"four\n").unwrap();
        assert_eq!(out.out.0, b"one\ntw\nfour\n");
    }
}
