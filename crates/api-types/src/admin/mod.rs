//! Defines the requests and responses for operators. The monitor fills many of these types itself.

mod alert_kind;
mod alerts;
mod cluster;
mod events;
mod groups;
mod load;
mod reset_offsets;
mod sessions;

use std::num::NonZeroUsize;

use crate::prelude::*;

pub use alert_kind::*;
pub use alerts::*;
pub use cluster::*;
pub use events::*;
pub use groups::*;
pub use load::*;
pub use reset_offsets::*;
pub use sessions::*;

/// The request header that carries the token of the admin port.
pub const TOKEN_HEADER: &str = "sluice-admin-token";

/// The most entries in a page: {min} to {max}, by default {default}.
#[derive(Serialize, Deserr, ToSchema)]
#[deserr(error = FieldErrors, from(Limit<1_000>) = ListLimit)]
#[schema(default = 100)]
pub struct ListLimit(pub Limit<1_000>);

impl Default for ListLimit {
    fn default() -> Self {
        Self::new(100)
    }
}

impl ListLimit {
    pub const MAX: Self = Self::new(1_000);

    /// # Panics
    /// If `entries` is 0.
    pub const fn new(entries: usize) -> Self {
        Self(Limit(
            NonZeroUsize::new(entries).expect("a page has entries"),
        ))
    }

    pub fn get(&self) -> usize {
        self.0.0.get()
    }

    /// Returns how many entries come before a page. The first page has the number 1.
    pub fn start_of(&self, page: Option<&PageNumber>) -> usize {
        page.map_or(0, |page| page.0.get() - 1) * self.get()
    }
}

pub type PageNumber = Limit<1_000_000>;
