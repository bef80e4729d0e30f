//! Flags that fill the lists of a new container: variables, mounts, devices, capabilities, ulimits
//! and sysctls.

use std::path::PathBuf;

use clap::Args;
use types::container_spec::{Capability, Device, DeviceRule, Mount, MountKind, Sysctl, Ulimit};
use types::{ContainerSpec, Text};

use crate::error::Error;
use crate::flags::parse::device::{device, gpus};
use crate::flags::parse::mount::mount;
use crate::flags::parse::ulimit::ulimit;
use crate::flags::parse::volume::volume;
use crate::flags::parse::{env, key_value};

#[derive(Args, Clone, Debug, Default)]
pub struct ContainerLists {
    /// Set an environment variable; NAME alone copies the local value
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Attach a filesystem mount, such as source=db,target=/data or type=bind,source=/srv,target=/srv,readonly
    #[arg(long, value_name = "MOUNT", value_parser = mount)]
    mount: Vec<Mount>,
    /// Mount a volume or a path of the node, such as db:/data or /srv/www:/www:ro
    #[arg(short, long, value_name = "[SOURCE:]TARGET[:OPTIONS]", value_parser = volume)]
    volume: Vec<Mount>,
    /// Ulimit, such as nofile=1024:2048
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = ulimit)]
    ulimit: Vec<Ulimit>,
    /// Add a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<Text<Capability>>,
    /// Drop a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<Text<Capability>>,
    /// Device of the node, such as /dev/fuse, /dev/sda:/dev/xvda:r or the CDI device nvidia.com/gpu=0
    #[arg(long, value_name = "DEVICE", value_parser = device)]
    device: Vec<Device>,
    /// Permit access to further devices, such as 'c 42:* rmw'
    #[arg(long, value_name = "RULE")]
    device_cgroup_rule: Vec<Text<DeviceRule>>,
    // Writing `std::vec::Vec` keeps clap from treating the list as several values of the flag.
    /// NVIDIA GPUs: all, a number, or device=0,1
    #[arg(long, value_name = "GPUS", value_parser = gpus)]
    gpus: Option<std::vec::Vec<Device>>,
    /// Kernel parameter of the container, such as net.core.somaxconn=1024
    #[arg(long, value_name = "NAME=VALUE", value_parser = key_value)]
    sysctl: Vec<(String, String)>,
}

impl ContainerLists {
    /// Replaces the lists of a container. `local_variable` reads the environment of the client.
    pub fn apply(
        self,
        container: &mut ContainerSpec,
        local_variable: impl Fn(&str) -> Option<String>,
    ) -> Result<(), Error> {
        container.env = env::all(&self.env_file, &self.env, local_variable)?;
        container.mounts = [self.mount, self.volume].concat();
        container.ulimits = self.ulimit;
        container.capability_add = self.cap_add.into_iter().collect();
        container.capability_drop = self.cap_drop.into_iter().collect();
        container.devices = self.device;
        container.devices.extend(self.gpus.into_iter().flatten());
        container.device_cgroup_rules = self.device_cgroup_rule;
        container.sysctls = to_sysctls(&self.sysctl).collect();
        Ok(())
    }

    /// Makes `--volume` behave as in `docker run`: a missing source of a bind mount is created as a
    /// directory, and volumes use `driver`, the value of `--volume-driver`.
    pub fn complete_volumes(&mut self, driver: Option<&str>) {
        let driver_name = driver.unwrap_or_default();
        for mount in &mut self.volume {
            match mount.kind {
                MountKind::Bind => mount.bind.create_mountpoint = true,
                MountKind::Volume => driver_name.clone_into(&mut mount.volume.driver_config.name),
                MountKind::Tmpfs | MountKind::Image => {}
            }
        }
    }
}

/// Converts the parsed flags for kernel parameters to the types of the spec.
pub fn to_sysctls(pairs: &[(String, String)]) -> impl Iterator<Item = (Text<Sysctl>, String)> {
    pairs.iter().map(|(name, value)| (name.as_str().into(), value.clone()))
}
