//! Reports that the store of a Raft member has failed, to the owner of that store.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use tokio::sync::watch;

/// A failed read or write of a Raft member's volume. The process can no longer take part
/// in Raft, since it cannot know what the volume contains.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{operation} failed: {reason}")]
pub struct StoreFailure {
    /// What the store was doing.
    pub operation: &'static str,
    /// The error message of the system.
    pub reason: Arc<str>,
}

impl From<StoreFailure> for io::Error {
    fn from(failure: StoreFailure) -> Self {
        Self::other(failure)
    }
}

/// A handle to wait for the failure of a Raft member's store.
#[derive(Debug, Clone)]
pub struct FailureWatch {
    receiver: watch::Receiver<Option<StoreFailure>>,
}

impl FailureWatch {
    /// Returns the first failure of the Raft store, if there was one.
    pub(crate) fn first_failure(&self) -> Option<StoreFailure> {
        self.receiver.borrow().clone()
    }

    /// Waits until the Raft store has failed, and returns the first failure. Later ones are its
    /// consequences. If the store is closed without a failure, this waits forever. No failure is
    /// lost if the future is dropped.
    pub async fn wait_for_failure(&mut self) -> StoreFailure {
        loop {
            if let Some(failure) = self.receiver.borrow_and_update().clone() {
                return failure;
            }
            if self.receiver.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// A handle that reports the failures of the parts of a Raft member's store. Clones report to the
/// same owner.
#[derive(Debug, Clone)]
pub(crate) struct FailureReporter {
    sender: watch::Sender<Option<StoreFailure>>,
}

impl FailureReporter {
    /// Creates a reporter for a Raft store that has not failed.
    pub(super) fn new() -> Self {
        Self {
            sender: watch::Sender::new(None),
        }
    }

    /// Returns the watch with which the store's owner waits for a failure.
    pub(super) fn subscribe(&self) -> FailureWatch {
        FailureWatch {
            receiver: self.sender.subscribe(),
        }
    }

    /// Returns the first failure of the Raft store, if there was one.
    pub(super) fn first_failure(&self) -> Option<StoreFailure> {
        self.sender.borrow().clone()
    }

    /// Reports a failure of the Raft store. Each [`FailureWatch`] is notified of the first one
    /// only.
    pub(super) fn report(&self, operation: &'static str, error: &dyn Display) -> StoreFailure {
        let reason = error.to_string().into();
        let failure = StoreFailure { operation, reason };
        self.sender.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert_with(|| failure.clone());
            is_first
        });
        failure
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_owner_is_told_of_the_first_failure() {
        let reporter = FailureReporter::new();
        let mut watch = reporter.subscribe();
        reporter.clone().report("append", &"disk full");
        reporter.report("vote", &"the disk failed before");
        assert_eq!(
            watch.wait_for_failure().await.to_string(),
            "append failed: disk full"
        );
        assert_eq!(
            reporter.first_failure().map(|failed| failed.operation),
            Some("append")
        );
    }
}
