//! Sends the body of a response, and reports when the connection has taken all of it.

use std::convert::Infallible;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use actix_web::body::{BodySize, MessageBody};
use bytes::Bytes;
use tokio::task::yield_now;

use crate::connection::SendState;
use crate::reply::Body;

/// The limit on how many bytes are passed to a client's connection at once. Each chunk needs a
/// system call.
pub const CLIENT_CHUNK_BYTES: usize = 256 * 1024;

/// Lets the runtime ask the kernel about its connections. The client may have closed its connection
/// without being noticed: just when the records came, or while this process was suspended.
///
/// Await this directly before the response with a [`TrackedBody`] is returned to the HTTP server.
/// If the body waited for it, the head of the response would be sent alone, in a packet of its own.
pub(crate) async fn check_connections() {
    yield_now().await;
}

/// A body that is passed to the connection in chunks. Calls `on_delivered` when the kernel has
/// taken the last chunk and the connection polls again. If the body is dropped before that,
/// `on_delivered` is dropped and not called. This happens when the connection breaks, and when it
/// is closed because the client has stalled.
///
/// ```text
/// the connection polls:   first   again   again   again     when all is sent
/// it gets:                chunk   chunk   last    pending   end
///                                                            `-> on_delivered()
/// ```
///
/// Await `check_connections` before the HTTP server gets the body. The end is returned only after
/// actix has checked the connection once more. Actix drops the body of a connection that it finds
/// closed, but first it polls as much of the body as it can get. The kernel is not asked again
/// after the last chunk, because a client may close the connection as soon as it has its response.
pub struct TrackedBody<F> {
    /// `None` after the call.
    on_delivered: Option<F>,
    remaining: Body,
    /// The chunk that is being sent. Actix copies a large chunk into its own buffer if nothing else
    /// refers to it, and the connection would keep that buffer after the response.
    current_chunk: Bytes,
    sending: Option<SendState>,
    /// Whether all chunks have been returned. Actix checks the connection before it polls again.
    is_confirming_end: bool,
}

/// No field is pinned.
impl<F> Unpin for TrackedBody<F> {}

impl<F: FnOnce() + 'static> TrackedBody<F> {
    /// Creates a body that is passed on in chunks. `on_delivered` is called when
    /// the connection has taken all of it. With `sending`, the kernel must have taken it too.
    pub fn new(body: Body, sending: Option<SendState>, on_delivered: F) -> Self {
        Self {
            on_delivered: Some(on_delivered),
            remaining: body,
            current_chunk: Bytes::new(),
            sending,
            is_confirming_end: false,
        }
    }
}

impl<F: FnOnce() + 'static> MessageBody for TrackedBody<F> {
    type Error = Infallible;

    fn size(&self) -> BodySize {
        BodySize::Sized(self.remaining.len() as u64)
    }

    fn poll_next(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Infallible>>> {
        let this = self.get_mut();
        let Some(chunk) = this.remaining.take_chunk(CLIENT_CHUNK_BYTES) else {
            if !mem::replace(&mut this.is_confirming_end, true) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if let Some(sending) = &this.sending {
                ready!(sending.poll_sent());
            }
            if let Some(on_delivered) = this.on_delivered.take() {
                on_delivered();
            }
            return Poll::Ready(None);
        };
        if let Some(sending) = &this.sending {
            sending.add_unsent();
        }
        this.current_chunk = chunk.clone();
        Poll::Ready(Some(Ok(chunk)))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::rc::Rc;

    use super::*;

    const CHUNK: usize = CLIENT_CHUNK_BYTES;

    /// Records what happened to the callback: 1 if it was called, -1 if it was dropped.
    struct DeliveryProbe(Rc<Cell<i8>>);

    impl Drop for DeliveryProbe {
        fn drop(&mut self) {
            if self.0.get() == 0 {
                self.0.set(-1);
            }
        }
    }

    fn tracked_body(length: usize) -> (TrackedBody<impl FnOnce()>, Rc<Cell<i8>>) {
        let outcome = Rc::new(Cell::new(0));
        let probe = DeliveryProbe(Rc::clone(&outcome));
        let body = Body::from(Bytes::from(vec![b'x'; length]));
        (
            TrackedBody::new(body, None, move || probe.0.set(1)),
            outcome,
        )
    }

    async fn next<F: FnOnce() + 'static>(
        body: &mut TrackedBody<F>,
    ) -> Option<Result<Bytes, Infallible>> {
        poll_fn(|cx| Pin::new(&mut *body).poll_next(cx)).await
    }

    /// Otherwise the HTTP server would send the head of the response before its body.
    #[actix_web::test]
    async fn the_first_chunk_does_not_wait() {
        let (mut body, _outcome) = tracked_body(10);
        let is_ready = poll_fn(|cx| Poll::Ready(Pin::new(&mut body).poll_next(cx).is_ready()));
        assert!(is_ready.await);
    }

    #[actix_web::test]
    async fn a_response_is_delivered_when_the_connection_polls_past_its_end() {
        let (mut body, outcome) = tracked_body(CHUNK + 1);
        assert_eq!(next(&mut body).await.unwrap().unwrap().len(), CHUNK);
        assert_eq!(next(&mut body).await.unwrap().unwrap().len(), 1);
        assert_eq!(outcome.get(), 0);
        assert!(next(&mut body).await.is_none());
        assert_eq!(outcome.get(), 1);
        drop(body);
        assert_eq!(outcome.get(), 1);
    }

    #[actix_web::test]
    async fn a_response_whose_connection_is_gone_is_lost() {
        let (mut body, outcome) = tracked_body(10);
        assert!(next(&mut body).await.is_some());
        drop(body);
        assert_eq!(outcome.get(), -1);
        let (unpolled, outcome) = tracked_body(10);
        drop(unpolled);
        assert_eq!(outcome.get(), -1);
    }

    /// Actix does this when it finds a connection closed while it polls the body: it polls as far
    /// as it can, and then drops the body.
    #[actix_web::test]
    async fn a_response_is_lost_if_its_connection_turns_out_closed_at_the_start() {
        for is_closed_at_once in [false, true] {
            let (mut body, outcome) = tracked_body(10);
            if !is_closed_at_once {
                assert!(next(&mut body).await.is_some());
            }
            let all = poll_fn(|cx| {
                while let Poll::Ready(Some(_)) = Pin::new(&mut body).poll_next(cx) {}
                Poll::Ready(())
            });
            all.await;
            assert_eq!(outcome.get(), 0);
            drop(body);
            assert_eq!(outcome.get(), -1);
        }
    }
}
