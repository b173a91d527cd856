//! Tests how the HTTP server handles timeouts, slow clients and shutdown.

use std::fs;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Barrier};

use actix_web::HttpResponse;
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use serde_json::json;
use sluice_api::{peer_service, port_handler};
use sluice_calls::peer::{PeerResolver, RaftTransport};
use sluice_config::{Config, Env, Flags, TlsSettings};
use sluice_http::connection::SendState;
use sluice_http::reply::Body;
use sluice_http::reply::tracked_body::{CLIENT_CHUNK_BYTES, TrackedBody};
use sluice_http::route::PortKind;
use sluice_http::state::AppState;
use sluice_http::tls::test_certificates::{
    CertificateIssuer, TestFiles, connect_with_small_buffer,
};
use sluice_http::tls::{ClientCertificate, PeerConnector, PortSecurity, TlsMetrics};
use sluice_raft::Transport;
use sluice_transport::{CallError, Client, Credentials, Failure, Lane};
use sluice_types::{Clock, SystemClock, Timestamp};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::super::connections::ConnectionMetrics;
use super::super::listen::{HTTP_BIND, listen};
use super::*;

const DEADLINE: Duration = Duration::from_secs(20);
/// How much a slow client reads at a time.
const READ_BYTES: usize = 8 * 1024;
const REQUEST: &str = "POST / HTTP/1.1\r\nhost: node\r\ncontent-length: 2\r\n\r\n{}";

/// A connection of a client, with or without TLS.
trait ClientStream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> ClientStream for T {}

/// Starts a server with this handler for all requests. Returns its address.
fn start_server<F>(tls: Option<&TestFiles>, handler: F) -> SocketAddr
where
    F: Fn(&Request) -> HttpResponse + Clone + Send + 'static,
{
    start_server_with(tls, move || -> PortHandler {
        let handler = handler.clone();
        Rc::new(move |mut http| {
            let handler = handler.clone();
            Box::pin(async move {
                let mut body = http.take_payload();
                while body.next().await.is_some() {}
                handler(&http)
            })
        })
    })
}

/// Starts a server whose worker thread gets its handler from `new_handler`. Returns its address.
fn start_server_with(
    tls: Option<&TestFiles>,
    new_handler: impl Fn() -> PortHandler + Clone + Send + 'static,
) -> SocketAddr {
    start_port(tls, |listener, http, connections, acceptor| {
        serve(vec![listener], http, 1, connections, acceptor, new_handler)
    })
}

fn start_port(
    tls: Option<&TestFiles>,
    serve: impl FnOnce(TcpListener, &HttpSettings, PortConnections, &Acceptor) -> io::Result<Server>,
) -> SocketAddr {
    let variables = [
        ("KAFKA_BOOTSTRAP_SERVERS", "127.0.0.1:1"),
        // This also limits a TLS handshake, so it must be longer than the delays of a busy machine.
        ("SLUICE_HTTP__HEADER_TIMEOUT", "4s"),
    ];
    let env = Env::from(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let http = Config::parse("", &env, &Flags::default()).unwrap().http;
    let registry = prometheus::Registry::new();
    let tls = TlsSettings {
        client: tls.map(|files| files.port.clone()),
        ..TlsSettings::default()
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let metrics = TlsMetrics::register(&registry).unwrap();
    let security = PortSecurity::start(
        &tls,
        &http,
        &metrics,
        &clock,
        &sluice_runtime::Tasks::default(),
    )
    .unwrap();
    let listener = listen("127.0.0.1:0".parse().unwrap(), HTTP_BIND, false).unwrap();
    let address = listener.local_addr().unwrap();
    let connections = ConnectionMetrics::register(&registry).unwrap();
    let connections = connections.port("client", 1, 0, 0, u64::MAX);
    let server = serve(listener, &http, connections, &security.client);
    tokio::spawn(server.unwrap());
    address
}

/// Reads until the head and `body_bytes` of the body have arrived.
async fn read_response(client: &mut (impl AsyncRead + Unpin), body_bytes: usize) -> String {
    let mut response = Vec::new();
    let is_complete = |response: &[u8]| {
        let head = response.windows(4).position(|end| end == b"\r\n\r\n");
        head.is_some_and(|head| response.len() >= head + 4 + body_bytes)
    };
    while !is_complete(&response) && client.read_buf(&mut response).await.unwrap() > 0 {}
    assert!(is_complete(&response), "the response is incomplete");
    String::from_utf8(response).unwrap()
}

#[actix_web::test]
async fn the_headers_of_every_request_must_arrive_in_time() {
    let address = start_server(None, |_| HttpResponse::Ok().finish());
    let stop_in_the_headers = async |complete_requests| {
        let mut client = TcpStream::connect(address).await.unwrap();
        for _ in 0..complete_requests {
            client.write_all(REQUEST.as_bytes()).await.unwrap();
            let response = read_response(&mut client, 0).await;
            assert!(response.starts_with("HTTP/1.1 200 "));
        }
        client.write_all(b"GET / HTTP/1.1\r\nhost:").await.unwrap();
        let mut rest = String::new();
        let closing = timeout(DEADLINE, client.read_to_string(&mut rest));
        closing.await.unwrap().unwrap();
        assert!(
            rest.starts_with("HTTP/1.1 408 "),
            "{complete_requests}: {rest}"
        );
    };
    futures::future::join_all((0..3).map(stop_in_the_headers)).await;
}

#[actix_web::test]
async fn a_connection_with_too_many_pipelined_requests_is_closed() {
    let state = AppState::for_tests();
    let address = start_server_with(None, move || port_handler(PortKind::Client, &state));
    let count_responses = async |requests: usize| {
        let mut client = TcpStream::connect(address).await.unwrap();
        let request = "GET /nothing HTTP/1.1\r\nhost: node\r\n";
        let all = format!("{request}\r\n").repeat(requests - 1) + request;
        let all = all + "connection: close\r\n\r\n";
        client.write_all(all.as_bytes()).await.unwrap();
        let mut responses = Vec::new();
        let reading = timeout(DEADLINE, client.read_to_end(&mut responses)).await;
        // A reset is an end too.
        let _ = reading.expect("the connection closes");
        String::from_utf8_lossy(&responses)
            .matches("HTTP/1.1 404 ")
            .count()
    };
    assert_eq!(count_responses(128).await, 128);
    assert!(count_responses(1_000).await < 1_000);
}

#[actix_web::test]
async fn a_request_after_the_last_one_of_a_connection_is_not_served() {
    let ca = CertificateIssuer::new();
    let files = TestFiles::write(&ca.issue_until(2040), None);
    for tls in [None, Some(&files)] {
        let state = AppState::for_tests();
        let address = start_server_with(tls, move || port_handler(PortKind::Client, &state));
        let mut client: Box<dyn ClientStream> = match tls {
            None => Box::new(TcpStream::connect(address).await.unwrap()),
            Some(_) => Box::new(ca.connect(address, None).await),
        };
        let request = "GET /livez HTTP/1.1\r\nhost: node\r\n";
        let requests = format!("{request}\r\n{request}connection: close\r\n\r\n{request}\r\n");
        client.write_all(requests.as_bytes()).await.unwrap();
        let mut responses = String::new();
        let reading = timeout(DEADLINE, client.read_to_string(&mut responses)).await;
        // With TLS, this is an error if the message that ends TLS is missing.
        reading.expect("the connection closes").unwrap();
        assert_eq!(responses.matches("HTTP/1.1 200 ").count(), 2, "{responses}");
        assert!(
            responses.contains("\r\nconnection: close\r\n"),
            "{responses}"
        );
    }
}

#[actix_web::test]
async fn idle_connections_get_tcp_keepalive_probes() {
    let ca = CertificateIssuer::new();
    let files = TestFiles::write(&ca.issue_until(2040), None);
    for tls in [None, Some(&files)] {
        let address = start_server(tls, |_| HttpResponse::Ok().finish());
        let client = match tls {
            None => TcpStream::connect(address).await.unwrap(),
            Some(_) => ca.connect(address, None).await.into_inner().0,
        };
        let ports =
            [address, client.local_addr().unwrap()].map(|end| format!(":{:04X}", end.port()));
        // Finds the server side of the connection. Timer 2 is the keepalive timer.
        let has_keepalive_timer = || {
            let table = fs::read_to_string("/proc/net/tcp").unwrap();
            table.lines().any(|line| {
                let fields: Vec<&str> = line.split_whitespace().collect();
                let is_it = fields[1].ends_with(&ports[0]) && fields[2].ends_with(&ports[1]);
                is_it && fields[5].starts_with("02:")
            })
        };
        let timer_started = async {
            while !has_keepalive_timer() {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(DEADLINE, timer_started).await.unwrap();
    }
}

/// Returns a handler that sends a response of this size. `on_end` gets whether it was delivered.
fn tracked_response(
    bytes: usize,
    on_end: impl Fn(bool) + Clone + Send + 'static,
) -> impl Fn(&Request) -> HttpResponse + Clone + Send + 'static {
    struct ReportedEnd<F: Fn(bool)> {
        on_end: F,
        was_delivered: bool,
    }
    impl<F: Fn(bool)> ReportedEnd<F> {
        fn deliver(mut self) {
            self.was_delivered = true;
        }
    }
    impl<F: Fn(bool)> Drop for ReportedEnd<F> {
        fn drop(&mut self) {
            (self.on_end)(self.was_delivered);
        }
    }
    move |http: &Request| {
        let end = ReportedEnd {
            on_end: on_end.clone(),
            was_delivered: false,
        };
        let on_delivered = move || end.deliver();
        let body = Body::from(Bytes::from(vec![b'x'; bytes]));
        let sending = http.conn_data::<SendState>().cloned();
        assert!(sending.is_some());
        let body = TrackedBody::new(body, sending, on_delivered);
        HttpResponse::Ok().body(body)
    }
}

/// Reads some kilobytes and returns how many of them belong to the body.
async fn read_body_part(client: &mut (impl AsyncRead + Unpin)) -> usize {
    let mut buffer = vec![0; READ_BYTES];
    let reading = timeout(DEADLINE, client.read(&mut buffer)).await;
    let count = reading.expect("the rest of the response arrives").unwrap();
    assert!(count > 0, "the connection ended too early");
    buffer[..count].iter().filter(|byte| **byte == b'x').count()
}

#[actix_web::test]
async fn a_delivered_response_arrives_even_if_the_server_stops() {
    read_from_server_that_stops(false).await;
}

#[actix_web::test]
async fn a_delivered_response_arrives_over_tls_even_if_the_server_stops() {
    read_from_server_that_stops(true).await;
}

/// The server stops completely when it counts the response as delivered. So the client gets only
/// what the kernel has, and that must be everything.
async fn read_from_server_that_stops(uses_tls: bool) {
    // The last part is small, so that the HTTP server buffers it.
    const BYTES: usize = 30 * CLIENT_CHUNK_BYTES + 10_000;
    let ca = CertificateIssuer::new();
    let files = TestFiles::write(&ca.issue_until(2040), None);
    let tls = uses_tls.then_some(&files);
    let (delivered, is_delivered): (SyncSender<bool>, _) = sync_channel(1);
    let (resume, stopped): (SyncSender<()>, Receiver<()>) = sync_channel(1);
    let stopped = Arc::new(Mutex::new(stopped));
    let address = start_server(
        tls,
        tracked_response(BYTES, move |was_delivered| {
            let _ = delivered.send(was_delivered);
            // Blocks the thread of the server until the test has ended.
            let _ = stopped.lock().recv();
        }),
    );
    let mut client: Box<dyn ClientStream> = match tls {
        None => Box::new(connect_with_small_buffer(address).await),
        Some(_) => Box::new(ca.connect(address, None).await),
    };
    client.write_all(REQUEST.as_bytes()).await.unwrap();
    // Reads slowly, so that the buffers are full when the response ends.
    let mut received = 0;
    let was_delivered = loop {
        // The last part stays unread, however late the server reports the delivery.
        let is_last_part = received + READ_BYTES >= BYTES;
        let wait = if is_last_part {
            DEADLINE
        } else {
            Duration::from_millis(5)
        };
        if let Ok(end) = is_delivered.recv_timeout(wait) {
            break end;
        }
        assert!(
            !is_last_part,
            "the kernel has the end, but it is not delivered"
        );
        received += read_body_part(&mut client).await;
    };
    assert!(was_delivered);
    while received < BYTES {
        received += read_body_part(&mut client).await;
    }
    drop(resume);
}

#[actix_web::test]
async fn a_client_that_reads_nothing_is_disconnected_and_its_response_is_lost() {
    const BYTES: usize = 2_000_000;
    let ca = CertificateIssuer::new();
    let files = TestFiles::write(&ca.issue_until(2040), None);
    let mut clients = Vec::new();
    for tls in [None, Some(&files)] {
        let (end, ends) = sync_channel(1);
        let handler =
            tracked_response(BYTES, move |was_delivered| end.send(was_delivered).unwrap());
        let address = start_server(tls, handler);
        let mut client: Box<dyn ClientStream> = match tls {
            None => Box::new(connect_with_small_buffer(address).await),
            Some(_) => Box::new(ca.connect(address, None).await),
        };
        client.write_all(REQUEST.as_bytes()).await.unwrap();
        clients.push((client, ends));
    }
    for (mut client, ends) in clients {
        assert!(!ends.recv_timeout(DEADLINE).unwrap(), "it was delivered");
        let mut rest = Vec::new();
        // With TLS, the end is an error, because the message that ends TLS is missing.
        let reading = timeout(DEADLINE, client.read_to_end(&mut rest)).await;
        assert!(reading.is_ok(), "the connection is still open");
        assert!(rest.len() < BYTES);
    }
}

#[actix_web::test]
async fn a_client_that_closes_abruptly_after_its_response_has_received_it() {
    let ca = CertificateIssuer::new();
    let files = TestFiles::write(&ca.issue_until(2040), None);
    let (end, ends) = sync_channel(1);
    let handler = tracked_response(1000, move |was_delivered| end.send(was_delivered).unwrap());
    let address = start_server(Some(&files), handler);
    for _ in 0..100 {
        let mut client = ca.connect(address, None).await;
        client.write_all(REQUEST.as_bytes()).await.unwrap();
        read_response(&mut client, 1000).await;
        // Closes the TCP connection, without the message that ends TLS.
        drop(client);
        assert!(ends.recv_timeout(DEADLINE).unwrap(), "it counts as lost");
    }
}

#[actix_web::test]
async fn only_clients_with_a_certificate_of_the_ca_are_served_if_it_is_required() {
    let ca = CertificateIssuer::new();
    let other_ca = CertificateIssuer::new();
    let files = TestFiles::write(&ca.issue_until(2040), Some(&ca));
    let address = start_server(Some(&files), |http| {
        let certificate = http.conn_data::<ClientCertificate>();
        HttpResponse::Ok().body(certificate.map(|shown| shown.der.to_vec()).unwrap())
    });
    let good = ca.issue_until(2040);
    let expired = ca.issue_until(2020);
    let foreign = other_ca.issue_until(2040);
    for refused in [None, Some(&expired), Some(&foreign)] {
        let mut client = ca.connect(address, refused).await;
        // The server may have closed the connection already.
        let _ = client.write_all(REQUEST.as_bytes()).await;
        let mut response = Vec::new();
        let reading = timeout(DEADLINE, client.read_to_end(&mut response)).await;
        assert!(reading.unwrap().is_err(), "it gets an alert");
        assert!(response.is_empty());
    }
    let mut client = ca.connect(address, Some(&good)).await;
    client.write_all(REQUEST.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    let reading = async {
        while !response.ends_with(&good.der) {
            assert!(client.read_buf(&mut response).await.unwrap() > 0);
        }
    };
    timeout(DEADLINE, reading).await.unwrap();
}

/// A clock after the end of every certificate.
struct FarFuture;

impl Clock for FarFuture {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(i64::MAX)
    }
}

/// Starts the internal port of a node, with TLS, and connects to it as another node.
async fn connect_as_node(
    clock: Arc<dyn Clock>,
) -> (Arc<sluice_transport::Connection>, Arc<AppState>) {
    let ca = CertificateIssuer::new();
    let files = TestFiles::write(&ca.issue_until(2040), Some(&ca));
    let services = sluice_services::Services::for_tests(clock);
    let tls = TlsSettings {
        cluster: Some(files.port.clone()),
        ..TlsSettings::default()
    };
    let metrics = TlsMetrics::register(&services.metrics).unwrap();
    let today: Arc<dyn Clock> = Arc::new(SystemClock);
    let security = PortSecurity::start(
        &tls,
        &services.config.http,
        &metrics,
        &today,
        &services.tasks,
    );
    let connector = security.unwrap().peers;
    let resolver = connector.resolver.clone();
    let state = Arc::new(AppState::new(services, connector.clone(), resolver, 10, false).unwrap());
    let address = start_port(Some(&files), |listener, _, connections, acceptor| {
        let state = Arc::clone(&state);
        serve_peers(listener, 1, connections, acceptor, move || {
            peer_service(&state)
        })
    });
    let credentials = Credentials::new(
        state.config.cluster.id.clone(),
        "other".parse().unwrap(),
        [],
    );
    let client = Client::new(credentials, connector, tokio::runtime::Handle::current());
    let connection = client.connect(&address.to_string(), Lane::Node).await;
    (connection.unwrap(), state)
}

#[actix_web::test]
async fn another_node_must_connect_again_when_its_certificate_is_outdated() {
    let (connection, _) = connect_as_node(Arc::new(FarFuture)).await;
    let refusal = async {
        loop {
            match connection.call(b"", Vec::new()).await {
                Ok(_) => sleep(Duration::from_millis(100)).await,
                Err(error) => return error,
            }
        }
    };
    let error = timeout(DEADLINE, refusal).await.unwrap();
    assert!(matches!(error, CallError::NotSent(_)), "{error}");
}

#[actix_web::test]
async fn a_call_that_a_node_cannot_serve_fails_alone() {
    let (connection, state) = connect_as_node(Arc::new(SystemClock)).await;
    let own = state.identity.node().incarnation.get();
    for (field, value, expected) in [
        ("elapsed_ms", json!("soon"), r#""code":"internal""#),
        ("name", json!("later"), r#""code":"route_not_found""#),
        ("receiver", json!(own.wrapping_add(1)), "misdirected"),
        ("added_later", json!(true), r#"{"Ok":"#),
    ] {
        let mut head = json!({"name": "clock", "receiver": own, "elapsed_ms": 0});
        head[field] = value;
        let response = connection
            .call(head.to_string().as_bytes(), vec!["null".into()])
            .await
            .unwrap();
        let mut response_bytes = response.head().to_vec();
        response_bytes.extend(response.read().await.unwrap().0);
        let response = String::from_utf8_lossy(&response_bytes);
        assert!(response.contains(expected), "{head}: {response}");
    }
}

#[actix_web::test]
async fn raft_is_served_while_the_workers_of_the_internal_port_are_blocked() {
    let state = AppState::for_tests();
    let transport = RaftTransport::new(
        &state.config.cluster,
        PeerConnector::plain(),
        PeerResolver::default(),
    );
    let release = Arc::new(Barrier::new(2));
    let blocked = Arc::clone(&release);
    let address = start_port(None, |listener, _, connections, acceptor| {
        serve_peers(listener, 1, connections, acceptor, move || {
            if std::thread::current().name() == Some("sluice-peers") {
                blocked.wait();
            }
            peer_service(&state)
        })
    });
    let deadline = tokio::time::Instant::now() + DEADLINE;
    let called = transport
        .call(&address.to_string(), Vec::new(), deadline)
        .await;
    // This node has no Raft member, so its handler drops the call.
    let error = called.unwrap_err().to_string();
    assert!(error.contains(&Failure::Aborted.to_string()), "{error}");
    release.wait();
}
