//! Opens files of a Raft member's volume, even if there is no free file descriptor at the moment.

use std::io;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;

/// The time between two attempts. There is no notification when a descriptor becomes free.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Opens a file of a Raft member's volume. If the process or the machine has no free file
/// descriptor, this waits until there is one, since the volume itself has not failed. Blocks the
/// thread.
///
/// # Errors
/// Any other error of `open`.
pub(super) fn open_with_retry<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut has_logged = false;
    loop {
        match open() {
            Err(error) if is_exhausted(&error) => {
                if !has_logged {
                    tracing::warn!(%error, "no free file descriptor for the volume, waiting");
                    has_logged = true;
                }
                thread::park_timeout(RETRY_INTERVAL);
            }
            opened => return opened,
        }
    }
}

fn is_exhausted(error: &io::Error) -> bool {
    let code = error.raw_os_error().map(Errno::from_raw);
    matches!(code, Some(Errno::EMFILE | Errno::ENFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_opened_when_there_is_a_descriptor_again() {
        let mut responses = [Err(Errno::EMFILE), Err(Errno::ENFILE), Ok(7)].into_iter();
        let opened = open_with_retry(|| responses.next().unwrap().map_err(io::Error::from));
        assert_eq!(opened.unwrap(), 7);
    }

    #[test]
    fn what_is_wrong_with_the_volume_is_not_waited_for() {
        let refused = open_with_retry(|| Err::<(), _>(Errno::EIO.into()));
        assert_eq!(refused.unwrap_err().raw_os_error(), Some(Errno::EIO as i32));
    }
}
