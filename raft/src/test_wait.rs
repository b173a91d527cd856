//! Lets the tests of Raft nodes wait for a condition.

use std::future::Future;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// How long a test waits. Nothing takes that long, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until `check` returns a value, and returns it. Panics after [`TIMEOUT`].
pub(crate) async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut check: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(5)).await;
    }
}
