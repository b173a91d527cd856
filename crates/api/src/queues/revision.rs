//! Compares a queue with the precondition of a request.
//!
//! The entity tag of a queue is its revision. Every command for the registry names the revision on which it
//! was decided, and changes no other, so a precondition that has held for that revision cannot be overtaken.

use sluice_cluster::queues;
use sluice_raft::QueueRevision;

use crate::precondition::{Precondition, entity_tag, precondition_failed};
use crate::prelude::*;

pub(super) fn etag(revision: QueueRevision) -> String {
    entity_tag(revision.get())
}

/// `revision` is `None` if there is no such queue.
pub(super) fn holds(precondition: &Precondition, revision: Option<QueueRevision>) -> bool {
    precondition.holds_for(revision.map(etag).as_deref())
}

pub(super) fn check(
    precondition: &Precondition,
    revision: Option<QueueRevision>,
) -> Result<(), Problem> {
    if holds(precondition, revision) {
        Ok(())
    } else if revision.is_some() && precondition.only_creates() {
        Err(already_exists())
    } else {
        Err(queues::Error::PreconditionFailed.into())
    }
}

/// Describes the error of a `PUT` that has passed [`check`]. Another request may have created the queue since.
pub(super) fn put_problem(error: queues::Error, precondition: &Precondition) -> Problem {
    match error {
        queues::Error::PreconditionFailed if precondition.only_creates() => already_exists(),
        other => other.into(),
    }
}

fn already_exists() -> Problem {
    precondition_failed("This queue already exists.")
}
