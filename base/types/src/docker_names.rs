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
