//! The internal port has the TLS and the limits on connections of the other ports, although it does not
//! speak HTTP. `sluice-calls` serves the calls on its connections.

use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::Duration;

use sluice_transport::{AcceptedConnection, Lane};
use sluice_types::Clock;
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_util::either::Either;

use crate::connection::usage::{ConnectionUse, RequestPermit};
use crate::connection::{Connection, Stream};
use crate::state::AppState;
use crate::tls::ClientCertificate;

const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The routes of the internal port.
pub type PeerService = sluice_calls::peer::PeerService<AppState>;

/// An authenticated connection from another node, which any thread can serve.
pub struct PeerConnection {
    accepted: AcceptedConnection<Stream>,
    usage: Option<ConnectionUse>,
    certificate: Option<ClientCertificate>,
}

impl PeerConnection {
    /// Authenticates a connection. Returns `None` if it is not from a node of this cluster.
    pub async fn accept(state: &AppState, connection: Connection) -> Option<Self> {
        let usage = connection.usage.clone();
        let certificate = connection.client_certificate();
        let accepted = state.peer_server.accept(connection.into_stream()).await?;
        if let Some(usage) = &usage {
            usage.set_multiplexed();
        }
        Some(Self {
            accepted,
            usage,
            certificate,
        })
    }

    pub fn carries_raft(&self) -> bool {
        self.accepted.lane() == Lane::Raft
    }

    /// Registers the socket with this thread's runtime. Otherwise each read would also wake the thread
    /// that has accepted it.
    ///
    /// # Errors
    /// If the process has no open file to spare. The connection still works then.
    pub fn move_to_current_thread(&mut self) -> io::Result<()> {
        let socket = match self.accepted.stream_mut() {
            Either::Left(plain) => plain,
            Either::Right(tls) => tls.get_mut().0,
        };
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }

    /// Serves the calls of the connection on this thread until it ends. After `stopping`, only its
    /// open calls are completed.
    pub async fn serve(self, service: Rc<PeerService>, stopping: impl Future<Output = ()>) {
        let retire = async {
            tokio::select! {
                () = stopping => {}
                () = wait_until_outdated(self.certificate, &*service.state.clock) => {}
            }
        };
        let new_permit = || RequestPermit::new(self.usage.clone());
        Rc::clone(&service)
            .serve(self.accepted, new_permit, retire)
            .await;
    }
}

/// Waits until the certificate of a connection must be checked again, on a new one.
async fn wait_until_outdated(certificate: Option<ClientCertificate>, clock: &dyn Clock) {
    let Some(certificate) = certificate else {
        return pending().await;
    };
    loop {
        sleep(CERTIFICATE_CHECK_INTERVAL).await;
        if certificate.is_outdated(clock.now()) {
            return;
        }
    }
}
