//! Selects how replies of a task return to the node that has forwarded a request for a published
//! port. Only that node can undo its NAT. All nodes have the same IP address on the ingress
//! network, so a reply must get the MAC address of the forwarding node.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixDatagram;

use ipnet::IpNet;
use nft::mesh::{Ingress, ProxyAddress, ReplyHook, ReturnPath, TaskAddresses};
use rustix::net::netdevice::name_to_index;
use types::network::PublishedPort;

use crate::sandbox::{Interface, Sandbox, nft_protocol};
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

/// Installs the rules for the visitors of a container, and returns them with the route that replies
/// need. Tries the egress hook first if `uses_egress_hook`.
pub(crate) fn install(
    namespace: &OwnedFd,
    sandbox: &Sandbox,
    uses_egress_hook: bool,
) -> Result<(Option<ReturnPath>, ReplyRoute), Error> {
    let task = addresses_of(sandbox);
    let install = |ingress: Option<&Ingress>| {
        let mut rules = ReturnPath::open(namespace.as_fd())?;
        rules.install(ingress, &task).map(|_| Some(rules))
    };
    let Some(interface) = sandbox.ingress() else {
        let needs_rules = !task.host_ports.is_empty() && !task.all.starts_with(&task.outer);
        let rules = if needs_rules { install(None).map_err(Error::filter)? } else { None };
        return Ok((rules, ReplyRoute::Direct));
    };
    let ingress = describe(namespace, interface)?;
    let install_at = |hook| install(Some(&Ingress { hook, ..ingress.clone() }));
    if uses_egress_hook {
        match install_at(ReplyHook::Egress) {
            Ok(rules) => return Ok((rules, ReplyRoute::Direct)),
            // The kernel probably lacks the hook. If the cause is another one, the attempt below
            // fails too and reports it.
            Err(error) => tracing::debug!(
                error = failure::chain(&error),
                "failed to use the netfilter egress hook"
            ),
        }
    }
    match install_at(ReplyHook::Loopback) {
        Ok(rules) => Ok((rules, ReplyRoute::ThroughLoopback)),
        Err(nft::Error::Rejected { source, .. })
            if source.kind() == ErrorKind::PermissionDenied =>
        {
            Ok((
                install_at(ReplyHook::Neighbors).map_err(Error::filter)?,
                ReplyRoute::ThroughNeighbors,
            ))
        }
        Err(error) => Err(Error::filter(error)),
    }
}

pub(crate) fn addresses_of(sandbox: &Sandbox) -> TaskAddresses {
    let others = sandbox.interfaces.iter().filter(|interface| !interface.is_ingress);
    let host_port = |port: &PublishedPort| (nft_protocol(port.protocol), port.target_port);
    TaskAddresses {
        all: others.flat_map(|interface| &interface.addresses).map(IpNet::addr).collect(),
        outer_interface: sandbox.outer_interface().map(|interface| interface.name.clone()),
        outer: sandbox.outer_addresses(),
        host_ports: sandbox.host_ports.iter().map(host_port).collect(),
    }
}

fn describe(namespace: &OwnedFd, interface: &Interface) -> Result<Ingress, Error> {
    let find_index = || Ok(name_to_index(UnixDatagram::unbound()?, &interface.name)?);
    // HTTP proxies connect from the IPv4 gateway (`real`), and the program sees `shown` instead.
    let proxy = interface.mesh_gateways.iter().find_map(|gateway| match *gateway {
        IpAddr::V4(real) => interface.proxy_address.map(|shown| ProxyAddress { real, shown }),
        IpAddr::V6(_) => None,
    });
    Ok(Ingress {
        interface: interface.name.clone(),
        index: namespace::inside(namespace, find_index)
            .map_err(Error::kernel("find a container's ingress interface"))?,
        mac: interface.mac,
        addresses: interface.addresses.iter().map(IpNet::addr).collect(),
        proxy,
        hook: ReplyHook::Egress,
    })
}
