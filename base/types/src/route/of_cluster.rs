//! The route settings of a cluster, and the nodes that they select.

use super::{ProxySettings, RouteSettings};
use crate::constraint::all_match;
use crate::feature_level::{ROUTE_LEVEL, supports};
use crate::{Cluster, Node, NodeRole};

impl Cluster {
    #[must_use]
    pub fn proxy_settings(&self) -> ProxySettings {
        self.spec.routes.as_ref().map(|settings| settings.proxy.clone()).unwrap_or_default()
    }

    /// Whether a node runs an HTTP proxy as soon as a route exists: the nodes that meet the
    /// constraints do, or the managers if there are no constraints.
    #[must_use]
    pub fn has_proxy(&self, node: &Node) -> bool {
        let constraints =
            self.spec.routes.as_ref().map_or(&[][..], |settings| &settings.constraints);
        self.feature_level >= ROUTE_LEVEL
            && supports(node, ROUTE_LEVEL)
            && (!constraints.is_empty() || node.role == NodeRole::Manager)
            && all_match(constraints, node)
    }

    /// The route settings, if they name an ACME authority.
    #[must_use]
    pub fn acme(&self) -> Option<&RouteSettings> {
        self.spec.routes.as_ref().filter(|settings| !settings.acme_directory.is_empty())
    }
}
