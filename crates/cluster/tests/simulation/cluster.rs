//! Runs the nodes in turns, each in its own runtime, and moves their clocks together.

use std::fs::{self, File};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use std::{fmt, io};

use futures::FutureExt;
use sluice_raft::BootInstant;
use sluice_raft::agent::MonotonicClock;
use sluice_types::{Clock, Timestamp};
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::{Instant, advance, sleep_until};
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;

use crate::ms;
use crate::network::{self, network};
use crate::node::{self, Node};

/// How far the clocks move in a turn.
pub(crate) const TICK: Duration = Duration::from_millis(10);

static NOW_MILLIS: AtomicU64 = AtomicU64::new(0);
/// The node whose turn it is, for the log.
static RUNNING: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Returns the time since the run began. Tokio's instants differ between runtimes.
pub(crate) fn now() -> Duration {
    ms(NOW_MILLIS.load(Ordering::Relaxed))
}

/// The clocks of a node, with an origin of their own.
pub(crate) struct NodeClock {
    origin_millis: AtomicU64,
}

impl NodeClock {
    pub(crate) fn with_random_origin() -> Self {
        Self {
            origin_millis: fastrand::u64(..1_000_000).into(),
        }
    }

    /// Moves the monotonic clock forward, as a suspension of the machine does. No timer fires.
    pub(crate) fn jump(&self, time: Duration) {
        let millis = time.as_millis().try_into().unwrap();
        self.origin_millis.fetch_add(millis, Ordering::Relaxed);
    }
}

impl MonotonicClock for NodeClock {
    fn now(&self) -> BootInstant {
        BootInstant::from_origin(ms(self.origin_millis.load(Ordering::Relaxed)) + now())
    }
}

impl Clock for NodeClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(now().as_millis().try_into().unwrap())
    }
}

pub(crate) fn start_log() {
    let prefix: fn(&mut Writer<'_>) -> fmt::Result = |line| {
        write!(line, "{:7.2}", now().as_secs_f64())?;
        match RUNNING.load(Ordering::Relaxed) {
            usize::MAX => write!(line, "   "),
            number => write!(line, " n{number}"),
        }
    };
    let lines = tracing_subscriber::fmt::layer().with_timer(prefix);
    let lines = lines.with_target(false).with_ansi(false);
    let targets = [("sluice", Level::INFO), ("simulation", Level::INFO)];
    tracing_subscriber::registry()
        .with(Targets::new().with_targets(targets))
        .with(lines.with_writer(io::stderr))
        .init();
}

struct Process {
    /// The tasks that are not `Send`, such as those of ports.
    local_tasks: LocalSet,
    runtime: Runtime,
    /// The last turn, on the runtime's clock and as [`now`].
    last_turn: (Instant, Duration),
    is_frozen: bool,
}

impl Process {
    fn new() -> Self {
        // With these intervals, the order of tasks does not depend on how many have run before.
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .global_queue_interval(1)
            .event_interval(u32::MAX)
            .build()
            .unwrap();
        Self {
            last_turn: (runtime.block_on(async { Instant::now() }), now()),
            local_tasks: LocalSet::new(),
            runtime,
            is_frozen: false,
        }
    }

    fn take_turn(&mut self) {
        let passed = now() - self.last_turn.1;
        self.last_turn = (self.last_turn.0 + passed, now());
        self.local_tasks.block_on(&self.runtime, async {
            if passed > TICK {
                // After a freeze, all timers fire late.
                advance(passed - TICK).await;
            }
            sleep_until(self.last_turn.0).await;
        });
    }
}

pub(crate) struct Cluster {
    /// Runs the clients and the messages in transit.
    outside: Process,
    nodes: Vec<Option<Process>>,
    /// The number of `cluster.peers`, which stays when the cluster is scaled.
    peer_count: usize,
}

impl Cluster {
    pub(crate) fn new(size: usize) -> Self {
        let outside = Process::new();
        network::start(outside.runtime.handle().clone());
        let mut cluster = Self {
            outside,
            nodes: Vec::new(),
            peer_count: size,
        };
        cluster.resize(size);
        cluster
    }

    /// Starts or kills the nodes with the highest numbers.
    pub(crate) fn resize(&mut self, size: usize) {
        (size..self.size()).for_each(|number| self.kill(number));
        self.nodes.resize_with(size, || None);
        (0..size).for_each(|number| self.start(number));
    }

    pub(crate) fn size(&self) -> usize {
        self.nodes.len()
    }

    /// Starts a node on its volume, unless it runs.
    pub(crate) fn start(&mut self, number: usize) {
        if self.nodes[number].is_none() {
            let process = Process::new();
            process.runtime.spawn(node::start(number, self.peer_count));
            self.nodes[number] = Some(process);
        }
    }

    pub(crate) fn kill(&mut self, number: usize) {
        let node = network().nodes.remove(&number);
        drop((node, self.nodes[number].take()));
        // The thread that writes the log ends a little later.
        if let Ok(volume) = File::open(node::volume(number).join("lock")) {
            volume.lock().unwrap();
        }
    }

    pub(crate) fn lose_volume(&mut self, number: usize) {
        self.kill(number);
        fs::remove_dir_all(node::volume(number)).unwrap();
    }

    pub(crate) fn set_frozen(&mut self, number: usize, is_frozen: bool) {
        if let Some(process) = &mut self.nodes[number] {
            process.is_frozen = is_frozen;
            network().last_freeze = now();
        }
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let end = now() + time;
        while now() < end {
            NOW_MILLIS.fetch_add(TICK.as_millis() as u64, Ordering::Relaxed);
            self.outside.take_turn();
            for (number, process) in self.nodes.iter_mut().enumerate() {
                if let Some(process) = process.as_mut().filter(|it| !it.is_frozen) {
                    RUNNING.store(number, Ordering::Relaxed);
                    process.take_turn();
                }
            }
            RUNNING.store(usize::MAX, Ordering::Relaxed);
        }
    }

    /// Starts a task on a node. It need not be `Send`.
    pub(crate) fn spawn_local(
        &self,
        number: usize,
        task: impl Future<Output = ()> + 'static,
    ) -> JoinHandle<()> {
        let process = self.nodes[number].as_ref().unwrap();
        process.local_tasks.spawn_local(task)
    }

    /// Runs a task on a node, and returns its result.
    pub(crate) fn call<F>(&mut self, number: usize, task: impl FnOnce(Arc<Node>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let node = network().nodes[&number].clone();
        let task = node.runtime.clone().spawn(task(node));
        self.run_until(ms(30_000), || {
            if task.is_finished() {
                Ok(())
            } else {
                Err(format!("n{number} has not responded"))
            }
        });
        task.now_or_never().unwrap().unwrap()
    }

    /// Runs for this time, and calls `check` after each tick.
    pub(crate) fn run_and_check(&mut self, time: Duration, mut check: impl FnMut()) {
        let end = now() + time;
        while now() < end {
            self.run_for(TICK);
            check();
        }
    }

    /// Like [`Self::run_until`], but stops in the first tick in which `check` returns a value.
    #[track_caller]
    pub(crate) fn wait_for<T>(
        &mut self,
        within: Duration,
        mut check: impl FnMut() -> Result<T, String>,
    ) -> T {
        let deadline = now() + within;
        loop {
            match check() {
                Ok(value) => return value,
                Err(problem) => assert!(now() < deadline, "after {within:?}, {problem}"),
            }
            self.run_for(TICK);
        }
    }

    /// Runs until `check` succeeds, and panics with its error if that takes too long.
    pub(crate) fn run_until(&mut self, within: Duration, check: impl Fn() -> Result<(), String>) {
        let deadline = now() + within;
        while let Err(problem) = check() {
            assert!(now() < deadline, "after {within:?}, {problem}");
            self.run_for(ms(200));
        }
    }
}
