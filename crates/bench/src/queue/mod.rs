//! Measures queues. See `docs/internals/benchmarks.md`.

mod jetstream;
mod speed;
mod worker;

pub(crate) use speed::{Options, run};
pub(crate) use worker::{HttpWorker, Worker, take_messages, texts_of};
