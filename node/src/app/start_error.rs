//! Defines the reasons why a node does not start.

use std::io;
use std::net::SocketAddr;

use sluice_cli::exit_status::{EXIT_INTERNAL, EXIT_VOLUME};
use sluice_http::tls::TlsError;
use sluice_raft::VolumeError;

/// The reason why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen on {address}")]
    Bind {
        address: SocketAddr,
        source: io::Error,
    },
    /// Another process listens on an address.
    #[error("{address} is in use, perhaps by another sluice: stop it, or change {setting}")]
    AddressInUse {
        address: SocketAddr,
        /// The setting with the address: its flag if it has one, its key and its variable.
        setting: &'static str,
    },
    #[error("admin.token_file cannot be written")]
    AdminToken(#[source] io::Error),
    #[error("a port cannot be served")]
    Serve(#[source] io::Error),
    #[error("a thread cannot be started")]
    Thread(#[source] io::Error),
    #[error(transparent)]
    Access(#[from] sluice_access::StartError),
    /// The certificates of a port cannot be used.
    #[error("TLS cannot start")]
    Tls(#[from] TlsError),
    /// The registry did not start, for example because of the volume.
    #[error("the registry cannot start")]
    Registry(#[from] sluice_raft::ConsensusError),
    /// The address that other nodes should use for this one is invalid.
    #[error("the address of this node for other nodes is invalid")]
    Advertise(#[source] sluice_raft::InvalidAddress),
    #[error(transparent)]
    Services(#[from] sluice_services::StartError),
    /// A metric cannot be registered, because its name is already in use.
    #[error("metrics cannot be registered")]
    Metrics(#[from] prometheus::Error),
}

impl StartError {
    /// Logs the error, and returns the exit status of the process.
    pub(crate) fn report(&self) -> u8 {
        let cause = std::error::Error::source(self).map(ToString::to_string);
        tracing::error!(error = %self, cause, "the node cannot start");
        if self.is_volume_error() {
            EXIT_VOLUME
        } else {
            EXIT_INTERNAL
        }
    }

    /// Returns whether the volume needs attention. A volume that another process uses is not
    /// faulty.
    fn is_volume_error(&self) -> bool {
        use sluice_raft::ConsensusError::{DuplicateVolume, Store, Volume};
        match self {
            Self::Registry(Volume(error)) => !matches!(error, VolumeError::Locked(_)),
            Self::Registry(error) => matches!(error, Store(_) | DuplicateVolume(_)),
            _ => false,
        }
    }
}
