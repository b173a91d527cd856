//! The promises about owners and writes. `client.rs` has those about records and errors. A broken
//! promise is a panic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use parking_lot::{Mutex, MutexGuard};
use sluice_types::{Claim, ConsumerId, CreationStamp, Epoch, Handover};

#[derive(Default)]
pub(crate) struct Model {
    sessions: BTreeMap<ConsumerId, History>,
    writes: Vec<Write>,
    /// The sessions that must disappear: with this creation stamp, or with any.
    pub(crate) ended: Vec<(ConsumerId, Option<CreationStamp>)>,
}

#[derive(Default)]
struct History {
    opened: BTreeSet<Epoch>,
    /// The latest epoch that the registry has confirmed to its owner.
    started: Option<Epoch>,
    used_handovers: Vec<Handover>,
    /// The creation stamp, while a client uses the session.
    in_use: Option<CreationStamp>,
    /// The target of the latest seek.
    sought: i64,
}

#[derive(Default)]
struct Write {
    is_idempotent: bool,
    is_applied: bool,
    is_refused: bool,
}

pub(crate) fn model() -> MutexGuard<'static, Model> {
    static MODEL: LazyLock<Mutex<Model>> = LazyLock::new(Mutex::default);
    MODEL.lock()
}

impl Model {
    fn history(&mut self, id: &ConsumerId) -> &mut History {
        self.sessions.entry(id.clone()).or_default()
    }

    /// Each Kafka consumer has a new epoch. With an older one, it would fence the rightful owner.
    /// Only a node that is declared dead during its lease cannot avoid that.
    pub(crate) fn opens(&mut self, claim: &Claim, may_be_dead: bool) {
        let opened = &mut self.history(&claim.id).opened;
        let is_allowed = may_be_dead || opened.last() < Some(&claim.epoch);
        assert!(is_allowed, "{claim} is opened after the epochs {opened:?}");
        assert!(opened.insert(claim.epoch), "{claim} is opened twice");
    }

    pub(crate) fn starts(&mut self, claim: &Claim, handover: Option<&Handover>) {
        let history = self.history(&claim.id);
        history.started = history.started.max(Some(claim.epoch));
        if let Some(handover) = handover {
            let is_used = history.used_handovers.contains(handover);
            assert!(!is_used, "{claim} uses a handover for the second time");
            history.used_handovers.push(handover.clone());
        }
    }

    /// One owner serves at a time. Sessions also report this while they have no request.
    pub(crate) fn serves(&mut self, claim: &Claim) {
        let latest = self.history(&claim.id).started.unwrap();
        assert!(claim.epoch == latest, "{claim} serves after epoch {latest}");
    }

    /// Clients seek only forward, so a lower offset belongs to an earlier seek.
    pub(crate) fn seeks(&mut self, claim: &Claim, offset: i64) {
        let latest = std::mem::replace(&mut self.history(&claim.id).sought, offset);
        assert!(offset >= latest, "{claim} seeks to {offset} after {latest}");
    }

    pub(crate) fn set_in_use(&mut self, id: &ConsumerId, stamp: Option<CreationStamp>) {
        self.history(id).in_use = stamp;
    }

    /// A session that moves causes no rebalance.
    pub(crate) fn leaves_group(&mut self, claim: &Claim, stamp: CreationStamp) {
        let is_in_use = self.history(&claim.id).in_use == Some(stamp);
        assert!(!is_in_use, "{claim} leaves its group while it is in use");
    }

    pub(crate) fn new_write(&mut self, is_idempotent: bool) -> usize {
        self.writes.push(Write {
            is_idempotent,
            ..Write::default()
        });
        self.writes.len() - 1
    }

    pub(crate) fn applies(&mut self, number: usize) {
        let write = &mut self.writes[number];
        assert!(!write.is_refused, "the refused write {number} is applied");
        let is_allowed = write.is_idempotent || !write.is_applied;
        assert!(is_allowed, "write {number} is applied twice");
        write.is_applied = true;
    }

    /// Records that the client was told that a write has changed nothing.
    pub(crate) fn refuses(&mut self, number: usize) {
        let write = &mut self.writes[number];
        assert!(!write.is_applied, "the applied write {number} is refused");
        write.is_refused = true;
    }
}
