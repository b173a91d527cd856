//! Reads from the headers which media types and which compression a client accepts.

use actix_web::http::header::{ACCEPT, ACCEPT_ENCODING, HeaderMap, HeaderName};

/// The compression of a response's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContentEncoding {
    /// No compression.
    Identity,
    Zstd,
    Brotli,
    Gzip,
}

impl ContentEncoding {
    /// Returns the name for the header `Content-Encoding`; `None` without compression.
    pub(crate) fn name(self) -> Option<&'static str> {
        match self {
            Self::Identity => None,
            Self::Zstd => Some("zstd"),
            Self::Brotli => Some("br"),
            Self::Gzip => Some("gzip"),
        }
    }

    /// Returns the encoding to which the client gives the highest weight. Of equal ones, returns
    /// the one that costs client and server the least.
    pub(crate) fn negotiate(headers: &HeaderMap) -> Self {
        let accepted = parse_weighted_list(headers, &ACCEPT_ENCODING);
        let weight = |name: &str| {
            let exact = weight_of(name, &accepted);
            exact.or_else(|| weight_of("*", &accepted)).unwrap_or(0)
        };
        let mut best = (Self::Identity, 0);
        for encoding in [Self::Zstd, Self::Brotli, Self::Gzip] {
            let weight = encoding.name().map_or(0, weight);
            if weight > best.1 {
                best = (encoding, weight);
            }
        }
        match weight_of("identity", &accepted) {
            Some(weight) if weight > best.1 => Self::Identity,
            _ => best.0,
        }
    }
}

/// Returns whether the client accepts a media type.
pub(crate) fn accepts(media_type: &str, headers: &HeaderMap) -> bool {
    media_type_weight(media_type, headers).0 > 0
}

/// Returns the weight of a media type in thousandths, and whether the client has named it. Without
/// an `Accept` header, it accepts everything.
pub(crate) fn media_type_weight(media_type: &str, headers: &HeaderMap) -> (u16, bool) {
    let ranges = parse_weighted_list(headers, &ACCEPT);
    if let Some(weight) = weight_of(media_type, &ranges) {
        return (weight, true);
    }
    let family = if media_type.starts_with("text/") {
        "text/*"
    } else {
        "application/*"
    };
    let weight = weight_of(family, &ranges).or_else(|| weight_of("*/*", &ranges));
    (weight.unwrap_or(u16::from(ranges.is_empty())), false)
}

/// Returns the weight of a value in a parsed list; `None` if the list does not have the value.
fn weight_of(wanted: &str, list: &[(&str, u16)]) -> Option<u16> {
    let mut values = list.iter();
    let found = values.find(|(value, _)| value.eq_ignore_ascii_case(wanted));
    found.map(|(_, weight)| *weight)
}

/// Parses a header that is a list of values with weights. Returns the weights in thousandths.
/// Parameters other than `q` are ignored.
fn parse_weighted_list<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<(&'a str, u16)> {
    headers
        .get_all(name)
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|part| {
            let mut pieces = part.split(';').map(str::trim);
            let value = pieces.next().filter(|value| !value.is_empty())?;
            let weight = pieces
                .filter_map(|piece| piece.split_once('='))
                .find(|(name, _)| name.trim().eq_ignore_ascii_case("q"))
                .map_or(Some(1000), |(_, q)| parse_weight(q.trim()));
            Some((value, weight.unwrap_or(0)))
        })
        .collect()
}

/// Parses a weight from 0 to 1, such as `0.8`. Returns it in thousandths.
fn parse_weight(text: &str) -> Option<u16> {
    let weight: f32 = text.parse().ok()?;
    let is_valid = (0.0..=1.0).contains(&weight);
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "from 0 to 1000"
    )]
    is_valid.then_some((weight * 1000.0).round() as u16)
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

    use super::*;
    use crate::reply::JSON;

    fn headers(name: HeaderName, value: &'static str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(name, HeaderValue::from_static(value));
        headers
    }

    #[track_caller]
    fn negotiated(accept: &'static str) -> ContentEncoding {
        ContentEncoding::negotiate(&headers(ACCEPT_ENCODING, accept))
    }

    #[test]
    fn compression_is_chosen_by_weight_then_by_cost() {
        assert_eq!(
            ContentEncoding::negotiate(&HeaderMap::new()),
            ContentEncoding::Identity
        );
        assert_eq!(negotiated("gzip, deflate, br, zstd"), ContentEncoding::Zstd);
        assert_eq!(negotiated("gzip;q=1.0, br;q=0.5"), ContentEncoding::Gzip);
        assert_eq!(negotiated("zstd;q=0, *"), ContentEncoding::Brotli);
        assert_eq!(
            negotiated("identity, gzip;q=0.5"),
            ContentEncoding::Identity
        );
        assert_eq!(negotiated("deflate"), ContentEncoding::Identity);
        assert_eq!(negotiated("gzip;q=x, ,;"), ContentEncoding::Identity);
    }

    #[test]
    fn json_must_be_among_the_accepted_types() {
        assert!(accepts(JSON, &HeaderMap::new()));
        for good in [
            "*/*",
            "text/html, application/*;q=0.1",
            "Application/JSON; charset=utf-8",
        ] {
            assert!(accepts(JSON, &headers(ACCEPT, good)), "{good}");
        }
        for bad in ["text/html", "application/json;q=0, */*"] {
            assert!(!accepts(JSON, &headers(ACCEPT, bad)), "{bad}");
        }
    }
}
