//! Provides the TLS implementation, and the HTTP client that uses it.

use std::error::Error;
use std::iter;
use std::sync::{Arc, Once};

use bytes::Bytes;
use http::{Request, Response};
use reqwest::{Client, ClientBuilder};
use rustls::crypto::{CryptoProvider, ring};

/// Returns a builder for an HTTP client. [`Client::builder`] would panic, because no TLS
/// implementation is compiled in by default.
///
/// Certificates are checked against those of the system.
#[expect(
    clippy::disallowed_methods,
    reason = "this function is the replacement"
)]
pub fn http_client_builder() -> ClientBuilder {
    static SELECT_PROVIDER: Once = Once::new();
    SELECT_PROVIDER.call_once(|| {
        // This fails if the program has selected an implementation itself, which is then used.
        let _ = CryptoProvider::install_default(Arc::unwrap_or_clone(crypto_provider()));
    });
    // Some firewalls refuse requests without it.
    Client::builder().user_agent(concat!("sluice/", env!("CARGO_PKG_VERSION")))
}

/// Sends a request that a library has built, and reads a response of at most 1 MiB.
///
/// # Errors
/// The cause, without the URL, which can have a secret.
pub async fn send_request(
    client: &Client,
    request: Request<Bytes>,
) -> Result<Response<Bytes>, String> {
    let cause = |error: reqwest::Error| root_cause(&error.without_url());
    let sending = client.execute(request.try_into().map_err(cause)?);
    let mut response = sending.await.map_err(cause)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(cause)? {
        body.extend_from_slice(&chunk);
        if body.len() > 1 << 20 {
            return Err("the response is too large".to_owned());
        }
    }
    Ok(Response::from(response).map(|_| body.into()))
}

/// Returns the text of the innermost cause of an HTTP client's error. The outer ones repeat the
/// URL, but not what went wrong.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    let causes = iter::successors(Some(error), |error| (*error).source());
    causes.last().unwrap_or(error).to_string()
}

/// Returns the implementation of the cryptography for TLS. `ring` compiles in seconds, and the
/// default one in minutes.
#[expect(
    deprecated,
    reason = "rustls deprecates ring only because it has no post-quantum algorithms"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
