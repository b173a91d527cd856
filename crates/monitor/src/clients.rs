//! Counts the requests that each session of this node has got, by client and by outcome.

use std::collections::HashMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use sluice_api_types::admin::ClientRequests;
use sluice_types::{ConsumerId, Timestamp};

/// The most kinds of requests that are kept for a session.
const MAX_KINDS: usize = 12;

/// The requests of each session, the latest kind last.
#[derive(Default)]
pub struct SessionClients(Mutex<HashMap<ConsumerId, Vec<ClientRequests>>>);

impl SessionClients {
    /// Counts a response of a session, with its number of records or its error code.
    pub fn count(
        &self,
        id: ConsumerId,
        address: Option<IpAddr>,
        request: &str,
        outcome: Result<u64, &str>,
        now: Timestamp,
    ) {
        let error = outcome.err();
        let mut sessions = self.0.lock();
        let kinds = sessions.entry(id).or_default();
        let known = kinds.iter().position(|kind| {
            (kind.address, &*kind.request, kind.error.as_deref()) == (address, request, error)
        });
        let mut kind = match known {
            Some(index) => kinds.remove(index),
            None => ClientRequests {
                address,
                request: request.to_owned(),
                error: error.map(str::to_owned),
                count: 0,
                records: 0,
                last_at: 0,
            },
        };
        kind.count += 1;
        kind.records += outcome.unwrap_or(0);
        kind.last_at = now.as_millis();
        if kinds.len() == MAX_KINDS {
            kinds.remove(0);
        }
        kinds.push(kind);
    }

    /// Returns the requests of a session, the latest kind first.
    pub(crate) fn of(&self, id: &ConsumerId) -> Vec<ClientRequests> {
        let sessions = self.0.lock();
        let kinds = sessions.get(id).into_iter().flatten();
        kinds.rev().cloned().collect()
    }

    pub(crate) fn forget(&self, id: &ConsumerId) {
        self.0.lock().remove(id);
    }

    pub(crate) fn retain(&self, keep: impl Fn(&ConsumerId) -> bool) {
        self.0.lock().retain(|id, _| keep(id));
    }
}
