//! Routes for the reverse path check of firewalld, which would otherwise drop the IPv6 packets of
//! overlay networks because the node has no route to their source. The rules of
//! [`nft::reverse_path`] mark these packets, and a routing rule sends them to separate routes.

use std::collections::BTreeSet;

use ipnet::{IpNet, Ipv6Net};
use nft::Difference;
use nft::reverse_path::{Bridges, ReversePath};
use types::network::Network;

use super::journal::Journal;
use super::links::Links;
use crate::desired::bridge_of;
use crate::message;
use crate::state::{LinkName, OVERLAY_PREFIX};

/// Each route is a bridge, and a subnet from which packets arrive on it.
type Routes = BTreeSet<(LinkName, IpNet)>;

/// The rules and routes, which are only needed while firewalld and `br_netfilter` are active.
#[derive(Debug, Default)]
pub(super) struct FirewalldRoutes {
    is_firewalld_running: bool,
    /// Marks the packets that use the routes; `None` until the routes are first needed.
    rules: Option<ReversePath>,
    /// The routes in the kernel; `None` if they are unknown. Each disappears with its bridge.
    routes: Option<Routes>,
}

impl FirewalldRoutes {
    /// Checks whether firewalld runs, and returns whether it has started or stopped. If it runs,
    /// the next update writes all routes again, because nothing else checks them.
    pub(super) fn refresh(&mut self) -> bool {
        let is_running = nft::foreign::firewalls().is_ok_and(|found| found.has_firewalld);
        if is_running {
            self.routes = None;
        }
        let was_running = std::mem::replace(&mut self.is_firewalld_running, is_running);
        is_running != was_running
    }

    /// Installs the rules and routes for these networks, or removes the rules if none are needed.
    pub(super) fn update(
        &mut self,
        overlays: &[&Network],
        links: &mut Links,
        journal: &mut Journal,
    ) {
        let is_needed =
            self.is_firewalld_running && links.settings.filters_bridged && links.settings.has_ipv6;
        let wanted = if is_needed {
            overlays.iter().copied().flat_map(routes).collect()
        } else {
            Routes::new()
        };
        let was_never_needed = wanted.is_empty() && self.rules.is_none();
        if self.routes.as_ref() == Some(&wanted) || was_never_needed {
            return;
        }
        match self.apply(&wanted, links) {
            Ok(()) => self.routes = Some(wanted),
            Err(error) => journal.filter_failed(format!("IPv6 beside firewalld: {error}")),
        }
    }

    fn apply(&mut self, wanted: &Routes, links: &mut Links) -> std::io::Result<()> {
        let rules = match &mut self.rules {
            Some(rules) => rules,
            missing => missing.insert(ReversePath::open_here().map_err(std::io::Error::other)?),
        };
        if wanted.is_empty() {
            rules.clear().map_err(std::io::Error::other)?;
            // Routes have no effect without this rule. An earlier attempt may have removed it.
            drop(links.kernel.execute_one(message::delete_reverse_path_rule()));
            return Ok(());
        }
        for (bridge, sources) in wanted {
            let route = message::add_reverse_path(links.kernel.index(bridge)?, *sources);
            links.kernel.execute_one(route)?;
        }
        match links.kernel.execute_one(message::add_reverse_path_rule()) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            result => result?,
        }
        let installed = rules.install(Bridges {
            ingress: LinkName::ingress().as_str(),
            overlay_prefix: OVERLAY_PREFIX,
            outbound: LinkName::outbound().as_str(),
        });
        installed.map(drop).map_err(std::io::Error::other)
    }

    /// Restores the rules. Returns how they differed, or `None` if they were never needed.
    pub(super) fn repair(&mut self) -> Option<Result<Difference, nft::Error>> {
        self.rules.as_mut().map(ReversePath::repair)
    }
}

/// The sources of the IPv6 packets on the bridge of a network. On the ingress network, they are the
/// clients of published ports, which can have any address (`::/0`, the default subnet).
fn routes(network: &Network) -> impl Iterator<Item = (LinkName, IpNet)> {
    let subnets = network.subnets.iter().filter(|subnet| subnet.gateway.is_ipv6());
    subnets.map(|subnet| {
        let sources = if network.spec.ingress { Ipv6Net::default().into() } else { subnet.subnet };
        (bridge_of(network), sources)
    })
}
