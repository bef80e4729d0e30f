//! A container registry on a lab's hub, its host outside of the cluster.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;

use anyhow::{Context, Result};
use test_registry::Registry;

pub use test_registry::{Auth, Authority, Endpoint, Fault, Identity, Request, Settings, TestImage};
use tokio::sync::oneshot;

use crate::Lab;

const PORT: u16 = 5000;

/// A running registry. It stops when dropped.
pub struct LabRegistry {
    registry: Arc<Registry>,
    /// Dropping this sender ends the thread.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl LabRegistry {
    /// Starts a registry on the hub, where all nodes reach it by plain HTTP. `settings.listen` is
    /// ignored.
    pub fn start(lab: &Lab, settings: Settings) -> Result<Self> {
        let [address, _ipv6] = lab.outside_addresses();
        let settings = Settings { listen: SocketAddr::new(address, PORT), ..settings };
        let (result_sender, result_receiver) = mpsc::sync_channel(1);
        let (stop, stopped) = oneshot::channel();
        let thread = lab.stay_outside(move || {
            // A single-threaded runtime keeps all sockets on this thread, in the hub's namespace.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let registry = Registry::start(settings).await.map(Arc::new);
                let is_started = registry.is_ok();
                result_sender.send(registry).ok();
                if is_started {
                    stopped.await.ok();
                }
            });
            Ok(())
        });
        let registry = result_receiver.recv().context("the thread of the registry ended")?;
        Ok(Self {
            registry: registry.context("starting the registry")?,
            stop: Some(stop),
            thread: Some(thread),
        })
    }

    /// The registry's part of image names: `HOST:PORT`.
    pub fn host(&self) -> String {
        self.registry.host()
    }

    /// Adds the image in an archive, and returns its name on the nodes.
    pub fn add(&self, name: &str, archive: &Path) -> Result<String> {
        self.registry.add_layout(name, archive)?;
        Ok(format!("{}/{name}", self.host()))
    }

    /// The registry itself, to add images, inject faults and read the received requests.
    pub fn inner(&self) -> &Registry {
        &self.registry
    }
}

impl Drop for LabRegistry {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // If the thread has panicked, its message is already printed.
            drop(thread.join());
        }
    }
}
