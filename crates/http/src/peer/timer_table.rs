//! Stores entries by id, such as pending acknowledgements, and times each out after the same
//! duration.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};
use uuid::Uuid;

/// A table of entries, such as pending delivery acknowledgements, with a timer each. One task waits
/// for all timers, and runs only while there are entries. Clones share the entries.
pub(super) struct TimerTable<T>(Arc<TimerTableInner<T>>);

/// Called with an entry whose timer has ended.
type OnTimeout<T> = Box<dyn Fn(Uuid, &T) -> AfterTimeout + Send + Sync>;

struct TimerTableInner<T> {
    duration: Duration,
    on_timeout: OnTimeout<T>,
    /// A runtime that continues to run when the thread that added an entry ends.
    runtime: Handle,
    entries: Mutex<TimedEntries<T>>,
}

struct TimedEntries<T> {
    by_id: HashMap<Uuid, TimedEntry<T>>,
    /// Whether a task waits for the timers.
    is_watched: bool,
}

struct TimedEntry<T> {
    timeout_at: Instant,
    value: T,
}

/// Whether an entry is removed or its timer restarts after a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterTimeout {
    /// The entry is dropped.
    Remove,
    /// The timer starts again.
    Restart,
}

impl<T: Send + 'static> TimerTable<T> {
    /// Creates an empty table. `on_timeout` is called when the timer of an entry has ended, and
    /// must not use the table. Call this within a tokio runtime, on which the timers then run.
    pub(super) fn new(
        duration: Duration,
        on_timeout: impl Fn(Uuid, &T) -> AfterTimeout + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(TimerTableInner {
            duration,
            on_timeout: Box::new(on_timeout),
            runtime: Handle::current(),
            entries: Mutex::new(TimedEntries {
                by_id: HashMap::new(),
                is_watched: false,
            }),
        }))
    }

    /// Adds an entry, and starts its timer.
    pub(super) fn insert(&self, id: Uuid, value: T) {
        let timeout_at = Instant::now() + self.0.duration;
        let mut entries = self.lock();
        entries.by_id.insert(id, TimedEntry { timeout_at, value });
        if !mem::replace(&mut entries.is_watched, true) {
            self.0.runtime.spawn(self.clone().watch(timeout_at));
        }
    }

    /// Starts the timer of an entry again, if it is still there.
    pub(super) fn restart(&self, id: &Uuid) {
        if let Some(entry) = self.lock().by_id.get_mut(id) {
            entry.timeout_at = Instant::now() + self.0.duration;
        }
    }

    /// Removes an entry; `None` if it is not there any more.
    pub(super) fn remove(&self, id: &Uuid) -> Option<T> {
        let removed = self.lock().by_id.remove(id);
        removed.map(|entry| entry.value)
    }

    pub(super) fn remove_if(&self, matches: impl Fn(&T) -> bool) -> Vec<T> {
        let mut entries = self.lock();
        let removed = entries.by_id.extract_if(|_, entry| matches(&entry.value));
        removed.map(|(_, entry)| entry.value).collect()
    }

    /// Waits for the timers until there are no entries. All timers have the same length, so no new
    /// one ends before those that are already running.
    async fn watch(self, mut next_timeout: Instant) {
        loop {
            sleep_until(next_timeout).await;
            match self.handle_timeouts() {
                Some(later) => next_timeout = later,
                None => return,
            }
        }
    }

    /// Handles the timers that have ended. Returns when the next one ends; `None` if there are no
    /// entries. Then the next entry starts a new task.
    fn handle_timeouts(&self) -> Option<Instant> {
        let now = Instant::now();
        let mut entries = self.lock();
        let removed = entries.by_id.extract_if(|id, entry| {
            if entry.timeout_at > now {
                return false;
            }
            entry.timeout_at = now + self.0.duration;
            (self.0.on_timeout)(*id, &entry.value) == AfterTimeout::Remove
        });
        let removed: Vec<(Uuid, TimedEntry<T>)> = removed.collect();
        let next_timeout = entries.by_id.values().map(|entry| entry.timeout_at).min();
        entries.is_watched = next_timeout.is_some();
        drop(entries);
        // The table is not locked while the values are dropped.
        drop(removed);
        next_timeout
    }

    fn lock(&self) -> MutexGuard<'_, TimedEntries<T>> {
        self.0.entries.lock()
    }
}

impl<T> Clone for TimerTable<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Counts the timeouts, and keeps the entry until there were two.
    fn count(_: Uuid, timeouts: &Arc<AtomicU32>) -> AfterTimeout {
        match timeouts.fetch_add(1, Ordering::Relaxed) {
            0 => AfterTimeout::Restart,
            _ => AfterTimeout::Remove,
        }
    }

    fn insert(table: &TimerTable<Arc<AtomicU32>>) -> (Uuid, Arc<AtomicU32>) {
        let id = Uuid::new_v4();
        let timeouts = Arc::default();
        table.insert(id, Arc::clone(&timeouts));
        (id, timeouts)
    }

    #[tokio::test(start_paused = true)]
    async fn each_entry_has_its_own_timer() {
        let table = TimerTable::new(10 * SECOND, count);
        let (_, first) = insert(&table);
        sleep(3 * SECOND).await;
        let (restarted, second) = insert(&table);
        let (removed, third) = insert(&table);
        sleep(6 * SECOND).await;
        table.restart(&restarted);
        assert!(table.remove(&removed).is_some());
        let timeouts = || [&first, &second, &third].map(|count| count.load(Ordering::Relaxed));
        assert_eq!(timeouts(), [0, 0, 0]);
        sleep(9 * SECOND).await;
        assert_eq!(timeouts(), [1, 0, 0], "10 s after the first one was added");
        sleep(2 * SECOND - SECOND / 2).await;
        assert_eq!(
            timeouts(),
            [1, 1, 0],
            "10 s after the second one was restarted"
        );
        sleep(10 * SECOND).await;
        assert_eq!(timeouts(), [2, 2, 0]);
        assert!(table.remove(&restarted).is_none());
        let (_, fourth) = insert(&table);
        sleep(11 * SECOND).await;
        assert_eq!(
            fourth.load(Ordering::Relaxed),
            1,
            "the table was empty before"
        );
    }
}
