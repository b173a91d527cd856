//! Writes a record and waits for its reply: `POST /api/topics/{topic}/request`, and `GET …/reply`.
//!
//! ```text
//! request.rs  notes where the reply topic ends, writes the record, and begins the search
//! reply.rs    continues a search
//! search.rs   the search: a waiting page, whose filter is the correlation id
//! ```
//! No node keeps anything about a request. The state of its search is in the URL of a 202, and its
//! start is also stored with an idempotency key. So a reply is found however early it comes, and
//! whatever its timestamp is.

mod reply;
mod request;
mod search;

use crate::prelude::*;

pub(crate) static API: ApiDefinition = ApiDefinition::new(
    &[PortKind::Client],
    "request",
    &[&request::REQUEST, &reply::REPLY],
);
