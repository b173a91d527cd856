//! Tests that only one process can use a Raft member's data directory, and only if its files are
//! valid.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use openraft::storage::RaftLogStorageExt;
use tempfile::TempDir;

use super::entries;
use crate::store::checksum::with_checksum;
use crate::store::writer::{LOG_TABLE, METADATA_TABLE};
use crate::store::{Volume, VolumeError, release_file};

#[tokio::test]
async fn a_directory_in_use_is_refused_until_it_is_released() {
    let dir = tempfile::tempdir().unwrap();
    let first = Volume::open(dir.path()).unwrap();
    let refused = Volume::open(dir.path()).unwrap_err();
    assert!(matches!(refused, VolumeError::Locked(_)), "{refused}");
    let reader = first.log.clone();
    let closed = first.closed;
    drop((first.log, first.snapshots));
    assert!(Volume::open(dir.path()).is_err(), "a reader still uses it");
    drop(reader);
    closed.wait().await;
    Volume::open(dir.path()).unwrap();
}

/// Returns a volume with one entry, on which this release has run.
async fn used_volume() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut volume = Volume::open(dir.path()).unwrap();
    release_file::write(dir.path()).unwrap();
    volume.log.blocking_append(entries([4711])).await.unwrap();
    drop((volume.log, volume.snapshots));
    volume.closed.wait().await;
    dir
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    let with_content = paths.map(|path| (path.clone(), fs::read(path).unwrap()));
    with_content.collect()
}

/// Returns the message with which a volume is refused, and checks that no byte of it has changed.
#[track_caller]
fn refusal(dir: &Path) -> String {
    let before = files(dir);
    let refused = Volume::open(dir).unwrap_err().to_string();
    assert!(files(dir) == before, "the volume has changed: {refused}");
    refused
}

/// Replaces the volume's entry by these bytes, with a correct checksum.
fn store_entry(dir: &Path, encoded: &[u8]) {
    let database = redb::Database::open(dir.join("log.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    let mut table = transaction.open_table(LOG_TABLE).unwrap();
    table.insert(4711, &*with_checksum(4711, encoded)).unwrap();
    drop(table);
    transaction.commit().unwrap();
}

#[tokio::test]
async fn a_volume_of_a_later_release_is_refused_with_its_name() {
    let dir = used_volume().await;
    store_entry(dir.path(), &[200, b'e', 0]);
    let unnamed = refusal(dir.path());
    assert!(unnamed.contains("a later release of Sluice"), "{unnamed}");
    fs::write(dir.path().join("release"), "70.1.0\n").unwrap();
    let named = refusal(dir.path());
    assert!(named.contains("Sluice 70.1.0 wrote this volume"), "{named}");
    assert!(named.contains("start that release again"), "{named}");
}

#[tokio::test]
async fn a_volume_in_another_layout_is_not_called_damaged() {
    let with_other_entry = used_volume().await;
    store_entry(with_other_entry.path(), &[1, b'e', 0]);

    // The log is complete, so a damaged snapshot would be ignored, and later replaced.
    let with_other_snapshot = used_volume().await;
    let body = [1, b's', 0];
    let snapshot = [b"SLSNAP", &crc32fast::hash(&body).to_le_bytes()[..], &body].concat();
    fs::write(with_other_snapshot.path().join("snapshot"), snapshot).unwrap();

    let with_other_tables = used_volume().await;
    let database = redb::Database::open(with_other_tables.path().join("log.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    transaction.delete_table(METADATA_TABLE).unwrap();
    transaction.commit().unwrap();
    drop(database);

    for dir in [with_other_entry, with_other_snapshot, with_other_tables] {
        fs::remove_file(dir.path().join("release")).unwrap();
        let refused = refusal(dir.path());
        assert!(refused.contains("Sluice before 0.1.0 wrote"), "{refused}");
        assert!(refused.contains("sluice registry export"), "{refused}");
    }
}

#[test]
fn a_log_that_was_never_finished_is_made_anew() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("log.redb.new"), [0; 8192]).unwrap();
    Volume::open(dir.path()).unwrap();
}

#[tokio::test]
async fn a_damaged_or_missing_log_is_refused_with_the_remedy_for_one_volume() {
    let dir = used_volume().await;
    let path = dir.path().join("log.redb");
    let whole = fs::read(&path).unwrap();
    let mut with_wrong_bit = whole.clone();
    for at in 0..whole.len() {
        if whole[at..].starts_with(b"c4711") {
            with_wrong_bit[at] ^= 1;
        }
    }
    let damages = [
        Some(with_wrong_bit),
        Some(Vec::new()),
        Some(whole[..5].to_vec()),
        Some(whole[..100].to_vec()),
        Some(whole[..4096].to_vec()),
        Some(whole[..whole.len() / 2].to_vec()),
        Some(vec![0; whole.len()]),
        Some(vec![7; 8192]),
        None,
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        match damage {
            Some(bytes) => fs::write(&path, bytes).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let refused = Volume::open(dir.path()).unwrap_err().to_string();
        for wanted in ["log.redb: the log is damaged", "of this node alone"] {
            assert!(refused.contains(wanted), "damage {number}: {refused}");
        }
    }
}
