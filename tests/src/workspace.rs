//! Finds the folders and the profile of the current cargo build, in which the tests find the node's
//! program.

use std::env;
use std::path::{Path, PathBuf};

pub fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}

/// Returns cargo's target folder.
///
/// The running test binary is in this folder, so a folder from `--target-dir` or from a config file
/// is found too. cargo marks its target folder with a file `CACHEDIR.TAG`.
pub fn target_dir() -> PathBuf {
    let running = env::current_exe().ok();
    let marked = running
        .iter()
        .flat_map(|exe| exe.ancestors())
        .find(|folder| folder.join("CACHEDIR.TAG").is_file())
        .map(Path::to_path_buf);
    marked
        .or_else(|| env::var_os("CARGO_TARGET_DIR").map(|dir| root().join(dir)))
        .unwrap_or_else(|| root().join("target"))
}

/// Returns the cargo profile that this process was built with. `test` counts as `dev`, because both
/// have the same folder.
pub(crate) fn profile() -> String {
    // Tests lie below target[/triple]/<profile>/build, and programs lie beside that folder.
    let exe = env::current_exe().unwrap_or_default();
    let folder = exe
        .ancestors()
        .find(|folder| folder.join("build").is_dir())
        .and_then(Path::file_name)
        .map(|name| name.to_string_lossy().into_owned());
    match folder.as_deref() {
        None | Some("debug") => "dev".to_owned(),
        Some(other) => other.to_owned(),
    }
}

/// Returns the name of the running test binary without cargo's hash.
pub(crate) fn binary_name() -> String {
    let exe = env::current_exe().unwrap_or_default();
    let stem = exe
        .file_stem()
        .map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
    match stem.rsplit_once('-') {
        Some((name, hash)) if hash.len() == 16 => name.to_owned(),
        _ => stem,
    }
}
