//! Calls about networks: those of this machine, and on managers those of the cluster. A *key* is a
//! name, an ID or an ID prefix. The manager's state is *confirmed* if a quorum says it is current.

mod status;

use std::net::IpAddr;
use std::sync::Arc;

use control_api::ControlApi;
use http::StatusCode;
use selection::network::{Candidate, Keys};
use serde::Deserialize;
use serde_json::{Value, json};
use types::NetworkId;
use types::filter::{self, Filters};
use types::local::NetworkEndpoint;
use types::network::predefined::canonical_key;
use worker_api::containers::{container_id, endpoint_id};
use worker_api::networks::{LocalEndpoint, LocalNetwork};

use crate::Error;
use crate::api::Parts;
use crate::request::{Request, no_manager_text};
use crate::response::{Answer, empty, json as json_response, null_if_empty, ok};
use crate::version::Version;
use crate::wire::cluster::network_with_details;
use crate::wire::network::{Endpoint, EndpointSettings, Network, NewNetwork};

/// The value of Docker's parameter `scope` that selects both `local` and `swarm` networks.
const ANY_SCOPE: &str = "";

#[derive(Clone)]
struct KnownNetwork {
    network: Arc<types::Network>,
    /// The same network in Docker's JSON form.
    wire: Network,
    /// Whether it exists on every node.
    is_predefined: bool,
    is_used: bool,
    scope: NetworkScope,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NetworkScope {
    Machine,
    Cluster(NetworkId),
}

impl KnownNetwork {
    fn is_local(&self) -> bool {
        self.scope == NetworkScope::Machine
    }

    fn candidate(&self) -> Candidate<'_> {
        Candidate {
            network: &self.network,
            is_predefined: self.is_predefined,
            is_local: self.is_local(),
            is_used: self.is_used,
        }
    }
}

fn known_networks(api: &Parts, cluster: Option<&ControlApi>) -> Result<Vec<KnownNetwork>, Error> {
    // A failure, as on a machine that runs no containers, counts as having no networks.
    let own = api.machine.networks.list().unwrap_or_default();
    let mut all: Vec<KnownNetwork> = own.into_iter().map(from_local).collect();
    if let Some(cluster) = cluster {
        let views = cluster.list_networks(&[])?;
        // The predefined networks are already among those of this machine.
        let stored = views.iter().filter(|view| !view.predefined);
        let is_local = false;
        all.extend(stored.map(|view| KnownNetwork {
            wire: Network::new(&view.network, is_local),
            network: Arc::clone(&view.network),
            is_predefined: false,
            is_used: view.in_use,
            scope: NetworkScope::Cluster(view.network.id),
        }));
    }
    Ok(all)
}

fn from_local(local: LocalNetwork) -> KnownNetwork {
    let is_local = true;
    let mut wire = Network::new(&local.network, is_local);
    let is_used = !local.endpoints.is_empty();
    add_containers(&mut wire, local.network.id, local.endpoints);
    KnownNetwork {
        wire,
        network: local.network,
        is_predefined: local.is_predefined,
        is_used,
        scope: NetworkScope::Machine,
    }
}

fn add_containers(wire: &mut Network, network: NetworkId, endpoints: Vec<LocalEndpoint>) {
    for endpoint in endpoints {
        let address_text = |has_family: fn(&IpAddr) -> bool| {
            let found = endpoint.addresses.iter().find(|address| has_family(&address.addr()));
            found.map_or_else(String::new, ToString::to_string)
        };
        let wire_endpoint = Endpoint {
            name: endpoint.name.clone(),
            endpoint_id: endpoint_id(endpoint.container, network),
            mac_address: types::network::mac_text(&endpoint.mac),
            ipv4_address: address_text(IpAddr::is_ipv4),
            ipv6_address: address_text(IpAddr::is_ipv6),
        };
        let id = container_id(endpoint.container);
        wire.containers.insert(id, wire_endpoint);
    }
}

fn select<'a>(all: impl IntoIterator<Item = &'a KnownNetwork>, key: &str) -> Vec<&'a KnownNetwork> {
    selection::network::select(all, key, |known| Keys {
        // The full ID of a predefined network is mapped to its name, and no prefix selects it.
        id: if known.is_predefined { "" } else { known.network.id.as_str() },
        name: &known.network.spec.name,
        is_local: known.is_local(),
    })
}

/// Finds the only network in `scope` that matches `key`.
fn find<'a>(all: &'a [KnownNetwork], key: &str, scope: &str) -> Result<&'a KnownNetwork, Error> {
    let in_scope = all.iter().filter(|known| scope == ANY_SCOPE || known.wire.scope == scope);
    match select(in_scope, key)[..] {
        [found] => Ok(found),
        [] if scope == "swarm" && !select(all, key).is_empty() => Err(Error::not_found(format!(
            "network {key} not found in the swarm: it belongs to this node only"
        ))),
        [] => Err(Error::not_found(format!("network {key} not found"))),
        ref several => Err(Error::invalid(format!(
            "network {key} is ambiguous ({} matches found on name)",
            several.len()
        ))),
    }
}

/// Finds the network in the path of a request, with the cluster if it was needed. The networks of
/// this machine are also found without a quorum.
async fn lookup(
    request: &Request,
    scope: &str,
) -> Result<(KnownNetwork, Option<ControlApi>), Error> {
    let api = &request.api;
    let key = canonical_key(request.key());
    let known = known_networks(api, request.unconfirmed_cluster().as_ref())?;
    let unconfirmed_match = find(&known, key, scope);
    if scope == "local" {
        return Ok((unconfirmed_match?.clone(), None));
    }
    // Only the exact ID or name of a network of this machine needs no confirmation. For other keys,
    // the cluster can have a network that matches better, or equally well.
    let local_match = unconfirmed_match.ok().filter(|found| found.is_local());
    if let Some(exact) = local_match.filter(|own| own.wire.id == key || own.wire.name == key) {
        return Ok((exact.clone(), None));
    }
    match request.cluster_if_manager().await {
        Ok(cluster) => {
            let all = known_networks(api, cluster.as_ref())?;
            Ok((find(&all, key, scope)?.clone(), cluster))
        }
        Err(unavailable) => Ok((local_match.ok_or(unavailable)?.clone(), None)),
    }
}

/// The key to store in a container for the network `found`: `preferred`, or the ID if `preferred`
/// also matches another network of this machine, which the node would select first.
fn key_for_container(all: &[KnownNetwork], found: &KnownNetwork, preferred: &str) -> String {
    let own = all.iter().filter(|other| other.is_local());
    let mut selected = select(own, preferred).into_iter();
    if selected.all(|other| other.wire.id == found.wire.id) {
        canonical_key(preferred).to_owned()
    } else {
        found.wire.id.clone()
    }
}

/// Replaces the network keys of a new container with unambiguous ones, or fails. A missing network
/// is only reported when the container starts.
pub(crate) fn resolve_keys(
    request: &Request,
    endpoints: &mut [NetworkEndpoint],
) -> Result<(), Error> {
    if endpoints.is_empty() {
        return Ok(());
    }
    let all = known_networks(&request.api, request.unconfirmed_cluster().as_ref())?;
    for NetworkEndpoint { network, .. } in endpoints {
        if !select(&all, network).is_empty() {
            *network = key_for_container(&all, find(&all, network, ANY_SCOPE)?, network);
        }
    }
    Ok(())
}

pub(crate) async fn list(request: Request) -> Answer {
    let requested = request.query.filters()?;
    let needs_cluster = requested.as_slice().iter().any(|filter| {
        matches!((&*filter.key, &*filter.value), ("scope", "swarm") | ("driver", "overlay"))
    });
    let cluster = match request.cluster_if_manager().await {
        // As in Docker, only this machine's networks are listed while the cluster is unavailable.
        Err(_) if !needs_cluster => None,
        cluster => cluster?,
    };
    let filters = Filters::new(requested.as_slice(), filter::NETWORK)
        .map_err(|error| Error::invalid(error.to_string()))?;
    let mut all = known_networks(&request.api, cluster.as_ref())?;
    all.retain(|known| known.candidate().matches(&filters));
    for known in &mut all {
        // Only the description of a single network lists its containers.
        known.wire.containers.clear();
    }
    ok(&all.iter().map(|known| &known.wire).collect::<Vec<_>>())
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let (mut found, cluster) = lookup(&request, request.query.get("scope")).await?;
    if let NetworkScope::Cluster(id) = found.scope {
        let endpoints = request.api.machine.networks.endpoints_on(&found.network);
        add_containers(&mut found.wire, id, endpoints);
    }
    if request.origin.peer.caller().is_restricted_user() {
        hide_local_containers(&request.api, &mut found.wire).await;
    }
    let has_status = request.version >= Version(52);
    let (NetworkScope::Cluster(id), Some(cluster)) = (found.scope, cluster) else {
        let mut answer = json!(found.wire);
        if has_status && found.is_local() {
            answer["Status"] = status::of_local(&found.network.spec.pools, &found.wire);
        }
        return ok(&answer);
    };
    let details = cluster.get_network(id.as_str())?;
    let has_no_containers = found.wire.containers.is_empty();
    let is_verbose = request.query.flag("verbose");
    let mut answer = json!(network_with_details(found.wire, &details, is_verbose));
    if has_status {
        answer["Status"] = status::of_cluster(&details.view);
    }
    if has_no_containers {
        // Docker reports `null` here: a node only creates the network when a container uses it.
        answer["Containers"] = Value::Null;
    }
    ok(&answer)
}

/// Removes the containers without a service, which the read-only role must not see.
async fn hide_local_containers(api: &Parts, network: &mut Network) {
    let tasks = api.machine.containers.tasks().await;
    let tasks = tasks.iter().filter(|task| !task.is_local());
    let ids: Vec<String> = tasks.map(|task| container_id(task.id)).collect();
    network.containers.retain(|id, _| ids.contains(id));
}

pub(crate) async fn create(mut request: Request) -> Answer {
    let (spec, is_for_cluster) = request.json::<NewNetwork>().await?.into_spec()?;
    let name = spec.name.clone();
    let cluster = match request.cluster_if_manager().await {
        // A local network can be created without a quorum.
        Err(_) if !is_for_cluster => request.unconfirmed_cluster(),
        cluster => cluster?,
    };
    let is_name_taken = known_networks(&request.api, cluster.as_ref())?
        .iter()
        // A local network with a predefined name is refused below, with another status code.
        .any(|other| other.wire.name == name && (is_for_cluster || !other.is_predefined));
    if is_name_taken {
        return Err(Error::conflict(format!("network with name {name} already exists")));
    }
    let (id, warnings) = if is_for_cluster {
        let cluster = cluster.ok_or_else(|| {
            let node = request.api.daemon.node();
            Error::new(StatusCode::FORBIDDEN, no_manager_text(node.state, node.is_manager))
        })?;
        let created = Box::pin(cluster.create_network(spec)).await?;
        (created.network.id, created.warnings)
    } else {
        (request.api.machine.networks.create(spec).await?, vec![])
    };
    let answer = json!({"Id": id, "Warning": warnings.join("; ")});
    Ok(json_response(StatusCode::CREATED, &answer))
}

pub(crate) async fn remove(request: Request) -> Answer {
    let (found, cluster) = lookup(&request, ANY_SCOPE).await?;
    let name = &found.wire.name;
    match (found.scope, cluster) {
        (NetworkScope::Cluster(id), Some(cluster)) => {
            cluster.remove_network_after_tasks(id.as_str()).await?;
        }
        _ if found.is_predefined => {
            let text = format!("{name} is a pre-defined network and cannot be removed");
            return Err(Error::new(StatusCode::FORBIDDEN, text));
        }
        _ if !found.wire.containers.is_empty() => {
            let id = &found.wire.id;
            let text = format!(
                "error while removing network: network {name} id {id} has active endpoints"
            );
            return Err(Error::new(StatusCode::FORBIDDEN, text));
        }
        _ => request.api.machine.networks.remove(&found.wire.id).await?,
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Removes the unused networks of this machine. Those of the cluster remain, as in Docker.
pub(crate) async fn prune(request: Request) -> Answer {
    let filters = request.query.filters()?.with_known_keys(selection::prune::KEYS)?;
    let names = request.api.machine.networks.prune(filters.as_slice()).await?;
    ok(&json!({"NetworksDeleted": null_if_empty(names)}))
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ConnectRequest {
    container: String,
    endpoint_config: Option<EndpointSettings>,
    force: bool,
}

pub(crate) async fn connect(mut request: Request) -> Answer {
    let body: ConnectRequest = request.json().await?;
    let (found, _) = lookup(&request, ANY_SCOPE).await?;
    let network = key_for_container(&known_networks(&request.api, None)?, &found, &found.wire.name);
    let settings = body.endpoint_config.unwrap_or_default();
    let links = settings.links.clone();
    let endpoint = settings.into_endpoint(network);
    request.api.machine.networks.connect(&body.container, endpoint, links).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn disconnect(mut request: Request) -> Answer {
    let body: ConnectRequest = request.json().await?;
    // A container can leave a network of the cluster even if there is no quorum.
    let cluster =
        request.cluster_if_manager().await.unwrap_or_else(|_| request.unconfirmed_cluster());
    let all = known_networks(&request.api, cluster.as_ref())?;
    let networks = &request.api.machine.networks;
    let container = &body.container;
    match find(&all, request.key(), ANY_SCOPE) {
        Ok(found) => {
            let network = key_for_container(&all, found, &found.wire.name);
            networks.disconnect(container, &network, body.force).await?;
        }
        // A stopped container can still have a network that was removed. If this one has not, the
        // error is the missing network. `force` would hide it for a missing container.
        Err(missing) => {
            let force = false;
            let disconnected = networks.disconnect(container, request.key(), force).await;
            disconnected.or(Err(missing))?;
        }
    }
    Ok(empty(StatusCode::OK))
}
