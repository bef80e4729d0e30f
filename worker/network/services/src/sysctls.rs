//! Kernel parameters of the network namespaces of containers.

use std::collections::BTreeMap;

/// Docker's kernel parameters for a new network namespace: unprivileged programs can use ports
/// below 1024 and send pings. The runtime sets them only once, so the user's values remain.
#[must_use]
pub fn default_sysctls() -> BTreeMap<String, String> {
    let defaults = [
        ("net.ipv4.ip_unprivileged_port_start", "0"),
        ("net.ipv4.ping_group_range", "0 2147483647"),
    ];
    defaults.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}
