//! Limits that apply to each registry, node, image or layer, so that none waits for another.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A number of permits for each key.
pub(crate) struct Limits<K> {
    max: usize,
    used: Mutex<BTreeMap<K, Arc<Semaphore>>>,
}

impl<K: Clone + Ord> Limits<K> {
    /// Creates `max` permits for each key.
    pub(crate) fn new(max: usize) -> Self {
        Self { max, used: Mutex::default() }
    }

    /// Waits for a permit of this key.
    pub(crate) async fn acquire(&self, key: &K) -> OwnedSemaphorePermit {
        let permits = {
            let mut used = self.used.lock();
            // Forgets the semaphores that no permit and no waiting caller refers to.
            used.retain(|_, permits| Arc::strong_count(permits) > 1);
            let permits = used.entry(key.clone());
            permits.or_insert_with(|| Arc::new(Semaphore::new(self.max))).clone()
        };
        let permit = permits.acquire_owned().await;
        permit.expect("the semaphores are never closed")
    }
}
