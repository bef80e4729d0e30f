//! Debugging shells of failed build steps. Each waits until the client connects in a separate RPC.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::ExecProcess;
use tokio::sync::oneshot;
use types::id::{OsRandom, RandomSource as _};

/// A shell that waits for its client.
pub(super) struct Shell {
    pub(super) process: ExecProcess,
    /// The RPC drops this when the session ends, so that the build continues.
    pub(super) in_use: oneshot::Sender<()>,
}

/// The shells by a random key. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Shells(Arc<Mutex<BTreeMap<String, Shell>>>);

/// Removes a shell if its build ends before the client connects.
struct Offer<'a> {
    shells: &'a Shells,
    key: String,
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.shells.take(&self.key);
    }
}

impl Shells {
    /// Registers a shell, passes its key to `announce`, and waits until the client's session ends.
    pub(super) async fn offer<F: Future>(
        &self,
        process: ExecProcess,
        announce: impl FnOnce(String) -> F,
    ) {
        let key = format!("{:032x}", u128::from_be_bytes(OsRandom.bytes()));
        let (in_use, ended) = oneshot::channel();
        self.0.lock().insert(key.clone(), Shell { process, in_use });
        let _removed_on_drop = Offer { shells: self, key: key.clone() };
        announce(key).await;
        // Nothing is ever sent: the wait ends when `in_use` is dropped.
        drop(ended.await);
    }

    pub(super) fn take(&self, key: &str) -> Option<Shell> {
        self.0.lock().remove(key)
    }
}
