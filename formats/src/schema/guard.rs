//! Runs the code of formats so that its panics end no session and no request.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use tokio::sync::{Semaphore, oneshot};

use super::{Reason, Reference, Schema, SchemaMismatch, SchemaType, shorten};

/// Parsers follow imports and references by recursion.
const PARSER_STACK_BYTES: usize = 64 << 20;
/// Limits the processor time and the memory that parsers use together.
static PARSERS: Semaphore = Semaphore::const_new(2);

/// Parses a schema on a thread of its own. `None` if no thread can be started.
pub(crate) async fn parse_guarded(
    schema_type: &'static SchemaType,
    text: String,
    references: Vec<Reference>,
) -> Option<Result<Box<dyn Schema>, String>> {
    let permit = PARSERS.acquire().await.ok()?;
    let (sender, parsed) = oneshot::channel();
    let thread = thread::Builder::new().name("schema-parser".to_owned());
    let parse = move || {
        let _permit = permit;
        let _ = sender.send((schema_type.parse)(&text, &references).map_err(shorten));
    };
    thread.stack_size(PARSER_STACK_BYTES).spawn(parse).ok()?;
    let panicked = |_| Err("the parser has failed".to_owned());
    Some(parsed.await.unwrap_or_else(panicked))
}

/// Runs a decoder. If it fails, nothing is appended.
pub(crate) fn decode_guarded<T>(
    out: &mut Vec<u8>,
    decode: impl FnOnce(&mut Vec<u8>) -> Result<T, Reason>,
) -> Result<T, Reason> {
    let start = out.len();
    let decoded = catch_unwind(AssertUnwindSafe(|| decode(out)));
    let decoded = decoded.unwrap_or(Err("has made the decoder fail".into()));
    decoded.inspect_err(|_| out.truncate(start))
}

pub(crate) fn encode_guarded(
    encode: impl FnOnce() -> Result<(), SchemaMismatch>,
) -> Result<(), SchemaMismatch> {
    let encoded = catch_unwind(AssertUnwindSafe(encode));
    encoded.unwrap_or_else(|_| Err(SchemaMismatch::new("has made the encoder fail")))
}
