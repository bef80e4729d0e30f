//! Sockets on which the programs of a container listen.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use types::network::Protocol;

/// Local addresses of the listening sockets in a network namespace, read from its directory
/// `/proc/PID/net`. Blocks for milliseconds, because the kernel searches all sockets of the node.
#[must_use]
pub fn listening(proc_net_dir: &Path, protocol: Protocol) -> Vec<SocketAddr> {
    // The kernel's codes for a listening TCP socket and an unconnected UDP socket.
    let state = match protocol {
        Protocol::Tcp => "0A",
        Protocol::Udp => "07",
        // SCTP has no table in this format.
        Protocol::Sctp => return vec![],
    };
    // A file is missing if the process has exited, or for IPv6 if the node has none.
    let read = |name: &str| std::fs::read_to_string(proc_net_dir.join(name)).unwrap_or_default();
    let tables = ["", "6"].map(|family| {
        let name = format!("{protocol}{family}");
        // An empty table takes as long to read as any other.
        let no_sockets = format!("{}: inuse 0", name.to_uppercase());
        let is_empty = read(&format!("sockstat{family}")).contains(&no_sockets);
        if is_empty { String::new() } else { read(&name) }
    });
    tables.iter().flat_map(|table| local_addresses(table, state)).collect()
}

/// Local addresses of the sockets with `wanted_state` in a table such as `/proc/net/tcp`.
fn local_addresses<'a>(
    table: &'a str,
    wanted_state: &'a str,
) -> impl Iterator<Item = SocketAddr> + 'a {
    // The first line is the heading.
    table.lines().skip(1).filter_map(move |line| {
        // The columns are the number, the local address, the remote address and the state.
        let mut fields = line.split_whitespace().skip(1);
        let (address_hex, port_hex) = fields.next()?.split_once(':')?;
        let state = fields.nth(1)?;
        let port = u16::from_str_radix(port_hex, 16).ok()?;
        let address = SocketAddr::new(parse_address(address_hex)?, port);
        (state == wanted_state).then_some(address)
    })
}

/// Parses a hexadecimal address with one group of eight digits for IPv4, or four for IPv6. Each
/// group is in host byte order.
fn parse_address(digits: &str) -> Option<IpAddr> {
    let group = |index: usize| {
        let digits = digits.get(8 * index..8 * (index + 1))?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    match digits.len() {
        8 => Some(group(0)?.into()),
        32 => {
            let groups = [group(0)?, group(1)?, group(2)?, group(3)?];
            let octets: [u8; 16] = groups.concat().try_into().ok()?;
            // An IPv6 socket can be bound to an IPv4 address, which it shows as `::ffff:a.b.c.d`.
            Some(IpAddr::from(octets).to_canonical())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_listening_sockets_are_read() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt
   0: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1 1
   1: 0100007F:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 2 1
   2: 0201000A:0051 0301000A:C350 01 00000000:00000000 00:00000000 00000000     0        0 3 1
   3: 00000000000000000000000001000000:0052 00000000000000000000000000000000:0000 0A 0:0 0:0 0 0 0 4
   4: 0000000000000000FFFF00000201000A:0053 00000000000000000000000000000000:0000 0A 0:0 0:0 0 0 0 5
   5: 000000:0054 00000000:0000 0A 0:0 0:0 0 0 0 5
   broken";
        // Socket 2 is connected, and socket 5 has an invalid address.
        let found: Vec<String> =
            local_addresses(table, "0A").map(|address| address.to_string()).collect();
        let expected = ["0.0.0.0:8080", "127.0.0.1:80", "[::1]:82", "10.0.1.2:83"];
        assert_eq!(found, expected);
    }
}
