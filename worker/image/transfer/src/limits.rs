//! A separate semaphore for each key, such as a registry, so that a busy key delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A number of permits for each key.
pub(crate) struct Limits<K> {
    permits_per_key: usize,
    semaphores: Mutex<BTreeMap<K, Arc<Semaphore>>>,
}

impl<K: Clone + Ord> Limits<K> {
    pub(crate) fn new(permits_per_key: usize) -> Self {
        Self { permits_per_key, semaphores: Mutex::default() }
    }

    /// Waits for a permit of this key.
    pub(crate) async fn acquire(&self, key: &K) -> OwnedSemaphorePermit {
        let permits = {
            let mut semaphores = self.semaphores.lock();
            // Forgets the semaphores that no permit and no waiting caller refers to.
            semaphores.retain(|_, permits| Arc::strong_count(permits) > 1);
            let permits = semaphores.entry(key.clone());
            permits.or_insert_with(|| Arc::new(Semaphore::new(self.permits_per_key))).clone()
        };
        let permit = permits.acquire_owned().await;
        permit.expect("the semaphores are never closed")
    }
}
