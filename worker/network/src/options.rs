//! Options of the node's networking.

use std::path::PathBuf;
use std::time::Duration;

use crate::firewall::{FirewallIntegration, PortAccess};
use crate::wireguard::Wireguard;

/// Options of a [`crate::NetworkHandle`].
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory for saved state, created with mode 0700.
    pub state_dir: PathBuf,
    /// Whether the kernel or a process in user space runs WireGuard for encrypted networks.
    pub wireguard: Wireguard,
    /// Whether the daemon may change the firewall of the host, such as ufw.
    pub firewall: FirewallIntegration,
    pub port_access: PortAccess,
    /// Whether replies of published ports use the netfilter egress hook if the kernel has it. Tests
    /// switch it off to get the detour through the loopback interface that older kernels need.
    pub uses_egress_hook: bool,
    /// Interval of passes, which compare the kernel state with the desired state and repair it.
    pub pass_period: Duration,
    /// Delay of a pass after the kernel has reported a change, so that one pass covers a burst.
    pub pass_delay: Duration,
}

impl Options {
    #[must_use]
    pub fn new(state_dir: PathBuf) -> Self {
        Self {
            state_dir,
            wireguard: Wireguard::UserSpace,
            firewall: FirewallIntegration::On,
            port_access: PortAccess::default(),
            uses_egress_hook: true,
            pass_period: Duration::from_secs(30),
            pass_delay: Duration::from_millis(500),
        }
    }
}
