//! The PROXY protocol: a TCP load balancer sends the client's address before the client's data.
//!
//! This header, the preamble, is optional and only read from trusted balancers. Version 1 is a
//! line such as `PROXY TCP4 192.0.2.7 203.0.113.1 5100 443`, and version 2 is binary.

use std::net::IpAddr;

use ppp::{PartialResult as _, v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Limit for a header. Those of cloud providers have about 100 bytes.
const BYTES_MAX: usize = 4096;

#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    Incomplete,
    Invalid,
    /// The header has `length` bytes, 0 if it is absent. A balancer's health checks name no client.
    Complete {
        client: Option<IpAddr>,
        length: usize,
    },
}

/// Returns the client's address if a header names it, and the bytes that were read after the
/// header. `None` means a read error, or an invalid or unfinished header.
pub(crate) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
) -> Option<(Option<IpAddr>, Vec<u8>)> {
    let mut bytes = Vec::with_capacity(512); // Enough for usual headers, and it can grow.
    while bytes.len() < BYTES_MAX && stream.read_buf(&mut bytes).await.ok()? > 0 {
        match parse(&bytes) {
            Parsed::Incomplete => {}
            Parsed::Invalid => break,
            Parsed::Complete { client, length } => return Some((client, bytes.split_off(length))),
        }
    }
    None
}

fn parse(bytes: &[u8]) -> Parsed {
    let can_begin_with = |prefix: &[u8]| bytes.starts_with(prefix) || prefix.starts_with(bytes);
    if can_begin_with(v2::PROTOCOL_PREFIX) {
        parse_v2(bytes)
    } else if can_begin_with(b"PROXY ") {
        parse_v1(bytes)
    } else {
        Parsed::Complete { client: None, length: 0 }
    }
}

fn parse_v1(bytes: &[u8]) -> Parsed {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return Parsed::Incomplete };
    let client = match v1::Header::try_from(&bytes[..=end]).map(|header| header.addresses) {
        Ok(v1::Addresses::Tcp4(pair)) => Some(pair.source_address.into()),
        Ok(v1::Addresses::Tcp6(pair)) => Some(pair.source_address.into()),
        Ok(v1::Addresses::Unknown) => None,
        Err(_) => return Parsed::Invalid,
    };
    Parsed::Complete { client, length: end + 1 }
}

fn parse_v2(bytes: &[u8]) -> Parsed {
    let header = match v2::Header::try_from(bytes) {
        Ok(header) => header,
        Err(error) if error.is_incomplete() => return Parsed::Incomplete,
        Err(_) => return Parsed::Invalid,
    };
    let client = match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(pair)) => Some(pair.source_address.into()),
        (v2::Command::Proxy, v2::Addresses::IPv6(pair)) => Some(pair.source_address.into()),
        _ => None, // The command LOCAL, a Unix socket, or no address.
    };
    Parsed::Complete { client, length: header.len() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    /// Headers with their clients. The last two are version 2: LOCAL, and TCP over IPv4. After the
    /// signature, that has command, family, length, two addresses, two ports and an extension.
    const HEADERS: [(&[u8], Option<&str>); 5] = [
        (b"PROXY TCP4 192.0.2.7 10.0.0.1 5100 80\r\n", Some("192.0.2.7")),
        (b"PROXY TCP6 2001:db8::7 ::1 5100 80\r\n", Some("2001:db8::7")),
        (b"PROXY UNKNOWN\r\n", None),
        (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", None),
        (
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x10\xc0\0\x02\x07\x0a\0\0\x01\x13\xec\0\x50\xea\0\x01x",
            Some("192.0.2.7"),
        ),
    ];

    #[test]
    fn headers_can_arrive_byte_by_byte() {
        let client_data: &[u8] = b"\x16\xff"; // Starts like TLS, and is not UTF-8.
        for (header, client) in HEADERS {
            for end in 1..header.len() {
                assert_eq!(parse(&header[..end]), Parsed::Incomplete, "{client:?} {end}");
            }
            let expected = Parsed::Complete {
                client: client.map(|text| text.parse().unwrap()),
                length: header.len(),
            };
            assert_eq!(parse(&[header, client_data].concat()), expected);
        }
        assert_eq!(parse(b"PROXY TCP4 nonsense\r\n"), Parsed::Invalid);
    }

    #[test]
    fn damaged_headers_end_within_their_bytes() {
        let mut random = StdRng::seed_from_u64(1);
        for (header, _) in HEADERS.repeat(2000) {
            let mut bytes = header.to_vec();
            bytes[random.random_range(..header.len())] = random.random();
            if let Parsed::Complete { length, .. } = parse(&bytes) {
                assert!(length <= bytes.len());
            }
        }
    }
}
