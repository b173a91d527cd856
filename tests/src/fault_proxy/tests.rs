//! Tests [`FaultProxy`] by checking what both ends of a connection see.

use std::io::ErrorKind;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

use super::*;
use crate::eventually;

const SOON: Duration = Duration::from_secs(10);
/// How long to wait for data that must not arrive. Without a fault, data arrives at once.
const SILENCE: Duration = Duration::from_millis(150);

/// Starts an echo server behind a proxy.
async fn echo() -> FaultProxy {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = FaultProxy::start(&listener.local_addr().unwrap().to_string())
        .await
        .unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut from, mut to) = stream.split();
                let _ = tokio::io::copy(&mut from, &mut to).await;
            });
        }
    });
    proxy
}

async fn connect(proxy: &FaultProxy) -> TcpStream {
    TcpStream::connect(proxy.address()).await.unwrap()
}

async fn send(stream: &mut TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).await.unwrap();
}

async fn expect_echo(stream: &mut TcpStream, text: &str) {
    let mut received = vec![0; text.len()];
    timeout(SOON, stream.read_exact(&mut received))
        .await
        .expect("an echo")
        .unwrap();
    assert_eq!(String::from_utf8(received).unwrap(), text);
}

async fn expect_silence(stream: &mut TcpStream) {
    let mut byte = [0];
    let received = timeout(SILENCE, stream.peek(&mut byte)).await;
    assert!(received.is_err(), "{received:?}");
}

async fn expect_reset(stream: &mut TcpStream) {
    let mut byte = [0];
    let received = timeout(SOON, stream.read(&mut byte)).await.expect("an end");
    assert_eq!(received.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_reset_closes_open_connections_and_allows_new_ones() {
    let proxy = echo().await;
    let mut old = connect(&proxy).await;
    send(&mut old, "a").await;
    expect_echo(&mut old, "a").await;
    proxy.reset_connections();
    expect_reset(&mut old).await;
    let mut new = connect(&proxy).await;
    send(&mut new, "b").await;
    expect_echo(&mut new, "b").await;
}

/// On a busy machine, an accepted connection is served with a delay.
#[tokio::test]
async fn a_reset_closes_connections_that_are_not_served_yet() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let upstream = server.local_addr().unwrap().to_string();
    for refuses in [false, true] {
        let (state, state_receiver) = watch::channel(LinkState::healthy(&upstream));
        let mut client = TcpStream::connect(address).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        let cut = |link_state: &mut LinkState| {
            link_state.accepts_connections = !refuses;
            link_state.reset_connections();
        };
        if refuses {
            state.send_modify(cut);
            forward(accepted, state_receiver).await;
        } else {
            let forwarding = forward(accepted, state_receiver);
            state.send_modify(cut);
            forwarding.await;
        }
        expect_reset(&mut client).await;
    }
}

#[tokio::test]
async fn refuse_refuses_until_healed() {
    let proxy = echo().await;
    let mut old = connect(&proxy).await;
    send(&mut old, "a").await;
    expect_echo(&mut old, "a").await;
    proxy.refuse_connections().await;
    expect_reset(&mut old).await;
    let refused = TcpStream::connect(proxy.address()).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    proxy.heal().await;
    let mut new = connect(&proxy).await;
    send(&mut new, "b").await;
    expect_echo(&mut new, "b").await;
}

#[tokio::test]
async fn a_cut_client_is_reset_and_the_others_stay_connected() {
    let proxy = echo().await;
    let mut cut = connect(&proxy).await;
    let mut other = connect(&proxy).await;
    for (stream, text) in [(&mut cut, "I am a"), (&mut other, "I am b")] {
        send(stream, text).await;
        expect_echo(stream, text).await;
    }
    proxy.cut_client("am a").await;
    expect_reset(&mut cut).await;
    let refused = TcpStream::connect(proxy.address()).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    send(&mut other, "am a").await;
    expect_echo(&mut other, "am a").await;
    proxy.heal().await;
    send(&mut connect(&proxy).await, "I am a").await;
}

#[tokio::test]
async fn a_stalled_direction_delivers_after_healing_and_the_other_goes_on() {
    let proxy = echo().await;
    let mut stream = connect(&proxy).await;
    send(&mut stream, "a").await;
    expect_echo(&mut stream, "a").await;
    proxy.stall(Direction::ToClient);
    send(&mut stream, "b").await;
    expect_silence(&mut stream).await;
    proxy.heal().await;
    expect_echo(&mut stream, "b").await;
}

#[tokio::test]
async fn a_new_connection_through_a_stall_waits_for_its_end() {
    let proxy = echo().await;
    proxy.stall(Direction::Both);
    let mut stream = connect(&proxy).await;
    send(&mut stream, "a").await;
    expect_silence(&mut stream).await;
    proxy.heal().await;
    expect_echo(&mut stream, "a").await;
}

#[tokio::test]
async fn a_connection_that_lost_bytes_is_reset_on_healing() {
    let proxy = echo().await;
    let mut stream = connect(&proxy).await;
    send(&mut stream, "a").await;
    expect_echo(&mut stream, "a").await;
    proxy.drop_traffic(Direction::ToServer);
    send(&mut stream, "b").await;
    expect_silence(&mut stream).await;
    // The proxy has one thread, so it accepts this connection after it has read the bytes.
    let _later = connect(&proxy).await;
    eventually(SOON, "two connections", async || {
        proxy.connection_count() == 2
    })
    .await;
    proxy.heal().await;
    expect_reset(&mut stream).await;
}

#[tokio::test]
async fn a_delay_keeps_the_order_and_the_throughput() {
    let proxy = echo().await;
    let mut stream = connect(&proxy).await;
    let by = Duration::from_millis(200);
    proxy.delay(Direction::ToServer, by);
    let start = Instant::now();
    for word in ["one", "two", "three"] {
        send(&mut stream, word).await;
        tokio::task::yield_now().await;
    }
    expect_echo(&mut stream, "onetwothree").await;
    assert!(start.elapsed() >= by, "{:?}", start.elapsed());
    assert!(start.elapsed() < by * 20, "{:?}", start.elapsed());
}

#[tokio::test]
async fn a_normal_close_is_passed_on_and_the_connection_is_no_longer_counted() {
    let proxy = echo().await;
    let mut stream = connect(&proxy).await;
    send(&mut stream, "a").await;
    stream.shutdown().await.unwrap();
    expect_echo(&mut stream, "a").await;
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    eventually(SOON, "the connection is no longer counted", async || {
        proxy.connection_count() == 0
    })
    .await;
}

#[tokio::test]
async fn an_unreachable_server_resets_the_client() {
    let nobody = ReservedPort::reserve().unwrap();
    let proxy = FaultProxy::start(&nobody.address()).await.unwrap();
    // The reset can arrive before `connect` returns.
    match TcpStream::connect(proxy.address()).await {
        Ok(mut stream) => expect_reset(&mut stream).await,
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
}
