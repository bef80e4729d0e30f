//! `swarmctl compose port`

use std::net::{Ipv4Addr, SocketAddr};

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use types::network::PublishedPort;

use super::existing::Existing;
use super::project::ProjectFlags;
use crate::container::ls::is_running;

/// Print the address at which a port of a service is published
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose port web 80
  swarmctl compose port --protocol udp --index 2 dns 53")]
pub(super) struct Port {
    /// Number of the container if the service has several
    #[arg(long, value_name = "NUMBER")]
    index: Option<u64>,
    /// Protocol of the port
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp", "sctp"])]
    protocol: String,
    /// Service name
    service: String,
    /// Port in the container
    port: u16,
}

impl Port {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let existing = Existing::find(host, flags, std::slice::from_ref(&self.service)).await?;
        let container = existing.container(&self.service, self.index)?;
        let name = &container.name;
        if !is_running(container) {
            return Err(Error::Failed(format!("container {name} does not run")));
        }
        for port in &container.ports {
            let port: PublishedPort = port.clone().try_into()?;
            let matches =
                port.target_port == self.port && port.protocol.to_string() == self.protocol;
            // The published port is 0 if the port is only exposed.
            if matches && port.published_port != 0 {
                let ip = port.host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
                return Ok(output::line(SocketAddr::new(ip, port.published_port))?);
            }
        }
        Err(Error::Failed(format!(
            "container {name} does not publish port {}/{}",
            self.port, self.protocol
        )))
    }
}
