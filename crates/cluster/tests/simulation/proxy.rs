//! Carries the bytes between the ports of nodes, as a sidecar does that resets connections.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use sluice_transport::{Connector, Stream};
use tokio::io::{
    AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, copy, duplex, sink, split,
};
use tokio::time::sleep;

use crate::network::{self, number_at};
use crate::{chance, ms, ports};

const SOCKET_BYTES: usize = 64 << 10;

/// How long a late seek is held back. It is shorter than the silence after which the owner closes
/// the connection.
const SEEK_DELAY: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProxyFault {
    /// The entry node sees a reset after it has sent a seek, which arrives later.
    LateSeek,
    /// The connection breaks anywhere in a response with messages.
    LostMessages,
}

impl ProxyFault {
    /// Returns whether a packet suffers this fault.
    fn strikes(self, packet: &[u8]) -> bool {
        let marker: &[u8] = match self {
            Self::LateSeek => b"\"Seek\"",
            Self::LostMessages => b"\"receipt\"",
        };
        let is_active = faults().active == Some(self);
        is_active && packet.windows(marker.len()).any(|it| it == marker) && chance(2)
    }
}

pub(crate) struct Faults {
    pub(crate) active: Option<ProxyFault>,
    /// How often it has occurred.
    pub(crate) count: usize,
}

pub(crate) fn faults() -> MutexGuard<'static, Faults> {
    static FAULTS: Mutex<Faults> = Mutex::new(Faults {
        active: None,
        count: 0,
    });
    FAULTS.lock()
}

pub(crate) struct Proxy;

#[async_trait]
impl Connector for Proxy {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Stream>> {
        let (at_entry, to_entry) = duplex(SOCKET_BYTES);
        let (to_owner, at_owner) = duplex(SOCKET_BYTES);
        if !ports::connect(number_at(address), at_owner) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        network::spawn(relay(Side::new(to_entry), Side::new(to_owner)));
        Ok(Box::new(at_entry))
    }
}

/// The proxy's connection to one node, which sees a reset when this is dropped.
struct Side {
    from: ReadHalf<DuplexStream>,
    to: WriteHalf<DuplexStream>,
}

impl Side {
    fn new(stream: DuplexStream) -> Self {
        let (from, to) = split(stream);
        Self { from, to }
    }

    /// Resets the connection at once, or after a silence that can exceed the node's timeout.
    async fn reset_at_any_time(self) {
        if chance(2) {
            sleep(ms(fastrand::u64(..7_000))).await;
        }
    }
}

async fn relay(mut entry: Side, mut owner: Side) {
    tokio::select! {
        seek = pass_on(&mut entry.from, &mut owner.to, ProxyFault::LateSeek) => {
            let Some(packet) = seek else { return };
            drop(entry);
            pass_on_late(&packet, owner).await;
        }
        messages = pass_on(&mut owner.from, &mut entry.to, ProxyFault::LostMessages) => {
            let Some(packet) = messages else { return };
            faults().count += 1;
            let _ = entry.to.write_all(&packet[..fastrand::usize(..packet.len())]).await;
            tokio::join!(entry.reset_at_any_time(), owner.reset_at_any_time());
        }
    }
}

/// Passes bytes on until a node closes its connection, or a packet suffers the fault. Returns that
/// packet.
async fn pass_on(
    from: &mut ReadHalf<DuplexStream>,
    to: &mut WriteHalf<DuplexStream>,
    fault: ProxyFault,
) -> Option<Vec<u8>> {
    let mut buffer = vec![0; SOCKET_BYTES];
    loop {
        let length = from.read(&mut buffer).await.ok()?;
        let packet = &buffer[..length];
        if packet.is_empty() {
            return None;
        }
        if fault.strikes(packet) {
            return Some(packet.to_vec());
        }
        to.write_all(packet).await.ok()?;
    }
}

async fn pass_on_late(packet: &[u8], mut owner: Side) {
    let passing_on = async {
        sleep(SEEK_DELAY).await;
        owner.to.write_all(packet).await.unwrap();
        faults().count += 1;
    };
    // The owner must not see the reset, or it would drop the call.
    let mut discarded = sink();
    let _ = tokio::join!(passing_on, copy(&mut owner.from, &mut discarded));
}
