//! Logs whether the node is ready.

use parking_lot::Mutex;

use sluice_calls::problem::{Code, Problem};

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
