//! Opens the file, pipe or stream to which the audit log is written.

use std::fs::{self, File, Metadata};
use std::io::{self, Write, stdout};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use sluice_config::AuditTarget;

/// The permissions of a new file. The group can read it, for example a container that collects it.
const FILE_MODE: u32 = 0o640;

/// Opens the file, pipe or stream for the audit log.
pub(super) fn open(target: &AuditTarget) -> io::Result<Box<dyn Write + Send>> {
    Ok(match target {
        // A separate file handle, without the lock and the buffer of the standard library.
        AuditTarget::Stdout => Box::new(File::from(stdout().as_fd().try_clone_to_owned()?)),
        AuditTarget::File(path) => Box::new(NamedFile::open(path)?),
    })
}

/// A file that is opened again if its path names another one, or none: a program that rotates logs
/// has moved it.
struct NamedFile {
    path: PathBuf,
    file: File,
    id: FileId,
}

/// Device and inode of a file.
type FileId = (u64, u64);

fn file_id(metadata: &Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

impl NamedFile {
    fn open(path: &Path) -> io::Result<Self> {
        let is_pipe = fs::metadata(path).is_ok_and(|found| found.file_type().is_fifo());
        let file = File::options()
            // To open a pipe only for writing, the system would wait until somebody reads it.
            .read(is_pipe)
            .append(true)
            .create(true)
            .mode(FILE_MODE)
            .open(path)?;
        let id = file_id(&file.metadata()?);
        Ok(Self {
            path: path.to_owned(),
            file,
            id,
        })
    }

    fn is_in_place(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|found| file_id(&found) == self.id)
    }
}

impl Write for NamedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_in_place() {
            *self = Self::open(&self.path)?;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_was_moved_or_removed_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let moved = dir.path().join("audit.log.1");
        let mut file = NamedFile::open(&path).unwrap();
        file.write_all(b"one\n").unwrap();
        fs::rename(&path, &moved).unwrap();
        file.write_all(b"two\n").unwrap();
        assert_eq!(fs::read(&moved).unwrap(), b"one\n");
        assert_eq!(fs::read(&path).unwrap(), b"two\n");
        fs::remove_file(&path).unwrap();
        file.write_all(b"three\n").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"three\n");
    }

    #[test]
    fn lines_are_added_to_an_existing_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        for line in ["one\n", "two\n"] {
            let mut file = NamedFile::open(&path).unwrap();
            file.write_all(line.as_bytes()).unwrap();
        }
        assert_eq!(fs::read(&path).unwrap(), b"one\ntwo\n");
        let mode = fs::metadata(&path).unwrap().mode();
        assert_eq!(mode & 0o007, 0, "only the owner and the group can read it");
    }
}
