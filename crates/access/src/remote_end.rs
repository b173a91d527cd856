//! Finds out where a request comes from.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use sluice_access_rules::RemoteEnd;

/// A port for the question which address leads to another one. Nothing is sent there.
const ANY_PORT: u16 = 9;

/// Returns the other end of the connection of a request.
pub(crate) fn remote_end(peer: Option<SocketAddr>) -> RemoteEnd {
    let address = peer.map(|address| address.ip().to_canonical());
    let address = address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    RemoteEnd {
        address,
        is_this_machine: is_own_address(address).unwrap_or(false),
    }
}

/// Returns whether an address belongs to this machine or pod. The system reaches only its own
/// addresses from the same address. So no list of addresses can be outdated.
fn is_own_address(address: IpAddr) -> io::Result<bool> {
    if address.is_loopback() {
        return Ok(true);
    }
    let any: IpAddr = match address {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((address, ANY_PORT))?;
    Ok(socket.local_addr()?.ip() == address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_addresses_are_recognised() {
        for own in ["127.0.0.1", "127.0.0.6", "::1"] {
            assert!(is_own_address(own.parse().unwrap()).unwrap(), "{own}");
        }
        // Reserved for documentation. Without a route to it, there is an error.
        let foreign = is_own_address("198.51.100.1".parse().unwrap());
        assert!(!foreign.unwrap_or(false));
        // The address that this machine uses for others, if it has a network.
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        if socket.connect("198.51.100.1:9").is_ok() {
            let own = socket.local_addr().unwrap().ip();
            assert!(is_own_address(own).unwrap(), "{own}");
        }
    }
}
