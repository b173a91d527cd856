//! Asks the kernel how much a client has received.

use tokio::net::TcpStream;

/// How much of the sent data has reached the system of a client. How much its program has
/// read is not known.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientProgress {
    /// The number of bytes since the connection was opened.
    pub(crate) received_bytes: u64,
    /// Whether the client's system has not yet confirmed some of the data that was sent to it. If
    /// it has confirmed all, and the kernel still has more to send, its receive buffer is full.
    pub(crate) has_data_in_flight: bool,
}

impl ClientProgress {
    /// Returns how much data the client of this socket has received. `None` if the kernel does not
    /// report it.
    #[cfg(target_os = "linux")]
    pub(crate) fn of(socket: &TcpStream) -> Option<Self> {
        tcp_info::read(socket)
    }

    /// Returns `None` for every socket. Only Linux reports the progress.
    #[cfg(not(target_os = "linux"))]
    pub fn of(_socket: &TcpStream) -> Option<Self> {
        None
    }
}

#[cfg(target_os = "linux")]
mod tcp_info {
    use std::mem::offset_of;

    use nix::libc;
    use nix::sys::socket::getsockopt;
    use nix::sys::socket::sockopt::GetStruct;
    use tokio::net::TcpStream;

    use super::ClientProgress;

    const UNACKED_PACKETS: usize = offset_of!(libc::tcp_info, tcpi_unacked);
    const ACKED_BYTES: usize = offset_of!(libc::tcp_info, tcpi_bytes_acked);

    /// The beginning of `tcp_info`, up to the last field that is read here. Newer kernels have more
    /// fields, and `nix` accepts only the length that it has asked for.
    type TcpInfo = [u8; ACKED_BYTES + size_of::<u64>()];

    #[derive(Clone, Copy)]
    struct TcpInfoOption;

    nix::getsockopt_impl!(
        TcpInfoOption,
        libc::IPPROTO_TCP,
        libc::TCP_INFO,
        TcpInfo,
        GetStruct<TcpInfo>
    );

    /// Asks the kernel how much data the client of this socket has received.
    pub(crate) fn read(socket: &TcpStream) -> Option<ClientProgress> {
        let info = getsockopt(socket, TcpInfoOption).ok()?;
        let unacked_packets = u32::from_ne_bytes(field(&info, UNACKED_PACKETS)?);
        Some(ClientProgress {
            received_bytes: u64::from_ne_bytes(field(&info, ACKED_BYTES)?),
            has_data_in_flight: unacked_packets > 0,
        })
    }

    fn field<const SIZE: usize>(info: &TcpInfo, offset: usize) -> Option<[u8; SIZE]> {
        info.get(offset..)?.first_chunk().copied()
    }
}
