//! Resolves a `$ref` only to the references in the schema registry, never to a URL or a file.
//!
//! Each document has its own references, so one name can mean several schemas. The library knows
//! only URIs. So a `$ref` gets a query with the position of its document, which leaves the base of
//! relative URIs as it is.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;

use jsonschema::{Retrieve, Uri, uri};
use serde_json::Value;

use crate::schema::Document;

pub(super) const QUERY: &str = "?sluice-document=";
/// The base of a document without `$id`, as in the library.
const DEFAULT_BASE: &str = "json-schema:///";

/// The names that one document has for others.
pub(super) struct Scope<'d> {
    positions: HashMap<&'d str, usize>,
    base: Uri<String>,
}

impl<'d> Scope<'d> {
    /// Returns the scope of the document at this position, which has this `$id`.
    pub(super) fn new(documents: &'d [Document], at: usize, id: &str) -> Result<Self, String> {
        let references = documents[at].references.iter().rev();
        let base = uri::from_str(id).or_else(|_| uri::from_str(DEFAULT_BASE));
        Ok(Self {
            positions: (references.map(|&at| (plain(&documents[at].name), at))).collect(),
            base: base.map_err(|error| error.to_string())?,
        })
    }

    /// Lets a name mean this document, unless it is that of a reference.
    pub(super) fn add(&mut self, name: &'d str, at: usize) {
        self.positions.entry(plain(name)).or_insert(at);
    }

    /// Adds the query to a `$ref`, if it names a reference of this document.
    pub(super) fn bind(&self, target: &mut String) {
        let (path, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
        if path.is_empty() {
            return;
        }
        let absolute = uri::resolve_against(&self.base.borrow(), path).ok();
        let by_uri = || self.positions.get(absolute.as_ref()?.as_str());
        if let Some(at) = self.positions.get(plain(path)).or_else(by_uri) {
            // A name need not be a valid URI, and nothing is relative to a URN.
            let path = if absolute.is_some() {
                path
            } else {
                DEFAULT_BASE
            };
            *target = format!("{path}{QUERY}{at}{fragment}");
        }
    }
}

fn plain(name: &str) -> &str {
    name.trim_start_matches("./").trim_end_matches('#')
}

/// The documents of a schema with their names, for the library.
pub(super) struct References(pub(super) Arc<[(String, Value)]>);

impl Retrieve for References {
    /// Without the query, a document uses a reference of another one, or under another name. The
    /// URI is absolute, and a name is often relative.
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        let is_named = |(name, _): &&(String, Value)| {
            let name = name.trim_start_matches(['.', '/']).trim_end_matches('#');
            let base = uri.as_str().strip_suffix(name);
            base.is_some_and(|base| base.is_empty() || base.ends_with('/'))
        };
        let found = match uri.as_str().rsplit_once(QUERY) {
            Some((_, at)) => self.0.get(at.parse::<usize>()?),
            None => (self.0[1..].iter().rev().filter(is_named)).max_by_key(|(name, _)| name.len()),
        };
        let (_, document) = found.ok_or("it is not a reference of the schema")?;
        Ok(document.clone())
    }
}
