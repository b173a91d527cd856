//! Reads the body of a request, up to a limit.

use std::time::Duration;

use actix_web::dev::Payload;
use actix_web::http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HeaderMap};
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use sluice_runtime::{Reservation, work};

use super::charset::Charset;
use super::decompress::BodyCodec;
use crate::api_definition::Dialect;
use sluice_calls::problem::{Code, Problem, body_too_large, truncated_body};

/// How long the rest of a body that is too large is read and discarded. If the connection were
/// closed at once, the client might not see the error response.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// The smallest reservation for a body whose length is declared, unless the body is shorter.
const MIN_RESERVED_BYTES: usize = 64 << 10;

/// The body of a request that writes records.
pub struct DecodedBody {
    /// The bytes that the client has sent, after decompression.
    pub bytes: Bytes,
    /// The same in UTF-8, if the reader has asked for text.
    pub text: Bytes,
    /// The memory of both, which counts in the producers' budget until this is dropped.
    pub buffered_bytes: Reservation,
}

/// Returns the JSON text in a body without records.
///
/// # Errors
/// 415 if the body is not declared as uncompressed JSON, 400 if it is not valid in its charset.
pub(crate) fn json_text(
    body: &Bytes,
    headers: &HeaderMap,
    dialect: &Dialect,
) -> Result<Bytes, Problem> {
    check_content_type(headers, dialect)?;
    if BodyCodec::of(headers)?.is_some() {
        return Err(Problem::new(
            Code::UnsupportedMediaType,
            "Only a body that writes records can be compressed: send this one without Content-Encoding.",
        ));
    }
    Charset::declared(headers)?.decode(body)
}

/// Parses a body. A large one is parsed on the pool, as the principal for whom it is `counted`.
///
/// # Errors
/// Those of `parse`, or 500 if the pool cannot run it.
pub async fn parse_body<T: Send + 'static>(
    body: Bytes,
    counted: &Reservation,
    parse: impl FnOnce(&Bytes) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    work::by_size(counted.principal(), body.len(), move || parse(&body))
        .await
        .unwrap_or_else(|error| Err(Problem::internal(error.to_string())))
}

pub(crate) fn declared_length(headers: &HeaderMap) -> Option<usize> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// Reads a whole body, and calls `reserve` before it keeps more bytes in memory.
///
/// If the length of the body is declared, this reserves twice the bytes that have arrived. It does
/// not reserve the declared length at once, because a client that then sends nothing would take the
/// memory from others. It does not reserve only the bytes that have arrived either: of many bodies
/// at the same time, some should be completed.
///
/// # Errors
/// 413 if the body has more than `limit` bytes, 400 if it is incomplete, and those of `reserve`.
pub(crate) async fn read_body_reserving(
    payload: &mut Payload,
    headers: &HeaderMap,
    limit: usize,
    mut reserve: impl AsyncFnMut(usize) -> Result<(), Problem>,
) -> Result<Bytes, Problem> {
    let content_length = declared_length(headers);
    if content_length.is_some_and(|length| length > limit) {
        // With `Expect: 100-continue`, the client would send the body only for this.
        if !headers.contains_key(EXPECT) {
            discard_rest(payload, limit).await;
        }
        return Err(body_too_large(limit));
    }
    let mut received = 0;
    let mut reserved = 0;
    let mut first_chunk: Option<Bytes> = None;
    let mut buffer = BytesMut::new();
    while let Some(chunk) = payload.next().await {
        let chunk = chunk.map_err(|_| truncated_body())?;
        received += chunk.len();
        if received > limit {
            discard_rest(payload, limit).await;
            return Err(body_too_large(limit));
        }
        if received > reserved {
            let wanted = (2 * received).max(MIN_RESERVED_BYTES);
            let needed = wanted.min(content_length.unwrap_or(0)).max(received);
            if let Err(problem) = reserve(needed - reserved).await {
                drop((first_chunk, buffer));
                discard_rest(payload, limit).await;
                return Err(problem);
            }
            reserved = needed;
        }
        match first_chunk.take() {
            None if buffer.is_empty() => first_chunk = Some(chunk),
            None => buffer.extend_from_slice(&chunk),
            Some(start) => {
                // Reserves the declared length. Memory is used only when it is written to.
                buffer.reserve(content_length.unwrap_or(start.len() + chunk.len()));
                buffer.extend_from_slice(&start);
                buffer.extend_from_slice(&chunk);
            }
        }
    }
    Ok(first_chunk.unwrap_or_else(|| buffer.freeze()))
}

pub(crate) async fn discard_rest(payload: &mut Payload, limit: usize) {
    let rest = async {
        let mut left = limit;
        while let Some(Ok(chunk)) = payload.next().await {
            match left.checked_sub(chunk.len()) {
                Some(less) => left = less,
                None => return,
            }
        }
    };
    // The response is the same whether the rest has arrived or not.
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, rest).await;
}

/// Refuses a body that is not declared as JSON. `Content-Type` can be absent.
pub(crate) fn check_content_type(headers: &HeaderMap, dialect: &Dialect) -> Result<(), Problem> {
    if let Some(value) = headers.get(CONTENT_TYPE) {
        let text = String::from_utf8_lossy(value.as_bytes());
        let content_type = text.split(';').next().unwrap_or_default().trim();
        let mut accepted = dialect.request_types.iter();
        if !accepted.any(|accepted| content_type.eq_ignore_ascii_case(accepted)) {
            let accepted = dialect.request_types.join(" or ");
            return Err(Problem::new(
                Code::UnsupportedMediaType,
                format!("The Content-Type of the body is {content_type:?}: send {accepted}."),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use actix_web::error::PayloadError;
    use futures::stream;

    use super::*;

    #[actix_web::test]
    async fn a_truncated_body_is_reported_without_the_http_servers_message() {
        let pieces = stream::iter([Ok(Bytes::from("{")), Err(PayloadError::Incomplete(None))]);
        let mut payload = Payload::from(pieces.boxed_local());
        let problem = read_body_reserving(&mut payload, &HeaderMap::new(), 100, async |_| Ok(()))
            .await
            .unwrap_err();
        assert_eq!(problem.code, Code::MalformedJson);
        assert_eq!(
            problem.detail,
            "The body is incomplete, or its chunked encoding is invalid: send it again."
        );
    }

    #[actix_web::test]
    async fn memory_is_reserved_as_a_body_arrives_whatever_its_content_length() {
        const KIB: usize = 1 << 10;
        let reserved = async |content_length: Option<usize>, pieces: &[usize]| {
            let pieces: Vec<_> = pieces
                .iter()
                .map(|length| Ok(vec![b' '; *length].into()))
                .collect();
            let mut payload = Payload::from(stream::iter(pieces).boxed_local());
            let content_length = content_length.map(|length| (CONTENT_LENGTH, length.into()));
            let headers = content_length.into_iter().collect();
            let mut reserved = Vec::new();
            let reserve = async |bytes: usize| {
                reserved.push(bytes);
                Ok::<_, Problem>(())
            };
            let limit = 16 << 20;
            let read = read_body_reserving(&mut payload, &headers, limit, reserve);
            read.await.unwrap();
            reserved
        };
        assert!(reserved(Some(16 << 20), &[]).await.is_empty());
        let pieces = [KIB, 50 * KIB, 50 * KIB, 50 * KIB];
        let reservations = reserved(Some(16 << 20), &pieces).await;
        assert_eq!(reservations, [64 * KIB, 138 * KIB]);
        assert_eq!(
            reserved(Some(151 * KIB), &pieces).await,
            [64 * KIB, 87 * KIB]
        );
        assert_eq!(reserved(Some(10), &[4, 6]).await, [10]);
        assert_eq!(reserved(None, &pieces).await, pieces);
    }
}
