//! The values of `--insecure-registry`.

use std::net::IpAddr;

use crate::client::proxy::network_contains;
use crate::client::url::Origin;

/// A registry as `host` or `host:port`, or a network with registries.
enum Entry {
    Name(String),
    Network { address: IpAddr, prefix_len: u32 },
}

impl Entry {
    /// Parses `10.0.0.0/8` or `reg.example:5000`. Like Docker, ignores scheme and path of a URL.
    fn parse(value: &str) -> Option<Self> {
        let text = value.split_once("://").map_or(value.trim(), |(_scheme, rest)| rest.trim_end());
        let (host, suffix) = text.split_once('/').unwrap_or((text, ""));
        if let (Ok(address), Ok(prefix_len)) = (host.parse::<IpAddr>(), suffix.parse::<u32>()) {
            return Some(Self::Network { address, prefix_len });
        }
        Some(Self::Name(Origin::parse_https(host)?.to_string()))
    }
}

/// Whether `list` has one of the server's `names` (its own and its registry's), or a network with
/// its literal address: names are not resolved. The client has warned about invalid entries.
pub(super) fn is_listed(list: &[String], origin: &Origin, names: &[String]) -> bool {
    list.iter().filter_map(|text| Entry::parse(text)).any(|entry| match entry {
        Entry::Name(name) => names.contains(&name),
        Entry::Network { address, prefix_len } => {
            origin.ip().is_some_and(|ip| network_contains(address, prefix_len, ip))
        }
    })
}

/// Whether a value of `--insecure-registry` has the form of a name or a network.
pub(crate) fn is_valid(text: &str) -> bool {
    Entry::parse(text).is_some()
}
