//! Counts what the workers of each queue have received from this node.

use std::collections::HashMap;

use parking_lot::Mutex;
use sluice_api_types::queues::{Worker, WorkerId};
use sluice_types::{QueueName, Timestamp};

/// For how many milliseconds after its last request a worker is listed.
const RETENTION_MS: i64 = 15 * 60_000;
/// Idle workers are forgotten each time that this many have been added.
const MAX_IDLE: usize = 5_000;

fn is_recent(worker: &Worker, now: Timestamp) -> bool {
    worker.waiting > 0 || worker.last_at > now.as_millis() - RETENTION_MS
}

/// The workers of all queues.
#[derive(Default)]
pub struct QueueWorkers(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    workers: HashMap<(QueueName, WorkerId), Worker>,
    /// How many workers were left when idle ones were last forgotten.
    kept: usize,
}

impl QueueWorkers {
    /// Notes a request of a worker.
    pub fn note(
        &self,
        queue: &QueueName,
        id: &WorkerId,
        now: Timestamp,
        change: impl FnOnce(&mut Worker),
    ) {
        let Inner { workers, kept } = &mut *self.0.lock();
        if workers.len() >= *kept + MAX_IDLE {
            workers.retain(|_, it| is_recent(it, now));
            if workers.len() >= MAX_IDLE {
                workers.retain(|_, it| it.waiting > 0);
            }
            *kept = workers.len();
        }
        let new = || Worker {
            id: id.clone(),
            ..Worker::default()
        };
        let key = (queue.clone(), id.clone());
        let worker = workers.entry(key).or_insert_with(new);
        worker.last_at = now.as_millis();
        change(worker);
    }

    /// Returns the recent workers of a queue.
    pub fn of(&self, queue: &QueueName, now: Timestamp) -> Vec<Worker> {
        let inner = self.0.lock();
        let workers = inner.workers.iter();
        let recent = workers.filter(|((of, _), it)| of == queue && is_recent(it, now));
        recent.map(|(_, it)| it.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[test]
    fn a_flood_of_addresses_needs_bounded_memory_and_displaces_no_waiting_worker() {
        let workers = QueueWorkers::default();
        let queue = "jobs".parse().unwrap();
        let now = Timestamp::from_millis(RETENTION_MS);
        workers.note(&queue, &WorkerId::default(), now, |it| it.waiting += 1);
        for number in 0..5 * MAX_IDLE as u32 {
            let id = WorkerId {
                address: Some(IpAddr::from(number.to_be_bytes())),
                ..WorkerId::default()
            };
            workers.note(&queue, &id, now, |_| {});
        }
        assert!(workers.of(&queue, now).len() <= 2 * MAX_IDLE);
        let later = workers.of(&queue, Timestamp::from_millis(2 * RETENTION_MS));
        assert_eq!((later.len(), later[0].waiting), (1, 1));
    }
}
