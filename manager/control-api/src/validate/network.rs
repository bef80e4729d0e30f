//! Validates networks: drivers, options, address pools and reserved labels.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use types::address_conflict::overlap;
use types::docker_names::{MTU_OPTION, VXLAN_IDS_OPTION};
use types::network::{
    AddressPool, NetworkDriver, PROXY_ADDRESS_DEFAULT, PROXY_ADDRESS_OPTION, VNI_MAX,
};
use types::{Labels, NetworkSpec};

use super::{Checked, Invalid, check_count, labels, name};

/// Maximum number of subnets per network. Each subnet needs a VXLAN device and a bridge on every
/// node.
pub(crate) const POOLS_MAX: usize = 32;
/// Valid MTU: from the minimum of IPv4 to the maximum of the kernel.
const MTU_RANGE: std::ops::RangeInclusive<u32> = 576..=65_535;
/// Minimum prefix length of a subnet, as protection against typos.
const PREFIX_MIN_V4: u8 = 8;
const PREFIX_MIN_V6: u8 = 32;
/// Maximum prefix length, which has space for the gateway and one task.
const PREFIX_MAX_V4: u8 = 30;
const PREFIX_MAX_V6: u8 = 126;

/// The ranges with which no subnet may overlap, and their purposes.
const RESERVED_RANGES: [(&str, &str); 7] = [
    ("0.0.0.0/8", "this network"),
    ("127.0.0.0/8", "loopback"),
    ("169.254.0.0/16", "link-local"),
    ("224.0.0.0/3", "multicast and reserved"),
    ("::/16", "loopback and mapped addresses"),
    ("fe80::/10", "link-local"),
    ("ff00::/8", "multicast"),
];

/// Maximum length of the name of an interface in Linux.
const INTERFACE_LEN_MAX: usize = 15;

/// Driver option for the MTU, and its short form.
const MTU_KEYS: [&str; 2] = [MTU_OPTION, "mtu"];
/// Driver option for the interface of the node to which a macvlan or ipvlan network connects.
const PARENT_KEY: &str = "parent";

/// Validates a network, as far as possible without the cluster.
pub fn network_spec(spec: &NetworkSpec) -> Checked {
    name("Name", &spec.name)?;
    labels("Labels", &spec.labels)?;
    check_driver(spec)?;
    if !spec.ipv4 {
        return Err(Invalid::new("EnableIPv4", "IPv4 cannot be disabled: use --ipv6 to add IPv6"));
    }
    check_combinations(spec)?;
    check_options(spec)?;
    check_pools(spec)
}

fn check_driver(spec: &NetworkSpec) -> Checked {
    if !matches!(spec.driver, NetworkDriver::Host | NetworkDriver::None) {
        return Ok(());
    }
    let problem = format!(
        "network {:?} is predefined on every node: use it, or select driver overlay, bridge, \
         macvlan or ipvlan",
        spec.driver.to_string()
    );
    Err(Invalid::new("DriverConfiguration.Name", problem))
}

/// Rejects combinations of settings that exclude each other.
fn check_combinations(spec: &NetworkSpec) -> Checked {
    let is_overlay = spec.driver == NetworkDriver::Overlay;
    let invalid = |field: &str, problem: &str| Err(Invalid::new(field, problem));
    if spec.ingress && !is_overlay {
        return invalid("Ingress", "an ingress network must be an overlay network: use -d overlay");
    }
    if spec.ingress && spec.attachable {
        return invalid("Attachable", "the ingress network cannot be attachable");
    }
    if spec.ingress && spec.internal {
        return invalid("Internal", "the ingress network cannot be internal");
    }
    if spec.encrypted && !is_overlay {
        return invalid(
            "DriverConfiguration.Options[\"encrypted\"]",
            "only overlay networks support encryption: use -d overlay, or omit the option",
        );
    }
    if spec.config_only && (spec.ingress || spec.attachable || spec.internal) {
        let problem = "a configuration-only network cannot be ingress, attachable or internal";
        return invalid("ConfigOnly", problem);
    }
    if spec.config_only && spec.config_from.is_some() {
        return invalid("ConfigFrom", "a configuration-only network cannot use --config-from");
    }
    if spec.config_only && is_overlay {
        return invalid(
            "ConfigOnly",
            "configuration-only networks require driver bridge, macvlan or ipvlan: select it \
             with -d",
        );
    }
    if spec.config_from.is_some() && is_overlay {
        return invalid(
            "ConfigFrom",
            "overlay networks do not support --config-from: use -d bridge, macvlan or ipvlan, or \
             omit it",
        );
    }
    let has_own_settings = !spec.pools.is_empty() || !spec.options.is_empty() || spec.ipv6;
    if spec.config_from.is_some() && has_own_settings {
        let problem = "the configuration contains subnets, options and --ipv6: omit them";
        return invalid("ConfigFrom", problem);
    }
    Ok(())
}

fn check_options(spec: &NetworkSpec) -> Checked {
    let field = |key: &str| format!("DriverConfiguration.Options[{key:?}]");
    for (key, value) in &spec.options {
        check_option(&field(key), spec, key, value)?;
    }
    let needs_parent = matches!(spec.driver, NetworkDriver::Macvlan | NetworkDriver::Ipvlan)
        && spec.config_from.is_none();
    if needs_parent && !spec.options.contains_key(PARENT_KEY) {
        let problem =
            format!("driver {} requires a parent interface: use --opt parent=NAME", spec.driver);
        return Err(Invalid::new(field(PARENT_KEY), problem));
    }
    Ok(())
}

/// Rejects unknown options. Otherwise, a typo in `encrypted` would result in plaintext traffic.
fn check_option(field: &str, spec: &NetworkSpec, key: &str, value: &str) -> Checked {
    let invalid = |problem: String| Err(Invalid::new(field, problem));
    let check_mode = |modes: &[&str]| {
        if modes.contains(&value) {
            return Ok(());
        }
        invalid(format!("{value:?} is not a valid mode: valid values are {}", modes.join(", ")))
    };
    match key {
        _ if MTU_KEYS.contains(&key) => {
            if value.parse().is_ok_and(|mtu: u32| MTU_RANGE.contains(&mtu)) {
                return Ok(());
            }
            let (min, max) = MTU_RANGE.into_inner();
            invalid(format!("{value:?} is not a valid MTU: it must be {min} to {max}"))
        }
        // This option is only valid if it has taken effect in the spec.
        "encrypted" if spec.encrypted => Ok(()),
        _ if !driver_keys(spec).contains(&key) => invalid(unknown_option_message(spec)),
        VXLAN_IDS_OPTION => check_vxlan_ids(field, value, spec.pools.len()),
        // `proxy_address` parses this option, and returns `None` if its value is invalid.
        PROXY_ADDRESS_OPTION if spec.proxy_address().is_none() => invalid(format!(
            "{value:?} is not a private IPv4 address, such as {PROXY_ADDRESS_DEFAULT}"
        )),
        PARENT_KEY => check_interface(field, value),
        "macvlan_mode" => check_mode(&["bridge", "private", "vepa", "passthru"]),
        "ipvlan_mode" => check_mode(&["l2", "l3", "l3s"]),
        "ipvlan_flag" => check_mode(&["bridge", "private", "vepa"]),
        _ => Ok(()),
    }
}

/// The options that the driver of a network supports, apart from the MTU and encryption.
fn driver_keys(spec: &NetworkSpec) -> &'static [&'static str] {
    match spec.driver {
        NetworkDriver::Overlay if spec.ingress => &[VXLAN_IDS_OPTION, PROXY_ADDRESS_OPTION],
        NetworkDriver::Overlay => &[VXLAN_IDS_OPTION],
        NetworkDriver::Macvlan => &[PARENT_KEY, "macvlan_mode"],
        NetworkDriver::Ipvlan => &[PARENT_KEY, "ipvlan_mode", "ipvlan_flag"],
        NetworkDriver::Bridge | NetworkDriver::Host | NetworkDriver::None => &[],
    }
}

fn unknown_option_message(spec: &NetworkSpec) -> String {
    let mut keys = if spec.driver == NetworkDriver::Overlay { vec!["encrypted"] } else { vec![] };
    keys.extend_from_slice(driver_keys(spec));
    keys.extend(MTU_KEYS);
    let list = keys.join(", ");
    format!("driver {} does not support this option: valid options are {list}", spec.driver)
}

fn check_vxlan_ids(field: &str, value: &str, pool_count: usize) -> Checked {
    let parse =
        |text: &str| text.trim().parse::<u32>().ok().filter(|id| (1..=VNI_MAX).contains(id));
    let Some(ids) = value.split(',').map(parse).collect::<Option<Vec<u32>>>() else {
        let problem = format!("{value:?} is not a list of valid VXLAN IDs: use 1 to {VNI_MAX}");
        return Err(Invalid::new(field, problem));
    };
    if ids.iter().collect::<BTreeSet<_>>().len() < ids.len() {
        return Err(Invalid::new(field, format!("{value:?} contains duplicates")));
    }
    // A network without a requested subnet gets one from the default pools.
    let subnet_count = pool_count.max(1);
    if ids.len() > subnet_count {
        let problem =
            format!("{} VXLAN IDs exceed the number of subnets, {subnet_count}", ids.len());
        return Err(Invalid::new(field, problem));
    }
    Ok(())
}

/// Validates the name of a network interface.
pub(super) fn check_interface(field: &str, name: &str) -> Checked {
    let is_valid = (1..=INTERFACE_LEN_MAX).contains(&name.len())
        && name != "."
        && name != ".."
        && name.chars().all(|symbol| symbol.is_ascii_graphic() && symbol != '/');
    if is_valid {
        return Ok(());
    }
    let problem = format!(
        "{name:?} is not a valid interface name: use 1 to {INTERFACE_LEN_MAX} characters without \
         spaces and '/'"
    );
    Err(Invalid::new(field, problem))
}

fn check_pools(spec: &NetworkSpec) -> Checked {
    check_count("IPAMOptions.Configs", spec.pools.len(), "subnets", POOLS_MAX)?;
    for (index, pool) in spec.pools.iter().enumerate() {
        let field = format!("IPAMOptions.Configs[{index}]");
        check_subnet(&format!("{field}.Subnet"), pool.subnet)?;
        check_pool(&field, pool)?;
        let mut earlier_subnets = spec.pools[..index].iter().map(|other| other.subnet);
        if let Some(other) = earlier_subnets.find(|other| overlap(other, &pool.subnet)) {
            let problem = format!("ipam configuration: {} overlaps with {other}", pool.subnet);
            return Err(Invalid::new(format!("{field}.Subnet"), problem));
        }
    }
    let ipv6_count = spec.pools.iter().filter(|pool| matches!(pool.subnet, IpNet::V6(_))).count();
    // A network without an IPv4 subnet gets one from the default pools.
    let ipv4_count = (spec.pools.len() - ipv6_count).max(1);
    if ipv6_count > 0 && !spec.ipv6 {
        let problem = "ipam configuration: an IPv6 subnet requires --ipv6";
        return Err(Invalid::new("IPAMOptions.Configs", problem));
    }
    if ipv6_count > ipv4_count {
        let problem = format!(
            "ipam configuration: {ipv6_count} IPv6 subnets for {ipv4_count} IPv4 subnets: every \
             task has an address of each family, so use at most as many"
        );
        return Err(Invalid::new("IPAMOptions.Configs", problem));
    }
    Ok(())
}

/// Validates the subnet of a network or an address pool.
pub(super) fn check_subnet(field: &str, subnet: IpNet) -> Checked {
    let invalid =
        |problem: String| Err(Invalid::new(field, format!("ipam configuration: {problem}")));
    if subnet != subnet.trunc() {
        return invalid(format!("{subnet} is a host address: did you mean {}?", subnet.trunc()));
    }
    let (min, max) = match subnet {
        IpNet::V4(_) => (PREFIX_MIN_V4, PREFIX_MAX_V4),
        IpNet::V6(_) => (PREFIX_MIN_V6, PREFIX_MAX_V6),
    };
    if !(min..=max).contains(&subnet.prefix_len()) {
        return invalid(format!("invalid prefix length in {subnet}: it must be /{min} to /{max}"));
    }
    for (text, purpose) in RESERVED_RANGES {
        let range: IpNet = text.parse().expect("the ranges in the table are valid");
        if overlap(&range, &subnet) {
            return invalid(format!(
                "{subnet} overlaps with {range}, which is reserved for {purpose}: use a private \
                 subnet, such as 10.1.0.0/24 or fd00:1::/64"
            ));
        }
    }
    Ok(())
}

fn check_pool(field: &str, pool: &AddressPool) -> Checked {
    let invalid = |part: &str, problem: String| {
        Err(Invalid::new(format!("{field}.{part}"), format!("ipam configuration: {problem}")))
    };
    let subnet = pool.subnet;
    if let Some(range) = pool.range
        && (range != range.trunc() || !subnet.contains(&range))
    {
        return invalid("IPRange", format!("{range} is not inside {subnet}"));
    }
    let is_host_address = |address: &IpAddr| {
        subnet.contains(address)
            && *address != subnet.network()
            && (address.is_ipv6() || *address != subnet.broadcast())
    };
    if let Some(gateway) = pool.gateway
        && !is_host_address(&gateway)
    {
        return invalid("Gateway", format!("{gateway} is not a host address of {subnet}"));
    }
    let mut used: Vec<IpAddr> = pool.gateway.into_iter().collect();
    for (name, address) in &pool.aux {
        if !is_host_address(address) {
            let problem = format!("{name}={address} is not a host address of {subnet}");
            return invalid("AuxiliaryAddresses", problem);
        }
        if used.contains(address) {
            return invalid("AuxiliaryAddresses", format!("{name}={address} is already in use"));
        }
        used.push(*address);
    }
    Ok(())
}

/// True if the labels contain one that only the daemon can set.
#[must_use]
pub fn has_reserved_label(labels: &Labels) -> bool {
    labels.contains_key("com.docker.swarm.predefined")
}
