//! Sidecars: services in whose network namespace the tasks of other services run.
//!
//! With `network_mode: service:vpn`, the service `app` names `vpn` as its sidecar, and requests the
//! network `none`. A program that does not know sidecars thus gives `app` no way out at all.

use crate::TaskSpec;
use crate::network::NetworkTarget;

impl TaskSpec {
    /// The name of the service whose network namespace the task joins.
    #[must_use]
    pub fn sidecar(&self) -> Option<&str> {
        self.compose.as_ref()?.network_of.as_deref()
    }

    /// Whether other services of its stack join its network namespace.
    #[must_use]
    pub fn is_sidecar(&self) -> bool {
        self.compose.as_ref().is_some_and(|options| options.is_sidecar)
    }

    #[must_use]
    pub fn is_on_host_network(&self) -> bool {
        self.networks.iter().any(|network| network.target == NetworkTarget::Host)
    }
}
