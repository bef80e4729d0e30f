//! `swarmctl network create`

use std::net::IpAddr;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::parse::key_value;
use ctl_client::flags::parse::network::{PoolFlags, aux, pools, subnet};
use ctl_client::output;
use ipnet::IpNet;
use proto::control::CreateNetworkRequest;
use proto::local;
use types::NetworkSpec;
use types::network::NetworkDriver;

use super::scopes::Scopes;

/// Create a network
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  swarmctl network create web
  swarmctl network create --scope local --subnet 10.3.0.0/24 tools
  swarmctl network create --opt encrypted --subnet 10.1.0.0/24 --gateway 10.1.0.254 db
  swarmctl network create --ipv6 --subnet 10.2.0.0/24 --subnet fd00:2::/64 dual
  swarmctl network create --ingress --subnet 10.255.0.0/16 ingress
  swarmctl network create -d macvlan --opt parent=eth0 --subnet 192.168.1.0/24 lan
  swarmctl network create -d macvlan --config-only --opt parent=eth0.10 vlan10
  swarmctl network create -d macvlan --config-from vlan10 guests")]
pub struct Create {
    /// Network name
    name: String,
    /// Network driver: overlay, bridge, macvlan or ipvlan [default: overlay in a swarm, otherwise
    /// bridge]
    #[arg(short, long, value_name = "DRIVER", value_parser = driver)]
    driver: Option<NetworkDriver>,
    /// Subnet in CIDR format; repeatable [default: a free subnet of the default address pools]
    #[arg(long, value_name = "CIDR", value_parser = subnet)]
    subnet: Vec<IpNet>,
    /// Gateway of a subnet [default: the first address]
    #[arg(long, value_name = "IP")]
    gateway: Vec<IpAddr>,
    /// Allocate addresses from a sub-range
    #[arg(long, value_name = "CIDR", value_parser = subnet)]
    ip_range: Vec<IpNet>,
    /// Auxiliary address that is never allocated
    #[arg(long, value_name = "NAME=IP", value_parser = aux)]
    aux_address: Vec<(String, IpAddr)>,
    /// Enable manual container attachment
    #[arg(long)]
    attachable: bool,
    /// Restrict external access to the network
    #[arg(long)]
    internal: bool,
    /// Create the routing mesh network
    #[arg(long)]
    ingress: bool,
    /// Enable or disable IPv6 address assignment
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false")]
    #[arg(default_missing_value = "true", value_name = "true|false", hide_possible_values = true)]
    ipv6: bool,
    /// Enable or disable IPv4 address assignment
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true")]
    #[arg(default_missing_value = "true", value_name = "true|false", hide_possible_values = true)]
    ipv4: bool,
    /// Driver option, such as encrypted, mtu=1400 or parent=eth0
    #[arg(short, long = "opt", value_name = "KEY[=VALUE]", value_parser = key_value)]
    opt: Vec<(String, String)>,
    /// Network label
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    label: Vec<(String, String)>,
    /// Create a configuration-only network
    #[arg(long)]
    config_only: bool,
    /// Network from which to copy the configuration
    #[arg(long, value_name = "NETWORK")]
    config_from: Option<String>,
    /// Network scope: swarm, or local for this node only [default: swarm in a swarm, otherwise local]
    #[arg(long, value_name = "SCOPE", value_parser = ["swarm", "local"], hide_possible_values = true)]
    scope: Option<String>,
    /// IP address management driver
    #[arg(long, value_name = "DRIVER", value_parser = ["default"], default_value = "default")]
    // Only accepted for compatibility with Docker, and never read.
    ipam_driver: String,
    /// In a swarm, also create a network of this node unless the flags need the swarm, as Docker does
    #[arg(long, hide = true)]
    prefer_local: bool,
}

fn driver(text: &str) -> Result<NetworkDriver, String> {
    let name = text.to_ascii_lowercase();
    NetworkDriver::ALL
        .into_iter()
        .find(|driver| driver.to_string() == name)
        .ok_or_else(|| format!("unknown driver {text:?}: use overlay, bridge, macvlan or ipvlan"))
}

impl Create {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let scope = self.scope.clone();
        let has_driver_flag = self.driver.is_some();
        let prefers_local = self.prefer_local;
        let mut spec = self.into_spec()?;
        let scopes = Scopes::connect(host).await?;
        let needs_swarm = (has_driver_flag && spec.driver == NetworkDriver::Overlay)
            || spec.ingress
            || spec.encrypted;
        // Without --scope, the network is local only outside a swarm or with --prefer-local on a
        // node (not a remote client), and only if no flag requires a swarm.
        let is_local = match scope.as_deref() {
            Some(scope) => scope == "local",
            None => !needs_swarm && (!scopes.has_swarm || (prefers_local && scopes.has_local())),
        };
        scopes.check_name_is_free(&spec.name, is_local).await?;
        if is_local {
            if !has_driver_flag {
                spec.driver = NetworkDriver::Bridge;
            }
            let request = local::CreateNetworkRequest { spec: Some((&spec).into()) };
            let created = scopes.local()?.create(request).await?;
            return Ok(output::line(created.id)?);
        }
        let request = CreateNetworkRequest { spec: Some((&spec).into()) };
        let created = scopes.swarm.create_network(request).await?;
        output::warnings(&created.warnings);
        Ok(output::line(created.network.unwrap_or_default().id)?)
    }

    fn into_spec(self) -> Result<NetworkSpec, Error> {
        let mut options: types::Labels = self.opt.into_iter().collect();
        // In Docker, `encrypted` is a driver option, usually without a value. Here it is a field.
        let encrypted = match options.remove("encrypted").as_deref() {
            None | Some("false") => false,
            Some("" | "true") => true,
            Some(other) => {
                return Err(Error::Usage(format!(
                    "invalid value {other:?} for option encrypted: it must be true or false"
                )));
            }
        };
        let address_pools = pools(PoolFlags {
            subnets: self.subnet,
            ranges: self.ip_range,
            gateways: self.gateway,
            aux: self.aux_address,
        })
        .map_err(Error::Usage)?;
        Ok(NetworkSpec {
            name: self.name,
            labels: self.label.into_iter().collect(),
            driver: self.driver.unwrap_or(NetworkDriver::Overlay),
            options,
            ipv4: self.ipv4,
            ipv6: self.ipv6,
            internal: self.internal,
            attachable: self.attachable,
            ingress: self.ingress,
            encrypted,
            pools: address_pools,
            config_from: self.config_from,
            config_only: self.config_only,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::{FromArgMatches as _, Subcommand as _};

    use super::super::Command;
    use super::*;

    fn spec(words: &[&str]) -> Result<NetworkSpec, String> {
        let command = Command::augment_subcommands(clap::Command::new("network"));
        let words = ["network", "create"].iter().chain(words);
        let matches = command.try_get_matches_from(words).map_err(|error| error.to_string())?;
        match Command::from_arg_matches(&matches).map_err(|error| error.to_string())? {
            Command::Create(create) => create.into_spec().map_err(|error| error.to_string()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn flags_set_the_spec() {
        let plain = spec(&["web"]).unwrap();
        let expected = NetworkSpec { name: "web".into(), ..NetworkSpec::default() };
        assert_eq!(plain, expected, "overlay is the default");
        let line = "-d overlay --subnet 10.1.0.0/24 --subnet=fd00::/64 --gateway 10.1.0.9 \
                    --ip-range 10.1.0.128/25 --aux-address r=10.1.0.2 --attachable --internal \
                    --ipv6 -o encrypted -o mtu=1400 --label a=b db";
        let full = spec(&line.split(' ').collect::<Vec<_>>()).unwrap();
        assert!(full.encrypted && full.attachable && full.internal && full.ipv6 && full.ipv4);
        assert_eq!(full.pools.len(), 2);
        assert_eq!(full.options, [("mtu".into(), "1400".into())].into());
        assert!(!spec(&["--ipv4=false", "x"]).unwrap().ipv4, "rejected later by the managers");
        assert!(!spec(&["-o", "encrypted=false", "x"]).unwrap().encrypted);
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for (words, expected) in [
            (&["-d", "weave", "x"][..], "use overlay, bridge, macvlan or ipvlan"),
            (&["--subnet", "10.0.0.0", "x"], "it must be a subnet like"),
            (&["--gateway", "10.0.0.1", "x"], "no matching subnet for gateway"),
            (&["-o", "encrypted=yes", "x"], "it must be true or false"),
            (&["--scope", "global", "x"], "swarm"),
            (&[], "<NAME>"),
        ] {
            let error = spec(words).unwrap_err();
            assert!(error.contains(expected), "{words:?}: {error}");
        }
    }
}
