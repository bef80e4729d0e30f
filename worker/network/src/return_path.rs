//! Selects how replies of a task return to the node that has forwarded a request for a published
//! port. Each node has its own MAC address on the ingress network.
//!
//! Replies get the MAC address of their node at the egress hook of the task's interface. Before
//! Linux 5.16, which has no such hook, they take a detour through the loopback interface and use
//! its ingress hook. Masquerading would not do, because all nodes have the same address on the
//! ingress network, and each would have to know the kernels of the others.
//!
//! Recent kernels forbid changing the MAC address in a user namespace. There the detour ends at a
//! neighbor entry for each node.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;

use nft::mesh::{ProxyAddress, ReplyHook, ReturnPath};
use rustix::net::netdevice::name_to_index;

use crate::sandbox::Sandbox;
use crate::{Error, namespace};

/// The route of replies in a container: one for each of the three ways above.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReplyRoute {
    #[default]
    Direct,
    ThroughLoopback,
    ThroughNeighbors,
}

/// Installs the rules for replies in a container on the ingress network, with the egress hook if
/// the kernel has it. Returns the rules and the route that they need.
pub(crate) fn install(
    namespace: &OwnedFd,
    sandbox: &Sandbox,
    uses_egress_hook: bool,
) -> Result<(Option<ReturnPath>, ReplyRoute), Error> {
    let Some(ingress) = sandbox.ingress() else { return Ok((None, ReplyRoute::Direct)) };
    let proxy = ingress.mesh_gateways.iter().find_map(|gateway| match *gateway {
        IpAddr::V4(real) => ingress.proxy_address.map(|shown| ProxyAddress { real, shown }),
        IpAddr::V6(_) => None,
    });
    let install = |hook| {
        let mut rules = ReturnPath::open(namespace.as_fd())?;
        rules.install(&ingress.name, &sandbox.outer_addresses(), proxy, hook)?;
        Ok::<_, nft::Error>(rules)
    };
    if uses_egress_hook {
        match install(ReplyHook::Egress) {
            Ok(rules) => return Ok((Some(rules), ReplyRoute::Direct)),
            // The kernel probably lacks the hook. If the cause is another one, the attempt below
            // fails too and reports it.
            Err(error) => tracing::debug!(
                error = failure::chain(&error),
                "failed to use the netfilter egress hook"
            ),
        }
    }
    let index = namespace::inside(namespace, || {
        Ok(name_to_index(UnixDatagram::unbound()?, &ingress.name)?)
    })
    .map_err(Error::kernel("find a container's ingress interface"))?;
    let mac = ingress.mac;
    let rules = match install(ReplyHook::Loopback { index, mac }) {
        // In a user namespace, the kernel forbids changing the MAC address.
        Err(nft::Error::Rejected { source, .. })
            if source.kind() == ErrorKind::PermissionDenied =>
        {
            let rules = install(ReplyHook::Neighbors { index }).map_err(Error::filter)?;
            return Ok((Some(rules), ReplyRoute::ThroughNeighbors));
        }
        installed => installed.map_err(Error::filter)?,
    };
    Ok((Some(rules), ReplyRoute::ThroughLoopback))
}
