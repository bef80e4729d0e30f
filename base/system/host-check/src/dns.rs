//! Checks that at least one DNS server of the machine responds.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use types::host_check::Finding;

/// How long a server may take to respond.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of servers, as in the C library.
const SERVERS_MAX: usize = 3;
const DNS_PORT: u16 = 53;

/// Query for the name servers of the root zone. Every server answers it.
const QUERY: [u8; 17] = [
    0x5a, 0x5a, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, // header: ID, recursion desired, one question
    0, 0, 2, 0, 1, // the root, NS, IN
];

pub(crate) fn check() -> Option<Finding> {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let servers = servers(&text);
    if servers.iter().any(|server| responds(SocketAddr::new(*server, DNS_PORT))) {
        return None;
    }
    let problem = match servers.first() {
        Some(first) => format!("no DNS server responds, such as {first}"),
        None => "/etc/resolv.conf contains no DNS server".to_owned(),
    };
    Some(Finding::warning(
        "dns",
        format!("{problem}: the node cannot download images from registries by name"),
        "correct the servers in /etc/resolv.conf, or allow 53/udp in the firewall",
    ))
}

fn servers(resolv_conf: &str) -> Vec<IpAddr> {
    let server_of =
        |line: &str| line.trim().strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok();
    resolv_conf.lines().filter_map(server_of).take(SERVERS_MAX).collect()
}

fn responds(server: SocketAddr) -> bool {
    let unspecified: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let query = || -> std::io::Result<bool> {
        let socket = UdpSocket::bind((unspecified, 0))?;
        socket.connect(server)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.send(&QUERY)?;
        let mut answer = [0; 512];
        let length = loop {
            match socket.recv(&mut answer) {
                // Any signal interrupts a socket that has a timeout.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                received => break received?,
            }
        };
        // Any response counts if it starts with the two bytes of the query's ID.
        Ok(length > 2 && answer[..2] == QUERY[..2])
    };
    query().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_read_from_resolv_conf() {
        let text = "search example\nnameserver 10.0.0.2\n nameserver fd00::2\nnameserver x\n";
        let expected: [IpAddr; 2] = ["10.0.0.2".parse().unwrap(), "fd00::2".parse().unwrap()];
        assert_eq!(servers(text), expected);
    }

    #[test]
    fn only_servers_that_answer_are_usable() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let answering = std::thread::spawn(move || {
            let mut query = [0; 512];
            let (length, from) = server.recv_from(&mut query).unwrap();
            server.send_to(&query[..length], from).unwrap();
        });
        assert!(responds(address));
        answering.join().unwrap();
        // The port is closed now.
        assert!(!responds(address));
    }
}
