//! Defines what the searches for messages and dead letters share.

use sluice_queues::{PageRequest, SearchCursor};

use crate::prelude::*;

/// The `next` of an earlier response.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&String) = Self::parse -> String)]
pub(super) struct After(pub(super) SearchCursor);

inline_schema!(After = json!({"type": "string"}));

impl After {
    fn parse(text: &str) -> Result<Self, String> {
        let cursor = SearchCursor::parse(text).map(Self);
        cursor.ok_or_else(|| "must be the next of an earlier response".to_owned())
    }
}

pub(super) fn page_request(limit: Limit<100>, after: Option<After>) -> PageRequest {
    PageRequest {
        limit: limit.0.get(),
        after: after.map(|after| after.0),
    }
}
