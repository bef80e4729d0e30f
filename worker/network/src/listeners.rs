//! Finds listening sockets. A container is ready once it has them. On the node, publishing the port
//! of another program would divert the connections of its clients.

mod diag;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use types::network::{GOSSIP_PORT, IMAGE_PORT, Protocol};

/// Listening sockets of the node, as reported by the kernel.
#[derive(Debug, Default)]
pub(crate) struct Listeners {
    /// The address and inode of each socket, by protocol and port.
    sockets: BTreeMap<(Protocol, u16), Vec<(IpAddr, u64)>>,
}

/// The local address and the inode of a socket.
type Listener = (SocketAddr, u64);

impl Listeners {
    /// Reads the sockets in the calling thread's namespace. Unreadable lists count as empty.
    pub(crate) fn read() -> Self {
        let mut listeners = Self::default();
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            for (address, inode) in read_listeners(Path::new("/proc/thread-self"), protocol) {
                let sockets = listeners.sockets.entry((protocol, address.port())).or_default();
                sockets.push((address.ip(), inode));
            }
        }
        listeners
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

/// The addresses of the listening sockets in the network namespace of `process`, which is its
/// directory in `/proc`. There are none if it has ended. Can block for milliseconds.
#[must_use]
pub fn listening(process: &Path, protocol: Protocol) -> Vec<SocketAddr> {
    read_listeners(process, protocol).into_iter().map(|(address, _)| address).collect()
}

fn read_listeners(process: &Path, protocol: Protocol) -> Vec<Listener> {
    // The kernel's codes for a listening TCP socket and an unconnected UDP socket.
    let state = match protocol {
        Protocol::Tcp => "0A",
        Protocol::Udp => "07",
        // SCTP has no table in this format.
        Protocol::Sctp => return vec![],
    };
    // The tables below are the fallback for a kernel without `CONFIG_INET_DIAG`.
    if protocol == Protocol::Tcp
        && let Ok(listeners) = diag::tcp_listeners(process)
    {
        return listeners;
    }
    // A file is missing if the process has exited, or for IPv6 if the node has none.
    let read =
        |name: &str| std::fs::read_to_string(process.join("net").join(name)).unwrap_or_default();
    let tables = ["", "6"].map(|family| {
        let name = format!("{protocol}{family}");
        // An empty table takes as long to read as any other.
        let no_sockets = format!("{}: inuse 0", name.to_uppercase());
        let is_empty = read(&format!("sockstat{family}")).contains(&no_sockets);
        if is_empty { String::new() } else { read(&name) }
    });
    tables.iter().flat_map(|table| parse_table(table, state)).collect()
}

/// The sockets in this state, from a table in `/proc/net`, whose first line is a heading.
fn parse_table<'a>(table: &'a str, state: &'a str) -> impl Iterator<Item = Listener> + 'a {
    table.lines().skip(1).filter_map(move |line| {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        // sl, local, remote, state, queues, timer, retransmits, uid, timeout, inode (proc(5)).
        let [_, local, _, socket_state, _, _, _, _, _, inode, ..] = words[..] else { return None };
        let listener = (socket_address(local)?.into(), inode.parse().ok()?);
        (socket_state == state).then_some(listener)
    })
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
    fn both_sources_list_the_listeners_of_a_namespace() {
        if !test_machine::has_namespaces() {
            return;
        }
        let namespace = test_machine::Namespace::new().unwrap();
        namespace.ip("link set lo up").unwrap();
        let compare = || {
            let addresses = ["0.0.0.0:8080", "127.0.0.1:80", "[::1]:82", "[::ffff:127.0.0.2]:83"];
            let _listeners = addresses.map(|address| TcpListener::bind(address).unwrap());
            let _connected = std::net::TcpStream::connect("127.0.0.1:80")?;
            let mut found = diag::tcp_listeners(Path::new("/proc/thread-self"))?;
            let read = |name| std::fs::read_to_string(format!("/proc/thread-self/net/{name}"));
            let tables = [read("tcp")?, read("tcp6")?];
            let mut parsed: Vec<_> =
                tables.iter().flat_map(|table| parse_table(table, "0A")).collect();
            found.sort_unstable();
            parsed.sort_unstable();
            assert_eq!(found, parsed);
            let shown: Vec<_> = found.iter().map(|(address, _)| address.to_string()).collect();
            assert_eq!(shown, ["0.0.0.0:8080", "127.0.0.1:80", "127.0.0.2:83", "[::1]:82"]);
            Ok(())
        };
        namespace.inside(compare).unwrap();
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
