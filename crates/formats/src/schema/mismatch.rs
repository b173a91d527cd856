//! Describes why a JSON value does not fit its schema, and where.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use sluice_runtime::work::{self, Stop};

use super::MAX_DEPTH;

/// Where a JSON value does not fit its schema, and why. Names from clients and schemas
/// can have any length, and a mismatch can be kept for long. So both texts are limited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaMismatch {
    /// The path of the value. It is empty for the value as a whole.
    path: String,
    message: String,
}

/// The maximum number of characters in a path or in a message.
const MAX_TEXT_CHARS: usize = 512;

impl SchemaMismatch {
    /// Creates a schema mismatch with this message. The message is written after the path.
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            path: String::new(),
            message: shorten(message.into()),
        }
    }

    /// Creates a schema mismatch for valid JSON that cannot be parsed as a value.
    pub(crate) fn invalid_json(json: &str, error: &serde_json::Error) -> Self {
        let too_large = Self::find_oversized_number(json, MAX_DEPTH);
        too_large.unwrap_or_else(|| Self::new(format!("cannot be read: {error}")))
    }

    /// Finds a number that is valid JSON but too large for all types, such as 1e400.
    fn find_oversized_number(json: &str, depth: usize) -> Option<Self> {
        work::spend(32 * json.len()).ok()?;
        let error = serde_json::from_str::<Value>(json).err()?;
        let depth = depth.checked_sub(1)?;
        if let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json) {
            return members.into_iter().find_map(|(name, value)| {
                Self::find_oversized_number(value.get(), depth).map(|found| found.in_field(&name))
            });
        }
        if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json) {
            return items.into_iter().enumerate().find_map(|(index, value)| {
                Self::find_oversized_number(value.get(), depth).map(|found| found.in_item(index))
            });
        }
        let is_number = error.to_string().starts_with("number out of range");
        is_number.then(|| Self::new("is a number that is too large"))
    }

    /// Adds the field or the map key that contains the wrong value to the path of the mismatch.
    #[must_use]
    pub(crate) fn in_field(self, name: &str) -> Self {
        // With one character too many, `shorten` marks that the name continues.
        let name: String = name.chars().take(MAX_TEXT_CHARS + 1).collect();
        self.prefix_path(&name)
    }

    /// Adds the index of the JSON array item that has the wrong value to the path of the mismatch.
    #[must_use]
    pub(crate) fn in_item(self, index: usize) -> Self {
        self.prefix_path(&format!("[{index}]"))
    }

    fn prefix_path(self, outer: &str) -> Self {
        let dot = match self.path.chars().next() {
            None | Some('[') => "",
            Some(_) => ".",
        };
        Self {
            path: shorten(format!("{outer}{dot}{}", self.path)),
            ..self
        }
    }

    /// Returns how many bytes the path and the message of the mismatch use.
    pub fn text_bytes(&self) -> usize {
        self.path.capacity() + self.message.capacity()
    }
}

/// Ends a conversion. No client sees it: whoever has set the allowance learns the reason from that.
impl From<Stop> for SchemaMismatch {
    fn from(_: Stop) -> Self {
        Self::new("was not converted")
    }
}

pub(crate) fn shorten(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(MAX_TEXT_CHARS) {
        text.truncate(end);
        text.push('…');
        text.shrink_to_fit();
    }
    text
}

impl fmt::Display for SchemaMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = match &*self.path {
            "" => "it",
            path => path,
        };
        write!(f, "{path} {}", self.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_too_large_number_is_reported_with_its_path() {
        let unreadable = |json: &str| {
            let error = serde_json::from_str::<Value>(json).unwrap_err();
            SchemaMismatch::invalid_json(json, &error).to_string()
        };
        let told = unreadable(r#"{"b": {"deep": [1, {"id": 1e400}]}, "a": [0]}"#);
        assert_eq!(told, "b.deep[1].id is a number that is too large");
        assert_eq!(unreadable("-1e400"), "it is a number that is too large");
        let deep = format!("{}1e400{}", "[".repeat(300), "]".repeat(300));
        assert!(
            unreadable(&deep).contains("recursion"),
            "{}",
            unreadable(&deep)
        );
    }

    #[test]
    fn names_of_any_length_take_little_memory() {
        let long = "ä".repeat(100_000);
        let mut mismatch = SchemaMismatch::new(format!("must be one of {long}"));
        for _ in 0..64 {
            mismatch = mismatch.in_field(&long).in_item(7);
        }
        assert!(
            mismatch.text_bytes() < 8 * MAX_TEXT_CHARS,
            "{}",
            mismatch.text_bytes()
        );
        let told = mismatch.in_field("outermost").to_string();
        assert!(told.starts_with("outermost[7].ä"), "{told}");
        assert!(
            told.contains("ä… must be one of ä") && told.ends_with("ä…"),
            "{told}"
        );
    }
}
