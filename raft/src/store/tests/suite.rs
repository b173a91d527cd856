//! Runs openraft's own tests on the Raft log and the state machine.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::replica::Replica;
use crate::store::{LogStore, StateMachine, Volume};
use crate::types::TypeConfig;

struct TempDirStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for TempDirStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let replica = Arc::new(Replica::new());
        let machine = StateMachine::restore(replica, volume.snapshots).unwrap();
        Ok((dir, volume.log, machine))
    }
}

#[tokio::test]
async fn the_store_is_what_openraft_asks_for() {
    Suite::test_all(TempDirStoreBuilder).await.unwrap();
}
