//! A separate semaphore for each key, such as a registry, so that a busy key delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A number of permits for each key.
pub(crate) struct KeyedSemaphore<K> {
    permits_per_key: usize,
    semaphores: Mutex<BTreeMap<K, Arc<Semaphore>>>,
}

impl<K: Clone + Ord> KeyedSemaphore<K> {
    pub(crate) fn new(permits_per_key: usize) -> Self {
        Self { permits_per_key, semaphores: Mutex::default() }
    }

    /// Waits for a permit of this key.
    pub(crate) async fn acquire(&self, key: &K) -> OwnedSemaphorePermit {
        let semaphore = {
            let mut semaphores = self.semaphores.lock();
            // Forgets the semaphores that no permit and no waiting caller refers to.
            semaphores.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
            let entry = semaphores.entry(key.clone());
            entry.or_insert_with(|| Arc::new(Semaphore::new(self.permits_per_key))).clone()
        };
        semaphore.acquire_owned().await.expect("the semaphores are never closed")
    }
}
