//! Driver options of local networks: their validation, and their defaults for bridges.

use std::net::{IpAddr, Ipv4Addr};

use network::{
    BRIDGE_NAME_OPTION, DEFAULT_BRIDGE, INTERFACE_PREFIX_OPTION, ISOLATION_OPTION, LinkName,
    MASQUERADE_OPTION, SOURCE_OPTION, is_bridge_name, is_interface_name,
};
pub(crate) use types::docker_names::HOST_ADDRESS_OPTION;
use types::docker_names::{BRIDGE_OPTIONS, COMMON_OPTIONS, MTU_OPTION};
use types::network::NetworkDriver;
use types::{Labels, NetworkSpec};

// These three support only Docker's defaults: `false`, `nat` and `nat`.
const DEFAULT_BRIDGE_OPTION: &str = "com.docker.network.bridge.default_bridge";
const GATEWAY_V4_OPTION: &str = "com.docker.network.bridge.gateway_mode_ipv4";
const GATEWAY_V6_OPTION: &str = "com.docker.network.bridge.gateway_mode_ipv6";

/// The settings of the daemon for the bridges of this node.
#[derive(Clone, Debug, Default)]
pub struct BridgeDefaults {
    /// On the default bridge, the address of published ports for which the user names none.
    pub address: Option<IpAddr>,
    /// Options of new networks.
    pub options: Labels,
}

impl BridgeDefaults {
    /// Reads and checks `bridge=KEY=VALUE`.
    pub fn parse_option(text: &str) -> Result<(String, String), String> {
        let option = text.strip_prefix("bridge=").and_then(|rest| rest.split_once('='));
        let (key, value) = option.ok_or("use bridge=KEY=VALUE: other drivers have no defaults")?;
        let option = (key.to_owned(), value.to_owned());
        check(&NetworkSpec {
            driver: NetworkDriver::Bridge,
            options: [option.clone()].into(),
            ..NetworkSpec::default()
        })?;
        Ok(option)
    }

    /// Adds the default options that a new bridge network does not set itself.
    pub(super) fn apply(&self, spec: &mut NetworkSpec) {
        if spec.driver == NetworkDriver::Bridge && !spec.config_only {
            for (key, value) in &self.options {
                spec.options.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
    }
}

/// The options of the default bridge. Clients recognize it by [`DEFAULT_BRIDGE_OPTION`].
pub(super) fn default_bridge_options() -> Labels {
    let name = LinkName::bridge(DEFAULT_BRIDGE).to_string();
    let options = [
        (DEFAULT_BRIDGE_OPTION, "true"),
        (ISOLATION_OPTION, "true"), // Docker's `enable_icc`: containers reach each other.
        (MASQUERADE_OPTION, "true"),
        (HOST_ADDRESS_OPTION, "0.0.0.0"),
        (BRIDGE_NAME_OPTION, name.as_str()),
    ];
    options.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// Rejects invalid values, and unknown options: a mistyped restriction would have no effect.
pub(super) fn check(spec: &NetworkSpec) -> Result<(), String> {
    let driver = spec.driver;
    let driver_options = match driver {
        NetworkDriver::Macvlan => &["parent", "macvlan_mode"][..],
        NetworkDriver::Ipvlan => &["parent", "ipvlan_mode"],
        // The caller has rejected all of these except bridges.
        NetworkDriver::Bridge
        | NetworkDriver::Overlay
        | NetworkDriver::Host
        | NetworkDriver::None => BRIDGE_OPTIONS,
    };
    let known = [driver_options, COMMON_OPTIONS].concat();
    for (key, value) in &spec.options {
        if !known.contains(&key.as_str()) {
            return Err(format!(
                "driver {driver} does not support option {key:?}: valid options are {}",
                known.join(", ")
            ));
        }
        if let Some(allowed) = allowed_values_if_invalid(key, value) {
            return Err(format!("{value:?} is not a valid value of option {key}: use {allowed}"));
        }
    }
    let needs_parent = matches!(driver, NetworkDriver::Macvlan | NetworkDriver::Ipvlan);
    if needs_parent && !spec.options.contains_key("parent") {
        return Err(format!("driver {driver} requires a parent interface: use --opt parent=NAME"));
    }
    Ok(())
}

fn allowed_values_if_invalid(key: &str, value: &str) -> Option<&'static str> {
    let (is_valid, allowed) = match key {
        ISOLATION_OPTION | MASQUERADE_OPTION => {
            (["true", "false"].contains(&value), "true or false")
        }
        HOST_ADDRESS_OPTION | SOURCE_OPTION => {
            (value.parse::<Ipv4Addr>().is_ok(), "an IPv4 address")
        }
        MTU_OPTION | "mtu" => (value.parse::<u16>().is_ok_and(|mtu| mtu >= 576), "576 to 65535"),
        BRIDGE_NAME_OPTION => (
            is_bridge_name(value),
            "up to 15 letters, digits, '_', '.' and '-' that do not start with sw-",
        ),
        // The name must have room for an interface number of two digits.
        INTERFACE_PREFIX_OPTION => (
            !value.is_empty() && is_interface_name(&format!("{value}00")),
            "up to 13 letters, digits, '_', '.' and '-'",
        ),
        DEFAULT_BRIDGE_OPTION => (value == "false", "false"),
        GATEWAY_V4_OPTION | GATEWAY_V6_OPTION => (value == "nat", "nat"),
        _ => return None, // The values of `parent` and of the modes are not checked here.
    };
    (!is_valid).then_some(allowed)
}
