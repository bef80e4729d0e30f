//! Selects how replies of a task return to the node that has forwarded a request for a published
//! port. Only that node can undo its NAT. All nodes have the same IP address on the ingress
//! network, so a reply must get the MAC address of the forwarding node.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;

use nft::mesh::{ProxyAddress, ReplyHook, ReturnPath};
use rustix::net::netdevice::name_to_index;

use crate::sandbox::Sandbox;
use crate::{Error, namespace};

/// The route of replies in a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyRoute {
    /// A rule at the egress hook of the task's interface writes the MAC address.
    #[default]
    Direct,
    /// Before Linux 5.16, which has no such hook, replies take a detour through the loopback
    /// interface, whose ingress hook has the rule.
    ThroughLoopback,
    /// In a user namespace, recent kernels forbid rules to change MAC addresses. After the detour,
    /// replies are sent to a neighbor entry that has the MAC address of the node.
    ThroughNeighbors,
}

/// Installs the rules for replies in a container, and returns them with the route that they need.
/// Tries the egress hook first if `uses_egress_hook`. Without ingress network, there are no rules.
pub(crate) fn install(
    namespace: &OwnedFd,
    sandbox: &Sandbox,
    uses_egress_hook: bool,
) -> Result<(Option<ReturnPath>, ReplyRoute), Error> {
    let Some(ingress) = sandbox.ingress() else { return Ok((None, ReplyRoute::Direct)) };
    // HTTP proxies connect from the IPv4 gateway (`real`), and the program sees `shown` instead.
    let proxy = ingress.mesh_gateways.iter().find_map(|gateway| match *gateway {
        IpAddr::V4(real) => ingress.proxy_address.map(|shown| ProxyAddress { real, shown }),
        IpAddr::V6(_) => None,
    });
    let install_at = |hook| {
        let mut rules = ReturnPath::open(namespace.as_fd())?;
        rules.install(&ingress.name, &sandbox.outer_addresses(), proxy, hook)?;
        Ok::<_, nft::Error>(rules)
    };
    if uses_egress_hook {
        match install_at(ReplyHook::Egress) {
            Ok(rules) => return Ok((Some(rules), ReplyRoute::Direct)),
            // The kernel probably lacks the hook. If the cause is another one, the attempt below
            // fails too and reports it.
            Err(error) => tracing::debug!(
                error = failure::chain(&error),
                "failed to use the netfilter egress hook"
            ),
        }
    }
    let interface_index = namespace::inside(namespace, || {
        Ok(name_to_index(UnixDatagram::unbound()?, &ingress.name)?)
    })
    .map_err(Error::kernel("find a container's ingress interface"))?;
    match install_at(ReplyHook::Loopback { index: interface_index, mac: ingress.mac }) {
        Ok(rules) => Ok((Some(rules), ReplyRoute::ThroughLoopback)),
        Err(nft::Error::Rejected { source, .. })
            if source.kind() == ErrorKind::PermissionDenied =>
        {
            let hook = ReplyHook::Neighbors { index: interface_index };
            Ok((Some(install_at(hook).map_err(Error::filter)?), ReplyRoute::ThroughNeighbors))
        }
        Err(error) => Err(Error::filter(error)),
    }
}
