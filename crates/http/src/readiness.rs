//! Checks that the client port responds, and logs whether the node is ready.

use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::error::{Code, Problem};

/// Less than the timeout of the chart's probes, so that they get the reason.
const MAX_WORKER_DELAY: Duration = Duration::from_secs(4);

/// The threads that serve the client port. Each connection belongs to one of them.
#[derive(Debug, Default)]
pub struct ClientWorkers(Mutex<Vec<Handle>>);

impl ClientWorkers {
    /// Adds the thread that calls this. It must run a tokio runtime of its own.
    pub fn add_current(&self) {
        self.0.lock().push(Handle::current());
    }

    /// Lets each thread run an empty task.
    ///
    /// # Errors
    /// [`Code::ClientPortBlocked`] if one of them does not get to it within four seconds.
    pub async fn check(&self) -> Result<(), Problem> {
        let tasks = join_all(self.0.lock().iter().map(|worker| worker.spawn(async {})));
        let blocked = |_| {
            let detail = "A thread that serves the client port does not respond: if this lasts, restart the node.";
            Problem::new(Code::ClientPortBlocked, detail)
        };
        let ran = timeout(MAX_WORKER_DELAY, tasks).await;
        ran.map(drop).map_err(blocked)
    }
}

/// The last result of the node's readiness probes. They come every second, so only changes are
/// logged.
#[derive(Debug, Default)]
pub struct ReadinessLog(Mutex<Option<Code>>);

impl ReadinessLog {
    /// Logs the result of a readiness probe if it has changed. Returns whether it has.
    pub fn log_change(&self, problem: Option<&Problem>) -> bool {
        let mut last = self.0.lock();
        let current = problem.map(|problem| problem.code);
        if std::mem::replace(&mut *last, current) == current {
            return false;
        }
        match problem {
            Some(problem) if problem.code == Code::ShuttingDown => {
                tracing::info!("not ready: the node is stopping");
            }
            Some(problem) => {
                let code = problem.code.info().code;
                tracing::warn!(code, cause = &*problem.detail, "not ready");
            }
            None => tracing::info!("ready"),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_is_logged_only_when_it_changes() {
        let readiness = ReadinessLog::default();
        let unjoined = Problem::new(Code::NoQuorum, "The node has not joined its cluster.");
        assert!(!readiness.log_change(None));
        assert!(readiness.log_change(Some(&unjoined)));
        assert!(!readiness.log_change(Some(&unjoined)));
        assert!(readiness.log_change(Some(&Problem::new(
            Code::ShuttingDown,
            "The node is stopping."
        ))));
        assert!(readiness.log_change(None));
    }
}
