//! Forwards the bytes of a connection, as the faults of its link allow it.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

use super::{Direction, LinkState, StreamFault};

/// How many of the first bytes of a connection are kept to recognise its client.
const MAX_GREETING_BYTES: usize = 256;

/// The connection must end with a reset, not with a normal close.
struct MustReset;

/// Forwards a connection until it ends. Resets that happen after this call apply to the connection,
/// even if the future has not run yet.
pub(crate) fn forward(
    client: TcpStream,
    mut state: watch::Receiver<LinkState>,
) -> impl Future<Output = ()> {
    let (resets, accepts) = {
        let now = state.borrow_and_update();
        (now.resets, now.accepts_connections)
    };
    async move {
        if accepts {
            forward_until(client, state, resets).await
        } else {
            // The connection was made just before the proxy began to refuse connections.
            drop(client.set_zero_linger())
        }
    }
}

/// Forwards a connection until it ends, or until the number of resets is no longer `resets`.
async fn forward_until(mut client: TcpStream, mut state: watch::Receiver<LinkState>, resets: u64) {
    let mut reset_signal = state.clone();
    let greeting: OnceLock<Vec<u8>> = OnceLock::new();
    let is_cut = |link_state: &LinkState| {
        let bytes = greeting.get();
        bytes.is_some_and(|bytes| link_state.cuts_client(bytes))
    };
    let is_reset = async {
        reset_signal
            .wait_for(|link_state| link_state.resets != resets || is_cut(link_state))
            .await
            .map(drop)
    };
    let mut silence_signal = state.clone();
    let silences = state.borrow().silences;
    let is_silenced = async {
        silence_signal
            .wait_for(|link_state| link_state.silences != silences)
            .await
            .is_ok()
    };
    let mut server = None;
    let was_dropped = state.borrow().drops_traffic();
    let forwarding = async {
        let clear = state.wait_for(LinkState::can_connect).await;
        let upstream = clear.map_err(|_| MustReset)?.upstream.clone();
        if was_dropped {
            return Err(MustReset);
        }
        let connected = TcpStream::connect(upstream).await.map_err(|_| MustReset)?;
        let server = server.insert(connected);
        let _ = client.set_nodelay(true);
        let _ = server.set_nodelay(true);
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let keep_greeting = |bytes: &[u8]| {
            greeting.get_or_init(|| bytes[..bytes.len().min(MAX_GREETING_BYTES)].to_vec());
        };
        tokio::try_join!(
            copy_bytes(
                from_client,
                to_server,
                Direction::ToServer,
                state.clone(),
                keep_greeting
            ),
            copy_bytes(
                from_server,
                to_client,
                Direction::ToClient,
                state.clone(),
                |_| ()
            ),
        )?;
        Ok::<_, MustReset>(())
    };
    let ended_in_order = tokio::select! {
        moved = forwarding => moved.is_ok(),
        _ = is_reset => false,
        // Both sockets stay open, and nothing is forwarded any more.
        true = is_silenced => std::future::pending().await,
    };
    if !ended_in_order {
        // Closing with a zero linger time sends RST.
        let _ = client.set_zero_linger();
        if let Some(server) = &server {
            let _ = server.set_zero_linger();
        }
    }
}

/// Copies the bytes of one direction until the stream ends, and calls `on_bytes` with them. One
/// half reads the bytes and adds a time, the other half writes them at that time. So a delay does
/// not reduce the throughput.
async fn copy_bytes(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    direction: Direction,
    mut state: watch::Receiver<LinkState>,
    on_bytes: impl Fn(&[u8]),
) -> Result<(), MustReset> {
    let (queue, mut queued) = mpsc::channel::<(Instant, Vec<u8>)>(256);
    let mut write_state = state.clone();
    let read = async move {
        let mut lost = false;
        let mut passed = 0;
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let before = state.borrow_and_update().fault(direction);
            if lost && before != StreamFault::Drop {
                return Err(MustReset);
            }
            tokio::select! {
                changed = state.changed() => changed.map_err(|_| MustReset)?,
                count = from.read(&mut buffer), if before != StreamFault::Stall => {
                    let count = count.map_err(|_| MustReset)?;
                    // The fault is read again: it also applies to data that was sent just after the
                    // fault began.
                    let flow = state.borrow().fault(direction);
                    let delay = match flow {
                        StreamFault::Delay(by) => by,
                        StreamFault::None | StreamFault::Stall => Duration::ZERO,
                        StreamFault::ResetAfter(after) => {
                            passed += count;
                            if passed > after {
                                return Err(MustReset);
                            }
                            Duration::ZERO
                        }
                        StreamFault::Drop => {
                            lost = true;
                            if count == 0 {
                                // The end of the stream is lost too: wait until the fault changes.
                                state.changed().await.map_err(|_| MustReset)?;
                            }
                            continue;
                        }
                    };
                    if count == 0 {
                        return Ok(());
                    }
                    let bytes = buffer[..count].to_vec();
                    on_bytes(&bytes);
                    if let Some(recording) = &state.borrow().recording {
                        recording.lock().expect("no writer panics").extend(&bytes);
                    }
                    let sent = queue.send((Instant::now() + delay, bytes)).await;
                    sent.map_err(|_| MustReset)?;
                }
            }
        }
    };
    let write = async move {
        let passes = |link_state: &LinkState| link_state.fault(direction) != StreamFault::Stall;
        while let Some((when, bytes)) = queued.recv().await {
            sleep_until(when).await;
            write_state.wait_for(passes).await.map_err(|_| MustReset)?;
            to.write_all(&bytes).await.map_err(|_| MustReset)?;
        }
        write_state.wait_for(passes).await.map_err(|_| MustReset)?;
        to.shutdown().await.map_err(|_| MustReset)
    };
    tokio::try_join!(read, write).map(drop)
}
