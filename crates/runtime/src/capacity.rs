//! Admits work while the process has open files, threads and memory for it. It measures what is in
//! use, so nothing is set aside for work that does not exist.
//!
//! ```text
//!   open files, in steps of 1/64
//!   |---------------------------------------|----|----|--------------| limit
//!    new sessions, streams, queues, readers ^    |    |              |
//!    takeovers, producers, requests, unused      |    |              |
//!      connections ------------------------------^    |              |
//!    Kafka clients that exist, and grow --------------^              |
//!    the admin port, the volume, a few connections of each port -----^
//! ```
//! A Kafka client opens its threads and connections after it was admitted. Until a measurement
//! shows them, its maximum need is reserved, which holds back only other Kafka clients.

use std::collections::BTreeMap;
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use sluice_types::{Limit, PrincipalName};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::{Budget, Count, Deadline, Reservation};

/// How long a Kafka client may need for its connections after it has started.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// How long a Kafka client counts as starting at most. The rebalance for which a session waits may
/// itself wait for sessions that are not admitted yet.
const MAX_START_TIME: Duration = Duration::from_secs(5);

/// The longest and the shortest time between measurements. Before Linux 6.2, one takes
/// milliseconds.
const MAX_INTERVAL: Duration = Duration::from_secs(1);
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The threads that pools start when they have work.
const POOL_THREADS: u64 = 64;

/// A socket and an eventfd. Without Linux, a pipe replaces the eventfd.
const FILES_PER_BROKER: u64 = if cfg!(target_os = "linux") { 2 } else { 3 };

/// The memory of a Kafka client until it is measured, and what each partition adds.
const CLIENT_BYTES: u64 = 4 << 20;
const PARTITION_BYTES: u64 = 4 << 10;

static OF_PROCESS: OnceLock<Capacity> = OnceLock::new();

/// Numbers of what the system limits for a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// File descriptors: files, sockets and pipes.
    pub open_files: u64,
    pub threads: u64,
    pub memory_bytes: u64,
}

/// The descriptors and threads that must remain after a Kafka client starts.
#[derive(Clone, Copy, Debug)]
pub struct Headroom {
    /// New work leaves capacity for the requests and producers of the work that the node has.
    pub is_new: bool,
    /// Whether the client is a session. These start in large numbers, so other clients do not wait
    /// for them to be measured.
    pub is_session: bool,
    /// The sessions of this node. The client of each needs a connection.
    pub sessions: u64,
    /// How much must stay free, in percent of what these sessions use.
    pub free_percent: u64,
    /// The number of partitions in the client's topics, if known.
    pub partitions: u64,
}

impl Headroom {
    pub const NEW: Self = Self {
        is_new: true,
        ..Self::NEEDED
    };
    /// For work that the cluster has already accepted.
    pub const NEEDED: Self = Self {
        is_new: false,
        is_session: false,
        sessions: 0,
        free_percent: 0,
        partitions: 0,
    };
    /// For a session that the cluster has already accepted.
    pub const TAKEOVER: Self = Self {
        is_session: true,
        ..Self::NEEDED
    };
}

/// The open files and threads of the process, which decide whether it accepts more work.
pub struct Capacity {
    limits: Resources,
    measure: Box<dyn Fn() -> Resources + Send + Sync>,
    /// What cannot be closed: the connections of requests and streams, and `State::reserved`.
    open_files: Budget<Count>,
    /// The number of accepted connections, used or not.
    connections: Budget<Count>,
    state: Mutex<State>,
    admitted: Notify,
}

struct State {
    /// What is in use, without the accepted connections.
    measured: Resources,
    measured_at: Option<Instant>,
    /// The open files of `measured`.
    reserved: Reservation<Count>,
    /// The addresses for which a Kafka client can have a thread.
    brokers: u64,
    /// The admitted Kafka clients that `measured` may not include, by their number.
    starting: BTreeMap<u64, StartingClient>,
    admissions: u64,
}

struct StartingClient {
    is_session: bool,
    partitions: u64,
    settled_at: Instant,
}

/// The capacity that is reserved for a Kafka client. Drop it when the client knows which brokers it
/// needs.
#[derive(Default)]
pub struct Admission(Option<(&'static Capacity, u64)>);

impl Drop for Admission {
    fn drop(&mut self) {
        if let Some((capacity, number)) = self.0
            && let Some(client) = capacity.state.lock().starting.get_mut(&number)
        {
            client.settled_at = client.settled_at.min(Instant::now() + SETTLE_TIME);
        }
    }
}

impl State {
    /// Returns the most that a Kafka client can need. librdkafka has a main thread, and a thread
    /// and files for each broker, for the coordinator and for an internal broker. A producer has one
    /// more thread.
    fn client(&self) -> Resources {
        Resources {
            open_files: FILES_PER_BROKER * (self.brokers + 2),
            threads: self.brokers + 4,
            memory_bytes: CLIENT_BYTES,
        }
    }
}

fn step(limits: Resources) -> u64 {
    (limits.open_files / 64).clamp(32, 1_024)
}

impl Capacity {
    fn new(limits: Resources, measure: impl Fn() -> Resources + Send + Sync + 'static) -> Self {
        let open_files = Budget::count(limits.open_files.saturating_sub(4 * step(limits)));
        Self {
            limits,
            measure: Box::new(measure),
            state: Mutex::new(State {
                measured: Resources::default(),
                measured_at: None,
                reserved: open_files.clone().begin(),
                brokers: 0,
                starting: BTreeMap::new(),
                admissions: 0,
            }),
            open_files,
            connections: Budget::count(u64::MAX),
            admitted: Notify::new(),
        }
    }

    /// Sets the limits of the process, and how to measure what it uses. Only the first call counts.
    pub fn init(limits: Resources, measure: fn() -> Resources) -> &'static Self {
        OF_PROCESS.get_or_init(|| Self::new(limits, measure))
    }

    /// Returns the capacity of this process. It is unlimited without [`init`](Self::init).
    pub fn of_process() -> &'static Self {
        static UNLIMITED: LazyLock<Capacity> = LazyLock::new(|| {
            let limits = Resources {
                open_files: u64::MAX,
                threads: u64::MAX,
                memory_bytes: u64::MAX,
            };
            Capacity::new(limits, Resources::default)
        });
        OF_PROCESS.get().unwrap_or_else(|| &UNLIMITED)
    }

    /// Sets for how many addresses a Kafka client can have a thread: brokers and bootstrap servers.
    pub fn set_brokers(&self, brokers: usize) {
        self.state.lock().brokers = brokers as u64;
    }

    /// Returns the distance between the marks in the drawing of this module.
    pub fn step(&self) -> u64 {
        step(self.limits)
    }

    /// Returns the number of open files from which Kafka clients get no more.
    pub fn kafka_limit(&self) -> u64 {
        self.open_files.limit() + self.step()
    }

    /// Returns the budget in which requests and streams count their connections.
    pub fn open_files(&self) -> &Budget<Count> {
        &self.open_files
    }

    /// Counts an accepted connection, until the result is dropped.
    pub fn count_connection(&self) -> Reservation<Count> {
        self.connections.clone().force_reserve(1)
    }

    /// Returns how many open files the streams or pushes of a principal can still take.
    pub fn free_files(&self, principal: Option<&PrincipalName>) -> u64 {
        let margin = self.step() + 2 * self.state.lock().client().open_files;
        let free = self.open_files.of(principal).headroom();
        free.saturating_sub(margin)
    }

    /// Returns the memory that was free at the last measurement.
    pub fn free_bytes(&self) -> u64 {
        let used = self.state.lock().measured.memory_bytes;
        self.limits.memory_bytes.saturating_sub(used)
    }

    /// Admits a Kafka client.
    ///
    /// # Errors
    /// The limit that leaves no capacity for it, maybe only while other clients start.
    pub fn admit(&'static self, mut headroom: Headroom) -> Result<Admission, Limit> {
        let mut state = self.update();
        let is_session = headroom.is_session;
        let partitions = headroom.partitions;
        let starting = state.starting.values();
        let starting = starting.filter(|it| is_session || !it.is_session);
        headroom.partitions += starting.clone().map(|it| it.partitions).sum::<u64>();
        self.fit(&state, starting.count() as u64 + 1, headroom)?;
        state.admissions += 1;
        let number = state.admissions;
        let settled_at = Instant::now() + MAX_START_TIME;
        let client = StartingClient {
            is_session,
            partitions,
            settled_at,
        };
        state.starting.insert(number, client);
        self.admitted.notify_one();
        Ok(Admission(Some((self, number))))
    }

    /// Like [`admit`](Self::admit), but waits until the deadline while only the clients that are
    /// starting leave no capacity.
    ///
    /// # Errors
    /// The limit that leaves no capacity.
    pub async fn wait_to_admit(
        &'static self,
        headroom: impl Fn() -> Headroom,
        deadline: Deadline,
    ) -> Result<Admission, Limit> {
        loop {
            let headroom = headroom();
            let admitted = self.admit(headroom);
            if admitted.is_ok() || deadline.remaining() <= MIN_INTERVAL {
                return admitted;
            }
            self.check(headroom)?;
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Checks whether the last measurement leaves capacity for a Kafka client.
    ///
    /// # Errors
    /// The limit that leaves none.
    pub fn check(&self, headroom: Headroom) -> Result<(), Limit> {
        self.fit(&self.state.lock(), 1, headroom)
    }

    /// Like [`check`](Self::check), but measures first, unless that has just been done.
    ///
    /// # Errors
    /// The limit that leaves no capacity.
    pub fn check_now(&self, headroom: Headroom) -> Result<(), Limit> {
        self.fit(&self.update(), 1, headroom)
    }

    /// Returns how much of the scarcest resource is taken: above 1, [`check`](Self::check) fails.
    pub fn used_ratio(&self, headroom: Headroom) -> f64 {
        let needed = self.needed(&self.state.lock(), 1, headroom);
        let open_files = needed.open_files as f64 / self.open_files.limit() as f64;
        let threads = needed.threads as f64 / self.limits.threads as f64;
        let memory = needed.memory_bytes as f64 / self.limits.memory_bytes as f64;
        open_files.max(threads).max(memory)
    }

    /// Returns whether the Kafka clients have outgrown their capacity since they were admitted.
    pub fn is_exceeded(&self) -> bool {
        self.fit(&self.state.lock(), 0, Headroom::NEEDED).is_err()
    }

    /// Waits for an admission, but at most for a second, and measures. Returns how many unused
    /// connections must be closed.
    pub async fn next_excess(&self) -> u64 {
        let _ = timeout(MAX_INTERVAL, self.admitted.notified()).await;
        let state = self.update();
        // Few clients need all that they can, and the next measurement shows those that do.
        let starting = state.starting.len() as u64 * state.client().open_files;
        let starting = starting.min(self.open_files.limit() / 4);
        let open = state.measured.open_files + starting + self.connections.used();
        open.saturating_sub(self.open_files.limit())
    }

    fn update(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let now = Instant::now();
        if state.measured_at.is_none_or(|at| now >= at + MIN_INTERVAL) {
            state.starting.retain(|_, client| now < client.settled_at);
            let mut used = (self.measure)();
            used.open_files = used.open_files.saturating_sub(self.connections.used());
            state.measured = used;
            state.measured_at = Some(now);
            state.reserved.force_set(used.open_files);
        }
        state
    }

    /// Checks whether this many Kafka clients fit beside what was measured.
    fn fit(&self, state: &State, clients: u64, headroom: Headroom) -> Result<(), Limit> {
        let needed = self.needed(state, clients, headroom);
        if needed.memory_bytes > self.limits.memory_bytes {
            Err(Limit::MemoryBytes)
        } else if needed.open_files > self.open_files.limit() {
            Err(Limit::OpenFiles)
        } else if needed.threads > self.limits.threads {
            Err(Limit::Threads)
        } else {
            Ok(())
        }
    }

    fn needed(&self, state: &State, clients: u64, headroom: Headroom) -> Resources {
        let measured = state.measured;
        let client = state.client();
        let new = u64::from(headroom.is_new);
        let needed = |measured: u64, each: u64| {
            let used = measured + clients * each;
            let of_sessions = used.min((headroom.sessions + clients) * each);
            used + of_sessions * headroom.free_percent / 100 + new * 2 * each
        };
        // The connections that requests have opened themselves are in the measurement.
        let connections = self.open_files.used() - state.reserved.amount();
        let connections = connections.min(self.connections.used());
        let open_files = needed(measured.open_files, client.open_files)
            + connections.max(headroom.sessions)
            + new * self.step();
        let unmeasured = clients * client.memory_bytes + headroom.partitions * PARTITION_BYTES;
        Resources {
            open_files,
            threads: needed(measured.threads, client.threads) + POOL_THREADS,
            // The measurement includes records, which give way to sessions.
            memory_bytes: (measured.memory_bytes + unmeasured) * (3 + new) / 3,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;
    use std::sync::Arc;

    use super::*;

    /// Returns the capacity of a process whose clients can need 96 open files, and what it measures.
    fn process(open_files: u64, threads: u64) -> (&'static Capacity, Arc<Mutex<Resources>>) {
        let used = Arc::new(Mutex::new(Resources::default()));
        let measured = used.clone();
        let limits = Resources {
            open_files,
            threads,
            memory_bytes: 1 << 30,
        };
        let capacity = Box::leak(Box::new(Capacity::new(limits, move || *measured.lock())));
        capacity.set_brokers(96 / FILES_PER_BROKER as usize - 2);
        (capacity, used)
    }

    fn admit_all(capacity: &'static Capacity, headroom: Headroom) -> Vec<Admission> {
        from_fn(|| capacity.admit(headroom).ok()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn clients_count_with_the_most_that_they_can_need_until_they_are_measured() {
        let (capacity, used) = process(4_096, u64::MAX);
        let admit = || capacity.wait_to_admit(|| Headroom::NEW, Deadline::after(2 * SETTLE_TIME));
        let starting = admit_all(capacity, Headroom::NEW);
        assert_eq!(starting.len(), 37);
        assert_eq!(admit().await.err(), Some(Limit::OpenFiles));
        used.lock().open_files = 37 * 13;
        drop(starting);
        assert!(capacity.admit(Headroom::NEW).is_err());
        let _first = admit().await.unwrap();
        assert_eq!(admit_all(capacity, Headroom::NEW).len(), 31);
    }

    #[tokio::test(start_paused = true)]
    async fn takeovers_get_the_headroom_that_new_sessions_leave() {
        let (capacity, used) = process(u64::MAX, 1_152);
        // A client can need 34 threads.
        capacity.set_brokers(30);
        let in_cluster = Headroom {
            free_percent: 50,
            ..Headroom::NEW
        };
        let new = admit_all(capacity, in_cluster);
        let taken_over = admit_all(capacity, Headroom::NEEDED);
        assert_eq!((new.len(), taken_over.len()), (20, 12));
        assert_eq!(capacity.admit(Headroom::NEEDED).err(), Some(Limit::Threads));
        for (threads, is_exceeded) in [(32 * 34, false), (32 * 35, true)] {
            used.lock().threads = threads;
            sleep(MIN_INTERVAL).await;
            capacity.next_excess().await;
            assert_eq!(capacity.is_exceeded(), is_exceeded);
            assert!((1.0..1.1).contains(&capacity.used_ratio(Headroom::NEEDED)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn new_clients_leave_a_quarter_of_the_memory() {
        let (capacity, used) = process(u64::MAX, u64::MAX);
        used.lock().memory_bytes = 760 << 20;
        let new = admit_all(capacity, Headroom::NEW);
        let taken_over = admit_all(capacity, Headroom::TAKEOVER);
        assert_eq!((new.len(), taken_over.len()), (2, 64));
        let refused = capacity.admit(Headroom::TAKEOVER).err();
        assert_eq!(refused, Some(Limit::MemoryBytes));
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_start_together_count_with_their_partitions() {
        let (capacity, _) = process(u64::MAX, u64::MAX);
        let wide = Headroom {
            partitions: 15 << 10,
            ..Headroom::TAKEOVER
        };
        assert_eq!(admit_all(capacity, wide).len(), 16);
    }

    #[tokio::test(start_paused = true)]
    async fn a_takeover_delays_only_other_sessions_and_not_for_long() {
        let (capacity, _) = process(4_096, u64::MAX);
        let free = capacity.free_files(None);
        let joining = admit_all(capacity, Headroom::TAKEOVER);
        assert_eq!(joining.len(), 40);
        let _connections: Vec<_> = (0..2_000).map(|_| capacity.count_connection()).collect();
        assert_eq!(capacity.next_excess().await, 0);
        assert_eq!(capacity.free_files(None), free);
        assert!(capacity.admit(Headroom::NEW).is_ok());
        sleep(MAX_START_TIME).await;
        assert_eq!(admit_all(capacity, Headroom::TAKEOVER).len(), 40);
    }

    #[tokio::test(start_paused = true)]
    async fn unused_connections_free_capacity_for_clients_and_used_ones_do_not() {
        let (capacity, used) = process(4_096, u64::MAX);
        let _connections: Vec<_> = (0..3_840).map(|_| capacity.count_connection()).collect();
        used.lock().open_files = 3_840;
        let _admission = capacity.admit(Headroom::NEW).unwrap();
        assert_eq!(capacity.next_excess().await, 96);
        let _requests = capacity.open_files().clone().try_reserve(3_600).unwrap();
        assert_eq!(capacity.admit(Headroom::NEW).err(), Some(Limit::OpenFiles));
        assert_eq!(capacity.free_files(None), 0);
    }
}
