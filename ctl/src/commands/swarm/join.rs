//! `swarmctl join`

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::membership::AvailabilityFlag;
use ctl_client::flags::secret_input;
use ctl_client::output;
use proto::daemon::{JoinRequest, ReconnectRequest};
use proto::objects::NodeRole;

const DEFAULT_PORT: u16 = 2377;

/// Join a swarm as a worker or manager
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl join --token SWMTKN-1-... 10.0.0.1:2377
  swarmctl join --token-file /root/token 10.0.0.1
  ssh manager swarmctl join-token -q worker | swarmctl join --token - 10.0.0.1
  swarmctl join --reconnect 10.0.0.9     The manager of this node has a new address

Other processes can read command-line arguments. Use --token-file or --token - instead.")]
pub(crate) struct Join {
    /// Manager address
    #[arg(value_name = "HOST[:PORT]")]
    remote: String,
    /// Join token, or - for standard input
    #[arg(long, conflicts_with = "token_file")]
    token: Option<String>,
    /// File with the join token, or - for standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Advertised address [default: the address that the manager sees]
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
    /// Address or interface for container traffic [default: the advertised address]
    #[arg(long, value_name = "IP|INTERFACE")]
    data_path_addr: Option<String>,
    /// Listen address for cluster traffic
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "0.0.0.0:2377")]
    listen_addr: String,
    /// Availability of the node
    #[arg(long, value_enum, ignore_case = true, default_value = "active")]
    availability: AvailabilityFlag,
    /// Stay the same node, and look for its managers at this address; needs no token
    #[arg(
        long,
        conflicts_with_all = ["token", "token_file", "advertise_addr", "data_path_addr", "listen_addr", "availability"]
    )]
    reconnect: bool,
}

impl Join {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        if self.reconnect {
            let request = ReconnectRequest { remote_addrs: vec![with_default_port(&self.remote)] };
            host.connect().await?.daemon()?.reconnect(request).await?;
            return Ok(output::line("This node is connected to its swarm.")?);
        }
        let token =
            secret_input::from_flag_or_file("token", self.token, self.token_file.as_deref())?;
        let request = JoinRequest {
            remote_addr: with_default_port(&self.remote),
            token,
            listen_addr: self.listen_addr,
            advertise_addr: self.advertise_addr.unwrap_or_default(),
            data_path_addr: self.data_path_addr.unwrap_or_default(),
            availability: self.availability.to_wire(),
            ..JoinRequest::default()
        };
        let connection = host.connect().await?;
        let response = connection.daemon()?.join(request).await?;
        super::print_warnings(&response.warnings);
        let role = match response.role() {
            NodeRole::Worker => "worker",
            NodeRole::Manager => "manager",
        };
        Ok(output::line(format!("This node joined a swarm as a {role}."))?)
    }
}

fn with_default_port(addr: &str) -> String {
    if addr.parse::<std::net::Ipv6Addr>().is_ok() {
        return format!("[{addr}]:{DEFAULT_PORT}");
    }
    // The colons of an IPv6 address in brackets do not introduce a port.
    let after_brackets = addr.rsplit_once(']').map_or(addr, |(_, rest)| rest);
    if after_brackets.contains(':') { addr.to_owned() } else { format!("{addr}:{DEFAULT_PORT}") }
}

#[cfg(test)]
mod tests {
    #[test]
    fn missing_port_is_added() {
        for (addr, expected) in [
            ("10.0.0.1", "10.0.0.1:2377"),
            ("10.0.0.1:77", "10.0.0.1:77"),
            ("manager", "manager:2377"),
            ("fd00::1", "[fd00::1]:2377"),
            ("[fd00::1]", "[fd00::1]:2377"),
            ("[fd00::1]:77", "[fd00::1]:77"),
        ] {
            assert_eq!(super::with_default_port(addr), expected);
        }
    }
}
