//! Serves the ports of a node: HTTP for clients and operators, and the transport for other nodes.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::error::{DispatchError, ParseError};
use actix_http::{HttpService, Protocol, Request};
use actix_service::{Service, ServiceFactoryExt, apply_fn_factory, fn_service};
use actix_web::body::BoxBody;
use actix_web::dev::Server;
use futures::FutureExt;
use sluice_config::HttpSettings;
use sluice_http::connection::expect_continue;
use sluice_http::connection::usage::ConnectionUse;
use sluice_http::connection::{Connection, limit_send_delay};
use sluice_http::peer_port::{PeerConnection, PeerService};
use sluice_http::service::PortHandler;
use sluice_http::tls::Acceptor;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::connections::PortConnections;
use super::peer_workers::PeerWorkers;

/// The time without traffic before the system sends TCP keepalive probes to a client, and the time
/// between two probes. While a poll waits, nothing is sent, so only the probes show that a client
/// has disappeared. Without them, its records would be sent to nobody and count as delivered.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(4);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The number of unanswered probes after which a connection is closed, 10 s after the last packet.
/// One lost packet does not end a poll.
///
/// `TCP_USER_TIMEOUT` would do the same, but Linux would also close the connection of a client
/// whose receive buffer is full for that long, although it reads slowly.
const KEEPALIVE_PROBES: u32 = 3;

/// How long a connection may take to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates an HTTP server for these listeners. The caller must run it. Each worker thread calls
/// `new_handler` once for each listener.
///
/// This does what actix-web's `HttpServer` does, but with our own [`Connection`], which knows when
/// everything is sent, and without actix-web's `App`: the handler finds the route itself.
pub(super) fn serve(
    listeners: Vec<TcpListener>,
    settings: &HttpSettings,
    workers: usize,
    connections: PortConnections,
    acceptor: &Acceptor,
    new_handler: impl Fn() -> PortHandler + Clone + Send + 'static,
) -> io::Result<Server> {
    let keep_alive = settings.keep_alive;
    let header_timeout = settings.header_timeout;
    let mut server = Server::build()
        .workers(workers)
        .max_concurrent_connections(connections.max().div_ceil(workers))
        .shutdown_timeout(CLOSE_TIMEOUT.as_secs())
        .disable_signals();
    let shutdown = server.graceful_shutdown_signal();
    for listener in listeners {
        let new_handler = new_handler.clone();
        let connections = connections.clone();
        let acceptor = acceptor.clone();
        let shutdown = shutdown.clone();
        server = server.listen("http", listener, move || {
            let handler = new_handler();
            let expect_handler = Rc::clone(&handler);
            let connections = connections.clone();
            let shutdown = shutdown.clone();
            let http = HttpService::<Connection, _, BoxBody>::build()
                // Idle connections end at once when the server stops.
                .graceful_shutdown_signal(move || {
                    let shutdown = shutdown.clone();
                    async move { shutdown.notified().await }
                })
                .keep_alive(keep_alive)
                .client_request_timeout(header_timeout)
                .client_disconnect_timeout(CLOSE_TIMEOUT)
                // If a client disconnects, its handler is dropped, so that a poll does not take
                // records. A client that has only closed its sending side looks the same.
                .h1_allow_half_closed(false)
                .expect(move |request: Request| {
                    expect_continue::start(Rc::clone(&expect_handler), request)
                })
                .on_connect_ext(move |connection: &Connection, extensions| {
                    if let Some(usage) = &connection.usage {
                        extensions.insert(usage.clone());
                    }
                    extensions.insert(connection.send_state());
                    if let Some(certificate) = connection.client_certificate() {
                        extensions.insert(certificate);
                    }
                })
                .finish::<_, BoxBody>(move |request: Request| {
                    if let Some(usage) = request.conn_data::<ConnectionUse>() {
                        usage.note_request();
                    }
                    expect_continue::serve(&handler, request).map(Ok::<_, Infallible>)
                });
            let acceptor = acceptor.clone();
            let accept = fn_service(move |(stream, client, usage)| {
                let acceptor = acceptor.clone();
                async move {
                    set_socket_options(&stream);
                    let connection = acceptor.accept(stream).await;
                    let mut connection = connection.map_err(DispatchError::Io)?;
                    connection.usage = Some(usage);
                    Ok::<_, DispatchError>((connection, Protocol::Http1, client))
                }
            });
            // A connection counts from before its TLS handshake.
            apply_fn_factory(accept.and_then(http), move |stream: TcpStream, service| {
                let client = stream.peer_addr().ok();
                let address = client.map(|client| client.ip());
                let descriptor = stream.as_raw_fd().unsigned_abs().into();
                let serving = connections.track(address, descriptor, |usage| {
                    service.call((stream, client, usage))
                });
                serving.map(move |served| {
                    let served = served.unwrap_or(Ok(()));
                    served.inspect_err(|error| log_invalid_request(error, address))
                })
            })
        })?;
    }
    Ok(server.run())
}

/// Creates the server for other nodes. The caller must run it. Each of its threads calls
/// `new_service` once.
///
/// One thread authenticates all connections and serves those of Raft, so that these never wait
/// behind the calls of clients. It passes the others to the workers.
pub(super) fn serve_peers(
    listener: TcpListener,
    workers: usize,
    connections: PortConnections,
    acceptor: &Acceptor,
    new_service: impl Fn() -> Rc<PeerService> + Clone + Send + 'static,
) -> io::Result<Server> {
    let workers = Arc::new(PeerWorkers::start(workers, &new_service)?);
    let server = Server::build()
        .workers(1)
        .max_concurrent_connections(connections.max())
        .shutdown_timeout(CLOSE_TIMEOUT.as_secs())
        .disable_signals();
    let shutdown = server.graceful_shutdown_signal();
    let acceptor = acceptor.clone();
    let serve_connection = move |service: Rc<PeerService>, stream: TcpStream| {
        let acceptor = acceptor.clone();
        let shutdown = shutdown.clone();
        let workers = Arc::clone(&workers);
        let address = stream.peer_addr().ok().map(|peer| peer.ip());
        let descriptor = stream.as_raw_fd().unsigned_abs().into();
        connections.track(address, descriptor, |usage| async move {
            limit_send_delay(&stream);
            let Ok(mut connection) = acceptor.accept(stream).await else {
                return;
            };
            connection.usage = Some(usage);
            let Some(connection) = PeerConnection::accept(&service.state, connection).await else {
                return;
            };
            let stopping = async move { shutdown.notified().await };
            if connection.carries_raft() {
                connection.serve(service, stopping).await;
            } else {
                workers.serve(connection, stopping.boxed()).await;
            }
        })
    };
    let server = server.listen("peers", listener, move || {
        let service = new_service();
        let serve_connection = serve_connection.clone();
        fn_service(move |stream: TcpStream| {
            serve_connection(Rc::clone(&service), stream).map(Ok::<_, Infallible>)
        })
    })?;
    Ok(server.run())
}

/// Logs why the HTTP server has refused a request by itself. Its response does not say so.
fn log_invalid_request(error: &DispatchError, address: Option<IpAddr>) {
    let address = address.map(tracing::field::display);
    match error {
        DispatchError::Parse(ParseError::Version) => tracing::warn!(
            address,
            "refused a connection with HTTP/2 or an unknown version: clients and gateways must use HTTP/1.1"
        ),
        DispatchError::Parse(error) => tracing::debug!(address, %error, "refused invalid HTTP"),
        _ => {}
    }
}

/// Sets the options of a client's connection. Errors are ignored: it is then noticed later that a
/// client has disappeared, and responses count as delivered earlier.
fn set_socket_options(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    let _ = socket.set_tcp_keepalive(&keepalive);
    limit_send_delay(stream);
}

#[cfg(test)]
mod tests;
