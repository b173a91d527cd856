//! Reads and writes the file of an exported registry: a header line in JSON, which has the queues,
//! then one line for each session.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use sluice_raft::{ExportedQueue, ExportedRegistry, Session};
use sluice_types::Timestamp;

use super::before_0_1_0;
use super::format::{HeaderLine, SessionLine};

const FORMAT: &str = "sluice-export";

/// The version that is written, and the only one that can be read.
const VERSION: u32 = 1;

/// The reason why a file is not a complete exported registry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum FileError {
    #[error("line 1 does not say that this is an exported registry: {0}")]
    NotARegistry(String),
    #[error(
        "Sluice {release} wrote the file in version {version}, but this release reads only version {VERSION}: import it with that release"
    )]
    Version { version: u32, release: String },
    #[error("line {line}: {reason}")]
    Line { line: usize, reason: String },
    #[error(
        "the file has {found} sessions, but its first line says {expected}: a part of it is missing"
    )]
    Count { expected: usize, found: usize },
}

/// The content of a file with an exported registry.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct RegistryFile {
    pub(super) sessions: Vec<Session>,
    pub(super) queues: Vec<ExportedQueue>,
    /// The number of consumer instances that are [left out](before_0_1_0::is_unnamed_instance).
    pub(super) unnamed_instances: usize,
}

/// The fields that all versions of the header have.
#[derive(Deserialize)]
struct FileFormat {
    format: String,
    version: u32,
    #[serde(default)]
    release: String,
}

/// Returns the text of the file for an exported registry. Sessions that are being deleted are left
/// out, because they no longer exist for clients.
///
/// # Errors
/// If a value cannot be written as JSON.
pub(super) fn write(
    exported: &ExportedRegistry,
    at: Timestamp,
) -> Result<String, serde_json::Error> {
    let active: Vec<_> = exported.sessions.iter().filter(|s| s.is_active()).collect();
    let head = HeaderLine {
        format: FORMAT.to_owned(),
        version: VERSION,
        release: env!("CARGO_PKG_VERSION").to_owned(),
        cluster: exported.cluster_id.map(|cluster| cluster.to_string()),
        generation: exported.generation,
        exported_at_ms: at.as_millis(),
        sessions: active.len(),
        queues: exported.queues.clone(),
    };
    let mut text = serde_json::to_string(&head)?;
    text.push('\n');
    for session in active {
        text.push_str(&serde_json::to_string(&SessionLine::from(&**session))?);
        text.push('\n');
    }
    Ok(text)
}

/// Parses the file of an exported registry.
///
/// # Errors
/// The first error in the file.
pub(super) fn read(text: &str) -> Result<RegistryFile, FileError> {
    let mut lines = text
        .lines()
        .zip(1..)
        .filter(|(line, _)| !line.trim().is_empty());
    let first = lines.next().map_or("", |(line, _)| line);
    let not_a_registry = |error: serde_json::Error| FileError::NotARegistry(error.to_string());
    let format: FileFormat = serde_json::from_str(first).map_err(not_a_registry)?;
    if format.format != FORMAT {
        return Err(FileError::NotARegistry(format!(
            "the format is {:?}, but this release reads only {FORMAT:?}",
            format.format
        )));
    }
    if format.version != VERSION {
        return Err(FileError::Version {
            version: format.version,
            release: format.release,
        });
    }
    let head: HeaderLine = serde_json::from_str(first).map_err(not_a_registry)?;
    let mut lines_by_id = BTreeMap::new();
    let mut sessions = Vec::with_capacity(head.sessions.min(100_000));
    let mut unnamed_instances = 0;
    for (text, line) in lines {
        let line_error = |reason: String| FileError::Line { line, reason };
        let invalid = |error: serde_json::Error| line_error(error.to_string());
        let mut json: Value = serde_json::from_str(text).map_err(invalid)?;
        if before_0_1_0::is_unnamed_instance(&json) {
            unnamed_instances += 1;
            continue;
        }
        before_0_1_0::move_claims(&mut json);
        let line_session = SessionLine::deserialize(&json).map_err(invalid)?;
        let session = line_session.into_session().map_err(line_error)?;
        if let Some(before) = lines_by_id.insert(session.id.clone(), line) {
            let reason = format!("{} is already in line {before}", session.id);
            return Err(line_error(reason));
        }
        sessions.push(session);
    }
    let found = sessions.len() + unnamed_instances;
    if found != head.sessions {
        return Err(FileError::Count {
            expected: head.sessions,
            found,
        });
    }
    Ok(RegistryFile {
        sessions,
        queues: head.queues,
        unnamed_instances,
    })
}

#[cfg(test)]
mod tests;
