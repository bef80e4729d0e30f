//! A proposer for tests that applies transactions without Raft.

use parking_lot::Mutex;
use types::{Timestamp, Version};

use crate::{Action, Propose, ProposeError, Store, Transaction};

/// Applies proposals directly to a store, one at a time.
#[derive(Debug)]
pub struct LocalProposer {
    store: Store,
    version: Mutex<u64>,
}

impl LocalProposer {
    /// Creates a proposer that continues after the store's current version.
    #[must_use]
    pub fn new(store: Store) -> Self {
        let version = store.state().version().index;
        Self { store, version: Mutex::new(version) }
    }
}

#[boxed::future]
impl Propose for LocalProposer {
    async fn propose(&self, actions: Vec<Action>) -> Result<Version, ProposeError> {
        let mut version = self.version.lock();
        *version += 1;
        let index = Version { index: *version };
        self.store.apply(index, &Transaction { now: Timestamp::now(), actions })?;
        Ok(index)
    }

    async fn read_barrier(&self) -> Result<(), ProposeError> {
        Ok(())
    }
}
