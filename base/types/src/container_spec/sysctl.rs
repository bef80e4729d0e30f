//! Kernel parameters that belong to the namespaces of a container.

use std::str::FromStr;

use crate::text::Value;

/// The permitted parameters in addition to `net.*` and `fs.mqueue.*`, as in Docker.
const KERNEL_NAMES: [&str; 10] = [
    "kernel.domainname",
    "kernel.hostname",
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
];

/// The scope of a kernel parameter such as `net.core.somaxconn`, parsed from its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sysctl {
    /// It belongs to the IPC or UTS namespace, so it is a value of the container itself.
    Own,
    /// It belongs to the network namespace, which the container may share with the node.
    Network,
}

/// A text is not a kernel parameter of a container.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("is not limited to the container: use net.*, fs.mqueue.*, or kernel.* for IPC")]
pub struct SysctlError;

impl Sysctl {
    /// Valid names for tests: the fixed list, and an example for each permitted prefix.
    pub fn names() -> impl Iterator<Item = &'static str> {
        KERNEL_NAMES.into_iter().chain(["fs.mqueue.msg_max", "net.core.somaxconn"])
    }
}

impl FromStr for Sysctl {
    type Err = SysctlError;

    fn from_str(name: &str) -> Result<Self, SysctlError> {
        // The name becomes a path in `/proc/sys`, so it must not contain `/` or `..`.
        let is_safe_path = name.split('.').all(|part| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
            !part.is_empty() && part.bytes().all(is_allowed)
        });
        if !is_safe_path {
            Err(SysctlError)
        } else if name.starts_with("net.") {
            Ok(Self::Network)
        } else if name.starts_with("fs.mqueue.") || KERNEL_NAMES.contains(&name) {
            Ok(Self::Own)
        } else {
            Err(SysctlError)
        }
    }
}

/// Allows specs to contain the name of a parameter as [`crate::Text`].
impl Value for Sysctl {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parameters_of_namespaces_are_valid() {
        for (name, expected) in [
            ("net.core.somaxconn", Ok(Sysctl::Network)),
            ("net.ipv4.ip_unprivileged_port_start", Ok(Sysctl::Network)),
            ("kernel.shmmax", Ok(Sysctl::Own)),
            ("fs.mqueue.msg_max", Ok(Sysctl::Own)),
            ("kernel.core_pattern", Err(SysctlError)),
            ("vm.overcommit_memory", Err(SysctlError)),
            ("net.ipv4/../../kernel/core_pattern", Err(SysctlError)),
            ("net...kernel.core_pattern", Err(SysctlError)),
            ("net.", Err(SysctlError)),
            ("", Err(SysctlError)),
        ] {
            assert_eq!(name.parse(), expected, "{name}");
        }
    }
}
