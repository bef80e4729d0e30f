//! Decides from the specs whether the slots of a service keep their addresses.

use std::net::IpAddr;

use crate::container_spec::MountKind;
use crate::network::SlotOwner;
use crate::stack::volumes::Derived;
use crate::task::GLOBAL_SLOT;
use crate::update::UpdateOrder;
use crate::volume_layout::data_binds;
use crate::{NetworkId, ServiceSpec, Task, TaskSpec};

impl SlotOwner {
    #[must_use]
    pub fn of(task: &Task) -> Self {
        Self { slot: task.slot, node: task.node_id.filter(|_| task.slot == GLOBAL_SLOT) }
    }
}

impl TaskSpec {
    /// The addresses that the user has chosen, each with its network.
    pub fn fixed_addresses(&self) -> impl Iterator<Item = (NetworkId, IpAddr)> {
        self.networks.iter().flat_map(|attachment| {
            let addresses = attachment.addresses.iter();
            addresses.filter_map(|address| Some((attachment.target.id()?, *address)))
        })
    }

    #[must_use]
    pub fn has_fixed_address(&self) -> bool {
        self.networks.iter().any(|attachment| !attachment.addresses.is_empty())
    }

    /// Whether a replacement must not run beside this task while its node is merely unreachable.
    #[must_use]
    pub fn must_run_alone(&self) -> bool {
        self.lasting_data().is_some() || self.has_fixed_address()
    }

    /// Whether tasks with this spec keep their addresses, provided that their service allows it.
    #[must_use]
    pub fn may_keep_addresses(&self) -> bool {
        self.rules().slots_keep_addresses() && (self.has_fixed_address() || self.writes_data())
    }

    /// Single files beside the Compose file are settings, even if their mount is writable.
    #[must_use]
    pub fn writes_data(&self) -> bool {
        let mut written = self.container.mounts.iter().filter(|mount| !mount.read_only);
        let has_volume = written.any(|mount| {
            mount.kind == MountKind::Volume
                && !mount.source.is_empty()
                && !matches!(Derived::of(&mount.source), Some((_, Derived::Files)))
        });
        has_volume || data_binds(&self.container).next().is_some()
    }
}

impl ServiceSpec {
    /// Whether an update or a rollback runs two tasks in a slot.
    #[must_use]
    pub fn may_start_first(&self) -> bool {
        [self.update_config.order, self.rollback_config.order].contains(&UpdateOrder::StartFirst)
    }

    /// Whether a slot of this service keeps its addresses while its task has the spec `task`.
    #[must_use]
    pub fn keeps_addresses(&self, task: &TaskSpec) -> bool {
        task.may_keep_addresses()
            && !self.mode.is_job()
            && (task.has_fixed_address() || !self.may_start_first())
    }
}
