//! Converts the text in a body to UTF-8.
//!
//! Nothing is guessed. As in browsers, a byte order mark decides, and otherwise the `charset` in
//! `Content-Type`. Without either, the text is UTF-8.

use actix_web::http::header::{CONTENT_TYPE, HeaderMap};
use actix_web::mime::{CHARSET, Mime};
use bytes::Bytes;
use encoding_rs::Encoding;
use sluice_calls::problem::{Code, Problem};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Charset(&'static Encoding);

impl Charset {
    pub const UTF_8: Self = Self(encoding_rs::UTF_8);

    /// Returns the charset in `Content-Type`, or UTF-8 if there is none.
    ///
    /// # Errors
    /// 415 if the charset is not known.
    pub fn declared(headers: &HeaderMap) -> Result<Self, Problem> {
        let content_type = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
        let with_parameters = content_type.filter(|text| text.contains(';'));
        let media_type = with_parameters.and_then(|text| text.parse::<Mime>().ok());
        let Some(name) = media_type.as_ref().and_then(|it| it.get_param(CHARSET)) else {
            return Ok(Self::UTF_8);
        };
        Self::named(name.as_str()).ok_or_else(|| {
            let detail = format!(
                "The charset \"{:.64}\" in Content-Type is not supported: send UTF-8.",
                name.as_str()
            );
            Problem::new(Code::UnsupportedMediaType, detail)
        })
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Encoding::for_label_no_replacement(name.as_bytes()).map(Self)
    }

    /// Returns the charset that applies to a body, and the length of its byte order mark.
    fn of_body(self, body: &[u8]) -> (&'static Encoding, usize) {
        Encoding::for_bom(body).unwrap_or((self.0, 0))
    }

    /// Returns whether [`decode`](Self::decode) must convert this body, and so copies it.
    pub(crate) fn converts(self, body: &[u8]) -> bool {
        self.of_body(body).0 != encoding_rs::UTF_8
    }

    /// Returns the text of a body in UTF-8, without its byte order mark. A body in UTF-8 is left to
    /// its parser, which reports the position of a wrong byte.
    ///
    /// # Errors
    /// 400 if the body is not valid in another charset.
    pub(crate) fn decode(self, body: &Bytes) -> Result<Bytes, Problem> {
        let (encoding, mark_bytes) = self.of_body(body);
        let encoded = body.slice(mark_bytes..);
        if encoding == encoding_rs::UTF_8 {
            return Ok(encoded);
        }
        let Some(text) = encoding.decode_without_bom_handling_and_without_replacement(&encoded)
        else {
            let name = encoding.name();
            let detail = format!("The body is not valid {name}: correct it, or its charset.");
            return Err(Problem::new(Code::MalformedJson, detail));
        };
        // The decoder allocates for the worst case.
        let text = text.into_owned().into_bytes().into_boxed_slice();
        Ok(text.into())
    }
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

    use super::*;

    fn decode(content_type: &'static str, body: &'static [u8]) -> Result<Bytes, Code> {
        let header = (CONTENT_TYPE, HeaderValue::from_static(content_type));
        let charset = Charset::declared(&[header].into_iter().collect());
        let text = charset.and_then(|charset| charset.decode(&body.into()));
        text.map_err(|problem| problem.code)
    }

    #[test]
    fn a_byte_order_mark_decides_and_then_the_declared_charset() {
        for (content_type, body) in [
            ("application/json", &b"\xc3\xbc"[..]),
            ("application/json;", b"\xef\xbb\xbf\xc3\xbc"),
            ("application/json", b"\xff\xfe\xfc\0"),
            ("application/json; charset=utf-16", b"\xfe\xff\0\xfc"),
            ("application/json; charset=UTF-16BE", b"\0\xfc"),
            ("application/json;Charset=\"ISO-8859-1\"", b"\xfc"),
            (
                "application/json; v=2; charset=latin1",
                b"\xef\xbb\xbf\xc3\xbc",
            ),
        ] {
            assert_eq!(decode(content_type, body), Ok("ü".into()), "{content_type}");
        }
    }

    #[test]
    fn text_that_cannot_be_decoded_is_refused_and_not_replaced() {
        let unknown = decode("application/json; charset=ebcdic", b"{}");
        assert_eq!(unknown, Err(Code::UnsupportedMediaType));
        let half_a_pair = decode("application/json; charset=utf-16le", b"\0\xd8");
        assert_eq!(half_a_pair, Err(Code::MalformedJson));
    }
}
