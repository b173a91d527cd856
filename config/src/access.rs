//! Defines `[access]`: the file with the access rules for requests.

use std::path::PathBuf;

use crate::section::section;
use crate::value::{boolean, file};

section! {
    /// Access control: see [security](../operate/security.md).
    ["access"]
    pub struct AccessSettings {
        /// The access file: who may read and write which topics. Its changes take effect within 10
        /// s, without a restart. Without it, anyone who can connect can do everything that this
        /// node can, except create and delete topics.
        pub file: Option<PathBuf> = file().optional("/etc/sluice/access.toml"),
        /// Whether clients can create and delete topics while no access rules are enforced. With
        /// enforced rules, only the right `manage_topics` counts.
        pub anyone_manages_topics: bool = boolean().default(false),
    }
}
