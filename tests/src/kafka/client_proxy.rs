//! Puts a proxy between a broker and its clients, with which a test disrupts their connections.

use super::rewriting_proxy::RewritingProxy;
use crate::Error;
use crate::fault_proxy::FaultProxy;
use crate::ports::ReservedPort;

/// Two proxies in front of a broker. Clients pass `faults` first.
#[derive(Debug)]
pub(crate) struct ClientProxy {
    pub(super) faults: FaultProxy,
    pub(super) holding: RewritingProxy,
}

impl ClientProxy {
    /// Starts a proxy at `port` for a listener of a broker that advertises this port.
    pub(super) async fn for_listener(listener: &str, port: ReservedPort) -> Result<Self, Error> {
        let holding = RewritingProxy::start_transparent(listener)?;
        let faults = FaultProxy::start_at(port, &holding.bootstrap()).await?;
        Ok(Self { faults, holding })
    }

    /// Starts a proxy for a single broker that advertises its own address.
    pub(super) async fn for_broker(address: &str) -> Result<Self, Error> {
        let port = ReservedPort::reserve()?;
        let holding = RewritingProxy::start_behind(port.number(), address)?;
        let faults = FaultProxy::start_at(port, &holding.bootstrap()).await?;
        Ok(Self { faults, holding })
    }
}
