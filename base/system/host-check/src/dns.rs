//! Checks that at least one DNS server of the machine responds.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use types::finding::{Check, Finding};

/// How long a server may take to respond.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of servers, as in the C library.
const SERVERS_MAX: usize = 3;
const DNS_PORT: u16 = 53;
/// Maximum size of a DNS message over UDP.
const MESSAGE_BYTES_MAX: usize = 512;
const ID_BYTES: usize = 2;

/// Query for the name servers of the root zone. Every server answers it.
const QUERY: [u8; 17] = [
    0x5a, 0x5a, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, // header: ID, recursion desired, one question
    0, 0, 2, 0, 1, // the root, NS, IN
];

pub(crate) fn check() -> Option<Finding> {
    // An unreadable file counts as one without servers, as for the resolver.
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let servers = parse_servers(&text);
    if servers.iter().any(|server| responds(SocketAddr::new(*server, DNS_PORT))) {
        return None;
    }
    let problem = match servers.first() {
        Some(first) => format!("no DNS server responds, such as {first}"),
        None => "/etc/resolv.conf contains no DNS server".to_owned(),
    };
    Some(Finding::warning(
        Check::Dns,
        format!("{problem}: the node cannot download images from registries by name"),
        "correct the servers in /etc/resolv.conf, or allow 53/udp in the firewall",
    ))
}

fn parse_servers(resolv_conf: &str) -> Vec<IpAddr> {
    let server_of =
        |line: &str| line.trim().strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok();
    resolv_conf.lines().filter_map(server_of).take(SERVERS_MAX).collect()
}

/// Any error, such as a timeout, counts as no response.
fn responds(server: SocketAddr) -> bool {
    send_query(server).unwrap_or(false)
}

/// Returns whether the response belongs to the query: it starts with the same ID.
fn send_query(server: SocketAddr) -> std::io::Result<bool> {
    let socket = UdpSocket::bind((types::network::unspecified(server.ip()), 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(&QUERY)?;
    let mut answer = [0; MESSAGE_BYTES_MAX];
    let length = loop {
        match socket.recv(&mut answer) {
            // Any signal interrupts a socket that has a timeout.
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            received => break received?,
        }
    };
    Ok(length > ID_BYTES && answer[..ID_BYTES] == QUERY[..ID_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_read_from_resolv_conf() {
        let text = "search example\nnameserver 10.0.0.2\n nameserver fd00::2\nnameserver x\n";
        let expected: [IpAddr; 2] = ["10.0.0.2".parse().unwrap(), "fd00::2".parse().unwrap()];
        assert_eq!(parse_servers(text), expected);
    }

    #[test]
    fn only_servers_that_answer_are_usable() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let answering = std::thread::spawn(move || {
            let mut query = [0; MESSAGE_BYTES_MAX];
            let (length, from) = server.recv_from(&mut query).unwrap();
            server.send_to(&query[..length], from).unwrap();
        });
        assert!(responds(address));
        answering.join().unwrap();
        // The port is closed now.
        assert!(!responds(address));
    }
}
