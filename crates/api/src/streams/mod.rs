//! Reads topics without a session: `GET /api/topics/{topic}/stream` and `…/records`.
//!
//! ```text
//! query.rs   parses where the stream begins, and what it has
//! topic.rs   opens the stream, and writes its events
//! page.rs    returns a page of records instead
//! ```

mod page;
pub(crate) mod query;
mod topic;

use crate::prelude::*;

pub(crate) static API: ApiDefinition = ApiDefinition::new(
    &[PortKind::Client, PortKind::Admin],
    "streams",
    &[&topic::STREAM, &page::PAGE],
);
