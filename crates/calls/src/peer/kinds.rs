//! Keeps one kind of call from taking all permits of the internal port. Idle polls and receives hold
//! theirs for minutes.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use sluice_monitor::Activity;
use sluice_types::{Limit, PrincipalName};

/// A kind can have this many times the permits that are still free for its principal. Without access
/// rules, that is three quarters of all.
const MAX_PER_FREE_PERMIT: u64 = 3;

#[derive(PartialEq, Eq, Hash)]
pub(super) struct Kind {
    pub principal: Option<PrincipalName>,
    pub activity: Activity,
}

/// The open calls of other nodes, by kind. Each holds a clone of its kind's `Arc`.
#[derive(Default)]
pub(crate) struct OpenCalls(Mutex<HashMap<Kind, Arc<()>>>);

/// A guard that counts a call as open.
pub(super) struct OpenCall {
    _counted: Arc<()>,
}

impl OpenCalls {
    /// # Errors
    /// If this kind has its share of the permits.
    pub(super) fn open(&self, kind: Kind, free_permits: u64) -> Result<OpenCall, Limit> {
        let mut kinds = self.0.lock();
        if !kinds.contains_key(&kind) {
            kinds.retain(|_, counter| Arc::strong_count(counter) > 1);
        }
        let counter = kinds.entry(kind).or_default();
        let open = Arc::strong_count(counter) as u64 - 1;
        if open >= free_permits.saturating_mul(MAX_PER_FREE_PERMIT) {
            return Err(Limit::RequestsInProgress);
        }
        Ok(OpenCall {
            _counted: Arc::clone(counter),
        })
    }
}
