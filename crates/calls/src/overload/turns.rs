//! Gives the requests of a thread their turns, a few in each round.

use std::cell::RefCell;
use std::time::Duration;

use sluice_monitor::Flow;
use sluice_runtime::Deadline;
use tokio::sync::oneshot;
use tokio::task::{spawn_local, yield_now};
use tokio::time::{Instant, timeout};

use super::Work;
use super::backlog::{Backlog, Ticket};

/// The requests of a round share their writes to other nodes, and a probe waits behind them.
const TURNS_PER_ROUND: usize = 16;

/// A request needs several rounds. If they are slow under overload, they get fewer turns, so that
/// even expensive requests end while their clients wait.
const SLOW_ROUND: Duration = Duration::from_millis(50);
const TURNS_AFTER_SLOW_ROUND: usize = 4;

/// How often the thread runs its ready tasks between two rounds. Once is not enough: tokio's
/// `LocalSet` hardly runs tasks that other threads have woken while it has others, and those are
/// the requests whose result has arrived.
const YIELDS_PER_ROUND: usize = 4;

thread_local! {
    static TURNS: RefCell<Turns> = RefCell::new(Turns::new());
}

/// The end of the wait of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Begin,
    Refuse,
    /// Its deadline has passed, for example during a stall.
    Expire,
}

struct Turns {
    /// The turns that this round has left. While it has none, [`run_rounds`] runs. Otherwise, the
    /// backlog is empty.
    left: usize,
    backlog: Backlog<oneshot::Sender<Decision>>,
}

impl Turns {
    fn new() -> Self {
        Self {
            left: TURNS_PER_ROUND,
            backlog: Backlog::default(),
        }
    }

    fn begin_round(&mut self) {
        let last_round = self.backlog.advance(Instant::now());
        self.left = if last_round > SLOW_ROUND && self.backlog.is_standing() {
            TURNS_AFTER_SLOW_ROUND
        } else {
            TURNS_PER_ROUND
        };
        while self.left > 0
            && let Some(request) = self.backlog.pop_next()
        {
            let _ = request.send(Decision::Begin);
            self.left -= 1;
        }
        while let Some(request) = self.backlog.pop_overdue() {
            let _ = request.send(Decision::Refuse);
        }
    }
}

/// Takes a turn, if the current round has one left. Call it within a `LocalSet`.
pub(super) fn try_take() -> bool {
    TURNS.with_borrow_mut(|turns| {
        if turns.left == 0 {
            return false;
        }
        turns.left -= 1;
        if turns.left == 0 {
            spawn_local(run_rounds());
        }
        true
    })
}

/// Waits for a turn, directly after [`try_take`] has failed. In a standing backlog, half of the
/// time until the deadline is left for the work.
pub(super) async fn wait(flow: Flow, work: Work, deadline: Deadline) -> Decision {
    let is_standing = TURNS.with_borrow(|turns| turns.backlog.is_standing());
    let (sender, decided) = oneshot::channel();
    let ticket = TURNS.with_borrow_mut(|turns| turns.backlog.push(flow, work, sender));
    let _leaving = LeaveOnDrop(ticket);
    let longest = if is_standing {
        deadline.remaining() / 2
    } else {
        deadline.remaining()
    };
    match timeout(longest, decided).await {
        Ok(Ok(decision)) if !deadline.remaining().is_zero() => decision,
        _ if is_standing => Decision::Refuse,
        _ => Decision::Expire,
    }
}

/// A guard that takes a request out of the backlog.
struct LeaveOnDrop(Ticket);

impl Drop for LeaveOnDrop {
    fn drop(&mut self) {
        TURNS.with_borrow_mut(|turns| turns.backlog.abandon(self.0));
    }
}

async fn run_rounds() {
    while TURNS.with_borrow(|turns| turns.left == 0) {
        for _ in 0..YIELDS_PER_ROUND {
            yield_now().await;
        }
        TURNS.with_borrow_mut(Turns::begin_round);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use futures::FutureExt;
    use futures::future::join_all;
    use sluice_monitor::Activity;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    async fn take(time: Duration) -> Decision {
        if try_take() {
            return Decision::Begin;
        }
        let flow = Flow {
            principal: None,
            activity: Activity::Write,
            target: None,
            group: None,
        };
        wait(flow, Work::New, Deadline::after(time)).await
    }

    #[tokio::test(flavor = "local")]
    async fn other_work_runs_before_most_of_a_burst_begins() {
        let begun = Rc::new(Cell::new(0));
        let mut burst = Vec::new();
        for _ in 0..1_000 {
            let begun = Rc::clone(&begun);
            burst.push(spawn_local(async move {
                assert_eq!(take(MINUTE).await, Decision::Begin);
                begun.set(begun.get() + 1);
            }));
        }
        let probe = spawn_local(async move { begun.get() });
        assert_eq!(probe.await.unwrap(), TURNS_PER_ROUND);
        assert!(join_all(burst).await.iter().all(Result::is_ok));
    }

    #[tokio::test(flavor = "local")]
    async fn a_request_whose_client_has_left_gets_no_turn() {
        while try_take() {}
        assert_eq!(take(MINUTE).now_or_never(), None);
        assert_eq!(take(MINUTE).await, Decision::Begin);
        assert_eq!(TURNS.with_borrow(|turns| turns.left), TURNS_PER_ROUND - 1);
    }

    #[tokio::test(flavor = "local")]
    async fn a_request_does_not_begin_after_its_deadline() {
        while try_take() {}
        assert_eq!(take(Duration::ZERO).await, Decision::Expire);
    }
}
