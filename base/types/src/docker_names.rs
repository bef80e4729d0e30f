//! Names of labels and driver options that Docker defines, and that several crates use.

/// Labels with this prefix describe the task of a container. The worker sets them.
pub const TASK_LABEL_PREFIX: &str = "com.docker.swarm.";
pub const TASK_ID_LABEL: &str = "com.docker.swarm.task.id";
pub const TASK_NAME_LABEL: &str = "com.docker.swarm.task.name";
pub const SERVICE_ID_LABEL: &str = "com.docker.swarm.service.id";
pub const SERVICE_NAME_LABEL: &str = "com.docker.swarm.service.name";
pub const NODE_ID_LABEL: &str = "com.docker.swarm.node.id";

/// Option of an overlay network with its VXLAN network identifiers, separated by commas.
pub const VXLAN_IDS_OPTION: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// Option of a network with its MTU. Users can also write `mtu`.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";
/// Option of a bridge network: the address at which its containers publish ports by default.
pub const HOST_ADDRESS_OPTION: &str = "com.docker.network.bridge.host_binding_ipv4";
/// The options that every local network can have.
pub const COMMON_OPTIONS: &[&str] =
    &[MTU_OPTION, "mtu", "com.docker.network.container_iface_prefix"];
/// The further options that a local bridge can have.
pub const BRIDGE_OPTIONS: &[&str] = &[
    "com.docker.network.bridge.enable_icc",
    HOST_ADDRESS_OPTION,
    "com.docker.network.bridge.name",
    "com.docker.network.bridge.enable_ip_masquerade",
    "com.docker.network.host_ipv4",
    "com.docker.network.bridge.default_bridge",
    "com.docker.network.bridge.gateway_mode_ipv4",
    "com.docker.network.bridge.gateway_mode_ipv6",
];
