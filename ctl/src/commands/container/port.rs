//! `swarmctl container port`

use clap::Args;
use serde_json::Value;

use crate::connection::connect::Host;
use crate::error::Error;
use crate::output;
use crate::output::object::container;

/// List the published ports of a container, or a task of any node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container port web
  swarmctl container port web 80/tcp")]
pub(crate) struct Port {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "CONTAINER")]
    container: String,
    /// Only this port of the container
    #[arg(value_name = "PORT[/PROTOCOL]")]
    port: Option<String>,
}

impl Port {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let mut containers = host.connect().await?.container(&self.container)?;
        let document = container(&mut containers, false).await?;
        let lines = lines(&document["NetworkSettings"]["Ports"], self.port.as_deref());
        if let (Some(port), []) = (&self.port, &lines[..]) {
            return Err(Error::Failed(format!(
                "no public port '{port}' published for {}",
                self.container
            )));
        }
        for line in lines {
            output::line(line)?;
        }
        Ok(())
    }
}

/// The addresses of all published ports with the ports of the container, or those of one port.
fn lines(ports: &Value, only: Option<&str>) -> Vec<String> {
    let only = only.map(|port| match port.contains('/') {
        true => port.to_owned(),
        false => format!("{port}/tcp"),
    });
    let mut lines = vec![];
    for (port, addresses) in ports.as_object().into_iter().flatten() {
        if only.as_ref().is_some_and(|only| only != port) {
            continue;
        }
        for address in addresses.as_array().into_iter().flatten() {
            let text = |name: &str| address[name].as_str().unwrap_or_default();
            let address = match text("HostIp") {
                ip if ip.contains(':') => format!("[{ip}]:{}", text("HostPort")),
                ip => format!("{ip}:{}", text("HostPort")),
            };
            lines.push(match only {
                Some(_) => address,
                None => format!("{port} -> {address}"),
            });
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
        let all = [
            "53/udp -> 127.0.0.1:5353",
            "80/tcp -> 0.0.0.0:8080",
            "80/tcp -> [::]:8080",
        ];
        assert_eq!(lines(&ports, None), all);
        assert_eq!(lines(&ports, Some("80")), ["0.0.0.0:8080", "[::]:8080"]);
        assert_eq!(lines(&ports, Some("53/udp")), ["127.0.0.1:5353"]);
        assert!(lines(&ports, Some("443")).is_empty());
        assert!(lines(&Value::Null, None).is_empty());
    }
}
