//! Returns the memory that librdkafka has freed to the system. Otherwise the C library keeps it in
//! the heap of the thread that allocated it: tens of megabytes for each session whose fetched
//! records were dropped.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sluice_runtime::BlockingPool;

use super::ffi;

/// How long after records are dropped librdkafka has freed them. Calls within this time are
/// combined.
const TRIM_DELAY: Duration = Duration::from_secs(1);

/// Whether a call is already scheduled. It concerns all heaps of the process.
static IS_SCHEDULED: AtomicBool = AtomicBool::new(false);

/// Returns the memory that librdkafka has freed to the system soon, at most once per second.
pub fn trim_memory_soon(blocking: &BlockingPool) {
    if !IS_SCHEDULED.swap(true, Ordering::Relaxed) {
        blocking.run_later(TRIM_DELAY, || {
            IS_SCHEDULED.store(false, Ordering::Relaxed);
            ffi::trim_memory();
        });
    }
}
