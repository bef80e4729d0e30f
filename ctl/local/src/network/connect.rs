//! `swarmctl network connect` and `disconnect`. Both first try the local containers of this node,
//! and then send the request to the managers, which handle tasks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::parse::key_value;
use proto::control::{ConnectNetworkRequest, DisconnectNetworkRequest};
use proto::local;
use tonic::Code;
use types::network::predefined::canonical_key;

use super::scopes::{Found, Scopes};

/// Connect a container, or a running task, to a network
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl network create --attachable debug
  swarmctl network connect debug web.1
  swarmctl network connect --alias probe --ip 10.0.5.9 debug web.1
  swarmctl network connect tools my-container")]
pub struct Connect {
    /// Network name, ID or unique ID prefix
    network: String,
    /// Name, ID or unique ID prefix of the container or task
    #[arg(value_name = "CONTAINER|TASK")]
    container: String,
    /// Add a network-scoped alias for the container
    #[arg(long, value_name = "NAME")]
    alias: Vec<String>,
    /// Driver option on a network of this node, such as com.docker.network.endpoint.ifname=web0
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    driver_opt: Vec<(String, String)>,
    /// Resolve another container by this name, on a network of this node
    #[arg(long, value_name = "CONTAINER[:ALIAS]")]
    link: Vec<String>,
    /// The network with the highest priority provides the default gateway
    #[arg(long, value_name = "NUMBER", default_value_t = 0, allow_negative_numbers = true)]
    gw_priority: i64,
    /// IPv4 address [default: a free address]
    #[arg(long, value_name = "IPV4")]
    ip: Option<Ipv4Addr>,
    /// IPv6 address [default: a free address]
    #[arg(long, value_name = "IPV6")]
    ip6: Option<Ipv6Addr>,
    /// Link-local address on a network of this node
    #[arg(long, value_name = "IP")]
    link_local_ip: Vec<IpAddr>,
    /// MAC address on a network of this node [default: derived from the IP address]
    #[arg(long, value_name = "MAC", default_value = "", hide_default_value = true)]
    mac_address: String,
}

/// Disconnect a container or task from a network
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl network disconnect debug web.1")]
pub struct Disconnect {
    /// Network name, ID or unique ID prefix
    network: String,
    /// Name, ID or unique ID prefix of the container or task
    #[arg(value_name = "CONTAINER|TASK")]
    container: String,
    /// No effect; accepted for compatibility with Docker
    #[arg(short, long)]
    force: bool,
}

impl Connect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let ips = [self.ip.map(IpAddr::from), self.ip6.map(IpAddr::from)];
        let addresses = ips.iter().flatten().map(ToString::to_string).collect();
        let request = ConnectNetworkRequest {
            network: canonical_key(&self.network).to_owned(),
            task: self.container,
            aliases: self.alias,
            addresses,
        };
        let scopes = Scopes::connect(host).await?;
        let may_be_task = can_have_tasks(&scopes, &request.network).await?;
        if scopes.has_local() {
            let endpoint = local::NetworkEndpoint {
                network: scopes.key_for_container(&request.network).await?,
                aliases: request.aliases.clone(),
                ips: request.addresses.clone(),
                mac_address: self.mac_address.clone(),
                link_local_ips: self.link_local_ip.iter().map(ToString::to_string).collect(),
                driver_options: self.driver_opt.iter().cloned().collect(),
                gateway_priority: self.gw_priority,
            };
            let local_request = local::ConnectNetworkRequest {
                container: request.task.clone(),
                endpoint: Some(endpoint),
                links: self.link.clone(),
            };
            match scopes.local()?.connect_network(local_request).await {
                // The name can be that of a task, so the managers get the request below.
                Err(status) if may_be_task && status.code() == Code::NotFound => {}
                connected => return Ok(connected.map(drop)?),
            }
        }
        for (flag, is_set) in [
            ("driver-opt", !self.driver_opt.is_empty()),
            ("gw-priority", self.gw_priority != 0),
            ("link", !self.link.is_empty()),
            ("link-local-ip", !self.link_local_ip.is_empty()),
            ("mac-address", !self.mac_address.is_empty()),
        ] {
            if is_set {
                let problem = format!("--{flag} is only supported on networks of this node");
                return Err(Error::Usage(problem));
            }
        }
        scopes.swarm.connect_network(request).await?;
        Ok(())
    }
}

/// Whether a task could use this network. If so, a name that matches no local container is passed
/// on to the managers, which connect tasks.
async fn can_have_tasks(scopes: &Scopes, network: &str) -> Result<bool, Error> {
    match scopes.find(network).await {
        Ok(Found::Local(network)) => Ok(network.predefined && scopes.has_manager),
        Ok(Found::Swarm(_)) => Ok(true),
        // A worker cannot see swarm networks or connect tasks, so only its containers count.
        Err(error) if error.is_missing() && scopes.has_swarm && !scopes.has_manager => Ok(false),
        Err(error) => Err(error),
    }
}

impl Disconnect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let scopes = Scopes::connect(host).await?;
        let may_be_task = can_have_tasks(&scopes, &self.network).await?;
        if scopes.has_local() {
            let request = local::DisconnectNetworkRequest {
                container: self.container.clone(),
                network: scopes.key_for_container(&self.network).await?,
                force: self.force && !may_be_task,
            };
            match scopes.local()?.disconnect_network(request).await {
                Err(status) if may_be_task && status.code() == Code::NotFound => {}
                disconnected => return Ok(disconnected.map(drop)?),
            }
        }
        let request = DisconnectNetworkRequest {
            network: canonical_key(&self.network).to_owned(),
            task: self.container,
        };
        scopes.swarm.disconnect_network(request).await?;
        Ok(())
    }
}
