//! Custom host-to-IP mappings, as `NAME:IP` or `NAME=IP`.

use types::container_spec::HostAlias;

/// Parses `NAME:IP` or `NAME=IP`. An IPv6 address can be in brackets. `host-gateway` instead of the
/// address stands for the node.
pub fn host(text: &str) -> Result<HostAlias, String> {
    let malformed =
        || "it must be NAME:IP, like db:10.0.0.5, db:[fd00::5] or node:host-gateway".to_owned();
    let (name, address) = split_mapping(text);
    let address = address.ok_or_else(malformed)?;
    match (name, address.parse()) {
        ("", _) | (_, Err(_)) => Err(malformed()),
        (name, Ok(address)) => Ok(HostAlias { address, name: name.to_owned() }),
    }
}

/// Selects mappings to remove: all with a name, or only `exact` if an address was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostMatch {
    name: String,
    exact: Option<HostAlias>,
}

/// Parses `NAME`, `NAME:IP` or `NAME=IP`.
pub fn host_match(text: &str) -> Result<HostMatch, String> {
    match split_mapping(text) {
        ("", _) => Err("it must be NAME or NAME:IP".to_owned()),
        (name, None) => Ok(HostMatch { name: name.to_owned(), exact: None }),
        (name, Some(_)) => Ok(HostMatch { name: name.to_owned(), exact: Some(host(text)?) }),
    }
}

impl HostMatch {
    pub fn matches(&self, alias: &HostAlias) -> bool {
        let Self { name, exact } = self;
        exact.as_ref().map_or(alias.name == *name, |exact| exact == alias)
    }
}

/// Splits the name from the address, and removes the brackets of an IPv6 address.
fn split_mapping(text: &str) -> (&str, Option<&str>) {
    let Some((name, address)) = text.split_once('=').or_else(|| text.split_once(':')) else {
        return (text.trim(), None);
    };
    let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    (name.trim(), Some(bare.unwrap_or(address)))
}

#[cfg(test)]
mod tests {
    use super::{host, host_match};

    #[test]
    fn name_and_address_are_required() {
        for (text, expected) in [
            ("db:10.0.0.5", "10.0.0.5 db"),
            ("db=10.0.0.5", "10.0.0.5 db"),
            ("db:fd00::5", "fd00::5 db"),
            ("db=fd00::5", "fd00::5 db"),
            ("db:[fd00::5]", "fd00::5 db"),
            ("db=[fd00::5]", "fd00::5 db"),
            ("host.docker.internal:host-gateway", "host-gateway host.docker.internal"),
            ("host.docker.internal=host-gateway", "host-gateway host.docker.internal"),
        ] {
            assert_eq!(host(text).map(|host| host.to_string()), Ok(expected.to_owned()));
        }
        for text in [
            "db",
            "db:",
            ":10.0.0.5",
            "=10.0.0.5",
            "db:[fd00::5",
            "db:10.0.0",
            "db:10.0.0.5:80",
            "db:gateway",
        ] {
            assert!(host(text).unwrap_err().contains("NAME:IP"), "{text}");
        }
    }

    #[test]
    fn mappings_are_matched_by_name_and_address() {
        let alias = host("db:10.0.0.5").unwrap();
        for (text, expected) in [
            ("db", true),
            ("db:10.0.0.5", true),
            ("db=10.0.0.5", true),
            ("db:10.0.0.6", false),
            ("web", false),
        ] {
            assert_eq!(host_match(text).unwrap().matches(&alias), expected, "{text}");
        }
        assert!(host_match("").is_err() && host_match("db:x").is_err());
    }
}
