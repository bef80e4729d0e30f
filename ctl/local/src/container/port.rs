//! `swarmctl container port`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::object::described;
use docker_wire::host_config::{PortBinding, PortMap};

/// List the published ports of a container, or a task of any node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container port web
  swarmctl container port web 80/tcp")]
pub struct Port {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "CONTAINER")]
    container: String,
    /// Only this port of the container
    #[arg(value_name = "PORT[/PROTOCOL]")]
    port: Option<String>,
}

impl Port {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let client = host.connect().await?.container(&self.container)?;
        let inspected = described(&client).await?;
        let lines = binding_lines(&inspected.network_settings.ports, self.port.as_deref());
        if let Some(port) = &self.port
            && lines.is_empty()
        {
            return Err(Error::Failed(format!(
                "no public port '{port}' published for {}",
                self.container
            )));
        }
        Ok(lines.into_iter().try_for_each(output::line)?)
    }
}

/// One line `PORT -> ADDRESS` per binding, or the addresses of `only_port`, which defaults to TCP.
fn binding_lines(ports: &PortMap, only_port: Option<&str>) -> Vec<String> {
    let wanted = only_port
        .map(|port| if port.contains('/') { port.to_owned() } else { format!("{port}/tcp") });
    let mut lines = vec![];
    for (port, bindings) in ports {
        if wanted.as_ref().is_some_and(|wanted| wanted != port) {
            continue;
        }
        for PortBinding { host_ip, host_port } in bindings.iter().flatten() {
            let ip = if host_ip.contains(':') { format!("[{host_ip}]") } else { host_ip.clone() };
            let address = format!("{ip}:{host_port}");
            lines.push(if wanted.is_some() { address } else { format!("{port} -> {address}") });
        }
    }
    lines.sort();
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_have_one_line_for_each_address() {
        let ports = json!({
            "80/tcp": [
                {"HostIp": "0.0.0.0", "HostPort": "8080"},
                {"HostIp": "::", "HostPort": "8080"},
            ],
            "53/udp": [{"HostIp": "127.0.0.1", "HostPort": "5353"}],
            "443/tcp": null,
        });
        let ports = docker_wire::json::convert(ports).unwrap();
        let all = ["53/udp -> 127.0.0.1:5353", "80/tcp -> 0.0.0.0:8080", "80/tcp -> [::]:8080"];
        assert_eq!(binding_lines(&ports, None), all);
        assert_eq!(binding_lines(&ports, Some("80")), ["0.0.0.0:8080", "[::]:8080"]);
        assert_eq!(binding_lines(&ports, Some("53/udp")), ["127.0.0.1:5353"]);
        assert!(binding_lines(&ports, Some("443")).is_empty());
        assert!(binding_lines(&PortMap::new(), None).is_empty());
    }
}
