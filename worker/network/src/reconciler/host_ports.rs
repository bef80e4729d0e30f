//! Ports that the node publishes for single containers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use types::local::PortRange;
use types::network::{PORTS_DYNAMIC, Protocol, PublishedPort};

use crate::Error;
use crate::listeners::{Listeners, addresses_overlap, program_of};
use crate::reserved_ports::ReservedPorts;
use crate::sandbox::Sandbox;

/// End of the range for dynamic host ports, as in the kernel's default of `ip_local_port_range`.
const HOST_PORT_MAX: u16 = 60_999;

/// A published port and the name of its container.
struct HeldPort {
    protocol: Protocol,
    number: u16,
    address: Option<IpAddr>,
    holder: String,
}

impl HeldPort {
    fn new(port: &PublishedPort, holder: String) -> Self {
        Self { protocol: port.protocol, number: port.published_port, address: port.host_ip, holder }
    }

    /// Whether `port` would collide with this one if it were published with `number`.
    fn conflicts(&self, port: &PublishedPort, number: u16) -> bool {
        self.protocol == port.protocol
            && self.number == number
            && addresses_overlap(self.address, port.host_ip)
    }
}

/// Assigns numbers to dynamic ports (number 0) and to those with a range, and rejects ports in use
/// by another container or program. `name` is that of the container, `others` are the node's other
/// containers, and `reserved` are the ports that the daemon itself has bound, which is no conflict.
pub(super) fn assign<'a>(
    requested: Vec<PublishedPort>,
    ranges: Vec<PortRange>,
    name: &str,
    others: impl Iterator<Item = &'a Sandbox>,
    reserved: &ReservedPorts,
) -> Result<Vec<PublishedPort>, Error> {
    if requested.is_empty() && ranges.is_empty() {
        return Ok(requested);
    }
    let mut held: Vec<HeldPort> = Vec::new();
    for other in others {
        held.extend(other.host_ports.iter().map(|port| HeldPort::new(port, other.display_name())));
    }
    let listeners = Listeners::read();
    let mut assigned = BTreeMap::new();
    // Starts above `PORTS_DYNAMIC`, from which the managers allocate ports in ingress mode.
    let dynamic = PORTS_DYNAMIC.end().saturating_add(1)..=HOST_PORT_MAX;
    // Each port has the numbers from which it may choose, unless its number is fixed.
    let single = requested.into_iter().map(|port| {
        let choices = (port.published_port == 0).then(|| dynamic.clone());
        (port, choices)
    });
    let with_range = ranges.into_iter().map(|PortRange { port, last }| {
        let choices = port.published_port..=last;
        (port, Some(choices))
    });
    let mut requests: Vec<_> = single.chain(with_range).enumerate().collect();
    // Fixed ports come first, and larger ranges later, because they can avoid the others.
    // `position` restores the requested order.
    requests
        .sort_by_key(|(_position, (_port, choices))| choices.as_ref().map(ExactSizeIterator::len));
    for (position, (mut port, choices)) in requests {
        let conflict_at = |number| held.iter().find(|other| other.conflicts(&port, number));
        let socket_at = |number| listeners.inode(port.protocol, number, port.host_ip);
        if let Some(numbers) = choices {
            let first = *numbers.start();
            let last = *numbers.end();
            let is_free = |number: &u16| {
                let is_held =
                    conflict_at(*number).is_some() || reserved.has(port.protocol, *number);
                !is_held && socket_at(*number).is_none()
            };
            let free = numbers.into_iter().find(is_free);
            port.published_port = free.ok_or(Error::NoPort { first, last })?;
        } else if let Some(other) = conflict_at(port.published_port) {
            return Err(Error::PortTaken {
                port: port.published_port,
                protocol: port.protocol,
                holder: other.holder.clone(),
            });
        } else if let Some(inode) = socket_at(port.published_port)
            && !reserved.has(port.protocol, port.published_port)
        {
            let unknown = || "a program that this daemon cannot see".to_owned();
            return Err(Error::PortInUse {
                port: port.published_port,
                protocol: port.protocol,
                program: program_of(inode).unwrap_or_else(unknown),
            });
        }
        held.push(HeldPort::new(&port, name.to_owned()));
        assigned.insert(position, port);
    }
    Ok(assigned.into_values().collect())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use types::TaskId;

    use super::*;

    /// A TCP port on `address`, or on all addresses if that is empty. The number 0 is dynamic.
    fn port(address: &str, number: u16) -> PublishedPort {
        PublishedPort {
            host_ip: (!address.is_empty()).then(|| address.parse().unwrap()),
            published_port: number,
            target_port: 80,
            ..PublishedPort::default()
        }
    }

    /// Assigns the ports of the only container of a node.
    fn assign_alone(ports: Vec<PublishedPort>, ranges: Vec<PortRange>) -> Result<Vec<u16>, Error> {
        let assigned = assign(ports, ranges, "new", [].into_iter(), &ReservedPorts::default())?;
        Ok(assigned.iter().map(|port| port.published_port).collect())
    }

    #[test]
    fn conflicts_name_the_container_or_program() {
        let mut web = Sandbox::new(TaskId::from_number(1), vec![]);
        web.name = "web".to_owned();
        web.host_ports = vec![port("127.0.0.1", 81), port("", 82)];
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let used = listener.local_addr().unwrap().port();
        let by_web = "is in use by container web";
        // The expected text is a part of the error, such as our PID, or else the assigned number.
        for (requested, expected) in [
            (vec![port("127.0.0.1", 81)], by_web),
            (vec![port("", 81)], by_web),
            (vec![port("127.0.0.2", 81)], "81"),
            (vec![port("127.0.0.1", 82)], by_web),
            (vec![port("0.0.0.0", 81)], by_web),
            (vec![port("::", 82)], by_web),
            (vec![port("0.0.0.0", used)], &std::process::id().to_string()),
            (vec![port("", 83), port("", 83)], "in use by container new"),
            (vec![port("127.0.0.2", used)], &used.to_string()),
            (vec![port("", used)], &std::process::id().to_string()),
        ] {
            let shown = format!("{requested:?}");
            let assigned =
                assign(requested, vec![], "new", [&web].into_iter(), &ReservedPorts::default());
            let result = assigned.map_or_else(
                |error| error.to_string(),
                |ports| ports[0].published_port.to_string(),
            );
            assert!(result.contains(expected), "{shown}: {result}");
        }
    }

    #[test]
    fn address_families_share_a_port_number() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let used = listener.local_addr().unwrap().port();
        let requested = vec![port("0.0.0.0", 81), port("::", 81), port("::", used)];
        let no_reserved = ReservedPorts::default();
        let assigned = assign(requested.clone(), vec![], "new", [].into_iter(), &no_reserved);
        assert_eq!(assigned.unwrap(), requested);
    }

    #[test]
    fn dynamic_ports_are_distinct() {
        let requested = vec![port("", 0), port("", 0)];
        let numbers = assign_alone(requested, vec![]).unwrap();
        assert!(numbers[0] > *PORTS_DYNAMIC.end());
        assert!(numbers[1] > numbers[0]);
    }

    #[test]
    fn dynamic_port_avoids_a_later_fixed_one() {
        let first_number = |requested| assign_alone(requested, vec![]).unwrap()[0];
        let first_free = first_number(vec![port("127.0.0.9", 0)]);
        let requested = vec![port("127.0.0.9", 0), port("127.0.0.9", first_free)];
        assert_ne!(first_number(requested), first_free);
    }

    #[test]
    fn ranges_avoid_used_ports() {
        let range = || PortRange { port: port("127.0.0.9", 81), last: 82 };
        let fixed = vec![port("127.0.0.9", 81)];
        assert_eq!(assign_alone(vec![], vec![range(), range()]).unwrap(), [81, 82]);
        assert_eq!(assign_alone(fixed.clone(), vec![range()]).unwrap(), [81, 82]);
        let problem = assign_alone(fixed, vec![range(), range()]).unwrap_err().to_string();
        assert!(problem.starts_with("the ports 81 to 82"), "{problem}");
    }
}
