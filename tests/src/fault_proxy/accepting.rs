//! Accepts connections at a port, or refuses them as if no process listened there.

use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::ports::stop_listening;

/// Calls `serve` with each new connection while `accepts` is true for the state, and otherwise
/// refuses connections. `listens` shows which of the two is in effect. Ends when the sender of the
/// state is dropped.
pub(crate) async fn accept_connections<T>(
    address: SocketAddr,
    mut state: watch::Receiver<T>,
    accepts: impl Fn(&T) -> bool,
    listens: watch::Sender<bool>,
    serve: impl Fn(TcpStream),
) {
    loop {
        if state.wait_for(&accepts).await.is_err() {
            return;
        }
        let Ok(listener) = TcpListener::bind(address).await else {
            return;
        };
        listens.send_replace(true);
        loop {
            tokio::select! {
                closed = state.wait_for(|state| !accepts(state)) => {
                    if closed.is_err() {
                        return;
                    }
                    break;
                }
                accepted = listener.accept() => {
                    if let Ok((client, _)) = accepted {
                        serve(client);
                    }
                }
            }
        }
        stop_listening(listener);
        listens.send_replace(false);
    }
}
