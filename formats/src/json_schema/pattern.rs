//! Limits the texts that regular expressions are applied to.
//!
//! A match cannot be interrupted, and at worst its time is the size of the expression times the
//! length of the text.

use std::collections::HashMap;
use std::sync::Arc;

use jsonschema::{Keyword, ValidationError, Validator};
use serde_json::{Value, json};

use super::limit::{give_up, take_step};
use super::{MAX_PATTERN_BYTES, cost};

/// The largest product of that size and that length, both in bytes. It takes a few seconds.
const MAX_WORK: usize = 1 << 33;

/// A compiled regular expression, which is the keyword `pattern`.
#[derive(Clone)]
pub(super) struct Pattern {
    validator: Arc<Validator>,
    /// At least its size in bytes.
    size: usize,
}

impl Pattern {
    /// # Errors
    /// If it is not valid, or has more than `size` bytes.
    pub(super) fn compile(pattern: &Value, size: usize) -> Result<Self, String> {
        let options = jsonschema::options().with_pattern_options(cost::pattern_options(size));
        let built = options.build(&json!({"pattern": pattern}));
        let validator = Arc::new(built.map_err(|error| error.to_string())?);
        Ok(Self { validator, size })
    }

    fn admit(&self, value: &Value) {
        let text = value.as_str().unwrap_or_default();
        if text.len() > MAX_WORK / self.size {
            give_up();
        }
        take_step();
    }
}

impl<'i> Keyword<'i> for Pattern {
    fn validate(&self, value: &'i Value) -> Result<(), ValidationError<'i>> {
        self.admit(value);
        self.validator.validate(value)
    }

    fn is_valid(&self, value: &'i Value) -> bool {
        self.admit(value);
        self.validator.is_valid(value)
    }
}

/// Holds the regular expressions of a schema, by their text.
#[derive(Default)]
pub(super) struct Patterns(pub(super) HashMap<String, Pattern>);

impl Patterns {
    pub(super) fn keyword(&self, pattern: &Value) -> Result<Pattern, String> {
        let known = pattern.as_str().and_then(|text| self.0.get(text));
        // The others are in a meta-schema, or not valid.
        known.map_or_else(
            || Pattern::compile(pattern, MAX_PATTERN_BYTES),
            |it| Ok(it.clone()),
        )
    }

    /// Returns how many bytes the names in one object may have, if all these are applied to each.
    pub(super) fn max_name_bytes<'p>(&self, applied: impl Iterator<Item = &'p str>) -> usize {
        let sizes = applied.filter_map(|text| Some(self.0.get(text)?.size));
        MAX_WORK / sizes.sum::<usize>().max(1)
    }
}

/// Returns the most bytes that the names in one object have together.
pub(super) fn name_bytes(value: &Value) -> usize {
    match value {
        Value::Object(members) => {
            let own = members.keys().map(String::len).sum();
            members.values().map(name_bytes).fold(own, usize::max)
        }
        Value::Array(items) => items.iter().map(name_bytes).fold(0, usize::max),
        _ => 0,
    }
}
