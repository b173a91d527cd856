//! Limits the time and the memory of work whose cost a client chooses: converting, filtering,
//! parsing and compressing.
//!
//! ```text
//!   Allowance::INLINE ── enough ──▶ done, on the HTTP worker or the session's thread
//!          │ Stop
//!          ▼
//!   reserve the memory in the principal's share ◀──┐
//!          ▼                                       │ Stop::Bytes
//!   on_pool, Allowance::pooled ────────────────────┘
//! ```
//! The work reports what it does with [`spend`] and [`allocate`], and returns early if they fail.
//! Its result is then discarded, so it must be safe to repeat. The allowance belongs to the thread.

use std::cell::RefCell;
use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock, Weak};

use sluice_types::PrincipalName;
use tokio::task::coop::consume_budget;

use crate::{BlockingError, Permits};

/// A step is about the time to parse or write one byte of JSON. These take a few milliseconds.
const INLINE_STEPS: u64 = 2 << 20;
/// The memory that each thread may use without counting it in a budget.
const UNCOUNTED_BYTES: u64 = 2 << 20;
/// After so many steps, the work checks whether its caller still waits.
const CHECK_STEPS: u64 = 64 << 10;

/// One principal can keep all cores busy, and as many threads are left for the others.
static THREADS: LazyLock<Permits> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    Permits::new(2 * cores, cores)
});

thread_local! {
    static METER: RefCell<Option<Meter>> = const { RefCell::new(None) };
    /// Set on a thread of the pool. The caller holds the only strong reference.
    static CALLER: RefCell<Option<Weak<()>>> = const { RefCell::new(None) };
}

/// Why work has ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// It takes too long for a thread that others share.
    Steps,
    /// It needs at least this much memory.
    Bytes(u64),
    /// Nobody waits for it.
    Abandoned,
}

/// What work may still use.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    steps: u64,
    spent: u64,
    bytes: u64,
}

struct Meter {
    left: Allowance,
    allocated: u64,
    next_check: u64,
    stop: Option<Stop>,
}

/// A guard that restores the meter of the outer work, also after a panic.
struct OuterMeter(Option<Meter>);

impl Drop for OuterMeter {
    fn drop(&mut self) {
        METER.set(self.0.take());
    }
}

impl Allowance {
    /// For work on a thread that others share.
    pub const INLINE: Self = Self {
        steps: INLINE_STEPS,
        spent: 0,
        bytes: UNCOUNTED_BYTES,
    };

    /// For work on the threads of the queues. A message needs them many times on its way, and would wait
    /// for the work of others each time.
    pub const BRIEF: Self = Self {
        steps: INLINE_STEPS / 32,
        ..Self::INLINE
    };

    /// For work on the pool. It has no time limit, because its result must not depend on the load.
    pub const POOLED: Self = Self {
        steps: u64::MAX,
        ..Self::INLINE
    };

    /// Sets how much memory the caller has reserved in a budget for the next runs.
    pub fn set_reserved(&mut self, bytes: u64) {
        self.bytes = UNCOUNTED_BYTES.saturating_add(bytes);
    }

    pub fn is_inline(&self) -> bool {
        self.steps <= INLINE_STEPS
    }

    /// Returns the steps of all runs so far.
    pub fn spent(&self) -> u64 {
        self.spent
    }

    /// Runs `work`, and deducts its steps. Its memory counts as free afterwards.
    ///
    /// # Errors
    /// The work has exceeded the allowance.
    pub fn run<T>(&mut self, work: impl FnOnce() -> T) -> Result<T, Stop> {
        let _outer = OuterMeter(METER.replace(Some(Meter {
            left: *self,
            allocated: 0,
            next_check: if self.is_inline() { u64::MAX } else { 0 },
            stop: None,
        })));
        let result = work();
        let Some(meter) = METER.take() else {
            return Ok(result);
        };
        *self = meter.left;
        meter.stop.map_or(Ok(result), Err)
    }

    /// Like [`run`](Self::run), for work that appends to `out`. That counts as its memory too.
    ///
    /// # Errors
    /// The work has exceeded the allowance. Then `out` is unchanged.
    pub fn append<T>(
        &mut self,
        out: &mut Vec<u8>,
        work: impl FnOnce(&mut Vec<u8>) -> T,
    ) -> Result<T, Stop> {
        let start = out.len();
        let capacity = out.capacity();
        let result = self.run(|| {
            let result = work(out);
            let _ = allocate(out.len() - start);
            result
        });
        result.inspect_err(|_| {
            out.truncate(start);
            out.shrink_to(capacity);
        })
    }
}

#[inline]
fn report(change: impl FnOnce(&mut Meter) -> Option<Stop>) -> Result<(), Stop> {
    METER.with_borrow_mut(|meter| {
        let Some(meter) = meter else { return Ok(()) };
        if meter.stop.is_none() {
            meter.stop = change(meter);
        }
        meter.stop.map_or(Ok(()), Err)
    })
}

/// Reports steps of the running work. Outside [`Allowance::run`], there is no limit.
///
/// # Errors
/// The work must end. All further reports fail too.
#[inline]
pub fn spend(steps: usize) -> Result<(), Stop> {
    report(|meter| {
        let left = &mut meter.left;
        let Some(rest) = left.steps.checked_sub(steps as u64) else {
            return Some(Stop::Steps);
        };
        left.steps = rest;
        left.spent += steps as u64;
        if left.spent < meter.next_check {
            return None;
        }
        meter.next_check = left.spent + CHECK_STEPS;
        let is_abandoned = |caller: &Weak<()>| caller.strong_count() == 0;
        let is_over = CALLER.with_borrow(|caller| caller.as_ref().is_some_and(is_abandoned));
        is_over.then_some(Stop::Abandoned)
    })
}

/// Reports memory that the running work needs.
///
/// # Errors
/// As [`spend`].
#[inline]
pub fn allocate(bytes: usize) -> Result<(), Stop> {
    report(|meter| {
        meter.allocated = meter.allocated.saturating_add(bytes as u64);
        (meter.allocated > meter.left.bytes).then_some(Stop::Bytes(meter.allocated))
    })
}

/// Runs a part of the work whose memory is free afterwards.
#[inline]
pub fn temporary<T>(part: impl FnOnce() -> T) -> T {
    let before = METER.with_borrow(|meter| meter.as_ref().map_or(0, |meter| meter.allocated));
    let result = part();
    METER.with_borrow_mut(|meter| meter.iter_mut().for_each(|it| it.allocated = before));
    result
}

/// A meter for the steps and the memory of an output that grows. It holds the length at the last
/// report.
pub struct Output(pub usize);

impl Output {
    /// # Errors
    /// As [`spend`].
    #[inline]
    pub fn grow_to(&mut self, length: usize) -> Result<(), Stop> {
        const MIN_REPORTED_BYTES: usize = 1024;
        let added = length - self.0;
        if added < MIN_REPORTED_BYTES {
            return Ok(());
        }
        self.0 = length;
        spend(added).and_then(|()| allocate(added))
    }
}

/// Runs `work` on one of a few threads, when it is the principal's turn. If the future is dropped,
/// the work does not begin, or gets [`Stop::Abandoned`].
///
/// # Errors
/// The work has panicked, or the runtime is shutting down.
pub async fn on_pool<T: Send + 'static>(
    principal: Option<&PrincipalName>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingError> {
    /// The thread runs other blocking calls afterwards.
    struct ForgetCaller;
    impl Drop for ForgetCaller {
        fn drop(&mut self) {
            CALLER.set(None);
        }
    }
    let permit = THREADS.acquire(principal).await;
    let waiting = Arc::new(());
    let caller = Arc::downgrade(&waiting);
    let running = tokio::task::spawn_blocking(move || {
        let _guards = (permit, ForgetCaller);
        CALLER.set(Some(caller));
        work()
    });
    let ended = running.await;
    ended.map_err(|error| BlockingError::Internal(error.to_string()))
}

/// Runs work that is linear in its input: inline if that is small, and otherwise like [`on_pool`].
///
/// # Errors
/// As [`on_pool`].
pub async fn by_size<T: Send + 'static>(
    principal: Option<&PrincipalName>,
    input_bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingError> {
    const MAX_INLINE_BYTES: usize = 256 << 10;
    if input_bytes <= MAX_INLINE_BYTES {
        Ok(work())
    } else {
        // Boxed, so that the futures of small requests stay small.
        Box::pin(on_pool(principal, work)).await
    }
}

/// Accounts for steps that a task has taken inline, so that it yields after about one inline
/// allowance. `yield_now` is not enough in a response body, which the HTTP server may poll again
/// at once.
pub async fn pause(steps: u64) {
    /// Tokio's cooperative budget of a task.
    const UNITS: u64 = 128;
    for _ in 0..(steps / (INLINE_STEPS / UNITS)).min(UNITS) {
        consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::select;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn work_beyond_its_allowance_has_no_result() {
        let mut inline = Allowance::INLINE;
        let half = || spend(INLINE_STEPS as usize / 2).is_ok();
        assert_eq!([(); 2].map(|()| inline.run(half)), [Ok(true); 2]);
        assert_eq!(inline.run(half), Err(Stop::Steps));
        assert_eq!(spend(usize::MAX), Ok(()), "no work is running");

        let mut pooled = Allowance::POOLED;
        let large = UNCOUNTED_BYTES as usize + 1;
        let mut out = b"before".to_vec();
        let grow = |out: &mut Vec<u8>| out.resize(6 + large, 0);
        assert_eq!(
            pooled.append(&mut out, grow),
            Err(Stop::Bytes(large as u64))
        );
        assert_eq!((&out[..], out.capacity()), (&b"before"[..], 6));
        pooled.set_reserved(1);
        assert_eq!(pooled.append(&mut out, grow), Ok(()));
        let twice = || [(); 2].map(|()| temporary(|| allocate(large)));
        assert_eq!(pooled.run(twice), Ok([Ok(()); 2]));
    }

    #[tokio::test]
    async fn endless_work_leaves_threads_for_others_and_stops_when_nobody_waits() {
        let [greedy, other] = ["greedy", "other"].map(|name| name.parse().unwrap());
        let (running, mut ended) = mpsc::channel::<()>(1);
        let endless = (0..1_000).map(|_| {
            let running = running.clone();
            on_pool(Some(&greedy), move || {
                let _running = running;
                let mut allowance = Allowance::POOLED;
                allowance.run(|| while spend(1).is_ok() {})
            })
        });
        let endless = Box::pin(futures::future::join_all(endless));
        drop(running);
        let test = async {
            // `join_all` yields before it has polled all futures.
            let short = Box::pin(async {
                tokio::task::yield_now().await;
                on_pool(Some(&other), || 7).await
            });
            let first = select(endless, short).await;
            assert!(matches!(first, futures::future::Either::Right((Ok(7), _))));
            drop(first);
            assert_eq!(ended.recv().await, None);
        };
        timeout(Duration::from_secs(60), test).await.unwrap();
    }
}
