//! Lists the open Kafka clients of the process, so that all of them learn when a broker is fenced.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

static OPEN_CLIENTS: Mutex<BTreeMap<u64, OpenClient>> = Mutex::new(BTreeMap::new());
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// A function that gives a client the sorted ids of its cluster's brokers. It must not block.
type BrokerListener = Box<dyn Fn(&[i32]) + Send>;

struct OpenClient {
    /// As configured. It identifies the cluster, because a program can use several.
    bootstrap_servers: String,
    listener: BrokerListener,
}

/// A client's entry in the list. Dropping it waits for a running call of the listener, and drops
/// the listener.
pub(super) struct Registration(u64);

impl Drop for Registration {
    fn drop(&mut self) {
        OPEN_CLIENTS.lock().remove(&self.0);
    }
}

pub(super) fn register(bootstrap_servers: String, listener: BrokerListener) -> Registration {
    let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
    let client = OpenClient {
        bootstrap_servers,
        listener,
    };
    OPEN_CLIENTS.lock().insert(number, client);
    Registration(number)
}

/// Gives these sorted ids to all clients of a cluster.
pub(super) fn announce_brokers(bootstrap_servers: &str, brokers: &[i32]) {
    for client in OPEN_CLIENTS.lock().values() {
        if client.bootstrap_servers == bootstrap_servers {
            (client.listener)(brokers);
        }
    }
}
