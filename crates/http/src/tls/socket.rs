//! Opens TCP connections to other nodes.

use std::io;
use std::time::Duration;

use sluice_raft::NodeAddress;
use tokio::net::TcpStream;
use tokio::time::timeout;

use sluice_calls::peer::PeerResolver;

/// The limit on the time for opening a connection to another node. A healthy node accepts it in
/// about a millisecond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects to the first IP address of a node that accepts the connection. The addresses share
/// [`CONNECT_TIMEOUT`], so that one which does not answer leaves time for the others.
pub(crate) async fn connect(
    address: &NodeAddress,
    resolver: &PeerResolver,
) -> io::Result<TcpStream> {
    let resolved = resolver.lookup(address.host(), address.port()).await?;
    let mut last_error = io::Error::other("its name has no IP address");
    for target in &resolved {
        let share = CONNECT_TIMEOUT.div_f64(resolved.len() as f64);
        match timeout(share, TcpStream::connect(target)).await {
            Ok(Ok(stream)) => {
                crate::connection::limit_send_delay(&stream);
                return Ok(stream);
            }
            Ok(Err(error)) => last_error = error,
            Err(elapsed) => last_error = elapsed.into(),
        }
    }
    Err(last_error)
}
