//! Listens on the ports of a node.

use std::io;
use std::net::{SocketAddr, TcpListener};

use sluice_access::AccessMode;
use sluice_config::{AdminSettings, Config};
use sluice_http::tls::PortSecurity;
use socket2::{Domain, Socket, Type};

use super::StartError;

/// The number of connections that can wait to be accepted.
const LISTEN_BACKLOG: i32 = 1024;

/// The setting with the addresses for clients, as an error shows it: the flag, the key in the
/// configuration file, and the variable.
pub(crate) const HTTP_BIND: &str = "--http (http.bind, SLUICE_HTTP__BIND)";

/// The setting with the address for operators.
pub(crate) const ADMIN_BIND: &str = "--admin (admin.bind, SLUICE_ADMIN__BIND)";

/// The setting with the address for other nodes.
const CLUSTER_BIND: &str = "cluster.bind (SLUICE_CLUSTER__BIND)";

/// The sockets for clients, for operators and for other nodes.
pub(super) struct Listeners {
    pub http: Vec<TcpListener>,
    pub admin: TcpListener,
    pub internal: Option<TcpListener>,
}

impl Listeners {
    pub(super) fn open(config: &Config, is_shared: bool) -> Result<Self, StartError> {
        let open = |address: &SocketAddr, setting| listen(*address, setting, is_shared);
        let http = config
            .http
            .bind
            .iter()
            .map(|address| open(address, HTTP_BIND));
        let internal = config.cluster.bind.as_ref();
        Ok(Self {
            http: http.collect::<Result<_, _>>()?,
            admin: open(&config.admin.bind, ADMIN_BIND)?,
            internal: internal
                .map(|address| open(address, CLUSTER_BIND))
                .transpose()?,
        })
    }

    /// Returns their addresses, with the ports that are actually in use.
    pub(super) fn addresses(
        &self,
    ) -> Result<(Vec<SocketAddr>, SocketAddr, Option<SocketAddr>), StartError> {
        let address = |listener: &TcpListener| listener.local_addr().map_err(StartError::Serve);
        Ok((
            self.http.iter().map(address).collect::<Result<_, _>>()?,
            address(&self.admin)?,
            self.internal.as_ref().map(address).transpose()?,
        ))
    }
}

/// Listens for TCP connections on the address that `setting` configures. If the address is shared,
/// other processes of the same user can listen there too, and the system passes each connection to
/// one of them.
pub(super) fn listen(
    address: SocketAddr,
    setting: &'static str,
    is_shared: bool,
) -> Result<TcpListener, StartError> {
    let listen = || {
        let socket = bind(address, is_shared)?;
        socket.listen(LISTEN_BACKLOG)?;
        Ok(socket.into())
    };
    listen().map_err(|source| bind_error(address, setting, source))
}

fn bind_error(address: SocketAddr, setting: &'static str, source: io::Error) -> StartError {
    match source.kind() {
        io::ErrorKind::AddrInUse => StartError::AddressInUse { address, setting },
        _ => StartError::Bind { address, source },
    }
}

fn bind(address: SocketAddr, is_shared: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(is_shared)?;
    if address.is_ipv6() {
        // Allows separate listeners for IPv4 and IPv6 on the same port.
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// A reservation that keeps an address free for nodes in other processes, which share it.
#[derive(Debug)]
pub(crate) struct ReservedAddress {
    address: SocketAddr,
    /// It does not listen, so it gets no connections.
    _socket: Socket,
}

impl ReservedAddress {
    /// Reserves the address that `setting` configures. Port 0 selects a free port.
    ///
    /// # Errors
    /// If another process listens there.
    pub(crate) fn new(address: SocketAddr, setting: &'static str) -> Result<Self, StartError> {
        let reserve = || {
            // A shared socket could be bound although nodes of another process listen there.
            let exclusive: TcpListener = bind(address, false)?.into();
            let address = exclusive.local_addr()?;
            drop(exclusive);
            Ok(Self {
                address,
                _socket: bind(address, true)?,
            })
        };
        reserve().map_err(|source| bind_error(address, setting, source))
    }

    /// Returns the address, with the port that is actually reserved.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Logs the addresses of the node's ports, and who has access to each port. It is a warning if
/// other machines can connect.
pub(super) fn log_listening(
    http: &[SocketAddr],
    admin: SocketAddr,
    internal: Option<SocketAddr>,
    security: &PortSecurity,
    [access, admin_access]: [AccessMode; 2],
    settings: &AdminSettings,
) {
    let http_text: Vec<String> = http.iter().map(ToString::to_string).collect();
    let internal = internal.map(|address| address.to_string());
    tracing::info!(
        http = http_text.join(","),
        http_scheme = security.client.scheme(),
        %admin,
        admin_scheme = security.admin.scheme(),
        internal_tls = internal.as_ref().map(|_| security.cluster.uses_tls()),
        internal,
        "listening"
    );
    let is_admin_open = settings.open || settings.anyone_uses_records;
    if admin_access == AccessMode::Off && !admin.ip().is_loopback() && is_admin_open {
        tracing::warn!(
            remedy = "set access.file, or remove admin.open and admin.anyone_uses_records",
            "the admin port is open: anyone who connects can end sessions and drain nodes"
        );
    }
    match access {
        AccessMode::Off => {}
        AccessMode::Observe => {
            tracing::warn!("the access rules are only observed: anyone who connects is trusted");
            return;
        }
        AccessMode::Enforce => {
            tracing::info!("access control is on");
            return;
        }
    }
    let clients = "can read and write every topic that this node can";
    if http.iter().all(|address| address.ip().is_loopback()) {
        tracing::info!(
            clients,
            for_other_machines = "set access.kafka_logins, access.file, or access.open",
            "no access control: anyone who connects is trusted"
        );
    } else {
        tracing::warn!(
            clients,
            remedy = "set access.kafka_logins or access.file, or listen only on 127.0.0.1",
            "no access control: anyone who connects is trusted"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_in_use_is_reported_with_its_setting() {
        let any = "127.0.0.1:0".parse().unwrap();
        let other = listen(any, HTTP_BIND, false).unwrap();
        let address = other.local_addr().unwrap();
        for refused in [
            listen(address, HTTP_BIND, false).map(drop),
            ReservedAddress::new(address, HTTP_BIND).map(drop),
        ] {
            let error = refused.unwrap_err().to_string();
            let expected = format!("{address} is in use");
            assert!(error.starts_with(&expected), "{error}");
            assert!(error.contains("--http (http.bind"), "{error}");
        }
    }
}
