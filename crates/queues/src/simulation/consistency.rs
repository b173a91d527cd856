//! Checks the engine's two rules while an owner runs: the indexes follow from the state, and the delivery
//! log restores that state.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, resume_unwind};

use futures::FutureExt;

use super::kafka::Broker;
use crate::Queue;
use crate::log::Restorer;
use crate::state::{CopyState, State};

thread_local! {
    /// Tokio catches the panic of a task, which would then pass for one of the simulated crashes.
    pub(super) static OWNER_HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a queue until it is closed, and checks it between its steps.
pub(super) async fn run_checked(queue: &Queue, broker: &Broker) {
    let running = futures::future::join(queue.run(), check_until_closed(queue, broker));
    if let Err(panic) = AssertUnwindSafe(running).catch_unwind().await {
        OWNER_HAS_PANICKED.set(true);
        resume_unwind(panic);
    }
}

async fn check_until_closed(queue: &Queue, broker: &Broker) {
    let mut restorer = Restorer::default();
    let mut steps = 0;
    let mut next_check = 0;
    let checking = queue.0.until(|shared| {
        steps += 1;
        let view = shared.engine.view();
        let is_written = !view.journal.has_changes() && shared.open_write.is_none();
        if steps >= next_check && is_written {
            shared.engine.assert_consistent();
            let writer = queue.0.log.try_lock().unwrap();
            if let Some(restored) = restorer.catch_up(&writer, |offset| broker.log_from(offset)) {
                assert_eq!(*restored, stored_form(view.state));
            }
            // A check visits every message, so a large queue is checked less often. So is a long run.
            next_check = steps + message_count(view.state) + steps / 100;
        }
        false
    });
    checking.await.unwrap_err();
}

fn stored_form(state: &State) -> State {
    let mut stored = state.clone();
    for entry in stored.entries.values_mut() {
        entry.copy_state = CopyState::default();
    }
    stored
}

fn message_count(state: &State) -> u64 {
    let waiting: u64 = state.backlogs.values().map(|backlog| backlog.len()).sum();
    let paged: u64 = state.pages.values().map(|page| page.len()).sum();
    waiting + paged + state.entries.len() as u64
}
