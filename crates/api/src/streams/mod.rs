//! Reads topics without a session: `GET /api/topics/{topic}/stream` and `…/records`.
//!
//! ```text
//! query.rs   parses where the stream begins, and what it has
//! spec.rs    builds what a stream, a page or the search for a reply reads
//! topic.rs   opens the stream, and writes its events
//! page.rs    returns a page of records instead
//! ```

mod page;
mod query;
pub(crate) mod spec;
mod topic;

use crate::prelude::*;

pub(crate) static API: ApiDefinition = ApiDefinition::new(
    &[PortKind::Client, PortKind::Admin],
    "streams",
    &[&topic::STREAM, &page::PAGE],
);
