//! Tests [`TestNetwork`] by checking what both ends of a connection see.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;

const SOON: Duration = Duration::from_secs(10);
const SILENCE: Duration = Duration::from_millis(200);

/// Starts an echo server and returns its address.
async fn echo() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut read, mut write) = stream.split();
                let _ = tokio::io::copy(&mut read, &mut write).await;
            });
        }
    });
    address
}

async fn start_three() -> TestNetwork {
    let mut nodes = Vec::new();
    for number in 0..3 {
        nodes.push((format!("n-{number}"), echo().await));
    }
    TestNetwork::between(&nodes).await.unwrap()
}

fn request(from: usize) -> String {
    let hello = format!(r#"{{"sender":"n-{from}"}}"#);
    format!("\0\0\0{}{hello}", char::from(hello.len() as u8))
}

/// Sends a request as a node does, and returns whether it is answered.
async fn reaches(network: &TestNetwork, from: usize, to: usize) -> bool {
    reaches_within(network, from, to, SOON).await
}

async fn reaches_within(network: &TestNetwork, from: usize, to: usize, wait: Duration) -> bool {
    let Ok(mut stream) = TcpStream::connect(network.address(to)).await else {
        return false;
    };
    let asked = request(from);
    stream.write_all(asked.as_bytes()).await.unwrap();
    let mut response = vec![0; asked.len()];
    let read = timeout(wait, stream.read_exact(&mut response)).await;
    matches!(read, Ok(Ok(_))) && response == asked.as_bytes()
}

#[tokio::test]
async fn a_link_is_cut_for_one_sender_and_one_way_only() {
    let network = start_three().await;
    assert!(reaches(&network, 0, 2).await);
    network.drop_traffic(0, 2);
    assert!(!reaches_within(&network, 0, 2, SILENCE).await);
    assert!(reaches(&network, 1, 2).await);
    assert!(reaches(&network, 2, 0).await);
    network.heal();
    assert!(reaches(&network, 0, 2).await);
}

#[tokio::test]
async fn an_isolated_node_reaches_nobody_and_nobody_reaches_it() {
    let network = start_three().await;
    network.isolate(1);
    for (from, to) in [(0, 1), (2, 1), (1, 0), (1, 2)] {
        let is_reached = reaches_within(&network, from, to, SILENCE).await;
        assert!(!is_reached, "{from} -> {to}");
    }
    assert!(reaches(&network, 0, 2).await);
}

#[tokio::test]
async fn connections_are_reset_after_the_given_number_of_response_bytes() {
    let network = start_three().await;
    let length = request(0).len();
    network.reset_mid_response(0, 2, length);
    assert!(reaches(&network, 0, 2).await);
    network.reset_mid_response(0, 2, length - 1);
    assert!(!reaches(&network, 0, 2).await);
    assert!(reaches(&network, 1, 2).await);
}

#[tokio::test]
async fn a_fault_affects_open_connections_too() {
    let network = start_three().await;
    let mut stream = TcpStream::connect(network.address(2)).await.unwrap();
    stream.write_all(request(0).as_bytes()).await.unwrap();
    let mut response = vec![0; request(0).len()];
    timeout(SOON, stream.read_exact(&mut response))
        .await
        .unwrap()
        .unwrap();
    network.drop_traffic(0, 2);
    stream.write_all(b"lost").await.unwrap();
    assert!(timeout(SILENCE, stream.read_u8()).await.is_err());
    // The network has one thread, so it forwards this request after it has read the lost bytes.
    assert!(reaches(&network, 1, 2).await);
    network.heal();
    // The lost data leaves a gap, so the connection cannot be used any more.
    assert!(timeout(SOON, stream.read_u8()).await.unwrap().is_err());
}

#[tokio::test]
async fn a_node_that_refuses_connections_can_accept_them_again() {
    let network = start_three().await;
    let mut open = TcpStream::connect(network.address(0)).await.unwrap();
    open.write_all(request(1).as_bytes()).await.unwrap();
    let mut response = vec![0; request(1).len()];
    timeout(SOON, open.read_exact(&mut response))
        .await
        .unwrap()
        .unwrap();
    network.refuse_connections(0).await;
    assert!(TcpStream::connect(network.address(0)).await.is_err());
    assert!(timeout(SOON, open.read_u8()).await.unwrap().is_err());
    network.accept_connections(0).await;
    assert!(reaches(&network, 1, 0).await);
}
