//! A session tracks the op that is running, so that it can cancel it if others wait too long.

use std::cell::Cell;
use std::rc::Rc;

use futures::future::AbortHandle;

/// Selects how the running op ends when a rebalance has waited for it too long. The op sets this
/// value while it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum TimeoutAction {
    /// The op is cancelled: it has changed nothing yet, or cancelling it does no harm.
    #[default]
    Abort,
    /// The op writes to the registry, so the state there is unknown. The session is opened again,
    /// and its new epoch invalidates a write that is still in flight.
    Reopen,
    /// The registry may already have what the op writes. The op runs to its end, which brings the
    /// session into the same state.
    Continue,
}

/// Tells whether Kafka, the node or a client has caused an op of the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpSource {
    /// The Kafka group, or the session itself.
    Kafka,
    /// The node, or auto-commit. Such an op is cancelled like a client's when a rebalance has
    /// waited for it too long.
    Node,
    Client,
}

/// Tracks the session's running op, if there is one. Timers refer to an op by its id, because
/// another op may be running when they fire.
#[derive(Default)]
pub(super) struct RunningOp {
    /// The id of the op that was started last.
    last_id: u64,
    running: Option<(OpSource, AbortHandle)>,
    timeout_action: Rc<Cell<TimeoutAction>>,
}

impl RunningOp {
    /// Notes that the session starts an op, and returns the op's id.
    pub(super) fn start(&mut self, source: OpSource, abort: AbortHandle) -> u64 {
        self.last_id += 1;
        self.running = Some((source, abort));
        self.timeout_action.set(TimeoutAction::Abort);
        self.last_id
    }

    /// Returns the id and the source of the session's running op, if there is one.
    pub(super) fn get(&self) -> Option<(u64, OpSource)> {
        let (source, _) = self.running.as_ref()?;
        Some((self.last_id, *source))
    }

    /// Returns the cell in which the session's running op sets its [`TimeoutAction`].
    pub(super) fn timeout_action_cell(&self) -> Rc<Cell<TimeoutAction>> {
        self.timeout_action.clone()
    }

    /// Returns what the session does if this op takes too long; `None` if the op is no longer
    /// running.
    pub(super) fn timeout_action(&self, id: u64) -> Option<TimeoutAction> {
        (self.running.is_some() && self.last_id == id).then(|| self.timeout_action.get())
    }

    /// Notes that this op of the session has ended or is about to be cancelled. Returns its handle
    /// if it was running.
    pub(super) fn take(&mut self, id: u64) -> Option<AbortHandle> {
        let (_, abort) = self.running.take_if(|_| self.last_id == id)?;
        Some(abort)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_an_ended_op_does_not_affect_the_next_one() {
        let mut op = RunningOp::default();
        let first = op.start(OpSource::Client, AbortHandle::new_pair().0);
        op.timeout_action_cell().set(TimeoutAction::Reopen);
        assert_eq!(op.timeout_action(first), Some(TimeoutAction::Reopen));
        assert!(op.take(first).is_some());
        assert_eq!((op.get(), op.timeout_action(first)), (None, None));

        let second = op.start(OpSource::Kafka, AbortHandle::new_pair().0);
        assert!(op.take(first).is_none());
        assert_eq!(op.timeout_action(first), None);
        assert_eq!(op.get(), Some((second, OpSource::Kafka)));
        assert_eq!(op.timeout_action(second), Some(TimeoutAction::Abort));
    }
}
