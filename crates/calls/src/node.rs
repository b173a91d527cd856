//! Calls need state beyond the services: connections to other nodes, and the limits under load that
//! requests of clients share with calls of other nodes.

use std::ops::Deref;

use sluice_access_rules::Caller;
use sluice_cluster::sessions::ServedBy;
use sluice_services::Services;
use sluice_transport::Connector;
use sluice_types::ConsumerId;

use crate::memory::RequestMemory;
use crate::overload::Windows;
use crate::peer::{ForwardMetrics, OpenCalls, PeerClient, PeerResolver, credentials};
use crate::problem::{Code, Problem};
use crate::route::route;
use crate::{Admitted, Call, Recipient, ServedCall};

/// The largest body of a produce request whose caller may write to no topic. The request is refused
/// anyway, but the error names the topic, which can be in the body.
const MAX_REFUSED_BYTES: usize = 16 * 1024;

/// This node as its calls see it. It dereferences to its [`Services`]. A process has one.
pub struct LocalNode {
    services: Services,
    /// The limit on the memory for request bodies, except those of produce requests.
    pub request_memory: RequestMemory,
    pub(crate) windows: Windows,
    /// The client for other nodes.
    pub peers: PeerClient,
    /// The server for the calls of other nodes.
    pub peer_server: sluice_transport::Server,
    pub(crate) open_calls: OpenCalls,
}

impl LocalNode {
    /// `resolver` gets the IP addresses that other nodes report, and should be that of `connector`.
    ///
    /// # Errors
    /// If the metrics cannot be registered.
    pub fn new(
        services: Services,
        connector: impl Connector,
        resolver: PeerResolver,
    ) -> Result<Self, prometheus::Error> {
        let config = &services.config;
        Ok(Self {
            request_memory: RequestMemory::new(&config.limits),
            windows: Windows::default(),
            peers: PeerClient::new(
                &config.cluster,
                connector,
                resolver,
                services.response_budget.clone(),
                ForwardMetrics::register(&services.metrics)?,
                services.access.logins.clone(),
            ),
            peer_server: sluice_transport::Server::new(
                credentials(&config.cluster),
                config.limits.connections() as usize,
            ),
            open_calls: OpenCalls::default(),
            services,
        })
    }

    /// Routes an admitted call, on its entry node or on its owner, and tells the monitor
    /// what a session of this node has responded.
    ///
    /// # Errors
    /// That of the last attempt, also from another node, as `route.rs` explains.
    pub async fn send<C: ServedCall>(
        &self,
        call: &mut Call<'_>,
        admitted: &Admitted<C>,
    ) -> Result<C::Output, Problem> {
        let mut result = route(&self.ownership, &self.peers, &self.services, call, admitted).await;
        let Some(id) = admitted.to.consumer_id() else {
            return result;
        };
        if <C::To>::COUNTS_REQUESTS && call.routed.served_by == Some(ServedBy::ThisNode) {
            let outcome = match &mut result {
                Ok(output) => Ok(C::payload(output).and_then(|it| it.record_count)),
                Err(problem) => Err(problem.code.info().code),
            };
            let outcome = outcome.map(|records| records.unwrap_or(0) as u64);
            let name = C::NAME.rsplit('/').next().unwrap_or(C::NAME);
            let now = self.clock.now();
            let clients = self.monitor.clients();
            clients.count(id.clone(), call.client_address, name, outcome, now);
        }
        result.map_err(|problem| explain_end(self, call.caller(), id, problem))
    }

    /// Returns the size of the largest body with records that this caller can send. Callers that
    /// may write to no topic must not use up the memory of those that may.
    pub fn max_records_bytes(&self, caller: &Caller) -> usize {
        let limit = self.config.limits.body_bytes;
        if caller.can_write_any() {
            limit
        } else {
            limit.min(MAX_REFUSED_BYTES)
        }
    }
}

impl Deref for LocalNode {
    type Target = Services;

    fn deref(&self) -> &Services {
        &self.services
    }
}

/// Adds to `consumer_not_found` why the session has ended, if it was the caller's own.
fn explain_end(
    state: &Services,
    caller: &Caller,
    id: &ConsumerId,
    mut problem: Problem,
) -> Problem {
    if problem.code != Code::ConsumerNotFound || id.is_shared() {
        return problem;
    }
    let last = state.monitor.events().latest_of(id);
    let Some(end) = last.filter(|it| it.is_end()) else {
        return problem;
    };
    let user = end.reading.as_ref().and_then(|it| it.kafka_user.as_ref());
    if !caller.owns(end.principal.as_ref(), user) {
        return problem;
    }
    problem.detail = format!("This consumer has ended. {} Subscribe again.", end.detail).into();
    problem
        .with("reason", end.reason.as_str())
        .with("ended_at", end.at)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io;
    use std::sync::Arc;

    use async_trait::async_trait;
    use sluice_transport::Stream;
    use sluice_types::SystemClock;
    use tokio::net::TcpStream;

    use super::*;

    pub(crate) struct PlainTcp;

    #[async_trait]
    impl Connector for PlainTcp {
        async fn connect(&self, address: &str) -> io::Result<Box<dyn Stream>> {
            Ok(Box::new(TcpStream::connect(address).await?))
        }
    }

    impl LocalNode {
        /// Creates a node that can reach no broker.
        pub(crate) fn for_tests() -> Self {
            let services = Services::for_tests(Arc::new(SystemClock));
            Self::new(services, PlainTcp, PeerResolver::default()).unwrap()
        }
    }

    #[tokio::test(flavor = "local")]
    async fn only_callers_that_may_write_can_send_large_bodies() {
        let limits = ["write = [\"invoices\"]", "read = [\"*\"]"]
            .map(|rights| Caller::for_tests("billing", rights))
            .map(|caller| LocalNode::for_tests().max_records_bytes(&caller));
        assert_eq!(
            limits,
            [
                LocalNode::for_tests().config.limits.body_bytes,
                MAX_REFUSED_BYTES
            ]
        );
    }
}
