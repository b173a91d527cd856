//! Sessions and queues each run on one node, so a search for one ends here or at another node.

use crate::sessions::Owner;

/// The place of something that one node has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Located<T> {
    Here(T),
    At(Owner),
}

impl<T> Located<T> {
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Located<U> {
        match self {
            Self::Here(found) => Located::Here(convert(found)),
            Self::At(owner) => Located::At(owner),
        }
    }
}
