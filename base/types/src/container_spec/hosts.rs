//! Entries for `/etc/hosts` in containers.

use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Docker's placeholder for the address of the node.
const HOST_GATEWAY: &str = "host-gateway";

/// An entry for `/etc/hosts`, written as `IP NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(into = "String", try_from = "String")]
#[display("{address} {name}")]
pub struct HostAlias {
    pub address: HostAddress,
    pub name: String,
}

/// The address of a [`HostAlias`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum HostAddress {
    Ip(IpAddr),
    /// The address at which the container reaches its node, written as `host-gateway`.
    #[display("{HOST_GATEWAY}")]
    HostGateway,
}

impl FromStr for HostAddress {
    type Err = std::net::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            HOST_GATEWAY => Ok(Self::HostGateway),
            address => address.parse().map(Self::Ip),
        }
    }
}

impl From<HostAlias> for String {
    fn from(alias: HostAlias) -> Self {
        alias.to_string()
    }
}

impl TryFrom<String> for HostAlias {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let malformed = || format!("invalid host entry {text:?}: expected \"IP NAME\"");
        let (address, name) = text.split_once(' ').ok_or_else(malformed)?;
        Ok(Self { address: address.parse().map_err(|_| malformed())?, name: name.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_keep_their_text() {
        for text in ["10.0.0.5 db", "fd00::5 db", "host-gateway node"] {
            let alias = HostAlias::try_from(text.to_owned()).unwrap();
            assert_eq!(alias.to_string(), text);
        }
        for text in ["db", "10.0.0 db", "host_gateway db"] {
            let error = HostAlias::try_from(text.to_owned()).unwrap_err();
            assert!(error.contains("expected \"IP NAME\""), "{error}");
        }
    }
}
