//! Remembers the brokers of a cluster, so that a new Kafka client finds it even if all configured
//! bootstrap servers have been replaced since the process started.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::admin::BrokerMetadata;

/// While no broker responds, a client has a thread for each bootstrap address.
const MAX_ADDED: usize = 3;

/// The addresses in the latest metadata that are not configured, by `bootstrap.servers`.
static KNOWN: Mutex<BTreeMap<String, Vec<String>>> = Mutex::new(BTreeMap::new());
static NEXT_START: AtomicUsize = AtomicUsize::new(0);

pub(super) fn address(broker: &BrokerMetadata) -> String {
    join_address(&broker.host, broker.port)
}

pub(super) fn join_address(host: &str, port: i32) -> String {
    if host.contains(':') && !host.starts_with('[') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Notes the brokers of the cluster with this `bootstrap.servers`. Returns how many bootstrap
/// addresses a new client gets.
pub(super) fn note(configured: &str, addresses: Vec<String>) -> usize {
    let listed: BTreeSet<&str> = configured.split(',').map(str::trim).collect();
    let addresses = addresses.into_iter();
    let others = addresses.filter(|address| !listed.contains(address.as_str()));
    let others: Vec<_> = BTreeSet::from_iter(others).into_iter().collect();
    let count = listed.len() + others.len().min(MAX_ADDED);
    KNOWN.lock().insert(configured.to_owned(), others);
    count
}

/// Returns `bootstrap.servers` for a new client: the configured addresses, and a few known ones.
/// Clients take turns, so that they do not all start at the same brokers.
pub(super) fn extend(configured: &str) -> String {
    let start = NEXT_START.fetch_add(1, Ordering::Relaxed);
    let known = KNOWN.lock();
    let others = known.get(configured).map_or(&[][..], Vec::as_slice);
    let (before, after) = others.split_at(start % others.len().max(1));
    let added = after.iter().chain(before).take(MAX_ADDED);
    added.fold(configured.to_owned(), |all, it| all + "," + it)
}
