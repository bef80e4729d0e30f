//! The values of `--insecure-registry`.

use std::net::IpAddr;

use crate::client::proxy::network_contains;
use crate::client::url::Origin;

/// A registry, or a network with registries.
enum Entry {
    /// `host` or `host:port`.
    Name(String),
    /// Address and prefix length.
    Network(IpAddr, u32),
}

impl Entry {
    /// Like Docker, ignores the scheme of a URL.
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let text = text.split_once("://").map_or(text, |(_scheme, rest)| rest);
        let (name, rest) = text.split_once('/').unwrap_or((text, ""));
        Some(match (name.parse(), rest.parse()) {
            (Ok(network), Ok(prefix_len)) => Self::Network(network, prefix_len),
            _no_network => Self::Name(Origin::parse_https(name)?.to_string()),
        })
    }
}

/// Whether `list` has one of the server's `names` (`host[:port]`), or a network with its address.
pub(super) fn is_listed(list: &[String], origin: &Origin, names: &[String]) -> bool {
    let mut entries = list.iter().filter_map(|text| Entry::parse(text));
    entries.any(|entry| match entry {
        Entry::Name(name) => names.contains(&name),
        Entry::Network(network, prefix_len) => {
            origin.ip().is_some_and(|ip| network_contains(network, prefix_len, ip))
        }
    })
}

/// Whether a value of `--insecure-registry` has the form of a name or a network.
pub(crate) fn is_valid(text: &str) -> bool {
    Entry::parse(text).is_some()
}
