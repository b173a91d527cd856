//! Lets many requests share the result of expensive work, such as a query to all nodes.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a result is used.
const MAX_AGE: Duration = Duration::from_secs(1);

/// The last result of one type. Its lock is held while the next one is computed.
type Slot<T> = tokio::sync::Mutex<Option<Computed<T>>>;

struct Computed<T> {
    value: Arc<T>,
    at: Instant,
}

/// The last result of each type.
#[derive(Default)]
pub struct SharedResults(Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>);

impl SharedResults {
    /// Returns the result of this type that was computed in the last second, or else computes it.
    /// Other callers wait for that, so `compute` must not depend on who calls.
    pub async fn get<T: Send + Sync + 'static>(&self, compute: impl Future<Output = T>) -> Arc<T> {
        let slot = self.slot::<T>();
        let mut last = slot.lock().await;
        if let Some(recent) = last.as_ref().filter(|it| it.at.elapsed() < MAX_AGE) {
            return Arc::clone(&recent.value);
        }
        let value = Arc::new(compute.await);
        *last = Some(Computed {
            value: Arc::clone(&value),
            at: Instant::now(),
        });
        value
    }

    fn slot<T: Send + Sync + 'static>(&self) -> Arc<Slot<T>> {
        let mut slots = self.0.lock();
        let slot = slots
            .entry(TypeId::of::<T>())
            .or_insert_with(|| Arc::new(Slot::<T>::default()));
        let slot = Arc::clone(slot).downcast();
        slot.expect("a slot is stored under its type")
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simultaneous_callers_share_one_result_for_a_second() {
        let results = SharedResults::default();
        let runs = Cell::new(0_u32);
        let compute = async || {
            sleep(Duration::from_millis(250)).await;
            runs.set(runs.get() + 1);
            runs.get()
        };
        let all = join_all((0..40).map(|_| results.get(compute()))).await;
        assert!(all.iter().all(|result| **result == 1));
        assert_eq!(*results.get(async { "other" }).await, "other");
        advance(MAX_AGE).await;
        assert_eq!(*results.get(compute()).await, 2);
    }
}
