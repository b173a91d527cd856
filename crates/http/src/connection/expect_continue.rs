//! Serves requests with `Expect: 100-continue`. Their clients send the body only when they are told
//! to continue (RFC 9110, section 10.1.1).
//!
//! ```text
//! headers ──▶ handler ──┬──▶ needs the body ──▶ 100 Continue ──▶ reads it, and answers
//!                       └──▶ responds without it, for example 401 or 413
//! ```
//! So these requests are checked by the same code as all others.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use actix_http::{HttpMessage, Payload, Request};
use actix_web::HttpResponse;
use actix_web::body::BoxBody;
use futures::future::LocalBoxFuture;
use futures::{FutureExt, StreamExt};
use tokio::task::yield_now;

use crate::connection::{SendState, set_last_response};
use crate::service::PortHandler;

/// The response to a request whose handler has started and needs the body.
struct StartedResponse(LocalBoxFuture<'static, HttpResponse<BoxBody>>);

/// Starts to serve a request that has this header. When the handler needs the body, returns a
/// request for [`serve`]. Before the HTTP server passes that on, it sends `100 Continue`.
///
/// # Errors
/// The response, if the handler does not need the body.
#[expect(clippy::result_large_err, reason = "the HTTP server takes this type")]
pub async fn start(
    handler: PortHandler,
    mut http: Request,
) -> Result<Request, HttpResponse<BoxBody>> {
    let connection = http.conn_data::<SendState>().cloned();
    let is_body_needed = Rc::new(Cell::new(false));
    let body = http.take_payload();
    let body_read = {
        let is_body_needed = Rc::clone(&is_body_needed);
        async move {
            is_body_needed.set(true);
            yield_now().await;
            body
        }
    };
    *http.payload() = Payload::from(body_read.flatten_stream().boxed_local());
    let mut responding = handler(http);
    let responded = poll_fn(|cx| match responding.poll_unpin(cx) {
        Poll::Pending if is_body_needed.get() => Poll::Ready(None),
        polled => polled.map(Some),
    });
    if let Some(mut response) = responded.await {
        // The client may send the body or not, so it is not known where the next request begins.
        set_last_response(&mut response, connection.as_ref());
        return Err(response);
    }
    let started = Request::new();
    started.extensions_mut().insert(StartedResponse(responding));
    Ok(started)
}

/// Asks the client for the body, without waiting for it. A handler that responds before it reads the
/// body must do this first: after a final status, a waiting client sends none.
pub(crate) async fn ask_for_body(body: Payload) -> Payload {
    let mut body = body.peekable();
    Pin::new(&mut body).peek().now_or_never();
    // Only then does `start` see that the body is needed.
    yield_now().await;
    Payload::from(body.boxed_local())
}

/// Serves a request, or finishes one that [`start`] has returned.
pub fn serve(
    handler: &PortHandler,
    http: Request,
) -> LocalBoxFuture<'static, HttpResponse<BoxBody>> {
    let started = http.extensions_mut().remove::<StartedResponse>();
    match started {
        Some(StartedResponse(responding)) => responding,
        None => handler(http),
    }
}
