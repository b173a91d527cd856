//! Measures the free space of the volume that holds the Raft log and the snapshot.

use std::fs;
use std::io;
use std::path::Path;

use nix::sys::statvfs::statvfs;

/// The space that a volume must always have free, in bytes, even if it stores little: far more than
/// is written between two checks, so that there is time to react.
const MIN_NEEDED_BYTES: u64 = 64 << 20;

/// The free space of a Raft member's volume. If it is full, its member can no longer take part in
/// Raft. So a node with little space should stop accepting requests before that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The number of bytes that this process can still write.
    pub free_bytes: u64,
    /// The number of bytes that should be free: as many as the log has now, since it grows by
    /// doubling, and as many as the snapshot has now, since a new one is written beside it. At
    /// least 64 MiB.
    pub needed_bytes: u64,
}

impl DiskSpace {
    /// Measures the volume that contains a Raft member's data directory. May block, like any disk
    /// access.
    #[allow(
        clippy::useless_conversion,
        reason = "the types of `statvfs` are smaller on other systems"
    )]
    pub(crate) fn of(dir: &Path) -> io::Result<Self> {
        let volume = statvfs(dir)?;
        let blocks = u64::from(volume.blocks_available());
        let size = u64::from(volume.fragment_size());
        Ok(Self {
            free_bytes: blocks.saturating_mul(size),
            needed_bytes: used_bytes(dir)?.max(MIN_NEEDED_BYTES),
        })
    }
}

/// Returns the size of all files in the directory, in bytes.
fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut bytes: u64 = 0;
    for entry in fs::read_dir(dir)? {
        match entry?.metadata() {
            Ok(metadata) if metadata.is_file() => bytes = bytes.saturating_add(metadata.len()),
            Ok(_) => {}
            // A new snapshot has just replaced the old one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn as_much_space_must_be_free_as_is_used_and_at_least_64_mib() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(DiskSpace::of(dir.path()).unwrap().needed_bytes, 64 * MIB);
        for (name, bytes) in [("log.redb", 80 * MIB), ("snapshot", 20 * MIB)] {
            let file = fs::File::create(dir.path().join(name)).unwrap();
            file.set_len(bytes).unwrap();
        }
        let space = DiskSpace::of(dir.path()).unwrap();
        assert_eq!(space.needed_bytes, 100 * MIB);
        assert!(space.free_bytes > 0);
    }

    #[test]
    fn a_missing_directory_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let error = DiskSpace::of(&dir.path().join("none")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }
}
