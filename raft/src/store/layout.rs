//! Reads a whole volume before anything is written to it.
//!
//! The remedy for a damaged volume is to empty it. A volume in another layout must never get that
//! advice: all nodes have one, and the operator would lose the registry. The checksums tell the two
//! apart, because a value that matches its checksum is what some build has written.

use std::io;
use std::path::Path;

use redb::{DatabaseError, ReadOnlyDatabase, ReadableDatabase, ReadableTable};

use super::checksum::decode_stored;
use super::codec::records::{EncodedEntry, EncodedLogId, EncodedVote, VolumeIdentity};
use super::codec::{BinaryFormat, CodecError};
use super::release_file;
use super::snapshot::{self, CorruptSnapshot};
use super::volume::{LOG_FILE, VolumeError, database_builder};
use super::writer::{LOG_TABLE, METADATA_TABLE, MetadataKey};

/// The reason why this build cannot read a volume.
enum Unreadable {
    /// The log is not what was written. The text says what is wrong.
    Damaged(String),
    /// A value has a later protocol version.
    LaterVersion,
    /// The volume is intact, but not in a layout that this build knows.
    OtherLayout,
    /// The operating system has refused the read.
    Io(io::Error),
}

impl From<CodecError> for Unreadable {
    fn from(error: CodecError) -> Self {
        match error {
            CodecError::Corrupt { .. } => Self::Damaged(error.to_string()),
            CodecError::Version { .. } => Self::LaterVersion,
            _ => Self::OtherLayout,
        }
    }
}

impl Unreadable {
    fn of_redb(error: impl Into<redb::Error>) -> Self {
        use io::ErrorKind::{InvalidData, UnexpectedEof};
        match error.into() {
            redb::Error::Io(error) if !matches!(error.kind(), InvalidData | UnexpectedEof) => {
                Self::Io(error)
            }
            error @ redb::Error::DatabaseAlreadyOpen => Self::Io(io::Error::other(error)),
            redb::Error::TableDoesNotExist(_)
            | redb::Error::TableTypeMismatch(_)
            | redb::Error::UpgradeRequired(_) => Self::OtherLayout,
            error => Self::Damaged(error.to_string()),
        }
    }

    fn into_error(self, dir: &Path) -> VolumeError {
        let path = dir.join(LOG_FILE);
        let release = release_file::read(dir);
        let is_later = release.as_deref().is_some_and(release_file::is_later);
        let writer = release.map(|release| format!("Sluice {release}"));
        let dir = dir.to_owned();
        match (self, writer) {
            (Self::Io(source), _) => VolumeError::Io { path, source },
            // Its database may have a format that this build takes for damage.
            (_, Some(writer)) if is_later => VolumeError::LaterRelease { dir, writer },
            (Self::Damaged(reason), _) => VolumeError::LogDamaged { path, reason },
            (Self::LaterVersion, _) => {
                let writer = "a later release of Sluice".to_owned();
                VolumeError::LaterRelease { dir, writer }
            }
            (Self::OtherLayout, writer) => {
                let writer = writer.unwrap_or_else(|| "a build of Sluice before 0.1.0".to_owned());
                VolumeError::OtherLayout { dir, writer }
            }
        }
    }
}

/// Checks that this build can read all that the directory holds. An empty directory passes.
///
/// # Errors
/// [`VolumeError`]. The files are then unchanged, except that redb recovers its own bookkeeping if
/// the last process was killed.
pub(super) fn check(dir: &Path) -> Result<(), VolumeError> {
    let snapshot_path = dir.join(snapshot::FILE_NAME);
    let snapshot = snapshot::read_file(&snapshot_path).map_err(VolumeError::io(&snapshot_path))?;
    let log_path = dir.join(LOG_FILE);
    let has_log = log_path.try_exists().map_err(VolumeError::io(&log_path))?;
    let checked = if has_log {
        check_log(&log_path).and_then(|()| check_snapshot(snapshot.as_deref()))
    } else if snapshot.is_some() || dir.join(release_file::FILE_NAME).exists() {
        Err(Unreadable::Damaged("the file is missing".to_owned()))
    } else {
        Ok(())
    };
    checked.map_err(|unreadable| unreadable.into_error(dir))
}

/// A snapshot whose checksum is wrong passes, because the log may have all its entries.
fn check_snapshot(bytes: Option<&[u8]>) -> Result<(), Unreadable> {
    match bytes.map(snapshot::from_bytes) {
        Some(Err(CorruptSnapshot::Codec(error))) => Err(error.into()),
        _ => Ok(()),
    }
}

fn check_log(path: &Path) -> Result<(), Unreadable> {
    let database = open_read_only(path).map_err(Unreadable::of_redb)?;
    let transaction = database.begin_read().map_err(Unreadable::of_redb)?;
    let metadata = transaction.open_table(METADATA_TABLE);
    let metadata = metadata.map_err(Unreadable::of_redb)?;
    check_metadata::<VolumeIdentity>(&metadata, MetadataKey::Identity)?;
    check_metadata::<EncodedVote>(&metadata, MetadataKey::Vote)?;
    check_metadata::<EncodedLogId>(&metadata, MetadataKey::Purged)?;
    check_metadata::<EncodedLogId>(&metadata, MetadataKey::Committed)?;
    let entries = transaction.open_table(LOG_TABLE);
    let entries = entries.map_err(Unreadable::of_redb)?;
    for entry in entries.iter().map_err(Unreadable::of_redb)? {
        let (index, bytes) = entry.map_err(Unreadable::of_redb)?;
        decode_stored::<EncodedEntry>(index.value(), bytes.value())?;
    }
    Ok(())
}

fn check_metadata<S: BinaryFormat>(
    table: &impl ReadableTable<u8, &'static [u8]>,
    key: MetadataKey,
) -> Result<(), Unreadable> {
    if let Some(bytes) = table.get(key as u8).map_err(Unreadable::of_redb)? {
        decode_stored::<S>(key as u64, bytes.value())?;
    }
    Ok(())
}

fn open_read_only(path: &Path) -> Result<ReadOnlyDatabase, DatabaseError> {
    match database_builder().open_read_only(path) {
        // The last process did not close the file. Only a writer can recover from that.
        Err(DatabaseError::RepairAborted) => {
            drop(database_builder().open(path)?);
            database_builder().open_read_only(path)
        }
        opened => opened,
    }
}
