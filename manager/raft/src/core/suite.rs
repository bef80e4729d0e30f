//! Runs openraft's test suite on our log storage and state machine.

use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::TypeConfig;
use super::log_store::LogStore;
use super::shared_state::SharedState;
use super::state_machine::StateMachineAdapter;
use crate::log::encryption::{Keyring, Sealer};
use crate::log::tail::Tail;
use crate::log::wal::Wal;
use crate::log::{self, recover};
use crate::snapshot::SnapshotFile;
use crate::{BoxError, DataKey, Options, StateMachine};

const MEMBER_ID: u64 = 1;
/// Never reached, because the suite creates its snapshots itself.
const SNAPSHOT_INTERVAL: u64 = u64::MAX;

/// An empty state: the suite only checks log and membership.
struct NoState;

impl StateMachine for NoState {
    fn apply(&self, _: u64, _: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        Box::new(Vec::new)
    }

    fn restore(&self, _: u64, _: &[u8]) -> Result<(), BoxError> {
        Ok(())
    }
}

/// Opens a log and a snapshot file in an empty directory, as `Raft::start` does.
struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachineAdapter, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachineAdapter), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let key = DataKey::new([1; 32]);
        let keyring = Keyring::new(Sealer::with_key(&key));
        let mut backend = log::open(dir.path()).unwrap();
        let recovered =
            recover::recover(&mut *backend, &keyring.sealer(), dir.path(), MEMBER_ID).unwrap();
        let tail = Tail::open(dir.path(), &recovered).unwrap();
        let wal = Wal::spawn(backend, keyring.clone(), &recovered, tail).unwrap();
        let log_store = LogStore::new(recovered, wal).unwrap();
        let snapshots = SnapshotFile::open(dir.path(), keyring).unwrap();
        let options = Options::new(dir.path().to_owned(), MEMBER_ID, key);
        let shared = Arc::new(SharedState::new(MEMBER_ID, &options));
        let state_machine =
            StateMachineAdapter::new(Arc::new(NoState), snapshots, shared, SNAPSHOT_INTERVAL);
        Ok((dir, log_store, state_machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_passes_the_library_suite() {
    Suite::test_all(Builder).await.unwrap();
}
