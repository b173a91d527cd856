//! Matches names of topics and groups.

use std::fmt;
use std::str::FromStr;

/// A pattern that matches topics or groups by their name or its beginning: `orders`, `payments.*`,
/// `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pattern {
    /// Exactly this name.
    Exact(String),
    /// All names that begin with this text.
    Prefix(String),
}

/// The error for a text that is not a pattern for topics or groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a name, which can end with * to mean all names that begin like this")]
pub struct InvalidPattern;

impl Pattern {
    /// Returns whether the pattern includes the name of a topic or group.
    pub fn matches(&self, name: &str) -> bool {
        match self {
            Self::Exact(exact) => exact == name,
            Self::Prefix(prefix) => name.starts_with(prefix.as_str()),
        }
    }

    /// Like [`matches`](Self::matches), but an internal topic such as `__consumer_offsets` needs a
    /// pattern that begins with `__` itself.
    pub fn grants_topic(&self, name: &str) -> bool {
        let (Self::Exact(text) | Self::Prefix(text)) = self;
        self.matches(name) && (text.starts_with("__") || !name.starts_with("__"))
    }
}

impl FromStr for Pattern {
    type Err = InvalidPattern;

    fn from_str(text: &str) -> Result<Self, InvalidPattern> {
        let (name, is_prefix) = match text.strip_suffix('*') {
            Some(prefix) => (prefix, true),
            None => (text, false),
        };
        let is_valid = !name.contains('*') && !name.chars().any(char::is_control);
        if !is_valid || text.is_empty() {
            return Err(InvalidPattern);
        }
        Ok(if is_prefix {
            Self::Prefix(name.to_owned())
        } else {
            Self::Exact(name.to_owned())
        })
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(name) => f.write_str(name),
            Self::Prefix(prefix) => write!(f, "{prefix}*"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_at_the_end_means_all_names_that_begin_like_this() {
        let matches = |pattern: &str, name| pattern.parse::<Pattern>().unwrap().matches(name);
        assert!(matches("orders", "orders"));
        assert!(!matches("orders", "orders-2"));
        assert!(matches("payments.*", "payments.cards"));
        assert!(!matches("payments.*", "payments"));
        assert!(matches("*", "anything"));
    }

    #[test]
    fn a_star_elsewhere_is_refused() {
        for text in ["", "a*b", "*a", "**", "a\n"] {
            assert_eq!(text.parse::<Pattern>(), Err(InvalidPattern), "{text:?}");
        }
    }
}
