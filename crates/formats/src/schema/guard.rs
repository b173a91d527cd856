//! Runs the code of formats so that its panics end no session and no request.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;

use tokio::sync::oneshot;

use super::{Document, ParseSchema, Reason, Schema, SchemaMismatch, shorten};

/// More than the stack of a worker, which was enough for the same schema.
const PARSER_STACK_BYTES: usize = 16 << 20;

pub(crate) fn parse_guarded(
    parse: ParseSchema,
    documents: &[Document],
) -> Result<Box<dyn Schema>, String> {
    let parsed = catch_unwind(|| parse(documents));
    let parsed = parsed.unwrap_or(Err("the parser has failed".to_owned()));
    parsed.map_err(shorten)
}

/// Runs a parser on a thread of its own. `None` if no thread can be started.
pub(crate) async fn parse_on_thread<T: Send + 'static>(
    parse: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    let thread = thread::Builder::new().name("schema-parser".to_owned());
    let parse = move || drop(sender.send(parse()));
    thread.stack_size(PARSER_STACK_BYTES).spawn(parse).ok()?;
    result.await.ok()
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
