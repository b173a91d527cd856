//! Creates files that exist only in memory, for what librdkafka reads only from a path.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, FromRawFd};

/// A file without a name in any file system (memfd_create(2)). It ends when this is dropped.
pub(crate) struct MemoryFile(File);

impl MemoryFile {
    pub(crate) fn create(content: &[u8]) -> io::Result<Self> {
        // SAFETY: the name ends with a zero byte, and is only read during the call.
        let descriptor = unsafe { libc::memfd_create(c"sluice".as_ptr(), libc::MFD_CLOEXEC) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is open, and nothing else owns it.
        let mut file = unsafe { File::from_raw_fd(descriptor) };
        file.write_all(content)?;
        Ok(Self(file))
    }

    /// Returns the path at which this process can open the file.
    pub(crate) fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.0.as_raw_fd())
    }
}
