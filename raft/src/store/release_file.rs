//! `DIR/release` names the release that has last run on a volume. It is plain text, so that a
//! release which cannot read the rest can still say which one can. 0.1.0 does not write it.

use std::fs;
use std::path::Path;

use super::volume::VolumeError;

pub(super) const FILE_NAME: &str = "release";

pub(super) const THIS_RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Returns the release that has last run on the volume, if that is known.
pub(super) fn read(dir: &Path) -> Option<String> {
    let text = fs::read_to_string(dir.join(FILE_NAME)).ok()?;
    let release = text.trim();
    (!release.is_empty()).then(|| release.to_owned())
}

/// Notes that this release runs on the volume. The file is not synced, because its loss only makes
/// an error message less exact.
pub(crate) fn write(dir: &Path) -> Result<(), VolumeError> {
    if read(dir).as_deref() == Some(THIS_RELEASE) {
        return Ok(());
    }
    let path = dir.join(FILE_NAME);
    fs::write(&path, format!("{THIS_RELEASE}\n")).map_err(VolumeError::io(&path))
}

/// Returns whether a release came after this one.
pub(super) fn is_later(release: &str) -> bool {
    numbers(release) > numbers(THIS_RELEASE)
}

fn numbers(release: &str) -> Vec<u64> {
    let parts = release.split(['.', '-', '+']).take(3);
    parts.map_while(|part| part.parse().ok()).collect()
}
