//! Decompresses the body of a request, within the limits of its size and of the node's memory.

use std::fmt::Display;
use std::io::{self, BufRead, Read};

use actix_web::http::header::{CONTENT_ENCODING, HeaderMap};
use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use sluice_runtime::Reservation;
use sluice_types::Limit;

use super::charset::Charset;
use sluice_calls::problem::{Code, Problem, body_too_large};

/// How many bytes are decompressed before the limits are checked again.
const STEP_BYTES: u64 = 64 << 10;

/// The limit on the window of zstd: the 8 MiB that HTTP allows (RFC 9659).
const MAX_WINDOW_LOG: u32 = 23;

#[derive(Clone, Copy, Debug)]
pub(crate) enum BodyCodec {
    Gzip,
    Deflate,
    Zstd,
}

impl BodyCodec {
    /// Returns the codec in `Content-Encoding`; `None` if the body is not compressed. Many clients
    /// put the name of a charset there, which other servers ignore.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let mut codec = None;
        let values = headers.get_all(CONTENT_ENCODING);
        for name in values.flat_map(|value| value.as_bytes().split(|byte| *byte == b',')) {
            let name = String::from_utf8_lossy(name.trim_ascii()).to_ascii_lowercase();
            codec = match (name.as_str(), codec) {
                ("" | "identity", _) => codec,
                (name, _) if Charset::named(name).is_some() => codec,
                ("gzip" | "x-gzip", None) => Some(Self::Gzip),
                ("deflate", None) => Some(Self::Deflate),
                ("zstd", None) => Some(Self::Zstd),
                _ => {
                    let detail = "The Content-Encoding of the body is not supported: send one of gzip, deflate and zstd, or none.";
                    return Err(Problem::new(Code::UnsupportedMediaType, detail));
                }
            };
        }
        Ok(codec)
    }

    /// Decompresses at most `limit` bytes, and adds them to `charge`. Blocks.
    pub(crate) fn decompress(
        self,
        body: &[u8],
        limit: usize,
        charge: &mut Reservation,
    ) -> Result<Bytes, Problem> {
        let mut rest = body;
        let mut decoder = self.decoder(&mut rest).map_err(|it| self.damaged(it))?;
        let mut plain = Vec::new();
        loop {
            let step = (&mut decoder).take(STEP_BYTES).read_to_end(&mut plain);
            let added = plain.len() as u64 - charge.amount();
            charge
                .try_grow(added)
                .map_err(|_| Limit::ProduceBufferBytes)?;
            if plain.len() > limit {
                return Err(body_too_large(limit));
            }
            if step.map_err(|it| self.damaged(it))? == 0 {
                break;
            }
        }
        drop(decoder);
        // Unlike the other formats, deflate ends with its first stream.
        if !rest.is_empty() {
            return Err(self.damaged("more bytes follow its end"));
        }
        Ok(plain.into())
    }

    fn damaged(self, reason: impl Display) -> Problem {
        let advice = match self {
            Self::Deflate => "send one stream in the zlib format (RFC 1950), not raw deflate",
            Self::Gzip | Self::Zstd => "correct it, or its Content-Encoding",
        };
        let detail = format!("The body cannot be decompressed ({reason}): {advice}.");
        Problem::new(Code::MalformedJson, detail)
    }

    fn decoder<'b>(self, body: impl BufRead + 'b) -> io::Result<Box<dyn Read + 'b>> {
        Ok(match self {
            Self::Gzip => Box::new(MultiGzDecoder::new(body)),
            Self::Deflate => Box::new(ZlibDecoder::new(body)),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(body)?;
                decoder.window_log_max(MAX_WINDOW_LOG)?;
                Box::new(decoder)
            }
        })
    }
}
