//! Creates and uses the HTTP client with which any thread can send requests to other nodes.

use actix_web::http::header::{CONTENT_TYPE, HeaderMap};
use sluice_runtime::{http_client_builder, root_cause};

use super::{PeerError, check_was_read, socket};
use crate::tls::PeerConnector;

/// Creates an HTTP client for requests to other nodes.
pub(super) fn new_http_client(
    connector: &PeerConnector,
) -> Result<reqwest::Client, reqwest::Error> {
    let builder = connector.configure(http_client_builder());
    #[cfg(target_os = "linux")]
    let builder = builder.tcp_user_timeout(socket::TCP_USER_TIMEOUT);
    builder
        .connect_timeout(socket::CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .tcp_keepalive(socket::KEEPALIVE_IDLE)
        .tcp_keepalive_interval(socket::KEEPALIVE_INTERVAL)
        .tcp_keepalive_retries(socket::KEEPALIVE_PROBES)
        // Nodes are contacted directly, without the proxies that the environment configures.
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .build()
}

/// Adds headers to a request. actix and reqwest use different versions of the `http` crate.
pub(super) fn with_headers(
    builder: reqwest::RequestBuilder,
    headers: &HeaderMap,
) -> reqwest::RequestBuilder {
    let headers = headers.iter();
    headers.fold(builder, |builder, (name, value)| {
        builder.header(name.as_str(), value.as_bytes())
    })
}

/// Sends a request and waits for the headers of the response.
pub(super) async fn send_request(
    builder: reqwest::RequestBuilder,
) -> Result<reqwest::Response, PeerError> {
    let response = builder.send().await.map_err(peer_error)?;
    let has_type = response.headers().contains_key(CONTENT_TYPE.as_str());
    check_was_read(response.status().as_u16(), has_type)?;
    Ok(response)
}

/// Converts an error of the HTTP client: the other node is unreachable, or the connection was lost.
pub(super) fn peer_error(error: reqwest::Error) -> PeerError {
    let cause = root_cause(&error);
    if error.is_connect() {
        PeerError::Unreachable(cause)
    } else {
        PeerError::ConnectionLost(cause)
    }
}
