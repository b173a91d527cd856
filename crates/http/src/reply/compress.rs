//! Compresses the whole body of a response before its first byte is sent.
//!
//! A compressor in the stream would hold back most of the response until its end. Then it would not
//! be known how much of it the client has received.

use std::io::{self, Write};

use bytes::Bytes;
use sluice_runtime::work;
use sluice_types::PrincipalName;

use super::content_negotiation::ContentEncoding;

/// The size up to which responses are not compressed.
pub(crate) const MAX_UNCOMPRESSED_BYTES: usize = 1024;

/// The size above which bodies are compressed on the pool.
const MAX_INLINE_BYTES: usize = 32 * 1024;

/// Compresses a body. Returns `None` if the body is to be sent uncompressed.
pub(crate) async fn compress(
    body: &Bytes,
    encoding: ContentEncoding,
    principal: Option<&PrincipalName>,
) -> Option<Bytes> {
    let compressed = if body.len() <= MAX_INLINE_BYTES {
        encode(body, encoding)
    } else {
        let body = body.clone();
        work::on_pool(principal, move || encode(&body, encoding))
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error.to_string())))
    };
    match compressed {
        Ok(compressed) => Some(Bytes::from(compressed)),
        Err(error) => {
            tracing::warn!(%error, "a response cannot be compressed, it is sent uncompressed");
            None
        }
    }
}

fn encode(body: &[u8], encoding: ContentEncoding) -> io::Result<Vec<u8>> {
    match encoding {
        ContentEncoding::Identity => Ok(body.to_vec()),
        ContentEncoding::Zstd => zstd::bulk::compress(body, 1),
        ContentEncoding::Brotli => {
            let mut out = Vec::with_capacity(body.len() / 2);
            let mut encoder = brotli::CompressorWriter::new(&mut out, 32 * 1024, 3, 22);
            encoder.write_all(body)?;
            drop(encoder);
            Ok(out)
        }
        ContentEncoding::Gzip => {
            let out = Vec::with_capacity(body.len() / 2);
            let mut encoder = flate2::write::GzEncoder::new(out, flate2::Compression::fast());
            encoder.write_all(body)?;
            encoder.finish()
        }
    }
}
