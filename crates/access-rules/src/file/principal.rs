//! Reads a principal: `[principal.billing]`.

use std::path::PathBuf;
use std::str::FromStr;

use sluice_types::{RoleName, Timestamp};

use super::reader::TableReader;
use crate::{KeyHash, Signing};

/// The roles and the credentials that the access file lists for a principal.
pub(super) struct PrincipalEntry {
    pub(super) roles: Vec<RoleName>,
    pub(super) keys: Vec<ListedKey>,
    pub(super) signing: Option<Signing>,
}

/// An API key from the list of a principal: `sha256:9f2c…`, or
/// `sha256:9f2c… until 2027-03-31`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListedKey {
    pub(super) hash: KeyHash,
    /// When the key stops being valid.
    pub(super) end: Option<Timestamp>,
}

/// The error for a text that is not a valid entry in a list of API keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the line that `sluice key new` prints: sha256: and 64 hexadecimal digits, and optionally \" until 2027-03-31\""
)]
pub(super) struct InvalidListedKey;

impl FromStr for ListedKey {
    type Err = InvalidListedKey;

    fn from_str(text: &str) -> Result<Self, InvalidListedKey> {
        let (hash, end) = match text.split_once(" until ") {
            Some((hash, day)) => (hash, Some(end_of_day(day.trim()).ok_or(InvalidListedKey)?)),
            None => (text, None),
        };
        let hash = hash.trim().parse().map_err(|_| InvalidListedKey)?;
        Ok(Self { hash, end })
    }
}

/// Returns the end of a day, in UTC: `2027-03-31` includes this day.
fn end_of_day(day: &str) -> Option<Timestamp> {
    let begin = Timestamp::parse_rfc3339(&format!("{day}T00:00:00Z"))?;
    Some(Timestamp::from_millis(
        begin.as_millis() + 24 * 60 * 60 * 1_000,
    ))
}

/// Reads the roles and credentials of a principal.
pub(super) fn parse(mut principal: TableReader<'_>) -> PrincipalEntry {
    let entry = PrincipalEntry {
        roles: principal.list("roles"),
        keys: principal.list("keys"),
        signing: signing(&mut principal),
    };
    principal.finish();
    entry
}

fn signing(principal: &mut TableReader<'_>) -> Option<Signing> {
    if principal.has("signature") != principal.has("secret_file") {
        principal.report_table("must have both signature and secret_file, or neither");
    }
    if principal.has("query") && !principal.has("signature") {
        principal.report(
            "query",
            "applies only to signed webhooks, so it needs signature",
        );
    }
    let scheme = principal.text("signature");
    let query = principal.text("query");
    let secret_file = principal.value("secret_file", "an absolute path", |value| {
        Some(PathBuf::from(value.as_str()?)).filter(|path| path.is_absolute())
    });
    Some(Signing {
        scheme: scheme?,
        secret_file: secret_file?,
        query: query.unwrap_or_default(),
    })
}
