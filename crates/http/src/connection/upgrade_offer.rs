//! Ignores a client's offer to change the protocol, as RFC 9110, section 7.8, allows.
//!
//! Java's `HttpClient` offers HTTP/2 with every request, and Apache's client offers TLS. actix closes
//! the connection after such a request, and has no hook for this. So the offer is overwritten with
//! spaces before actix reads it. If it is missed, because the head arrives in parts or is pipelined,
//! the response says that the connection closes.

use std::ops::Range;

use httparse::{EMPTY_HEADER, Request};

use super::MAX_HEADERS;

/// Overwrites `upgrade` in the header `Connection`. `received` must not be a part of a body.
pub(super) fn remove(received: &mut [u8]) {
    if let Some(offer) = find(received) {
        received[offer].fill(b' ');
    }
}

fn find(received: &[u8]) -> Option<Range<usize>> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut request = Request::new(&mut headers);
    if request.parse(received).ok()?.is_partial() {
        return None;
    }
    let offer = (request.headers.iter())
        .filter(|header| header.name.eq_ignore_ascii_case("connection"))
        .flat_map(|header| header.value.split(|byte| *byte == b','))
        .find(|option| option.trim_ascii().eq_ignore_ascii_case(b"upgrade"))?;
    let start = offer.as_ptr().addr() - received.as_ptr().addr();
    Some(start..start + offer.len())
}
