//! Flags for the networks and ports of a new container.

use std::mem::take;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use clap::Args;
use ctl_client::error::Error;
use ctl_client::flags::parse::csv;
use ctl_client::flags::parse::port::{exposed, ports};
use types::local::{NetworkEndpoint, NetworkMode};
use types::network::PublishedPort;
use types::network::predefined::canonical_key;

/// The default network, and its other name in Docker's API.
const BRIDGE: &str = "bridge";
const BRIDGE_ALIAS: &str = "default";

// `publish` and `expose` have a list for each flag, because its value can be a range.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct NetworkFlags {
    /// Connect to a network: bridge, host, none, container:CONTAINER, a name, or name=web,alias=www,ip=10.0.5.9
    #[arg(long, alias = "net", value_name = "NETWORK", value_parser = parse_endpoint)]
    network: Vec<NetworkEndpoint>,
    /// Add a network-scoped alias
    #[arg(long, alias = "net-alias", value_name = "NAME")]
    network_alias: Vec<String>,
    /// IPv4 address [default: a free address]
    #[arg(long, value_name = "IPV4")]
    ip: Option<Ipv4Addr>,
    /// IPv6 address [default: a free address]
    #[arg(long, value_name = "IPV6")]
    ip6: Option<Ipv6Addr>,
    /// Link-local address, such as 169.254.8.8
    #[arg(long, value_name = "IP")]
    link_local_ip: Vec<IpAddr>,
    /// MAC address, such as 92:d0:c6:0a:29:33
    #[arg(long, value_name = "ADDRESS", value_parser = parse_mac_address)]
    mac_address: Option<String>,
    /// Resolve another container by this name
    #[arg(long, value_name = "CONTAINER[:ALIAS]")]
    pub(super) link: Vec<String>,
    /// Publish a port on this node, such as 8080:80, 127.0.0.1:8080:80, 53:53/udp, or 8000-8010:80 for
    /// a free one of them
    #[arg(short, long, value_name = "PORT", value_parser = ports)]
    pub(super) publish: Vec<Vec<PublishedPort>>,
    /// Publish all exposed ports to random ports
    #[arg(short = 'P', long)]
    pub(super) publish_all: bool,
    /// Expose a port or a range of ports, such as 3000-3010/udp
    #[arg(long, value_name = "PORT", value_parser = exposed)]
    pub(super) expose: Vec<Vec<String>>,
}

impl NetworkFlags {
    /// Takes the network flags. A single `bridge`, `host`, `none` or `container:…` without settings
    /// yields only a mode; everything else yields [`NetworkMode::Listed`] and the endpoints.
    pub(super) fn take_networks(&mut self) -> Result<(NetworkMode, Vec<NetworkEndpoint>), Error> {
        let ips = [self.ip.map(IpAddr::from), self.ip6.map(IpAddr::from)];
        let flags = NetworkEndpoint {
            aliases: take(&mut self.network_alias),
            ips: ips.into_iter().flatten().collect(),
            mac_address: self.mac_address.take().unwrap_or_default(),
            link_local_ips: take(&mut self.link_local_ip),
            ..NetworkEndpoint::default()
        };
        let mut endpoints = take(&mut self.network);
        if endpoints.is_empty() {
            endpoints.push(endpoint_on(BRIDGE));
        }
        for endpoint in &mut endpoints {
            // The ID of a predefined network selects a mode, like its name.
            endpoint.network = canonical_key(&endpoint.network).to_owned();
        }
        // As in Docker, separate flags such as `--ip` apply to the first network.
        merge(&mut endpoints[0], flags)?;
        let first_mode = NetworkMode::new(&endpoints[0].network);
        let is_single_without_settings = endpoints == [endpoint_on(&endpoints[0].network)];
        if is_single_without_settings && !matches!(first_mode, NetworkMode::Named(_)) {
            return Ok((first_mode, vec![]));
        }
        let mut modes = endpoints.iter().map(|endpoint| NetworkMode::new(&endpoint.network));
        match modes.find(NetworkMode::is_exclusive) {
            Some(mode) => Err(Error::Usage(format!(
                "--network {mode} cannot be combined with other networks, addresses or aliases"
            ))),
            None => Ok((NetworkMode::Listed, endpoints)),
        }
    }
}

fn endpoint_on(network: &str) -> NetworkEndpoint {
    NetworkEndpoint { network: network.to_owned(), ..NetworkEndpoint::default() }
}

/// Adds settings of separate flags to those of `--network`.
fn merge(endpoint: &mut NetworkEndpoint, flags: NetworkEndpoint) -> Result<(), Error> {
    let conflict = |flag: &str| {
        Error::Usage(format!("--{flag} cannot be combined with the same setting in --network"))
    };
    if !flags.ips.is_empty() {
        if !endpoint.ips.is_empty() {
            return Err(conflict("ip"));
        }
        endpoint.ips = flags.ips;
    }
    if !flags.mac_address.is_empty() {
        if !endpoint.mac_address.is_empty() {
            return Err(conflict("mac-address"));
        }
        endpoint.mac_address = flags.mac_address;
    }
    endpoint.aliases.extend(flags.aliases);
    endpoint.link_local_ips.extend(flags.link_local_ips);
    Ok(())
}

/// Parses a value of `--network`: a name, or comma-separated `KEY=VALUE` fields.
fn parse_endpoint(text: &str) -> Result<NetworkEndpoint, String> {
    let mut endpoint = NetworkEndpoint::default();
    if text.contains('=') {
        for field in csv::fields(text)? {
            let (key, value) = field.split_once('=').unwrap_or((&field, ""));
            let invalid_address = || format!("{key} {value:?} is not a valid address");
            match key {
                "name" => value.clone_into(&mut endpoint.network),
                "alias" => endpoint.aliases.push(value.to_owned()),
                "ip" | "ip6" => {
                    let address: IpAddr = value.parse().map_err(|_| invalid_address())?;
                    if address.is_ipv6() != (key == "ip6") {
                        return Err(invalid_address());
                    }
                    endpoint.ips.push(address);
                }
                "link-local-ip" => {
                    endpoint.link_local_ips.push(value.parse().map_err(|_| invalid_address())?);
                }
                "driver-opt" => {
                    let problem = || format!("{key} {value:?} must be driver-opt=KEY=VALUE");
                    let (name, setting) = value.split_once('=').ok_or_else(problem)?;
                    endpoint.driver_options.insert(name.to_owned(), setting.to_owned());
                }
                "gw-priority" => {
                    let problem = |_| format!("{key} {value:?} is not a whole number");
                    endpoint.gateway_priority = value.parse().map_err(problem)?;
                }
                "mac-address" => endpoint.mac_address = parse_mac_address(value)?,
                _ => {
                    return Err(format!(
                        "unexpected key {key:?}: valid keys are name, alias, ip, ip6, link-local-ip, \
                         mac-address, driver-opt and gw-priority"
                    ));
                }
            }
        }
    } else {
        text.clone_into(&mut endpoint.network);
    }
    if endpoint.network.is_empty() {
        return Err("a network is required: use its name, or name=NAME".to_owned());
    }
    if endpoint.network == BRIDGE_ALIAS {
        BRIDGE.clone_into(&mut endpoint.network);
    }
    Ok(endpoint)
}

fn parse_mac_address(text: &str) -> Result<String, String> {
    let mac = types::network::parse_mac(text)
        .ok_or_else(|| format!("{text:?} is not a valid MAC address like 92:d0:c6:0a:29:33"))?;
    Ok(types::network::mac_text(&mac))
}

#[cfg(test)]
mod tests {
    use types::local::LocalSpec;
    use types::network::{Protocol, PublishMode};

    use super::super::flags::tests::try_spec;
    use super::*;

    fn parse(line: &str) -> Result<LocalSpec, String> {
        try_spec(&format!("{line} image")).map(|(spec, _task)| spec)
    }

    /// An endpoint with aliases and addresses, each separated by spaces.
    fn endpoint_with(name: &str, aliases: &str, ips: &str) -> NetworkEndpoint {
        NetworkEndpoint {
            aliases: aliases.split_whitespace().map(str::to_owned).collect(),
            ips: ips.split_whitespace().map(|ip| ip.parse().unwrap()).collect(),
            ..endpoint_on(name)
        }
    }

    #[test]
    fn single_networks_without_settings_are_modes() {
        for (line, mode) in [
            ("", "bridge"),
            ("--network default", "bridge"),
            ("--net host", "host"),
            // The short ID of the predefined network `host`.
            ("--network 111111111111", "host"),
            ("--network none", "none"),
            ("--network container:web", "container:web"),
            // `NetworkMode::Listed` is displayed as an empty text.
            ("--network front", ""),
        ] {
            let spec = parse(line).unwrap();
            assert_eq!(spec.network_mode.to_string(), mode, "{line}");
            assert_ne!(spec.networks.is_empty(), mode.is_empty(), "{line}");
        }
    }

    #[test]
    fn addresses_and_aliases_belong_to_the_first_network() {
        for (line, expected) in [
            (
                "--network a --network b --network-alias x --ip 10.0.0.5 --ip6 fd00::5",
                vec![endpoint_with("a", "x", "10.0.0.5 fd00::5"), endpoint_on("b")],
            ),
            (
                "--network name=a,alias=x,alias=y,ip=10.0.0.5 --network-alias z",
                vec![endpoint_with("a", "x y z", "10.0.0.5")],
            ),
            (
                "--mac-address 92-D0-c6-0a-29-33",
                vec![NetworkEndpoint {
                    mac_address: "92:d0:c6:0a:29:33".to_owned(),
                    ..endpoint_on("bridge")
                }],
            ),
        ] {
            assert_eq!(parse(line).unwrap().networks, expected, "{line}");
        }
        for (line, expected) in [
            ("--network host --network a", "--network host cannot be"),
            ("--network none --ip 10.0.0.5", "--network none cannot be"),
            ("--network name=a,ip=10.0.0.5 --ip 10.0.0.6", "--ip cannot"),
            ("--network alias=a", "a network is required"),
            ("--network name=a,ip=fd00::1", "is not a valid address"),
            ("--network name=a,speed=1", "unexpected key \"speed\""),
            ("--mac-address 1:2:3", "is not a valid MAC address"),
        ] {
            let problem = parse(line).unwrap_err();
            assert!(problem.contains(expected), "{line}: {problem}");
        }
    }

    #[test]
    fn ports_are_published_on_this_node() {
        let parsed =
            parse("-p 127.0.0.1:8080:80 -p 53/udp -P --expose 90-91/udp --expose 99").unwrap();
        let port = |target_port, published_port, host_ip: &str, protocol| PublishedPort {
            target_port,
            published_port,
            host_ip: host_ip.parse().ok(),
            protocol,
            mode: PublishMode::Host,
            ..PublishedPort::default()
        };
        let expected = [port(80, 8080, "127.0.0.1", Protocol::Tcp), port(53, 0, "", Protocol::Udp)];
        assert_eq!(parsed.ports, expected);
        assert!(parsed.publish_all);
        assert_eq!(parsed.exposed_ports, ["90/udp", "91/udp", "99/tcp"]);
        // The first flag offers a range of host ports for one port. The second has two fixed ports.
        let with_ranges = parse("-p 9100-9102:80 -p 81-82:81-82").unwrap();
        assert_eq!(with_ranges.ports.len(), 2);
        let [range] = &with_ranges.port_ranges[..] else { panic!("{with_ranges:?}") };
        assert_eq!((range.port.published_port, range.last), (9100, 9102));
        assert!(parse("--expose 80:80").is_err());
    }
}
