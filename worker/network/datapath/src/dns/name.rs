//! Normalized names: lower case, with dots between the labels.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::Name;

/// Longest name in bytes, as text without the final dot (RFC 1035).
pub const BYTES_MAX: usize = 253;

const REVERSE_SUFFIX_V4: &str = ".in-addr.arpa";
const REVERSE_SUFFIX_V6: &str = ".ip6.arpa";

/// Converts a DNS name to lower-case text; `None` for the root, and for labels that contain a dot
/// or are not UTF-8.
#[must_use]
pub fn normalize(name: &Name) -> Option<String> {
    let mut text = Vec::with_capacity(name.len());
    for label in name.iter() {
        if label.contains(&b'.') {
            return None;
        }
        if !text.is_empty() {
            text.push(b'.');
        }
        text.extend(label.iter().map(u8::to_ascii_lowercase));
    }
    String::from_utf8(text).ok().filter(|text| !text.is_empty())
}

/// Converts text to a DNS name; `None` if a label is empty or too long.
#[must_use]
pub fn parse(text: &str) -> Option<Name> {
    Name::from_labels(text.split('.').map(str::as_bytes)).ok()
}

/// Parses a reverse lookup name, such as `2.0.0.10.in-addr.arpa`.
#[must_use]
pub fn parse_reverse(name: &str) -> Option<IpAddr> {
    match name.strip_suffix(REVERSE_SUFFIX_V4) {
        Some(octet_labels) => parse_reverse_v4(octet_labels),
        None => parse_reverse_v6(name.strip_suffix(REVERSE_SUFFIX_V6)?),
    }
}

fn parse_reverse_v4(octet_labels: &str) -> Option<IpAddr> {
    let mut octets = [0; 4];
    let mut labels = octet_labels.split('.');
    for octet in octets.iter_mut().rev() {
        *octet = labels.next()?.parse().ok()?;
    }
    labels.next().is_none().then(|| Ipv4Addr::from(octets).into())
}

fn parse_reverse_v6(digits: &str) -> Option<IpAddr> {
    let mut value = 0_u128;
    let mut labels = digits.rsplit('.');
    // Each of the 32 hex digits of the address is a label of its own.
    for _ in 0..32 {
        let label = labels.next()?;
        if label.len() != 1 {
            return None;
        }
        value = value << 4 | u128::from(u8::from_str_radix(label, 16).ok()?);
    }
    labels.next().is_none().then(|| Ipv6Addr::from(value).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the reverse lookup name of an address.
    fn reverse_name(address: IpAddr) -> String {
        match address {
            IpAddr::V4(address) => {
                let labels = address.octets().map(|octet| octet.to_string());
                labels.into_iter().rev().collect::<Vec<_>>().join(".") + REVERSE_SUFFIX_V4
            }
            IpAddr::V6(address) => {
                // The digits are reversed too, so the low digit of each octet comes first.
                let labels =
                    address.octets().map(|octet| format!("{:x}.{:x}", octet & 0xf, octet >> 4));
                labels.into_iter().rev().collect::<Vec<_>>().join(".") + REVERSE_SUFFIX_V6
            }
        }
    }

    #[test]
    fn reverse_names_roundtrip() {
        for address in ["10.0.0.2", "255.1.0.9", "fd00::1:2", "2001:db8::ffff"] {
            let address: IpAddr = address.parse().unwrap();
            assert_eq!(parse_reverse(&reverse_name(address)), Some(address));
        }
        for invalid in [
            "in-addr.arpa",
            "1.2.3.in-addr.arpa",
            "1.2.3.4.5.in-addr.arpa",
            "256.2.3.4.in-addr.arpa",
            "x.ip6.arpa",
            "web",
        ] {
            assert_eq!(parse_reverse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn names_are_lower_case_and_have_no_empty_labels() {
        assert_eq!(normalize(&parse("Web_1.FRONT").unwrap()).unwrap(), "web_1.front");
        assert_eq!(normalize(&Name::root()), None);
        assert!(parse("a..b").is_none());
    }
}
