//! Kernel parameters of the node: IP forwarding, and protection from its containers.
//!
//! Containers need the node to forward packets, but the node must not become a router for others.
//! Linux enables forwarding for any value other than 0. The daemon writes 2, while administrators
//! and other programs write 1. The kernel therefore shows who enabled forwarding, also after a
//! restart of the daemon, and the host firewall drops packets that only the daemon's setting would
//! forward.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};

use nft::host_firewall::Forwarding;
use rustix::fs::{Mode, OFlags, openat};

use crate::state::{KernelSettings, LinkKind, LinkName};

const OFF: &str = "0";
const ON: &str = "1";
/// Values of `forwarding` that enable it, and show who has done so.
const BY_ADMINISTRATOR: &str = "1";
const BY_DAEMON: &str = "2";
/// With this value of `accept_ra`, an interface accepts advertisements even as a router.
const ACCEPT_RA_AS_ROUTER: &str = "2";

/// Directories with a subdirectory for each interface, and `all`, whose `forwarding` sets them all.
const IPV4_CONF: &str = "/proc/sys/net/ipv4/conf";
const IPV6_CONF: &str = "/proc/sys/net/ipv6/conf";

/// The settings in the network namespace of the calling thread.
pub(crate) fn kernel_settings() -> KernelSettings {
    let has_bridge_option = |name| has_value("/proc/sys/net", "bridge", name, ON);
    KernelSettings {
        has_ipv6: has_value(IPV6_CONF, "all", "disable_ipv6", OFF),
        filters_bridged: has_bridge_option("bridge-nf-call-iptables")
            && has_bridge_option("bridge-nf-call-ip6tables"),
    }
}

/// Enables forwarding in the network namespace of the calling thread, if it is off. `allowed` is
/// what the firewall permits over IPv4 and IPv6. A family for which it still permits everything,
/// because an administrator has just disabled forwarding, stays off: the node would be an open
/// router.
pub(crate) fn enable_forwarding(has_ipv6: bool, allowed: [&Forwarding; 2]) -> io::Result<()> {
    let [is_restricted_v4, is_restricted_v6] =
        allowed.map(|forwarding| *forwarding != Forwarding::Everything);
    if is_restricted_v4 && read(IPV4_CONF, "all", "forwarding")? == OFF {
        set_forwarding_v4(BY_DAEMON)?;
    }
    if has_ipv6 && is_restricted_v6 && has_value(IPV6_CONF, "all", "forwarding", OFF) {
        enable_forwarding_v6()?;
    }
    Ok(())
}

/// Enables IPv6 forwarding, which only the parameter of `all` controls. Writing it also marks each
/// interface as a router, which ignores router advertisements, so the mark is removed again from
/// the interfaces that accepted them.
fn enable_forwarding_v6() -> io::Result<()> {
    let mut autoconfigured = foreign_interfaces(IPV6_CONF)?;
    autoconfigured.retain(|interface| {
        has_value(IPV6_CONF, interface, "accept_ra", ON)
            && has_value(IPV6_CONF, interface, "forwarding", OFF)
    });
    for interface in &autoconfigured {
        // This keeps the learned default routes.
        write(IPV6_CONF, interface, "accept_ra", ACCEPT_RA_AS_ROUTER)?;
    }
    write(IPV6_CONF, "all", "forwarding", BY_DAEMON)?;
    write(IPV6_CONF, "default", "forwarding", OFF)?; // New interfaces do not become routers.
    for interface in &autoconfigured {
        write(IPV6_CONF, interface, "forwarding", OFF)?;
        write(IPV6_CONF, interface, "accept_ra", ON)?;
    }
    Ok(())
}

/// Disables forwarding again unless someone else enabled it.
pub(crate) fn disable_forwarding() -> io::Result<()> {
    if read(IPV4_CONF, "all", "forwarding")? == BY_DAEMON {
        set_forwarding_v4(OFF)?;
    }
    if has_value(IPV6_CONF, "all", "forwarding", BY_DAEMON) {
        write(IPV6_CONF, "all", "forwarding", OFF)?;
    }
    Ok(())
}

/// Sets IPv4 forwarding. Writing `all` overwrites each interface, so those for which an
/// administrator has enabled it are restored.
fn set_forwarding_v4(value: &str) -> io::Result<()> {
    let kept = routed_interfaces()?;
    write(IPV4_CONF, "all", "forwarding", value)?;
    for interface in kept {
        write(IPV4_CONF, &interface, "forwarding", BY_ADMINISTRATOR)?;
    }
    Ok(())
}

/// Returns the forwarding that an administrator enabled, for IPv4 and for IPv6. It includes that of
/// `bridges`, which belong to other programs.
pub(crate) fn forwarding_of_others(
    bridges: &BTreeSet<String>,
) -> io::Result<(Forwarding, Forwarding)> {
    let only = |from| Forwarding::Only { from, bridges: bridges.clone() };
    let v4 = if read(IPV4_CONF, "all", "forwarding")? == BY_ADMINISTRATOR {
        Forwarding::Everything
    } else {
        only(routed_interfaces()?)
    };
    let v6 = if has_value(IPV6_CONF, "all", "forwarding", BY_ADMINISTRATOR) {
        Forwarding::Everything
    } else {
        // The parameter of a single interface does not enable forwarding.
        only(BTreeSet::new())
    };
    Ok((v4, v6))
}

/// Interfaces for which an administrator enabled forwarding.
fn routed_interfaces() -> io::Result<BTreeSet<String>> {
    let mut routed = foreign_interfaces(IPV4_CONF)?;
    routed.retain(|interface| has_value(IPV4_CONF, interface, "forwarding", BY_ADMINISTRATOR));
    Ok(routed)
}

/// Interfaces that the daemon has not created.
fn foreign_interfaces(dir: &str) -> io::Result<BTreeSet<String>> {
    let mut interfaces = BTreeSet::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name != "all" && name != "default" && !LinkName::existing(&name).has_our_prefix() {
            interfaces.insert(name);
        }
    }
    Ok(interfaces)
}

/// The directory [`IPV6_CONF`], if the kernel has it. It stays open, because the kernel resolves
/// its path by searching the parameters of all containers, which is slow.
#[derive(Debug)]
pub(crate) struct InterfaceParameters(Option<File>);

impl InterfaceParameters {
    /// Opens the directory of the network namespace of the calling thread.
    pub(crate) fn open() -> Self {
        Self(File::open(IPV6_CONF).ok())
    }

    /// Makes a new interface ignore addresses and routes that containers announce, and a bridge
    /// also their redirects. Must be called before the interface is up.
    pub(crate) fn protect(&self, interface: &LinkName, kind: &LinkKind) -> io::Result<()> {
        let name = interface.as_str();
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let open = |dir| openat(dir, format!("{name}/accept_ra"), flags, Mode::empty()).ok();
        match self.0.as_ref().and_then(open) {
            Some(parameter) => File::from(parameter).write_all(OFF.as_bytes())?,
            // The slow path also handles a missing parameter, and reports other errors.
            None => write(IPV6_CONF, name, "accept_ra", OFF)?,
        }
        if *kind == LinkKind::Bridge {
            write(IPV6_CONF, name, "accept_redirects", OFF)?;
            write(IPV4_CONF, name, "accept_redirects", OFF)?;
            // In mode 1, the node answers ARP only for the addresses of this bridge.
            write(IPV4_CONF, name, "arp_ignore", "1")?;
        }
        Ok(())
    }
}

/// Allows packets from 127.0.0.1 to a published port to leave through a bridge. The packet filter
/// drops packets that arrive there for 127.0.0.0/8.
pub(crate) fn admit_loopback(bridge: &str) -> io::Result<()> {
    if has_value(IPV4_CONF, bridge, "route_localnet", OFF) {
        write(IPV4_CONF, bridge, "route_localnet", ON)?;
    }
    Ok(())
}

/// False if the parameter is unreadable, as all those of IPv6 are on a kernel without it.
fn has_value(dir: &str, subdirectory: &str, parameter: &str, value: &str) -> bool {
    read(dir, subdirectory, parameter).is_ok_and(|found| found == value)
}

fn read(dir: &str, subdirectory: &str, parameter: &str) -> io::Result<String> {
    let value = std::fs::read_to_string(format!("{dir}/{subdirectory}/{parameter}"))?;
    Ok(value.trim().to_owned())
}

/// Sets a parameter. Ignores missing parameters: the interface has been removed, or the kernel has
/// no IPv6.
fn write(dir: &str, subdirectory: &str, parameter: &str, value: &str) -> io::Result<()> {
    files::optional(std::fs::write(format!("{dir}/{subdirectory}/{parameter}"), value)).map(drop)
}

#[cfg(test)]
mod tests {
    use test_machine::{Namespace, has_namespaces};

    use super::*;

    #[test]
    fn forwarding_waits_for_the_firewall() {
        if !has_namespaces() {
            return;
        }
        let has_ipv6 = false;
        let checked = Namespace::new().unwrap().inside(|| {
            write(IPV4_CONF, "all", "forwarding", OFF)?;
            enable_forwarding(has_ipv6, [&Forwarding::Everything; 2])?;
            assert_eq!(read(IPV4_CONF, "all", "forwarding")?, OFF);
            let (v4, v6) = forwarding_of_others(&[].into())?;
            enable_forwarding(has_ipv6, [&v4, &v6])?;
            assert_eq!(read(IPV4_CONF, "all", "forwarding")?, BY_DAEMON);
            Ok(())
        });
        checked.unwrap();
    }
}
