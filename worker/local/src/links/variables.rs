//! The variables that describe the target of a `--link`, as in Docker, such as `DB_PORT`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use network_services::exposed_ports;
use types::local::LocalSpec;
use types::network::Protocol;

/// Maximum number of described ports. The kernel limits the size of an environment.
const PORTS_MAX: usize = 1024;

/// A link to a running container, which has this `alias` and `address`.
pub(super) struct Link<'a> {
    /// Name of the container that has the link.
    pub(super) owner: &'a str,
    pub(super) alias: &'a str,
    pub(super) address: IpAddr,
}

impl Link<'_> {
    /// Describes the ports and environment of the linked container, as `ALIAS_NAME=value` texts.
    pub(super) fn variables(&self, linked: &LocalSpec, image_env: &[String]) -> Vec<String> {
        let mut variables = self.port_variables(&ports(linked));
        variables.push(format!("NAME=/{}/{}", self.owner, self.alias));
        let mut env: BTreeMap<&str, &str> = image_env
            .iter()
            .chain(&linked.task.container.env)
            .filter_map(|entry| entry.split_once('='))
            .collect();
        env.retain(|name, _| !["HOME", "PATH"].contains(name));
        variables.extend(env.iter().map(|(name, value)| format!("ENV_{name}={value}")));
        let prefix = self.alias.to_uppercase().replace('-', "_");
        variables.iter().map(|variable| format!("{prefix}_{variable}")).collect()
    }

    fn port_variables(&self, ports: &[(Protocol, u16)]) -> Vec<String> {
        let address = self.address;
        let url = |(protocol, number): (Protocol, u16)| format!("{protocol}://{address}:{number}");
        let prefix_of = |(protocol, number): (Protocol, u16)| {
            format!("PORT_{number}_{}", protocol.to_string().to_uppercase())
        };
        let first_port = ports.first().map(|port| format!("PORT={}", url(*port)));
        let mut variables: Vec<String> = first_port.into_iter().collect();
        let ranges = ports.chunk_by(|(protocol, number), (next_protocol, next_number)| {
            protocol == next_protocol && number.checked_add(1) == Some(*next_number)
        });
        for range in ranges {
            for &port in range {
                let prefix = prefix_of(port);
                let (protocol, number) = port;
                variables.extend([
                    format!("{prefix}={}", url(port)),
                    format!("{prefix}_ADDR={address}"),
                    format!("{prefix}_PORT={number}"),
                    format!("{prefix}_PROTO={protocol}"),
                ]);
            }
            if let &[start, .., end] = range {
                let prefix = prefix_of(start);
                let (_, start_number) = start;
                let (_, end_number) = end;
                variables.extend([
                    format!("{prefix}_START={}", url(start)),
                    format!("{prefix}_PORT_START={start_number}"),
                    format!("{prefix}_END={}", url(end)),
                    format!("{prefix}_PORT_END={end_number}"),
                ]);
            }
        }
        variables
    }
}

/// The valid exposed and published ports, sorted: TCP first, as the first one becomes `PORT`.
fn ports(spec: &LocalSpec) -> Vec<(Protocol, u16)> {
    let exposed = spec
        .exposed_ports
        .iter()
        .filter_map(|text| exposed_ports(text).ok())
        .flat_map(|(protocol, numbers)| numbers.map(move |number| (protocol, number)));
    // Such a range is a choice of host ports for a single port of the container.
    let range_ports = spec.port_ranges.iter().map(|range| &range.port);
    let published =
        spec.ports.iter().chain(range_ports).map(|port| (port.protocol, port.target_port));
    let ports: BTreeSet<(Protocol, u16)> = published.chain(exposed).take(PORTS_MAX).collect();
    ports.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn variables_are_those_of_docker() {
        let mut spec = LocalSpec {
            exposed_ports: ["53/udp", "5432-5433/tcp"].map(str::to_owned).to_vec(),
            ..LocalSpec::default()
        };
        Arc::make_mut(&mut spec.task).container.env = vec!["KEY=1".to_owned()];
        let link = Link { owner: "app", alias: "my-sql", address: [172, 17, 0, 2].into() };
        let variables = link.variables(&spec, &["PATH=/bin", "KEY=0"].map(str::to_owned));
        for expected in [
            "MY_SQL_PORT=tcp://172.17.0.2:5432",
            "MY_SQL_PORT_5433_TCP_ADDR=172.17.0.2",
            "MY_SQL_PORT_5432_TCP_END=tcp://172.17.0.2:5433",
            "MY_SQL_PORT_53_UDP_PROTO=udp",
            "MY_SQL_NAME=/app/my-sql",
            "MY_SQL_ENV_KEY=1",
        ] {
            assert!(variables.iter().any(|found| found == expected), "{expected}: {variables:?}");
        }
        // Four for each of the three ports, four for the TCP range, and PORT, NAME and ENV_KEY.
        assert_eq!(variables.len(), 19, "{variables:?}");
    }
}
