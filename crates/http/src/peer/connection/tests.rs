//! Tests how responses are read from an HTTP/1.1 connection to another node.

use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::yield_now;

use super::*;
use crate::peer::pool::ConnectionPool;

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

/// Stands for another node. The test writes its responses byte by byte.
struct RawPeer {
    listener: TcpListener,
    address: NodeAddress,
}

impl RawPeer {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // With a name, which may also have an IPv6 address at which nobody listens.
        let address = format!("localhost:{}", listener.local_addr().unwrap().port());
        let address = address.parse().unwrap();
        Self { listener, address }
    }

    async fn take(&self) -> PeerConnection {
        let pool = ConnectionPool::of_thread();
        let connector = PeerConnector::plain();
        pool.take(&self.address, &connector).await.unwrap()
    }

    /// Takes a connection from the pool, which must open a new one. Returns both ends.
    async fn connect(&self) -> (PeerConnection, TcpStream) {
        let connection = self.take().await;
        let accepted = timeout(Duration::from_secs(30), self.listener.accept()).await;
        (connection, accepted.expect("it is new").unwrap().0)
    }

    fn put(&self, body: IncomingBody) {
        ConnectionPool::of_thread().put(&self.address, body.into_connection().unwrap());
    }
}

/// Sends a request. The other end reads it, and then sends `response`.
async fn exchange(
    connection: PeerConnection,
    other_end: &mut TcpStream,
    response: &str,
) -> Result<(StatusCode, HeaderMap, IncomingBody), PeerError> {
    let sending = connection.send(RequestHead::default(), Bytes::from_static(b"body"));
    let responding = async {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\nbody") {
            assert_ne!(other_end.read_buf(&mut request).await.unwrap(), 0);
        }
        assert!(request.starts_with(b"GET / HTTP/1.1\r\ncontent-length: 4\r\n"));
        other_end.set_nodelay(true).unwrap();
        for byte in response.bytes() {
            other_end.write_u8(byte).await.unwrap();
            yield_now().await;
        }
    };
    tokio::join!(sending, responding).0
}

async fn is_closed(other_end: &mut TcpStream) -> bool {
    other_end.read_u8().await.is_err()
}

#[actix_web::test]
async fn responses_of_every_form_follow_each_other_on_one_connection() {
    let peer = RawPeer::start().await;
    let (mut connection, mut other_end) = peer.connect().await;
    let chunked =
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n";
    for (response, expected) in [
        (OK, (200, "ok")),
        (chunked, (200, "abc")),
        ("HTTP/1.1 204 No Content\r\n\r\n", (204, "")),
        (
            "HTTP/1.1 421 Misdirected Request\r\ncontent-length: 0\r\n\r\n",
            (421, ""),
        ),
        (
            &format!("HTTP/1.1 103 Early Hints\r\n\r\n{OK}"),
            (200, "ok"),
        ),
    ] {
        let (status, _, mut body) = exchange(connection, &mut other_end, response)
            .await
            .unwrap();
        assert_eq!(status, expected.0);
        assert_eq!(body.read_to_end().await.unwrap().into_bytes(), expected.1);
        peer.put(body);
        connection = peer.take().await;
    }
}

#[actix_web::test]
async fn a_response_that_ends_early_is_an_error() {
    let peer = RawPeer::start().await;
    for response in [
        "HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nab",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n",
    ] {
        let (connection, mut other_end) = peer.connect().await;
        let (_, _, mut body) = exchange(connection, &mut other_end, response)
            .await
            .unwrap();
        drop(other_end);
        let read = body.read_to_end().await;
        assert!(
            matches!(read, Err(PeerError::ConnectionLost(_))),
            "{read:?}"
        );
        assert!(body.into_connection().is_none());
    }
}

#[actix_web::test]
async fn a_connection_is_not_used_again_after_its_last_response_or_an_unread_one() {
    let peer = RawPeer::start().await;
    let last = "HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n";
    for response in [last, OK] {
        let (connection, mut other_end) = peer.connect().await;
        let (_, _, body) = exchange(connection, &mut other_end, response)
            .await
            .unwrap();
        assert!(body.into_connection().is_none());
        assert!(is_closed(&mut other_end).await);
    }
}

#[actix_web::test]
async fn a_response_without_a_length_is_not_taken_for_an_empty_one() {
    let peer = RawPeer::start().await;
    let (connection, mut other_end) = peer.connect().await;
    let response = "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n";
    let responded = exchange(connection, &mut other_end, response).await;
    assert!(matches!(responded, Err(PeerError::ConnectionLost(_))));
}

#[actix_web::test]
async fn a_closed_connection_is_noticed_however_often_a_task_checks() {
    let peer = RawPeer::start().await;
    let (mut connection, other_end) = peer.connect().await;
    assert!(connection.is_usable());
    drop(other_end);
    assert!(connection.reader.read_more().await.is_err());
    assert!((0..1000).all(|_| !connection.is_usable()));
}

#[actix_web::test]
async fn a_request_that_was_not_read_in_time_had_no_effect() {
    let peer = RawPeer::start().await;
    let (connection, mut other_end) = peer.connect().await;
    let response = "HTTP/1.1 408 Request Timeout\r\ncontent-length: 0\r\n\r\n";
    let responded = exchange(connection, &mut other_end, response).await;
    assert!(matches!(responded, Err(PeerError::Unreachable(_))));
}

#[actix_web::test]
async fn a_node_that_does_not_listen_is_unreachable() {
    let pool = ConnectionPool::of_thread();
    let address = "127.0.0.1:1".parse().unwrap();
    let opened = pool.take(&address, &PeerConnector::plain()).await;
    assert!(matches!(opened, Err(PeerError::Unreachable(_))));
}

#[actix_web::test]
async fn an_idle_connection_is_closed_when_the_other_node_closes_it_or_after_a_minute() {
    let peer = RawPeer::start().await;
    for is_closed_by_peer in [true, false] {
        let (connection, mut other_end) = peer.connect().await;
        let (_, _, mut body) = exchange(connection, &mut other_end, OK).await.unwrap();
        body.read_to_end().await.unwrap();
        peer.put(body);
        if is_closed_by_peer {
            other_end.shutdown().await.unwrap()
        } else {
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(60)).await;
            tokio::time::resume();
        }
        let closed = timeout(Duration::from_secs(30), is_closed(&mut other_end)).await;
        assert_eq!(closed, Ok(true));
    }
}
