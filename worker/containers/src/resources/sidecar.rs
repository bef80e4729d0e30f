//! Puts a task into the network namespace of its sidecar.

use background::blocking;
use executor::Error;

use super::{Preparation, Resource};
use crate::local_options::SharedNetwork;
use crate::sidecars::waiting_error;

/// The network of the sidecar, for a task that has one.
pub(super) struct SidecarNetwork;

#[boxed::future]
impl Resource for SidecarNetwork {
    async fn acquire(&self, preparation: &mut Preparation) -> Result<(), Error> {
        let task = &preparation.task;
        let Some(name) = task.spec.sidecar() else { return Ok(()) };
        let (id, container) =
            preparation.shared.sidecars.find(task).ok_or_else(|| waiting_error(name))?;
        let network = SharedNetwork::of(&container);
        let hostname_file = network.etc.join("hostname");
        let read = move || (container.init_process(), std::fs::read_to_string(hostname_file));
        let (Ok(init), Ok(hostname)) = blocking(read).await else {
            return Err(waiting_error(name));
        };
        let spec = &mut preparation.plan.spec;
        network.apply(spec, task);
        // The shared `/etc/hosts` only resolves the hostname of the sidecar.
        hostname.trim_end().clone_into(&mut spec.hostname);
        spec.network_owner = Some(init);
        preparation.record.sidecar = Some(id);
        Ok(())
    }
}
