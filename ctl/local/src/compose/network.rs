//! The networks of a compose project on this node.

use compose::{PROJECT_LABEL, Project};
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use proto::local::{CreateNetworkRequest, ListNetworksRequest, LocalNetwork, RemoveNetworkRequest};
use types::NetworkSpec;
use types::network::AddressPool;

use super::application::is_of_project;

/// Creates the networks that do not exist yet.
pub(super) async fn create(connection: &Connection, project: &Project) -> Result<(), Error> {
    let client = connection.local_networks()?;
    let existing = list(connection).await?;
    for (spec, is_external) in project.local_networks() {
        match existing.iter().find(|found| found.spec.name == spec.name) {
            None if is_external => {
                return Err(Error::Failed(format!(
                    "network {0:?} does not exist: create it with \"swarmctl network create \
                     --scope local {0}\"",
                    spec.name
                )));
            }
            None => {
                let request = CreateNetworkRequest { spec: Some((&spec).into()) };
                client.create(request).await?;
                output::note(format_args!("Network {} created", spec.name));
            }
            Some(_) if is_external => {}
            Some(found) if !is_of_project(&project.name, found.spec.labels.get(PROJECT_LABEL)) => {
                output::note(format_args!(
                    "warning: network {} is used as it is, because the project has not created it: \
                     declare it as external",
                    spec.name
                ));
            }
            Some(found) if differs(&found.spec, &spec) => {
                return Err(Error::Failed(format!(
                    "network {:?} has other settings than the files: run \"swarmctl compose down\" first",
                    spec.name
                )));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Whether an existing network differs from the compose files. It ignores gateways, subnets of an
/// IP family for which the files set none (the node chose them), and Docker Compose's labels.
fn differs(found: &NetworkSpec, wanted: &NetworkSpec) -> bool {
    let is_user_label = |(key, _): &(String, String)| !key.starts_with("com.docker.compose.");
    let is_ipv4 = |pool: &AddressPool| pool.subnet.addr().is_ipv4();
    let has_declared_family =
        |pool: &AddressPool| wanted.pools.iter().any(|declared| is_ipv4(declared) == is_ipv4(pool));
    // Where the files only give a size, the node has chosen the subnet.
    let as_declared = |index: usize, pool: &AddressPool| match wanted.pools.get(index) {
        Some(size) if size.is_only_size() && size.subnet.netmask() == pool.subnet.netmask() => {
            size.clone()
        }
        Some(_) | None => AddressPool { gateway: None, ..pool.clone() },
    };
    let comparable = |spec: &NetworkSpec| NetworkSpec {
        labels: spec.labels.clone().into_iter().filter(is_user_label).collect(),
        pools: spec
            .pools
            .iter()
            .filter(|pool| has_declared_family(pool))
            .enumerate()
            .map(|(index, pool)| as_declared(index, pool))
            .collect(),
        // `attachable` has no effect on a local network.
        attachable: false,
        ..spec.clone()
    };
    comparable(found) != comparable(wanted)
}

/// Removes the networks that a project has created and that its enabled services use, or all of its
/// networks if its files cannot be read (`project` is `None`). A network stays if a container runs
/// on it, or if one uses it that is `remaining`, which means that `down` has not removed it.
pub(super) async fn remove(
    connection: &Connection,
    project_name: &str,
    project: Option<&Project>,
    remaining: &[proto::local::Container],
) -> Result<(), Error> {
    let declared = project.map(Project::local_networks);
    for network in list(connection).await? {
        let spec = &network.spec;
        let declares_it =
            |(wanted, is_external): &(NetworkSpec, bool)| wanted.name == spec.name && !is_external;
        let is_selected = declared.as_ref().is_none_or(|networks| networks.iter().any(declares_it));
        if !is_selected || !is_of_project(project_name, spec.labels.get(PROJECT_LABEL)) {
            continue;
        }
        let stopped = remaining.iter().find(|container| container.networks.contains(&spec.name));
        let stopped_name = stopped.map(|container| &container.name);
        if let Some(user) = network.running_container.as_ref().or(stopped_name) {
            output::note(format_args!("Network {} remains: container {user} uses it", spec.name));
            continue;
        }
        let request = RemoveNetworkRequest { key: network.id };
        connection.local_networks()?.remove(request).await?;
        output::note(format_args!("Network {} removed", spec.name));
    }
    Ok(())
}

pub(super) struct ListedNetwork {
    id: String,
    pub(super) spec: NetworkSpec,
    /// The name of any container that runs on it.
    running_container: Option<String>,
}

pub(super) async fn list(connection: &Connection) -> Result<Vec<ListedNetwork>, Error> {
    let listed = connection.local_networks()?.list(ListNetworksRequest {}).await?;
    listed.networks.into_iter().map(network_from_message).collect()
}

fn network_from_message(mut message: LocalNetwork) -> Result<ListedNetwork, Error> {
    let network = message.network.unwrap_or_default();
    Ok(ListedNetwork {
        id: network.id,
        spec: NetworkSpec::try_from(network.spec.unwrap_or_default())?,
        running_container: message.endpoints.pop().map(|endpoint| endpoint.container_name),
    })
}
