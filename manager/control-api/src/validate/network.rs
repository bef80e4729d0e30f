//! Validates networks: drivers, options and address pools.

use std::net::IpAddr;

use ipnet::IpNet;
use types::docker_names::{MTU_OPTION, VXLAN_IDS_OPTION};
use types::network::{
    AddressPool, NetworkDriver, PROXY_ADDRESS_DEFAULT, PROXY_ADDRESS_OPTION, VNI_MAX,
};
use types::{Labels, NetworkSpec};

use super::{Checked, Invalid, labels, name};

/// Maximum number of subnets per network. Each subnet needs a VXLAN device and a bridge on every
/// node.
const POOLS_MAX: usize = 32;
/// Valid MTU: from the minimum of IPv4 to the maximum of the kernel.
const MTU: std::ops::RangeInclusive<u32> = 576..=65_535;
/// Minimum prefix length of a subnet, as protection against typos.
const PREFIX_MIN_V4: u8 = 8;
const PREFIX_MIN_V6: u8 = 32;
/// Maximum prefix length, which has space for the gateway and one task.
const PREFIX_MAX_V4: u8 = 30;
const PREFIX_MAX_V6: u8 = 126;

/// Maximum length of the name of an interface in Linux.
const INTERFACE_LEN_MAX: usize = 15;

/// Driver option for the MTU, and its short form.
const MTU_KEYS: [&str; 2] = [MTU_OPTION, "mtu"];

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
    match spec.driver {
        NetworkDriver::Overlay
        | NetworkDriver::Bridge
        | NetworkDriver::Macvlan
        | NetworkDriver::Ipvlan => Ok(()),
        NetworkDriver::Host | NetworkDriver::None => Err(Invalid::new(
            "DriverConfiguration.Name",
            format!(
                "network {:?} is predefined on every node: use it, or select driver \
                 overlay, bridge, macvlan or ipvlan",
                spec.driver.to_string()
            ),
        )),
    }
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
        return invalid(
            "ConfigOnly",
            "a configuration-only network cannot be ingress, attachable \
             or internal",
        );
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
    if spec.config_from.is_some() {
        if is_overlay {
            return invalid(
                "ConfigFrom",
                "overlay networks do not support --config-from: use -d bridge, macvlan or ipvlan, or \
                 omit it",
            );
        }
        if !spec.pools.is_empty() || !spec.options.is_empty() || spec.ipv6 {
            return invalid(
                "ConfigFrom",
                "the configuration contains subnets, options and --ipv6: omit them",
            );
        }
    }
    Ok(())
}

/// Rejects unknown options. Otherwise, a typo in `encrypted` would result in plaintext traffic.
fn check_options(spec: &NetworkSpec) -> Checked {
    let known: &[&str] = match spec.driver {
        NetworkDriver::Overlay if spec.ingress => &[VXLAN_IDS_OPTION, PROXY_ADDRESS_OPTION],
        NetworkDriver::Overlay => &[VXLAN_IDS_OPTION],
        NetworkDriver::Macvlan => &["parent", "macvlan_mode"],
        NetworkDriver::Ipvlan => &["parent", "ipvlan_mode", "ipvlan_flag"],
        NetworkDriver::Bridge | NetworkDriver::Host | NetworkDriver::None => &[],
    };
    let modes: &[(&str, &[&str])] = &[
        ("macvlan_mode", &["bridge", "private", "vepa", "passthru"]),
        ("ipvlan_mode", &["l2", "l3", "l3s"]),
        ("ipvlan_flag", &["bridge", "private", "vepa"]),
    ];
    for (key, value) in &spec.options {
        let field = format!("DriverConfiguration.Options[{key:?}]");
        if MTU_KEYS.contains(&key.as_str()) {
            if !value.parse().is_ok_and(|mtu: u32| MTU.contains(&mtu)) {
                return Err(Invalid::new(
                    field,
                    format!("{value:?} is not a valid MTU: it must be 576 to 65535"),
                ));
            }
            continue;
        }
        let is_encryption = key == "encrypted" && spec.encrypted;
        if !is_encryption && !known.contains(&key.as_str()) {
            return Err(Invalid::new(field, unknown_option(spec, known)));
        }
        if key == VXLAN_IDS_OPTION {
            check_vxlan_ids(&field, value, spec.pools.len())?;
        }
        // `proxy_address` parses this option, and returns `None` if its value is invalid.
        if key == PROXY_ADDRESS_OPTION && spec.proxy_address().is_none() {
            let problem =
                format!("{value:?} is not a private IPv4 address, such as {PROXY_ADDRESS_DEFAULT}");
            return Err(Invalid::new(field, problem));
        }
        if key == "parent" {
            interface(&field, value)?;
        }
        if let Some((_, allowed)) = modes.iter().find(|(mode, _)| mode == key)
            && !allowed.contains(&value.as_str())
        {
            return Err(Invalid::new(
                field,
                format!("{value:?} is not a valid mode: valid values are {}", allowed.join(", ")),
            ));
        }
    }
    let needs_parent = matches!(spec.driver, NetworkDriver::Macvlan | NetworkDriver::Ipvlan)
        && spec.config_from.is_none();
    if needs_parent && !spec.options.contains_key("parent") {
        return Err(Invalid::new(
            "DriverConfiguration.Options[\"parent\"]",
            format!("driver {} requires a parent interface: use --opt parent=NAME", spec.driver),
        ));
    }
    Ok(())
}

fn unknown_option(spec: &NetworkSpec, known: &[&str]) -> String {
    let encrypted = (spec.driver == NetworkDriver::Overlay).then_some("encrypted");
    let all: Vec<&str> = encrypted.iter().chain(known).chain(&MTU_KEYS).copied().collect();
    format!(
        "driver {} does not support this option: valid options are {}",
        spec.driver,
        all.join(", ")
    )
}

fn check_vxlan_ids(field: &str, value: &str, subnets: usize) -> Checked {
    let ids: Vec<Option<u32>> = value.split(',').map(|id| id.trim().parse().ok()).collect();
    let valid = |id: &Option<u32>| id.is_some_and(|id| (1..=VNI_MAX).contains(&id));
    if !ids.iter().all(valid) {
        return Err(Invalid::new(
            field,
            format!("{value:?} is not a list of valid VXLAN IDs: use 1 to {VNI_MAX}"),
        ));
    }
    let mut distinct = ids.clone();
    distinct.sort_unstable();
    distinct.dedup();
    if distinct.len() < ids.len() {
        return Err(Invalid::new(field, format!("{value:?} contains duplicates")));
    }
    // A network without a requested subnet gets one from the default pools.
    if ids.len() > subnets.max(1) {
        return Err(Invalid::new(
            field,
            format!("{} VXLAN IDs exceed the number of subnets, {}", ids.len(), subnets.max(1)),
        ));
    }
    Ok(())
}

/// Validates the name of a network interface.
pub(super) fn interface(field: &str, name: &str) -> Checked {
    let is_valid = (1..=INTERFACE_LEN_MAX).contains(&name.len())
        && name != "."
        && name != ".."
        && name.chars().all(|c| c.is_ascii_graphic() && c != '/');
    if is_valid {
        return Ok(());
    }
    Err(Invalid::new(
        field,
        format!(
            "{name:?} is not a valid interface name: use 1 to 15 characters without spaces and '/'"
        ),
    ))
}

fn check_pools(spec: &NetworkSpec) -> Checked {
    if spec.pools.len() > POOLS_MAX {
        return Err(Invalid::new(
            "IPAMOptions.Configs",
            format!("{} subnets exceed the limit of {POOLS_MAX}", spec.pools.len()),
        ));
    }
    for (index, pool) in spec.pools.iter().enumerate() {
        let field = format!("IPAMOptions.Configs[{index}]");
        subnet(&format!("{field}.Subnet"), pool.subnet)?;
        check_pool(&field, pool)?;
        let earlier_subnets = spec.pools[..index].iter().map(|other| other.subnet);
        for other in earlier_subnets {
            if other.contains(&pool.subnet.network()) || pool.subnet.contains(&other.network()) {
                return Err(Invalid::new(
                    format!("{field}.Subnet"),
                    format!("ipam configuration: {} overlaps with {other}", pool.subnet),
                ));
            }
        }
    }
    let is_v6 = |pool: &&AddressPool| matches!(pool.subnet, IpNet::V6(_));
    let v6 = spec.pools.iter().filter(is_v6).count();
    let v4 = spec.pools.len() - v6;
    if v6 > 0 && !spec.ipv6 {
        return Err(Invalid::new(
            "IPAMOptions.Configs",
            "ipam configuration: an IPv6 subnet requires --ipv6",
        ));
    }
    // A network without an IPv4 subnet gets one from the default pools.
    if v6 > v4.max(1) {
        return Err(Invalid::new(
            "IPAMOptions.Configs",
            format!(
                "ipam configuration: {v6} IPv6 subnets for {} IPv4 subnets: every task has an \
                 address of each family, so use at most as many",
                v4.max(1)
            ),
        ));
    }
    Ok(())
}

/// Validates the subnet of a network or an address pool.
pub(super) fn subnet(field: &str, subnet: IpNet) -> Checked {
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
    let reserved: &[(&str, &str)] = match subnet {
        IpNet::V4(_) => &[
            ("0.0.0.0/8", "this network"),
            ("127.0.0.0/8", "loopback"),
            ("169.254.0.0/16", "link-local"),
            ("224.0.0.0/3", "multicast and reserved"),
        ],
        IpNet::V6(_) => &[
            ("::/16", "loopback and mapped addresses"),
            ("fe80::/10", "link-local"),
            ("ff00::/8", "multicast"),
        ],
    };
    for (range, purpose) in reserved {
        let range: IpNet = range.parse().expect("the ranges in the table are valid");
        if range.contains(&subnet.network()) || subnet.contains(&range.network()) {
            return invalid(format!(
                "{subnet} overlaps with {range}, which is reserved for {purpose}: use a private subnet, \
                 such as 10.1.0.0/24 or fd00:1::/64"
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
    let mut seen: Vec<IpAddr> = pool.gateway.into_iter().collect();
    for (name, address) in &pool.aux {
        if !is_host_address(address) {
            return invalid(
                "AuxiliaryAddresses",
                format!("{name}={address} is not a host address of {subnet}"),
            );
        }
        if seen.contains(address) {
            return invalid("AuxiliaryAddresses", format!("{name}={address} is already in use"));
        }
        seen.push(*address);
    }
    Ok(())
}

/// True if the labels contain one that only the daemon can set.
#[must_use]
pub fn is_reserved_label(labels: &Labels) -> bool {
    labels.contains_key("com.docker.swarm.predefined")
}
