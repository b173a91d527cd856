//! Opens TCP connections to other nodes, and defines their options.

use std::io;
use std::time::Duration;

use sluice_raft::NodeAddress;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::PeerResolver;

/// The limit on the time for opening a connection to another node. A healthy node accepts it in
/// about a millisecond.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection is idle before the system sends TCP keepalive probes.
pub(super) const KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
/// The time between two TCP keepalive probes on a connection between nodes.
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The number of unanswered keepalive probes after which the connection is closed.
pub(super) const KEEPALIVE_PROBES: u32 = 3;
/// The limit on how long data that was sent to another node may stay unacknowledged. The kernel
/// then closes the connection, so that a silent network failure is noticed before the request times
/// out.
#[cfg(target_os = "linux")]
pub(super) const TCP_USER_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects to the first IP address of a node that accepts the connection. The addresses share
/// [`CONNECT_TIMEOUT`], so that one which does not answer leaves time for the others.
pub(super) async fn connect(
    address: &NodeAddress,
    resolver: &PeerResolver,
) -> io::Result<TcpStream> {
    let resolved = resolver.lookup(address.host(), address.port()).await?;
    let mut last_error = io::Error::other("its name has no IP address");
    for target in &resolved {
        let share = CONNECT_TIMEOUT.div_f64(resolved.len() as f64);
        match timeout(share, TcpStream::connect(target)).await {
            Ok(Ok(stream)) => {
                set_options(&stream);
                return Ok(stream);
            }
            Ok(Err(error)) => last_error = error,
            Err(elapsed) => last_error = elapsed.into(),
        }
    }
    Err(last_error)
}

/// Sets the options. Errors are ignored, because some sandboxes do not support all of them.
fn set_options(stream: &TcpStream) {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    let socket = SockRef::from(stream);
    let _ = stream.set_nodelay(true);
    let _ = socket.set_tcp_keepalive(&keepalive);
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT));
}
