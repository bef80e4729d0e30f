//! Flags of `service update` for lists of devices, generic resources and kernel parameters.

use clap::Args;
use ctl_client::flags::container::lists::to_sysctls;
use ctl_client::flags::edit::{edit_by_key, edit_list};
use ctl_client::flags::parse::device::{device, generic_resource};
use ctl_client::flags::parse::key_value;
use types::container_spec::{Device, DeviceRule, Sysctl};
use types::resources::GenericResources;
use types::{TaskSpec, Text};

#[derive(Args, Clone, Debug, Default)]
pub(super) struct DeviceUpdateFlags {
    /// Add or update a device of the node
    #[arg(long, value_name = "DEVICE", value_parser = device)]
    device_add: Vec<Device>,
    /// Remove a device by its path on the node or its CDI name
    #[arg(long, value_name = "DEVICE")]
    device_rm: Vec<String>,
    /// Permit access to further devices
    #[arg(long, value_name = "RULE")]
    device_cgroup_rule_add: Vec<Text<DeviceRule>>,
    /// Remove the permission to access devices
    #[arg(long, value_name = "RULE")]
    device_cgroup_rule_rm: Vec<Text<DeviceRule>>,
    /// Add or update a reservation of a generic resource
    #[arg(long, value_name = "KIND=NUMBER", value_parser = generic_resource)]
    generic_resource_add: Vec<(String, u64)>,
    /// Remove the reservation of a generic resource
    #[arg(long, value_name = "KIND")]
    generic_resource_rm: Vec<String>,
    /// Add or update a kernel parameter of the container
    #[arg(long, value_name = "NAME=VALUE", value_parser = key_value)]
    sysctl_add: Vec<(String, String)>,
    /// Remove a kernel parameter of the container
    #[arg(long, value_name = "NAME")]
    sysctl_rm: Vec<Text<Sysctl>>,
}

impl DeviceUpdateFlags {
    /// In each list, removals come before additions. An added device replaces one with its path.
    pub(super) fn apply(&self, task: &mut TaskSpec) {
        let container = &mut task.container;
        edit_by_key(&mut container.devices, &self.device_rm, &self.device_add, |device| {
            &device.path_on_host
        });
        let rules = &mut container.device_cgroup_rules;
        edit_list(rules, &self.device_cgroup_rule_rm, &self.device_cgroup_rule_add);
        container.sysctls.retain(|name, _| !self.sysctl_rm.contains(name));
        container.sysctls.extend(to_sysctls(&self.sysctl_add));
        let GenericResources(amounts) = &mut task.resources.reservations.generic;
        amounts.retain(|kind, _| !self.generic_resource_rm.contains(kind));
        amounts.extend(self.generic_resource_add.iter().cloned());
    }
}
