//! Reads the headers from which the [`RequestTimes`] of a request follow.
//!
//! The limits that protect the node's memory and connections do not depend on the request. They are
//! in `connection/stall_timer.rs`, `input/body.rs` and the client for other nodes.

use std::time::Duration;

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use sluice_calls::{RequestTimes, TimeLimit};
use tokio::time::Instant;

/// The header that lowers the time for a request, in milliseconds.
pub(crate) const TIMEOUT_HEADER: &str = "x-request-timeout-ms";
/// [`TIMEOUT_HEADER`] as a parsed header name.
pub(crate) const TIMEOUT: HeaderName = HeaderName::from_static(TIMEOUT_HEADER);
/// The header with the time after which Envoy responds 504 by itself, by default 15 s.
const ENVOY_TIMEOUT: HeaderName = HeaderName::from_static("x-envoy-expected-rq-timeout-ms");
/// The most time that is left for the way from Envoy and back.
const ENVOY_MARGIN: Duration = Duration::from_millis(500);

/// Computes the limits that apply until the input of the request has been parsed.
pub(crate) fn times_before_parsing(received_at: Instant, headers: &HeaderMap) -> RequestTimes {
    let requested = requested_time(headers).ok().flatten();
    RequestTimes::new(received_at, requested, TimeLimit::Default)
}

/// Sets the limits that apply once the input has been parsed. Envoy's timeout is among them,
/// because it begins at the end of the body.
pub(crate) fn limit_after_parsing(times: &mut RequestTimes, limit: TimeLimit, headers: &HeaderMap) {
    if let Ok(Some(time)) = parse_millis(headers.get(ENVOY_TIMEOUT)) {
        let of_envoy = times.received_at.elapsed() + time - (time / 10).min(ENVOY_MARGIN);
        times.requested = Some(times.requested.map_or(of_envoy, |it| it.min(of_envoy)));
    } else if limit == TimeLimit::Default {
        return;
    }
    times.set_limit(limit);
}

/// Returns the time that the client allows for its request; `Err` if the header is not valid.
pub(crate) fn requested_time(headers: &HeaderMap) -> Result<Option<Duration>, ()> {
    parse_millis(headers.get(TIMEOUT))
}

fn parse_millis(value: Option<&HeaderValue>) -> Result<Option<Duration>, ()> {
    let Some(value) = value else {
        return Ok(None);
    };
    let digits = value
        .to_str()
        .ok()
        .filter(|text| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()));
    // The header can only lower the limit, so a number that is too large has no effect.
    let millis = digits.map(|text| text.parse::<u64>().unwrap_or(u64::MAX));
    match millis {
        None | Some(0) => Err(()),
        // A day, which is longer than any request. Adding it to a time cannot overflow.
        Some(millis) => Ok(Some(Duration::from_millis(millis.min(86_400_000)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requested_time_is_a_positive_integer() {
        let parsed = |text: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(TIMEOUT, HeaderValue::from_static(text));
            requested_time(&headers)
        };
        assert_eq!(requested_time(&HeaderMap::new()), Ok(None));
        assert_eq!(parsed("1500"), Ok(Some(Duration::from_millis(1_500))));
        assert!(parsed("99999999999999999999999").is_ok());
        for invalid in ["", "0", "-1", "1.5", "x"] {
            assert_eq!(parsed(invalid), Err(()), "{invalid}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_ends_before_envoy_gives_it_up() {
        for (of_envoy, of_client, upload_seconds, expected) in [
            ("15000", "60000", 0, 14_500),
            ("15000", "60000", 10, 24_500),
            ("15000", "60000", 20, 30_000),
            ("1000", "60000", 0, 900),
            ("15000", "2000", 0, 2_000),
            ("0", "60000", 0, 30_000),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ENVOY_TIMEOUT, HeaderValue::from_static(of_envoy));
            headers.insert(TIMEOUT, HeaderValue::from_static(of_client));
            let mut times = times_before_parsing(Instant::now(), &headers);
            tokio::time::advance(Duration::from_secs(upload_seconds)).await;
            assert!(Instant::now() < times.client_deadline);
            limit_after_parsing(&mut times, TimeLimit::Default, &headers);
            let total = times.client_deadline - times.received_at;
            assert_eq!(total, Duration::from_millis(expected));
        }
    }
}
