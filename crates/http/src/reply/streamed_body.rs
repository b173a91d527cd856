//! Sends a response to the entry node while the rest of it is still being written.
//!
//! ```text
//!   session:      record record | record record | record ]}, delivery acknowledgement
//!   owner:        headers, part ---> part --->    last part, end --->
//!   entry node:   reads the whole response, then begins to answer the client
//! ```
//! A response is valid only with its last part. If there is none, because another node owns the
//! session by now, the owner breaks the connection off, and the entry node sends the request again.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::header::CONTENT_TYPE;
use bytes::Bytes;
use tokio::sync::mpsc::Receiver;
use tokio::task::JoinHandle;

use super::tracked_body::{TrackedBody, check_connections};
use super::{JSON, Reply};
use crate::peer::{PendingAcks, RESPONSE_ID};
use crate::request::unique_id::unique_id;

/// The last part of a response.
pub(crate) struct LastChunk {
    /// How many bytes of the response were sent before this part.
    pub(crate) streamed_bytes: usize,
    pub body: TrackedBody<Box<dyn FnOnce()>>,
}

/// The response has no last part.
#[derive(Debug, thiserror::Error)]
#[error("the session ended or moved while its response was being written")]
struct IncompleteResponse;

/// Creates a response that begins with `first_chunk` and continues with `chunks`. `pending_reply`
/// returns the last part.
pub(crate) fn stream_response(
    first_chunk: Bytes,
    chunks: Receiver<Bytes>,
    pending_reply: impl Future<Output = Option<Reply>> + 'static,
    pending_acks: &PendingAcks,
) -> HttpResponse<BoxBody> {
    let response_id = unique_id();
    let pending_acks = pending_acks.clone();
    // This does not wait for the connection, which may stall: the session waits for the delivery
    // acknowledgement.
    let last_chunk_task = actix_web::rt::spawn(async move {
        let reply = pending_reply.await?;
        check_connections().await;
        reply.into_last_chunk(&pending_acks, response_id)
    });
    HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, JSON))
        .insert_header((RESPONSE_ID, response_id.to_string()))
        .body(StreamedBody {
            first_chunk: Some(first_chunk),
            chunks,
            sent_bytes: 0,
            last_chunk_task,
            last_chunk: None,
        })
}

struct StreamedBody {
    first_chunk: Option<Bytes>,
    chunks: Receiver<Bytes>,
    /// How many bytes were passed to the connection.
    sent_bytes: usize,
    last_chunk_task: JoinHandle<Option<LastChunk>>,
    last_chunk: Option<LastChunk>,
}

impl StreamedBody {
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Option<Bytes> {
        let chunk = self
            .first_chunk
            .take()
            .or_else(|| match self.chunks.poll_recv(cx) {
                Poll::Ready(chunk) => chunk,
                Poll::Pending => None,
            })?;
        self.sent_bytes += chunk.len();
        Some(chunk)
    }
}

impl Drop for StreamedBody {
    fn drop(&mut self) {
        self.last_chunk_task.abort();
    }
}

impl MessageBody for StreamedBody {
    type Error = Box<dyn Error>;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let this = self.get_mut();
        loop {
            if let Some(chunk) = this.poll_chunk(cx) {
                return Poll::Ready(Some(Ok(chunk)));
            }
            if let Some(last_chunk) = &mut this.last_chunk {
                if last_chunk.streamed_bytes != this.sent_bytes {
                    return Poll::Ready(Some(Err(IncompleteResponse.into())));
                }
                return Pin::new(&mut last_chunk.body)
                    .poll_next(cx)
                    .map_err(Into::into);
            }
            let ended = ready!(Pin::new(&mut this.last_chunk_task).poll(cx));
            // All parts were written before the last one. Some may have arrived after they were
            // last polled.
            let Some(last_chunk) = ended.ok().flatten() else {
                return Poll::Ready(Some(Err(IncompleteResponse.into())));
            };
            this.last_chunk = Some(last_chunk);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, poll_fn};
    use std::rc::Rc;

    use tokio::sync::mpsc::{Sender, channel};

    use super::*;
    use crate::peer::Body;
    use crate::reply::tracked_body::PEER_CHUNK_BYTES;

    fn streamed_body(
        last_chunk: impl Future<Output = Option<LastChunk>> + 'static,
    ) -> (StreamedBody, Sender<Bytes>) {
        let (sender, chunks) = channel(4);
        let body = StreamedBody {
            first_chunk: Some(Bytes::from_static(b"a")),
            chunks,
            sent_bytes: 0,
            last_chunk_task: actix_web::rt::spawn(last_chunk),
            last_chunk: None,
        };
        (body, sender)
    }

    /// Returns a last part, and whether the connection has taken it.
    fn last_chunk(streamed_bytes: usize) -> (LastChunk, Rc<Cell<bool>>) {
        let is_taken = Rc::new(Cell::new(false));
        let set_taken = Rc::clone(&is_taken);
        let body = Body::from(Bytes::from_static(b"z"));
        let body = TrackedBody::new(
            body,
            PEER_CHUNK_BYTES,
            None,
            Box::new(move || set_taken.set(true)) as _,
        );
        (
            LastChunk {
                streamed_bytes,
                body,
            },
            is_taken,
        )
    }

    async fn next(body: &mut StreamedBody) -> Option<Result<Bytes, Box<dyn Error>>> {
        poll_fn(|cx| Pin::new(&mut *body).poll_next(cx)).await
    }

    #[actix_web::test]
    async fn chunks_are_sent_as_they_are_written_and_the_last_one_at_the_end() {
        let (last_chunk, is_taken) = last_chunk(3);
        let (last_chunk_sender, last_chunk_receiver) = tokio::sync::oneshot::channel();
        let (mut body, chunks) = streamed_body(async move { last_chunk_receiver.await.ok() });
        assert_eq!(next(&mut body).await.unwrap().unwrap(), "a");
        chunks.try_send(Bytes::from_static(b"b")).unwrap();
        assert_eq!(next(&mut body).await.unwrap().unwrap(), "b");
        chunks.try_send(Bytes::from_static(b"c")).unwrap();
        last_chunk_sender.send(last_chunk).ok().unwrap();
        assert_eq!(next(&mut body).await.unwrap().unwrap(), "c");
        assert_eq!(next(&mut body).await.unwrap().unwrap(), "z");
        assert!(!is_taken.get());
        assert!(next(&mut body).await.is_none());
        assert!(is_taken.get());
    }

    #[actix_web::test]
    async fn a_response_without_its_last_chunk_is_an_error() {
        let (mut body, _chunks) = streamed_body(async { None });
        assert!(next(&mut body).await.unwrap().is_ok());
        assert!(next(&mut body).await.unwrap().is_err());
    }

    #[actix_web::test]
    async fn chunks_that_do_not_belong_to_the_response_are_an_error() {
        let (last_chunk, is_taken) = last_chunk(0);
        let (mut body, _chunks) = streamed_body(async { Some(last_chunk) });
        assert!(next(&mut body).await.unwrap().is_ok());
        assert!(next(&mut body).await.unwrap().is_err());
        drop(body);
        assert!(!is_taken.get());
    }

    #[actix_web::test]
    async fn a_closed_connection_cancels_the_handler() {
        let (handler_alive, handler_dropped) = tokio::sync::oneshot::channel::<()>();
        let (body, _chunks) = streamed_body(async move {
            let _handler_alive = handler_alive;
            pending().await
        });
        tokio::task::yield_now().await;
        drop(body);
        assert!(handler_dropped.await.is_err());
    }
}
