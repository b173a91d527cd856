//! Accepts a POST over HTTP/1.0 that has neither a body nor `Content-Length`.
//!
//! nginx, with its default settings, turns `curl -X POST URL` into such a request. By RFC 9112,
//! section 6.3, its body is empty. actix follows RFC 1945, responds 400, and has no hook for this.
//! So the header is added before actix reads the request. That is done only for the first request
//! of a connection, because only actix knows where later ones begin.

use httparse::{EMPTY_HEADER, Request, Status};
use tokio::io::ReadBuf;

use super::MAX_HEADERS;

/// The replacement for the empty line at the end of the head. If a body follows after all, it must
/// not be served as another request.
const NEW_END: &[u8] = b"content-length: 0\r\nconnection: close\r\n\r\n";
/// Longer heads stay as they are.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// What a connection has received, as long as that can be the head of such a request.
pub(super) struct FirstHead(Option<Vec<u8>>);

impl FirstHead {
    pub(super) fn new() -> Self {
        Self(Some(Vec::new()))
    }

    /// Takes the result of a read, which begins at `start`, and completes it if it ends such a head.
    pub(super) fn add_missing_length(&mut self, buffer: &mut ReadBuf<'_>, start: usize) {
        let received = &buffer.filled()[start..];
        let fits = |head: &Vec<u8>| head.len() + received.len() <= MAX_HEAD_BYTES;
        let Some(mut head) = self.0.take().filter(fits) else {
            return;
        };
        head.extend_from_slice(received);
        let mut headers = [EMPTY_HEADER; MAX_HEADERS];
        let mut request = Request::new(&mut headers);
        let parsed = request.parse(&head);
        if request.version == Some(1) || request.method.is_some_and(|method| method != "POST") {
            return;
        }
        match parsed {
            Ok(Status::Partial) => self.0 = Some(head),
            Ok(Status::Complete(length)) if length == head.len() => {
                let mut names = request.headers.iter().map(|header| header.name);
                let has_length = names.any(|name| name.eq_ignore_ascii_case("content-length"));
                if !has_length && received.ends_with(b"\r\n") && buffer.remaining() >= NEW_END.len()
                {
                    buffer.set_filled(buffer.filled().len() - 2);
                    buffer.put_slice(NEW_END);
                }
            }
            Ok(Status::Complete(_)) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what the HTTP server gets if a connection receives these parts.
    fn completed(parts: &[&str]) -> String {
        let mut head = FirstHead::new();
        let mut bytes = [0; 200];
        let mut buffer = ReadBuf::new(&mut bytes);
        for part in parts {
            let start = buffer.filled().len();
            buffer.put_slice(part.as_bytes());
            head.add_missing_length(&mut buffer, start);
        }
        String::from_utf8(buffer.filled().to_vec()).unwrap()
    }

    #[test]
    fn the_length_is_added_to_a_head_that_arrives_in_parts() {
        let sent = "POST /a HTTP/1.0\r\nhost: x\r\n\r\n";
        let expected =
            "POST /a HTTP/1.0\r\nhost: x\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        for at in 0..sent.len() - 1 {
            assert_eq!(completed(&[&sent[..at], &sent[at..]]), expected, "{at}");
        }
    }

    #[test]
    fn other_requests_and_bodies_are_not_changed() {
        let without_body = "POST /a HTTP/1.0\r\n\r\n";
        for parts in [
            ["POST /a HTTP/1.1\r\n\r\n", ""],
            ["GET /a HTTP/1.0\r\n\r\n", ""],
            ["POST /a HTTP/1.0\r\n\r\n{}\r\n", ""],
            [
                "POST /a HTTP/1.0\r\nContent-Length: 20\r\n\r\n",
                without_body,
            ],
        ] {
            assert_eq!(completed(&parts), parts.concat());
        }
    }
}
