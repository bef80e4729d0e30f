//! The `HostConfig` in the answer to `inspect`, built from the facts about a container.

use docker_wire::host_config::HostConfig;
use types::LogDriver;
use types::network::NetworkTarget;

use super::Facts;
use crate::shared::Shared;

impl Facts {
    /// The requested settings, with the defaults of this node.
    pub(super) fn host_config(&self, shared: &Shared) -> HostConfig {
        let task_spec = &self.task.spec;
        let runtime_spec = &self.plan.spec;
        let mut config = HostConfig::of_task(task_spec, &self.task.host_ports);
        if !self.task.is_local() {
            // Docker describes a service's task with all mounts in `Mounts`, and with `Init` set.
            config.add_service(&task_spec.container);
        }
        config.log_config =
            LogDriver::of_task(task_spec.log_driver.as_ref(), &shared.log_driver).into();
        config.network_mode = self.network_mode();
        config.shm_size = runtime_spec.shm_size_bytes;
        config.masked_paths = Some(runtime_spec.masked_paths.clone());
        config.readonly_paths = Some(runtime_spec.readonly_paths.clone());
        config
    }

    /// Docker's `NetworkMode`, which the first network determines.
    fn network_mode(&self) -> String {
        let first = self.task.spec.networks.first();
        match first.map(|network| &network.target) {
            // The exclusive targets are `host` and `none`.
            Some(target) if target.is_exclusive() => target.to_string(),
            Some(NetworkTarget::Bridge) => "bridge".to_owned(),
            Some(_) | None => "default".to_owned(),
        }
    }
}
