//! Reads `If-Match` and `If-None-Match` (RFC 9110, section 13.1), and makes the entity tags that they name.
//!
//! A tag stands for what a change must find as the client has seen it, and not for a whole response, whose
//! figures change all the time. So only requests that change something look at these headers.

use std::fmt::Display;

use actix_web::http::header::{
    ETAG, EntityTag, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH,
};

use crate::prelude::*;

const ANY: &str = "*";

pub(crate) fn entity_tag(value: impl Display) -> String {
    format!("\"{value}\"")
}

pub(crate) fn with_etag(reply: Reply, etag: Option<&str>) -> Reply {
    match etag.and_then(|etag| HeaderValue::from_str(etag).ok()) {
        Some(value) => reply.header(ETAG, value),
        None => reply,
    }
}

/// `cause` is a sentence that says how the target differs.
pub(crate) fn precondition_failed(cause: &str) -> Problem {
    let detail = format!("Nothing was changed. {cause}");
    Problem::new(Code::PreconditionFailed, detail)
}

/// The entity tags in the two headers. The default always holds.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Precondition {
    if_match: Vec<String>,
    if_none_match: Vec<String>,
}

impl Precondition {
    /// # Errors
    /// If a header is malformed. Ignoring it would make the change unconditional.
    pub(crate) fn of(request: &RequestContext) -> Result<Self, Problem> {
        Ok(Self {
            if_match: parse_tags(request.headers(), &IF_MATCH)?,
            if_none_match: parse_tags(request.headers(), &IF_NONE_MATCH)?,
        })
    }

    pub(crate) fn is_given(&self) -> bool {
        !self.if_match.is_empty() || !self.if_none_match.is_empty()
    }

    /// Returns whether the request is only for a target that does not exist.
    pub(crate) fn only_creates(&self) -> bool {
        self.if_none_match.iter().any(|tag| tag == ANY)
    }

    /// `current` is the entity tag of the target, or `None` if that does not exist.
    pub(crate) fn holds_for(&self, current: Option<&str>) -> bool {
        let is_in = |tags: &[String]| {
            current.is_some_and(|current| tags.iter().any(|tag| tag == ANY || tag == current))
        };
        (self.if_match.is_empty() || is_in(&self.if_match)) && !is_in(&self.if_none_match)
    }
}

fn parse_tags(headers: &HeaderMap, name: &HeaderName) -> Result<Vec<String>, Problem> {
    let invalid = || invalid_field(name.as_str(), "must be *, or an etag with its quotes");
    let mut tags = Vec::new();
    for value in headers.get_all(name) {
        for text in value.to_str().map_err(|_| invalid())?.split(',') {
            tags.push(parse_tag(text.trim()).ok_or_else(invalid)?);
        }
    }
    Ok(tags)
}

/// A weak tag counts like the strong one, because a proxy that compresses a response weakens its `ETag`.
fn parse_tag(text: &str) -> Option<String> {
    if text == ANY {
        return Some(ANY.to_owned());
    }
    let parsed = text.parse::<EntityTag>().ok()?;
    Some(entity_tag(parsed.tag()))
}
