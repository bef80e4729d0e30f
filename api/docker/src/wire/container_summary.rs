//! A container in the answer to `GET /containers/json`, with the field names of Docker's API.

use std::collections::BTreeMap;

use docker_wire::inspect::{ContainerDocument, EndpointSettings, MountPoint};
use itertools::Itertools as _;
use selection::container::Container;
use serde::Serialize;
use types::network::PublishedPort;
use types::{Labels, Timestamp};

use super::is_default;

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ContainerSummary {
    id: String,
    names: Vec<String>,
    /// The image as the user has named it.
    image: String,
    #[serde(rename = "ImageID")]
    image_id: String,
    command: String,
    /// In seconds since 1970.
    created: u64,
    ports: Vec<Port>,
    /// With `size=1`: the bytes that the container has written, and those including its image.
    #[serde(skip_serializing_if = "Option::is_none")]
    size_rw: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size_root_fs: Option<u64>,
    labels: Labels,
    state: &'static str,
    status: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    health: Option<Health>,
    host_config: HostConfig,
    network_settings: NetworkSettings,
    mounts: Vec<MountPoint>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Port {
    #[serde(rename = "IP", skip_serializing_if = "is_default")]
    ip: String,
    private_port: u16,
    #[serde(skip_serializing_if = "is_default")]
    public_port: u16,
    #[serde(rename = "Type")]
    protocol: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    network_mode: String,
    #[serde(skip_serializing_if = "is_default")]
    annotations: Labels,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: BTreeMap<String, EndpointSettings>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Health {
    status: String,
    failing_streak: u32,
}

impl ContainerSummary {
    pub(crate) fn omit_health(&mut self) {
        self.health = None;
    }

    /// Mounts and networks come from `document`, the container's inspection. `link_names` are its
    /// additional names from `--link`. Mounts and names are sorted, so that their order is stable.
    pub(crate) fn new(
        container: Container,
        link_names: &[String],
        mut document: ContainerDocument,
        with_size: bool,
        now: Timestamp,
    ) -> Self {
        document.mounts.sort_by(|left, right| left.destination.cmp(&right.destination));
        for endpoint in document.network_settings.networks.values_mut() {
            // As in Docker, only `inspect` shows these fields.
            endpoint.links = None;
            endpoint.aliases = None;
            endpoint.dns_names = None;
            endpoint.driver_opts = None;
        }
        // As in Docker, an argument with a space is quoted.
        let quote =
            |word: &String| if word.contains(' ') { format!("'{word}'") } else { word.clone() };
        let names = link_names.iter().chain([&container.name]).map(|name| format!("/{name}"));
        let health = document.state.health.as_ref();
        Self {
            names: names.sorted().collect(),
            command: container.command.iter().map(quote).join(" "),
            created: container.created.since(Timestamp::default()).as_secs(),
            ports: container.ports.iter().flat_map(port_entries).collect(),
            size_rw: with_size.then_some(container.size_bytes),
            size_root_fs: with_size.then_some(container.total_size_bytes),
            state: container.state.name(),
            status: container.status(now),
            health: Some(Health {
                status: health
                    .map_or_else(|| "none".to_owned(), |health| health.status.to_string()),
                failing_streak: health.map_or(0, |health| health.failing_streak),
            }),
            host_config: HostConfig {
                network_mode: document.host_config.network_mode,
                annotations: document.host_config.annotations,
            },
            network_settings: NetworkSettings { networks: document.network_settings.networks },
            mounts: document.mounts,
            id: container.id,
            image: container.image,
            image_id: container.image_id,
            labels: container.labels,
        }
    }
}

/// One entry for each host address of a port. If the published port is 0, both are omitted.
fn port_entries(port: &PublishedPort) -> impl Iterator<Item = Port> {
    let addresses = match (port.published_port, port.host_ip) {
        (0, _) => vec![String::new()],
        (_, None) => vec!["0.0.0.0".to_owned(), "::".to_owned()],
        (_, Some(ip)) => vec![ip.to_string()],
    };
    addresses.into_iter().map(|ip| Port {
        ip,
        private_port: port.target_port,
        public_port: port.published_port,
        protocol: port.protocol.to_string(),
    })
}
