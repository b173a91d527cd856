//! Lets a scenario hold the steps of sessions, make them fail, and see which ones they have taken.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use sluice_access_rules::Rules;
use sluice_actors::SessionError;
use sluice_raft::BootInstant;
use sluice_raft::agent::MonotonicClock;
use sluice_types::Claim;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::cluster::TICK;

/// A step in the life of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Open,
    /// The session joins its group. It is not ready before.
    Join,
    /// A subscribe moves the session back to its committed offsets.
    Rewind,
    HandOver,
    Resume,
    /// The session is closed, and its member stays in the group.
    Close,
    /// The node drops its sessions. Its next incarnation does not begin before.
    Abandon,
    Finish,
    FinishWithoutCommit,
    Leave,
    /// The actor of a closed session ends. Its node lists it until then.
    Exit,
}

/// A step that a node has asked a session to take.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) step: Step,
    pub(crate) claim: Claim,
    pub(crate) node: usize,
}

/// What a scenario has set for all nodes.
#[derive(Default)]
pub(crate) struct Script {
    /// The steps that do not end: `Join`, `HandOver`, `Abandon`, `Finish`, `Leave` or `Exit`.
    held: BTreeSet<Step>,
    /// How long Kafka takes to describe the topics of a subscribe.
    pub(crate) describe_time: Duration,
    pub(crate) open_error: Option<SessionError>,
    pub(crate) join_error: Option<SessionError>,
    /// Whether sessions panic as soon as they are opened.
    pub(crate) sessions_panic: bool,
    /// Whether each lease has ended when it arrives. The nodes stay alive.
    pub(crate) leases_are_late: bool,
    pub(crate) rules: watch::Sender<Option<Arc<Rules>>>,
    pub(crate) records: Vec<Record>,
}

pub(crate) fn script() -> MutexGuard<'static, Script> {
    static SCRIPT: LazyLock<Mutex<Script>> = LazyLock::new(Mutex::default);
    SCRIPT.lock()
}

pub(crate) fn hold(step: Step) {
    script().held.insert(step);
}

pub(crate) fn release(step: Step) {
    script().held.remove(&step);
}

pub(crate) fn is_held(step: Step) -> bool {
    script().held.contains(&step)
}

pub(crate) async fn wait_while_held(step: Step) {
    while is_held(step) {
        sleep(TICK).await;
    }
}

/// The clock by which a node decides whether it may open sessions.
pub(crate) struct LeaseClock(pub(crate) Arc<dyn MonotonicClock>);

impl MonotonicClock for LeaseClock {
    fn now(&self) -> BootInstant {
        if script().leases_are_late {
            BootInstant::from_origin(Duration::from_secs(u32::MAX.into()))
        } else {
            self.0.now()
        }
    }
}
