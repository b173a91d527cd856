//! Defines a limit as a role sets it. "Unlimited" is a value, because a role that says nothing about a
//! limit must not lift it.

use std::str::FromStr;

/// How a role says that its principals have no limit, whatever their other roles say.
pub(crate) const UNLIMITED: &str = "unlimited";

/// A limit that a role sets. The more generous one is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RoleLimit<T> {
    AtMost(T),
    Unlimited,
}

/// The error for a text that is neither a limit nor `unlimited`.
#[derive(Debug, thiserror::Error)]
#[error("{0}, or \"{UNLIMITED}\"")]
pub(crate) struct InvalidRoleLimit<E>(E);

impl<T: FromStr> FromStr for RoleLimit<T> {
    type Err = InvalidRoleLimit<T::Err>;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == UNLIMITED {
            return Ok(Self::Unlimited);
        }
        text.parse().map(Self::AtMost).map_err(InvalidRoleLimit)
    }
}
