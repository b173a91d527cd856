//! Defines `[access]`: the file with the access rules for requests.

use std::path::PathBuf;

use crate::section::section;
use crate::value::{boolean, file};

section! {
    /// Access control: see [security](../operate/security.md).
    ["access"]
    pub struct AccessSettings {
        /// The access file, which says who may do what. Changes apply within 10 s.
        pub file: Option<PathBuf> = file().optional("/etc/sluice/access.toml"),
        /// Whether other machines can use the client port without an access file. Anyone who can connect
        /// can then read and write everything that this node can.
        pub open: bool = boolean().default(false),
        /// Whether clients can create, change and delete topics, without any bounds, while no access rules are enforced.
        pub anyone_manages_topics: bool = boolean().default(false),
    }
}
