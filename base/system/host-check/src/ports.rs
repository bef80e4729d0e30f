//! Checks whether other programs occupy the ports that a node needs.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use types::host_check::{Check, Finding};
use types::network::{
    DATA_PATH_PORT_DEFAULT, ENCRYPTED_PORT, GOSSIP_PORT, IMAGE_PORT, MANAGER_PORT_DEFAULT,
};

#[derive(Clone, Copy)]
enum Protocol {
    Tcp,
    Udp,
}

const NEEDED_PORTS: [(u16, Protocol); 5] = [
    (MANAGER_PORT_DEFAULT, Protocol::Tcp),
    (IMAGE_PORT, Protocol::Tcp),
    (GOSSIP_PORT, Protocol::Udp),
    (DATA_PATH_PORT_DEFAULT, Protocol::Udp),
    (ENCRYPTED_PORT, Protocol::Udp),
];

/// Checks that the ports of a node are free. This is not part of [`crate::check`], because a
/// running daemon occupies them itself.
#[must_use]
pub fn check_ports() -> Vec<Finding> {
    let in_use = NEEDED_PORTS.into_iter().filter(|(port, protocol)| is_in_use(*port, *protocol));
    in_use.map(|(port, protocol)| finding(port, protocol)).collect()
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
        drop((tcp, udp));
        assert!(!is_in_use(udp_port, Protocol::Udp), "closing a socket frees its port");
    }
}
