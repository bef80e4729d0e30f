//! Shells of failed steps that wait for their client, which connects with a request of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use runtime::ExecProcess;
use tokio::sync::oneshot;
use types::id::{OsRandom, RandomSource as _};

/// A shell, and a sender that its user drops at the end, so that the build continues.
type Shell = (ExecProcess, oneshot::Sender<()>);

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
    /// Announces the key of a shell, and waits until it has been used.
    pub(super) async fn offer<F: Future>(
        &self,
        process: ExecProcess,
        announce: impl FnOnce(String) -> F,
    ) {
        let key = format!("{:032x}", u128::from_be_bytes(OsRandom.bytes()));
        let (used, ended) = oneshot::channel();
        self.0.lock().insert(key.clone(), (process, used));
        let _offer = Offer { shells: self, key: key.clone() };
        announce(key).await;
        drop(ended.await);
    }

    pub(super) fn take(&self, key: &str) -> Option<Shell> {
        self.0.lock().remove(key)
    }
}
