//! Finds the programs on the node that listen on a port. Publishing such a port would divert the
//! connections of their clients.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use types::network::{GOSSIP_PORT, IMAGE_PORT, Protocol};

/// Listening sockets of the node, as reported by the kernel.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    /// The address and inode of each socket, by protocol and port.
    sockets: BTreeMap<(Protocol, u16), Vec<(IpAddr, u64)>>,
}

/// State codes in the kernel's lists: listening, and for UDP unconnected.
const TCP_LISTEN: &str = "0A";
const UDP_UNCONNECTED: &str = "07";

impl Listeners {
    /// Reads the sockets in the calling thread's namespace. Unreadable lists count as empty.
    pub(crate) fn read() -> Self {
        let mut listeners = Self::default();
        for (file, protocol, state) in [
            ("tcp", Protocol::Tcp, TCP_LISTEN),
            ("tcp6", Protocol::Tcp, TCP_LISTEN),
            ("udp", Protocol::Udp, UDP_UNCONNECTED),
            ("udp6", Protocol::Udp, UDP_UNCONNECTED),
        ] {
            let path = format!("/proc/thread-self/net/{file}");
            let text = std::fs::read_to_string(path).unwrap_or_default();
            listeners.add(protocol, state, &text);
        }
        listeners
    }

    /// Adds the sockets in this state from a list in `/proc/net`, whose first line is a heading.
    fn add(&mut self, protocol: Protocol, state: &str, text: &str) {
        for line in text.lines().skip(1) {
            let words: Vec<&str> = line.split_ascii_whitespace().collect();
            // sl, local, remote, state, queues, timer, retransmits, uid, timeout, inode (proc(5)).
            let [_, local, _, socket_state, _, _, _, _, _, inode, ..] = words[..] else { continue };
            if socket_state == state
                && let Some((address, port)) = socket_address(local)
                && let Ok(inode) = inode.parse()
            {
                let sockets = self.sockets.entry((protocol, port)).or_default();
                sockets.push((address, inode));
            }
        }
    }

    /// Returns the inode of a socket that uses a port on `ip`, or on any address if that is `None`.
    pub(crate) fn inode(&self, protocol: Protocol, port: u16, ip: Option<IpAddr>) -> Option<u64> {
        let sockets = self.sockets.get(&(protocol, port))?;
        // A socket on `::` may also receive IPv4. The kernel's lists do not show whether it does.
        let conflicts =
            |bound: IpAddr| bound == Ipv6Addr::UNSPECIFIED || addresses_overlap(Some(bound), ip);
        sockets.iter().find(|(bound, _)| conflicts(*bound)).map(|(_, inode)| *inode)
    }
}

/// The listening TCP sockets in the network namespace of a process; none if it has ended.
pub(crate) fn tcp_listeners_of(pid: u32) -> Vec<SocketAddr> {
    let listener = |line: std::io::Result<String>| {
        let line = line.ok()?;
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        match words[..] {
            [_, local, _, TCP_LISTEN, ..] => socket_address(local).map(SocketAddr::from),
            _ => None,
        }
    };
    let mut sockets = Vec::new();
    for name in ["tcp", "tcp6"] {
        if let Ok(file) = File::open(format!("/proc/{pid}/net/{name}")) {
            // The kernel lists listeners first, so reading stops at the first of many connections.
            sockets.extend(BufReader::new(file).lines().skip(1).map_while(listener));
        }
    }
    sockets
}

/// Whether two sockets on these addresses would receive the same packets. `None` stands for all
/// addresses, and an unspecified address for those of its family.
pub(crate) fn addresses_overlap(first: Option<IpAddr>, second: Option<IpAddr>) -> bool {
    let (Some(first), Some(second)) = (first, second) else { return true };
    first.is_ipv4() == second.is_ipv4()
        && (first == second || first.is_unspecified() || second.is_unspecified())
}

/// Checks the ports on which nodes call each other. Returns each one that a foreign program
/// occupies, such as `7946/udp`, with that program. Blocks.
#[must_use]
pub fn programs_on_node_ports() -> Vec<(String, String)> {
    let listeners = Listeners::read();
    let ports = [(Protocol::Tcp, IMAGE_PORT), (Protocol::Udp, GOSSIP_PORT)];
    let foreign_user = |(protocol, port)| {
        let inode = listeners.inode(protocol, port, None)?;
        // The daemon's own processes are always visible, so an invisible owner is another program.
        let program = program_of(inode).unwrap_or_else(|| "another program".to_owned());
        let is_own = program.starts_with("swarmd ") || program.starts_with("swarm-datapath ");
        (!is_own).then(|| (format!("{port}/{protocol}"), program))
    };
    ports.into_iter().filter_map(foreign_user).collect()
}

/// Returns the program that listens on a port as `name (pid 12)`, if it is visible. Blocks.
#[must_use]
pub fn program_on_tcp_port(port: u16) -> Option<String> {
    program_of(Listeners::read().inode(Protocol::Tcp, port, None)?)
}

/// Parses `0100007F:1F90`: the address in words of 8 hex digits in native byte order, and the port.
fn socket_address(text: &str) -> Option<(IpAddr, u16)> {
    let (address, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let word = |offset: usize| {
        let word = u32::from_str_radix(address.get(offset..offset + 8)?, 16).ok()?;
        Some(word.to_ne_bytes())
    };
    let address = if address.len() == 8 {
        IpAddr::V4(Ipv4Addr::from(word(0)?))
    } else {
        let words = [word(0)?, word(8)?, word(16)?, word(24)?];
        let bytes: [u8; 16] = words.concat().try_into().ok()?;
        let address = Ipv6Addr::from(bytes);
        address.to_ipv4_mapped().map_or(address.into(), IpAddr::V4)
    };
    Some((address, port))
}

/// Returns the owner of a socket as `name (pid 12)`, if it is visible.
pub(crate) fn program_of(inode: u64) -> Option<String> {
    let link = format!("socket:[{inode}]");
    std::fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        if !has_descriptor(&process.path(), &link) {
            return None;
        }
        let name = std::fs::read_to_string(process.path().join("comm")).ok()?;
        Some(format!("{} (pid {pid})", name.trim_end()))
    })
}

/// Whether a file descriptor of the process has the target `link`.
fn has_descriptor(process: &Path, link: &str) -> bool {
    let has_target = |file: std::fs::DirEntry| {
        std::fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == link)
    };
    std::fs::read_dir(process.join("fd")).is_ok_and(|files| files.flatten().any(has_target))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn socket_addresses_are_parsed_from_proc() {
        let native = |address: Ipv4Addr| format!("{:08X}", u32::from_ne_bytes(address.octets()));
        let text = format!("{}:1F90", native(Ipv4Addr::LOCALHOST));
        assert_eq!(socket_address(&text), Some((Ipv4Addr::LOCALHOST.into(), 8080)));
        let any = format!("{}:0035", "0".repeat(32));
        assert_eq!(socket_address(&any), Some((Ipv6Addr::UNSPECIFIED.into(), 53)));
        for text in ["", "0100007F", "0100007F:x", "01:0035", "é00007F:0035"] {
            assert_eq!(socket_address(text), None, "{text}");
        }
    }

    #[test]
    fn listening_program_is_found_by_port() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("0.0.0.0:0").unwrap();
        let tcp_port = tcp.local_addr().unwrap().port();
        let udp_port = udp.local_addr().unwrap().port();
        let listeners = Listeners::read();
        let at =
            |protocol, port, ip: &str| listeners.inode(protocol, port, Some(ip.parse().unwrap()));
        let inode = listeners.inode(Protocol::Tcp, tcp_port, None).expect("any address matches");
        assert_eq!(at(Protocol::Tcp, tcp_port, "127.0.0.1"), Some(inode));
        assert_eq!(at(Protocol::Tcp, tcp_port, "192.0.2.1"), None, "it has one address only");
        assert!(at(Protocol::Udp, udp_port, "192.0.2.1").is_some(), "it has all addresses");
        let program = program_of(inode).unwrap();
        let own = format!("(pid {})", std::process::id());
        assert!(program.ends_with(&own), "{program}");
        drop(tcp);
        assert_eq!(Listeners::read().inode(Protocol::Tcp, tcp_port, None), None);
    }
}
