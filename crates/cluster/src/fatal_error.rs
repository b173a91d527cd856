//! Defines the errors after which a running node must exit.

use sluice_raft::StoreFailure;
use sluice_runtime::TaskFailure;

/// An error after which a running node must exit.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    #[error("the volume failed, check cluster.data_dir: {0}")]
    Volume(StoreFailure),
    /// The cluster uses commands or formats that this release does not support.
    #[error(
        "the cluster uses commands or formats that this release does not support, run a newer one"
    )]
    TooOld,
    #[error(transparent)]
    Task(TaskFailure),
}
