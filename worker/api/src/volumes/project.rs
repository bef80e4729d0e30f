//! The files of projects. Each transfer gets its own thread, because a slow client can block it.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::{Arc, Weak};

use background::on_thread;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use types::deployer::Confinement;
use volume::Comparison;

use super::Volumes;
use crate::Error;

/// Maximum number of concurrent transfers of each deployer, and of all operators together.
const TRANSFERS_MAX: usize = 4;

/// The stacks of a deployer, which identify it here; `None` for operators.
type Sender = Option<Vec<String>>;

/// Lets further transfers wait, but never for those of another deployer.
#[derive(Clone, Default)]
pub(super) struct Turns(Arc<Mutex<BTreeMap<Sender, Weak<Semaphore>>>>);

impl Turns {
    async fn take(&self, deployer: Option<&Confinement>) -> OwnedSemaphorePermit {
        self.of(deployer).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn of(&self, deployer: Option<&Confinement>) -> Arc<Semaphore> {
        let mut all = self.0.lock();
        all.retain(|_, semaphore| semaphore.strong_count() > 0);
        let own = all.entry(deployer.map(|deployer| deployer.stacks.clone())).or_default();
        let semaphore = own.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(TRANSFERS_MAX)));
        *own = Arc::downgrade(&semaphore);
        semaphore
    }
}

impl Volumes {
    /// Tells what the offer in `input` would change in the volume of a mounted path.
    pub async fn compare_files(
        &self,
        name: String,
        deployer: Option<Confinement>,
        mut input: Box<dyn Read + Send>,
    ) -> Result<Comparison, Error> {
        let turn = self.turns.take(deployer.as_ref()).await;
        let store = self.store.clone();
        let compare = move || {
            let _turn = turn;
            store.compare_files(&name, deployer.as_ref(), &mut input)
        };
        Ok(on_thread(compare).await?)
    }

    /// Stores the files in `input` for the tasks of a deployment.
    pub async fn stage_files(
        &self,
        name: String,
        deployer: Option<Confinement>,
        mut input: Box<dyn Read + Send>,
    ) -> Result<(), Error> {
        let turn = self.turns.take(deployer.as_ref()).await;
        let store = self.store.clone();
        let stage = move || {
            let _turn = turn;
            store.stage_files(&name, deployer.as_ref(), &mut input)
        };
        Ok(on_thread(stage).await?)
    }
}
