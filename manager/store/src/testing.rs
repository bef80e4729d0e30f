//! A proposer for tests that applies transactions without Raft.

use parking_lot::Mutex;
use types::{Timestamp, Version};

use crate::{Action, Propose, ProposeError, Store, Transaction};

/// Applies proposals directly to a store, one at a time.
#[derive(Debug)]
pub struct LocalProposer {
    store: Store,
    last_index: Mutex<u64>,
}

impl LocalProposer {
    /// Creates a proposer that continues after the store's current version.
    #[must_use]
    pub fn new(store: Store) -> Self {
        let last_index = Mutex::new(store.state().version().index);
        Self { store, last_index }
    }
}

#[boxed::future]
impl Propose for LocalProposer {
    async fn propose(&self, actions: Vec<Action>) -> Result<Version, ProposeError> {
        let mut last_index = self.last_index.lock();
        *last_index += 1;
        let version = Version { index: *last_index };
        self.store.apply(version, &Transaction { now: Timestamp::now(), actions })?;
        Ok(version)
    }

    async fn read_barrier(&self) -> Result<(), ProposeError> {
        Ok(())
    }
}
