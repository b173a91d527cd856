//! Creates a folder for the files of one process: settings, data and log.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use std::{process, thread};

use crate::{Error, workspace};

/// How long the folders of ended processes are kept for debugging.
const RETENTION: Duration = Duration::from_secs(6 * 3600);

/// The folder `target/test-runs/<test binary>-<pid>-<number>-<what>` for the files of a
/// process, such as a broker or a node. It is removed when this value is dropped, unless the test
/// fails or an error has named its files.
#[derive(Debug)]
pub struct RunDir {
    path: PathBuf,
    is_kept: AtomicBool,
    _lock: File,
}

impl RunDir {
    /// Creates a new folder whose name ends with `what`. The first call removes the folders of old
    /// runs.
    pub fn create(what: &str) -> Result<Self, Error> {
        static SWEEP: Once = Once::new();
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let runs = parent_folder();
        SWEEP.call_once(|| remove_old_dirs(&runs));
        let path = runs.join(format!(
            "{}-{}-{}-{what}",
            workspace::binary_name(),
            process::id(),
            NEXT.fetch_add(1, Ordering::Relaxed),
        ));
        let attempt = || {
            // An earlier process with the same process id has left this folder.
            if path.exists() {
                fs::remove_dir_all(&path)?;
            }
            fs::create_dir_all(&path)?;
            let lock = File::create(path.join("lock"))?;
            lock.lock()?;
            Ok(lock)
        };
        let lock = attempt().map_err(Error::io(format!("create {}", path.display())))?;
        Ok(Self {
            path,
            is_kept: AtomicBool::new(false),
            _lock: lock,
        })
    }

    /// Keeps the folder, because an error names its files.
    pub(crate) fn keep(&self) {
        self.is_kept.store(true, Ordering::Relaxed);
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        if thread::panicking() || self.is_kept.load(Ordering::Relaxed) {
            eprintln!("test files are kept in {}", self.path.display());
        } else {
            // A process that is just ending may still write to it. `remove_old_dirs` removes the
            // rest later.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// Returns the folder that contains all [`RunDir`]s.
pub(crate) fn parent_folder() -> PathBuf {
    workspace::target_dir().join("test-runs")
}

/// Removes old folders of ended processes. The lock of an ended process is free.
fn remove_old_dirs(runs: &Path) {
    let Ok(entries) = fs::read_dir(runs) else {
        return;
    };
    for entry in entries.flatten() {
        let lock_path = entry.path().join("lock");
        let free = File::open(&lock_path).is_ok_and(|lock| lock.try_lock().is_ok());
        let old = fs::metadata(&lock_path)
            .and_then(|meta| meta.modified())
            .is_ok_and(|modified| modified.elapsed().is_ok_and(|age| age > RETENTION));
        if free && old {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
