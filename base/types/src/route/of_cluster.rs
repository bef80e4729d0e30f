//! The route settings of a cluster, and the nodes that they select.

use super::{DnsSettings, ProxySettings, RouteSettings};
use crate::constraint::all_match;
use crate::{Cluster, ClusterSpec, Node, NodeRole};

impl ClusterSpec {
    /// The settings for certificates by DNS, unless those are off.
    #[must_use]
    pub fn acme_dns(&self) -> Option<&DnsSettings> {
        self.routes.as_ref()?.acme_dns.as_ref().filter(|dns| !dns.is_off())
    }
}

impl Cluster {
    /// The settings of the proxies; the defaults if the cluster has no route settings.
    #[must_use]
    pub fn proxy_settings(&self) -> ProxySettings {
        self.spec.routes.as_ref().map(|settings| settings.proxy.clone()).unwrap_or_default()
    }

    /// Whether a node runs an HTTP proxy as soon as a route exists: it meets the constraints or,
    /// without any, is a manager.
    #[must_use]
    pub fn has_proxy(&self, node: &Node) -> bool {
        let is_selected = match &self.spec.routes {
            Some(routes) if !routes.constraints.is_empty() => all_match(&routes.constraints, node),
            Some(_) | None => node.role == NodeRole::Manager,
        };
        is_selected && node.has_registered()
    }

    /// All route settings, but only if they name an ACME authority.
    #[must_use]
    pub fn acme(&self) -> Option<&RouteSettings> {
        self.spec.routes.as_ref().filter(|settings| !settings.acme_directory.is_empty())
    }
}
