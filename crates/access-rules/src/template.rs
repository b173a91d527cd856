//! Parses the texts of a role that can have a placeholder, and finds a principal's values for it.

use std::fmt;
use std::str::FromStr;

use sluice_types::Principal;

use crate::TokenClaimPath;

/// A text with at most one placeholder, such as `user/{claim.sub}/`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Template {
    /// The text before the placeholder, or the whole text if there is none.
    pub(crate) before: String,
    pub(crate) placeholder: Option<Placeholder>,
    pub(crate) after: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Placeholder {
    Name,
    Claim(TokenClaimPath),
}

impl Template {
    pub(crate) fn claim(&self) -> Option<&TokenClaimPath> {
        match &self.placeholder {
            Some(Placeholder::Claim(path)) => Some(path),
            Some(Placeholder::Name) | None => None,
        }
    }

    /// As a prefix, such a text would give `al` what belongs to `alice`.
    pub(crate) fn ends_with_placeholder(&self) -> bool {
        self.placeholder.is_some() && self.after.is_empty()
    }

    /// Returns the character after the placeholder.
    pub(crate) fn separator(&self) -> Option<char> {
        self.after.chars().next()
    }

    /// Returns the text once for each value that the principal has for the placeholder. A text
    /// without a placeholder is returned once.
    pub(crate) fn fill_in(&self, principal: &Principal) -> Vec<String> {
        self.fill_in_usable(principal, |_| true)
    }

    /// Like [`fill_in`](Self::fill_in), but only for the usable values.
    pub(crate) fn fill_in_usable(
        &self,
        principal: &Principal,
        is_usable: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let Self { before, after, .. } = self;
        let values: Vec<&str> = match &self.placeholder {
            None => return vec![before.clone()],
            Some(Placeholder::Name) => vec![principal.name.as_str()],
            Some(Placeholder::Claim(path)) => {
                let values = principal.claims.get(path.as_str()).into_iter().flatten();
                values.map(String::as_str).collect()
            }
        };
        values
            .into_iter()
            .filter(|value| is_usable(value))
            .map(|value| format!("{before}{value}{after}"))
            .collect()
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { before, after, .. } = self;
        match &self.placeholder {
            None => f.write_str(before),
            Some(Placeholder::Name) => write!(f, "{before}{{name}}{after}"),
            Some(Placeholder::Claim(path)) => {
                write!(f, "{before}{{claim.{}}}{after}", path.as_str())
            }
        }
    }
}

impl FromStr for Template {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const ALLOWED: &str =
            "a text with at most one {name} or {claim.PATH}, and without other braces";
        let (before, placeholder, after) = match text.split_once('{') {
            None => (text, None, ""),
            Some((before, rest)) => {
                let (inner, after) = rest.split_once('}').ok_or(ALLOWED)?;
                let placeholder = match inner.strip_prefix("claim.") {
                    Some(path) => Placeholder::Claim(path.parse().map_err(|_| ALLOWED)?),
                    None if inner == "name" => Placeholder::Name,
                    None => return Err(ALLOWED),
                };
                (before, Some(placeholder), after)
            }
        };
        if text.is_empty() || before.contains('}') || after.contains(['{', '}']) {
            return Err(ALLOWED);
        }
        Ok(Self {
            before: before.to_owned(),
            placeholder,
            after: after.to_owned(),
        })
    }
}
