//! Filters and lookups of networks: those of a node, and those of its cluster.

use types::filter::Filters;
use types::network::{NetworkDriver, predefined};
use types::{Network, NetworkId};

use crate::is_match;

/// A network in a list.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub network: &'a Network,
    /// Whether it is `bridge`, `host` or `none`, which exist on every node.
    pub is_predefined: bool,
    /// Whether it belongs to one node, and not to the cluster.
    pub is_local: bool,
    pub is_used: bool,
}

impl Candidate<'_> {
    /// Whether the network passes the filters, whose keys are those of [`types::filter::NETWORK`].
    /// The values of `id` and `name` are regular expressions.
    pub fn matches(&self, filters: &Filters<'_>) -> bool {
        let visible_id = id(self.network, self.is_predefined);
        let spec = &self.network.spec;
        // As in Docker, the ingress network counts as builtin.
        let is_builtin = self.is_predefined || spec.ingress;
        let kind = if is_builtin { "builtin" } else { "custom" };
        let scope = if self.is_local { "local" } else { "swarm" };
        // Docker calls the driver of the network `none` "null".
        let is_null = |value: &str| spec.driver == NetworkDriver::None && value == "null";
        filters.any("id", |value| is_match(value, visible_id.as_str()))
            && filters.any("name", |value| is_match(value, &spec.name))
            && filters.any("driver", |value| spec.driver.to_string() == value || is_null(value))
            && filters.any("scope", |value| value.eq_ignore_ascii_case(scope))
            && filters.any("type", |value| value.eq_ignore_ascii_case(kind))
            && filters.flag("dangling", !self.is_used && !is_builtin)
            && filters.labels("label", &spec.labels)
    }
}

/// The ID that users see. For a predefined network, it is a fixed one and not the stored one.
pub fn id(network: &Network, is_predefined: bool) -> NetworkId {
    match predefined::id(&network.spec.name) {
        Some(fixed_id) if is_predefined => fixed_id,
        Some(_) | None => network.id,
    }
}

/// The ways to name a network.
#[derive(Clone, Copy, Debug)]
pub struct Keys<'a> {
    /// Empty for a predefined network, which [`select`] finds by its name or its fixed ID.
    pub id: &'a str,
    pub name: &'a str,
    /// Whether it belongs to one node, and not to the cluster.
    pub is_local: bool,
}

/// The networks that a key names by ID, name or ID prefix; several if the key is ambiguous.
pub fn select<T>(
    networks: impl IntoIterator<Item = T>,
    key: &str,
    keys: impl Fn(&T) -> Keys<'_>,
) -> Vec<T> {
    // The ID of a predefined network becomes its name.
    let key = predefined::canonical_key(key);
    let with_compared_name = networks.into_iter().map(|network| {
        let Keys { name, is_local, .. } = keys(&network);
        // Names of the cluster's networks ignore case. `syntax::key::select` compares exactly, so
        // such a name is replaced with the key that it matches.
        let compared_name = if !is_local && name.eq_ignore_ascii_case(key) { key } else { name };
        (compared_name.to_owned(), network)
    });
    let selected =
        syntax::key::select(with_compared_name, key, |(name, network)| (keys(network).id, name));
    selected.into_iter().map(|(_, network)| network).collect()
}

#[cfg(test)]
mod tests {
    use types::{Meta, NetworkSpec};

    use super::*;

    fn network(name: &str, driver: NetworkDriver) -> Network {
        Network {
            id: NetworkId::from_number(10),
            meta: Meta::default(),
            spec: NetworkSpec { name: name.into(), driver, ..NetworkSpec::default() },
            subnets: vec![],
        }
    }

    #[test]
    fn networks_are_filtered_as_in_docker() {
        let tools = network("tools", NetworkDriver::Bridge);
        let none = network("none", NetworkDriver::None);
        let custom =
            Candidate { network: &tools, is_predefined: false, is_local: true, is_used: false };
        let builtin = Candidate { network: &none, is_predefined: true, ..custom };
        // Each result is for `[tools, none]`. The ID of `tools` starts with zeros, and the fixed ID
        // of `none` consists of the digit 2.
        for (text, expected) in [
            ("id=00000", [true, false]),
            ("id=222", [false, true]),
            ("id=^2+$", [false, true]),
            ("name=ool", [true, false]),
            ("name=^tools$", [true, false]),
            ("name=^ool", [false, false]),
            ("name=^(t|n)o", [true, true]),
            ("name=(", [false, false]),
            ("driver=bridge", [true, false]),
            ("driver=none", [false, true]),
            ("driver=null", [false, true]),
            ("scope=swarm", [false, false]),
            ("scope=Local", [true, true]),
            ("type=custom", [true, false]),
            ("dangling=true", [true, false]),
            ("label=a", [false, false]),
        ] {
            let parsed = crate::parse_filters(text);
            let filters = Filters::new(&parsed, types::filter::NETWORK).unwrap();
            let found = [custom, builtin].map(|candidate| candidate.matches(&filters));
            assert_eq!(found, expected, "{text}");
        }
    }
}
