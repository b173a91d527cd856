//! Defines `[audit]`: the log of requests and their senders.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use toml::Value;

use crate::key::Kind;
use crate::section::section;
use crate::value::{duration, text};

section! {
    /// The [audit log](../operate/security.md#audit-log): who did what, from where, and whether it was allowed.
    ["audit"]
    pub struct AuditSettings {
        /// Where the audit log is written. Without it, there is none.
        pub file: Option<AuditTarget> =
            Kind::new(r#"the path of a file or of a named pipe, or "stdout""#, target)
                .optional("/var/log/sluice/audit.log"),
        /// Reads and writes are summed up over this time, in one line for each principal, action,
        /// topic and group.
        pub interval: Duration = duration("1s"..="1h").default("1min"),
    }
}

/// Whether the audit log is written to the standard output or to a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditTarget {
    /// The standard output of the process.
    Stdout,
    /// A file or a named pipe.
    File(PathBuf),
}

impl fmt::Display for AuditTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdout => f.write_str("stdout"),
            Self::File(path) => path.display().fmt(f),
        }
    }
}

/// Parses the target. The node's own log uses standard error, and the two must not be mixed.
fn target(value: &Value) -> Option<AuditTarget> {
    match text(value)?.as_str() {
        "stdout" => Some(AuditTarget::Stdout),
        "stderr" | "/dev/stderr" => None,
        path => Some(AuditTarget::File(path.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_audit_log_has_an_output_of_its_own() {
        let parse = |text: &str| target(&Value::String(text.to_owned()));
        assert_eq!(parse("stdout"), Some(AuditTarget::Stdout));
        let file = AuditTarget::File("/var/log/audit.log".into());
        assert_eq!(parse("/var/log/audit.log"), Some(file));
        assert_eq!(parse("stderr"), None);
    }
}
