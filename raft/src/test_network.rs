//! Simulates the network between Raft members in one process. Its links can be cut.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{RaftServer, Transport, TransportError};

/// Simulates the links between Raft members, by their addresses. Clones are the same network.
#[derive(Clone, Default)]
pub(crate) struct InMemoryNetwork(Arc<Mutex<NetworkState>>);

#[derive(Default)]
struct NetworkState {
    members: HashMap<String, Weak<RaftServer>>,
    /// Pairs of sender and receiver between which frames are lost.
    cut_links: HashSet<(String, String)>,
    delay: Duration,
    delay_per_kib: Duration,
    call_count: usize,
}

impl InMemoryNetwork {
    pub(crate) fn transport_of(&self, address: &str) -> Arc<dyn Transport> {
        Arc::new(InMemoryTransport {
            network: self.clone(),
            from: address.to_owned(),
        })
    }

    pub(crate) fn set_member(&self, address: &str, member: &Arc<RaftServer>) {
        let member = Arc::downgrade(member);
        self.state().members.insert(address.to_owned(), member);
    }

    /// Refuses connections to the address from now on.
    pub(crate) fn remove_member(&self, address: &str) {
        self.state().members.remove(address);
    }

    /// Loses all frames from one Raft member to another from now on.
    pub(crate) fn cut_one_way(&self, from: &str, to: &str) {
        let link = (from.to_owned(), to.to_owned());
        self.state().cut_links.insert(link);
    }

    /// Loses all frames between two sets of Raft members from now on.
    pub(crate) fn partition(&self, one: &[&str], other: &[&str]) {
        for a in one {
            for b in other {
                self.cut_one_way(a, b);
                self.cut_one_way(b, a);
            }
        }
    }

    /// Repairs all links between the Raft members.
    pub(crate) fn heal(&self) {
        self.state().cut_links.clear();
    }

    /// Delays every request and every response by this time.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.state().delay = delay;
    }

    /// Delays every request by this time for each KiB.
    pub(crate) fn set_delay_per_kib(&self, delay: Duration) {
        self.state().delay_per_kib = delay;
    }

    /// Returns how many requests the Raft members have sent so far.
    pub(crate) fn call_count(&self) -> usize {
        self.state().call_count
    }

    fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.0.lock()
    }

    fn is_cut(&self, from: &str, to: &str) -> bool {
        let link = (from.to_owned(), to.to_owned());
        self.state().cut_links.contains(&link)
    }

    async fn wait_delay(&self, bytes: usize) {
        let delay = {
            let state = self.state();
            state.delay + state.delay_per_kib.mul_f64(bytes as f64 / 1024.0)
        };
        if !delay.is_zero() {
            sleep(delay).await;
        }
    }
}

struct InMemoryTransport {
    network: InMemoryNetwork,
    from: String,
}

impl InMemoryTransport {
    /// The sender gets no error for a lost frame: it waits until the deadline.
    async fn time_out(&self, deadline: Instant) -> Result<Vec<u8>, TransportError> {
        sleep_until(deadline).await;
        Err(TransportError::NoResponse("timed out".to_owned()))
    }
}

#[async_trait]
impl Transport for InMemoryTransport {
    async fn call(
        &self,
        address: &str,
        frame: Vec<u8>,
        deadline: Instant,
    ) -> Result<Vec<u8>, TransportError> {
        self.network.state().call_count += 1;
        if self.network.is_cut(&self.from, address) {
            return self.time_out(deadline).await;
        }
        self.network.wait_delay(frame.len()).await;
        let member = self.network.state().members.get(address).cloned();
        let Some(member) = member.and_then(|member| member.upgrade()) else {
            return Err(TransportError::NotReached("refused".to_owned()));
        };
        // The request runs in its own task, and continues if the caller gives up.
        let response = tokio::spawn(async move { member.handle_frame(&frame).await });
        let Ok(response) = response.await else {
            return Err(TransportError::NoResponse("the member panicked".to_owned()));
        };
        self.network.wait_delay(0).await;
        if self.network.is_cut(address, &self.from) {
            return self.time_out(deadline).await;
        }
        Ok(response)
    }
}
