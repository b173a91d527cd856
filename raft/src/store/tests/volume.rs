//! Tests that only one process can use a Raft member's data directory, and only if its files are
//! valid.

use openraft::storage::RaftLogStorageExt;

use super::entries;
use crate::store::{Volume, VolumeError};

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

#[test]
fn an_invalid_log_is_refused_with_its_path() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("log.redb"), [7; 8192]).unwrap();
    let refused = Volume::open(dir.path()).unwrap_err();
    assert!(refused.to_string().contains("log.redb"), "{refused}");
}

#[test]
fn a_log_of_an_unknown_format_is_refused_with_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let database = redb::Database::create(dir.path().join("log.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    let entries = redb::TableDefinition::<u64, &[u8]>::new("log");
    transaction.open_table(entries).unwrap();
    let marks = redb::TableDefinition::<u8, &[u8]>::new("marks");
    transaction.open_table(marks).unwrap();
    transaction.commit().unwrap();
    drop(database);
    // The first attempt must not make the log look valid.
    for _ in 0..2 {
        let refused = Volume::open(dir.path()).unwrap_err().to_string();
        assert!(
            refused.contains("log.redb: the log has an unknown format"),
            "{refused}"
        );
        assert!(
            refused.contains("empty their data directories"),
            "{refused}"
        );
    }
}

#[test]
fn a_log_that_was_never_finished_is_made_anew() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("log.redb.new"), [0; 8192]).unwrap();
    Volume::open(dir.path()).unwrap();
}

#[tokio::test]
async fn a_damaged_log_is_refused_with_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let mut volume = Volume::open(dir.path()).unwrap();
    volume.log.blocking_append(entries([4711])).await.unwrap();
    drop((volume.log, volume.snapshots));
    volume.closed.wait().await;
    let path = dir.path().join("log.redb");
    let mut bytes = std::fs::read(&path).unwrap();
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(b"c4711") {
            bytes[at] ^= 1;
        }
    }
    std::fs::write(&path, bytes).unwrap();
    let refused = Volume::open(dir.path()).unwrap_err().to_string();
    assert!(
        refused.contains("log.redb: the log is damaged"),
        "{refused}"
    );
    assert!(refused.contains("empty the data directory"), "{refused}");
}
