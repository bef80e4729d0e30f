//! Options of the node's networking.

use std::path::PathBuf;
use std::time::Duration;

use crate::firewall::FirewallIntegration;
use crate::wireguard::Wireguard;

/// Options of a [`crate::NetworkHandle`].
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory for saved state, created with mode 0700.
    pub state_dir: PathBuf,
    /// The implementation that encrypts networks.
    pub wireguard: Wireguard,
    pub firewall: FirewallIntegration,
    /// Whether replies of published ports use the netfilter egress hook if the kernel has it.
    pub uses_egress_hook: bool,
    /// Interval of passes, which compare the kernel state with the desired state and repair it.
    pub pass_period: Duration,
    /// Delay of a pass after a sign that the kernel state has changed, such as a notification.
    pub pass_delay: Duration,
}

impl Options {
    #[must_use]
    pub fn new(state_dir: PathBuf) -> Self {
        Self {
            state_dir,
            wireguard: Wireguard::UserSpace,
            firewall: FirewallIntegration::On,
            uses_egress_hook: true,
            pass_period: Duration::from_secs(30),
            pass_delay: Duration::from_millis(500),
        }
    }
}
