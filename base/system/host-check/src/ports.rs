//! Checks whether other programs occupy the ports that a node needs.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket};

use types::finding::{Check, Finding};
use types::network::{DATA_PATH_PORT_DEFAULT, GOSSIP_PORT, IMAGE_PORT, MANAGER_PORT_DEFAULT};

#[derive(Clone, Copy)]
enum Protocol {
    Tcp,
    Udp,
}

const NEEDED_PORTS: [(u16, Protocol); 4] = [
    (MANAGER_PORT_DEFAULT, Protocol::Tcp),
    (IMAGE_PORT, Protocol::Tcp),
    (GOSSIP_PORT, Protocol::Udp),
    (DATA_PATH_PORT_DEFAULT, Protocol::Udp),
];

/// Checks that the ports of a node are free. This is not part of [`crate::check`], because a
/// running daemon occupies them itself. WireGuard has no fixed port: a new swarm chooses a free one.
#[must_use]
pub fn check_ports() -> Vec<Finding> {
    let in_use = NEEDED_PORTS.into_iter().filter(|(port, protocol)| is_in_use(*port, *protocol));
    in_use.map(|(port, protocol)| finding(port, protocol)).collect()
}

/// Reports that a program has this port for WireGuard. The caller knows whether that can be the
/// node's own tunnel. It is a warning, because not every swarm uses the port.
#[must_use]
pub fn check_wireguard_port(port: u16) -> Option<Finding> {
    let for_ipv6 = || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port));
    let is_taken = is_in_use(port, Protocol::Udp)
        || for_ipv6().is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    is_taken.then(|| {
        Finding::warning(
            Check::Ports,
            format!(
                "{port}/udp is in use by another program, but encrypted networks and a mesh need it"
            ),
            format!(
                "move that program (see `wg show` and `ss -lunp 'sport = :{port}'`) to another \
                 port, or move the swarm with `swarmctl update --wireguard-port PORT` on a manager"
            ),
        )
    })
}

fn is_in_use(port: u16, protocol: Protocol) -> bool {
    let bound = match protocol {
        Protocol::Tcp => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).map(drop),
        Protocol::Udp => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).map(drop),
    };
    // Other errors do not show that a program uses the port.
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

fn finding(port: u16, protocol: Protocol) -> Finding {
    let (protocol_name, ss_options) = match protocol {
        Protocol::Tcp => ("tcp", "-ltnp"),
        Protocol::Udp => ("udp", "-lunp"),
    };
    Finding::error(
        Check::Ports,
        format!("{port}/{protocol_name} is already in use by another program, but a node needs it"),
        format!("find the program with `ss {ss_options} 'sport = :{port}'` and stop it"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_in_use_are_detected() {
        let tcp = TcpListener::bind("0.0.0.0:0").unwrap();
        let udp = UdpSocket::bind("0.0.0.0:0").unwrap();
        let tcp_port = tcp.local_addr().unwrap().port();
        let udp_port = udp.local_addr().unwrap().port();
        assert!(is_in_use(tcp_port, Protocol::Tcp));
        assert!(is_in_use(udp_port, Protocol::Udp));
        let taken = check_wireguard_port(udp_port).unwrap();
        assert!(taken.problem.starts_with(&format!("{udp_port}/udp is in use")), "{taken:?}");
        assert!(taken.remedy.contains("--wireguard-port"), "{taken:?}");
        drop((tcp, udp));
        assert!(!is_in_use(udp_port, Protocol::Udp), "closing a socket frees its port");
    }
}
