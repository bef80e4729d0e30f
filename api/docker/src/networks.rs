//! Calls about networks: those of this machine, and on managers those of the cluster.

use std::sync::Arc;
use std::time::Duration;

use control_api::ControlApi;
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;
use transport::authorize::Caller;
use types::filter::{self, Filters as Checked};
use types::id::ID_LEN;
use types::local::NetworkEndpoint;
use types::network::NetworkDriver;
use types::{NetworkId, ServiceId, Timestamp};
use worker::local::LocalContainers;
use worker::{LocalNetwork, Networks};

use crate::Error;
use crate::api::Parts;
use crate::request::{Request, no_manager};
use crate::response::{Answer, empty, json as json_response, ok};
use crate::wire::cluster::with_details;
use crate::wire::network::{Endpoint, EndpointSettings, Network, NewNetwork};

/// How long the removal of a network waits for tasks that stop.
const TASKS_STOP_MAX: Duration = Duration::from_mins(2);
/// Time between two attempts.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(200);

/// A network, and who answers for it.
#[derive(Clone)]
struct Found {
    wire: Network,
    is_predefined: bool,
    place: NetworkScope,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NetworkScope {
    Machine,
    Cluster(NetworkId),
}

impl Parts {
    fn networks(&self) -> Result<&Networks, Error> {
        let networks = self.engine.local_networks.as_deref();
        networks.ok_or_else(|| Error::unsupported("this node runs no containers"))
    }

    pub(crate) fn local(&self) -> Result<&LocalContainers, Error> {
        let local = self.engine.local.as_ref();
        local.ok_or_else(|| Error::unsupported("this node runs no containers"))
    }
}

/// All networks that this machine knows.
fn all(api: &Parts, cluster: Option<&ControlApi>) -> Result<Vec<Found>, Error> {
    let networks = api.engine.local_networks.iter();
    let mut all: Vec<Found> = networks
        .flat_map(|it| it.list_networks())
        .map(local)
        .collect();
    if let Some(cluster) = cluster {
        let stored = cluster.list_networks(&[])?;
        let stored = stored.iter().filter(|view| !view.predefined);
        all.extend(stored.map(|view| Found {
            wire: Network::new(&view.network, false),
            is_predefined: view.network.spec.ingress,
            place: NetworkScope::Cluster(view.network.id),
        }));
    }
    Ok(all)
}

fn local(local: LocalNetwork) -> Found {
    let mut wire = Network::new(&local.network, true);
    // The default bridge has the lowest ID.
    match local.network.spec.driver {
        NetworkDriver::Host if local.is_predefined => wire.id = "1".repeat(ID_LEN),
        NetworkDriver::None if local.is_predefined => wire.id = "2".repeat(ID_LEN),
        _ => {}
    }
    for endpoint in local.endpoints {
        let address = |is_ipv4| {
            let mut addresses = endpoint.addresses.iter();
            let address = addresses.find(|it| it.addr().is_ipv4() == is_ipv4);
            address.map_or_else(String::new, ToString::to_string)
        };
        let mac = endpoint.mac.map(|byte| format!("{byte:02x}"));
        let wire_endpoint = Endpoint {
            name: endpoint.name.clone(),
            endpoint_id: endpoint.container.to_string(),
            mac_address: mac.join(":"),
            ipv4_address: address(true),
            ipv6_address: address(false),
        };
        let id = worker::container_id(endpoint.container);
        wire.containers.insert(id, wire_endpoint);
    }
    Found {
        wire,
        is_predefined: local.is_predefined,
        place: NetworkScope::Machine,
    }
}

fn select<'a>(all: impl IntoIterator<Item = &'a Found>, key: &str) -> Vec<&'a Found> {
    syntax::key::select(all, key, |found| (&found.wire.id, &found.wire.name))
}

/// Finds a network by ID, name, or unique ID prefix. An empty scope stands for all.
fn find<'a>(all: &'a [Found], key: &str, scope: &str) -> Result<&'a Found, Error> {
    let in_scope = all
        .iter()
        .filter(|found| scope.is_empty() || found.wire.scope == scope);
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

/// Finds the network in the path of a request, with the cluster if it was needed. The networks of this
/// machine are also found without a quorum.
async fn lookup(request: &Request, scope: &str) -> Result<(Found, Option<ControlApi>), Error> {
    let (api, key) = (&request.api, request.key());
    // The cluster can have a network that the key names better, or as well.
    let known = all(api, request.unconfirmed_cluster().as_ref())?;
    let own = match find(&known, key, scope) {
        own if scope == "local" => return Ok((own?.clone(), None)),
        Ok(own) if own.place == NetworkScope::Machine => Some(own.clone()),
        Ok(_) | Err(_) => None,
    };
    let own = match own {
        Some(own) if own.wire.id == key || own.wire.name == key => return Ok((own, None)),
        own => own,
    };
    match request.cluster_of_manager().await {
        Ok(cluster) => {
            let all = all(api, cluster.as_ref())?;
            Ok((find(&all, key, scope)?.clone(), cluster))
        }
        Err(unavailable) => own.map(|own| (own, None)).ok_or(unavailable),
    }
}

/// The key with which a container gets this network: the preferred one, unless the node would select
/// another network with it. The node prefers its own ones, because it does not know all of the cluster.
fn key_for_container(all: &[Found], found: &Found, preferred: &str) -> String {
    let own = all
        .iter()
        .filter(|other| other.place == NetworkScope::Machine);
    let mut selected = select(own, preferred).into_iter();
    if selected.all(|other| other.wire.id == found.wire.id) {
        preferred.to_owned()
    } else {
        found.wire.id.clone()
    }
}

/// Rejects networks of a new container that are ambiguous. Missing ones are reported when it starts.
pub(crate) fn resolve(request: &Request, endpoints: &mut [NetworkEndpoint]) -> Result<(), Error> {
    if endpoints.is_empty() {
        return Ok(());
    }
    let all = all(&request.api, request.unconfirmed_cluster().as_ref())?;
    for NetworkEndpoint { network, .. } in endpoints {
        if !select(&all, network).is_empty() {
            *network = key_for_container(&all, find(&all, network, "")?, network);
        }
    }
    Ok(())
}

pub(crate) async fn list(request: Request) -> Answer {
    let filters = request.query.filters()?;
    let mut given = filters.as_slice().iter();
    let needs_cluster = given.any(|filter| {
        matches!(
            (&*filter.key, &*filter.value),
            ("scope", "swarm") | ("driver", "overlay")
        )
    });
    let cluster = match request.cluster_of_manager().await {
        // As in Docker, the list only has the networks of this machine then.
        Err(_) if !needs_cluster => None,
        cluster => cluster?,
    };
    let filters = Checked::new(filters.as_slice(), filter::NETWORK);
    let filters = filters.map_err(|error| Error::invalid(error.to_string()))?;
    let mut all = all(&request.api, cluster.as_ref())?;
    all.retain(|it| {
        let kind = if it.is_predefined {
            "builtin"
        } else {
            "custom"
        };
        let is_unused = it.wire.containers.is_empty() && !it.is_predefined;
        filters.any("id", |value| it.wire.id.starts_with(value))
            && filters.any("name", |value| it.wire.name.contains(value))
            && filters.any("driver", |value| it.wire.driver == value)
            && filters.any("scope", |value| it.wire.scope == value)
            && filters.any("type", |value| kind == value)
            && filters.flag("dangling", is_unused)
            && filters.labels("label", &it.wire.labels)
    });
    for found in &mut all {
        // Only the description of a single network contains them.
        found.wire.containers.clear();
    }
    ok(&all.iter().map(|found| &found.wire).collect::<Vec<_>>())
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let (mut found, cluster) = lookup(&request, request.query.get("scope")).await?;
    if request.origin.peer.caller() == Caller::Reader {
        hide_local_containers(&request.api, &mut found.wire).await;
    }
    let (NetworkScope::Cluster(id), Some(cluster)) = (found.place, cluster) else {
        return ok(&found.wire);
    };
    let details = cluster.get_network(id.as_str())?;
    ok(&with_details(
        found.wire,
        &details,
        request.query.flag("verbose"),
    ))
}

async fn hide_local_containers(api: &Parts, network: &mut Network) {
    let tasks = api.containers.service.tasks().await;
    let tasks = tasks.iter().filter(|task| !task.is_local());
    let ids: Vec<String> = tasks.map(|task| worker::container_id(task.id)).collect();
    network.containers.retain(|id, _| ids.contains(id));
}

pub(crate) async fn create(mut request: Request) -> Answer {
    let (spec, is_global) = request.json::<NewNetwork>().await?.into_spec()?;
    let name = spec.name.clone();
    let cluster = match request.cluster_of_manager().await {
        Err(_) if !is_global => request.unconfirmed_cluster(),
        cluster => cluster?,
    };
    let taken = all(&request.api, cluster.as_ref())?
        .iter()
        .any(|it| it.wire.name == name);
    if taken {
        return Err(Error::conflict(format!(
            "network with name {name} already exists"
        )));
    }
    let (id, warnings) = if is_global {
        let cluster = cluster.ok_or_else(|| {
            let node = request.api.daemon.node();
            Error::new(
                StatusCode::FORBIDDEN,
                no_manager(node.state, node.is_manager),
            )
        })?;
        let created = Box::pin(cluster.create_network(spec)).await?;
        (created.network.id, created.warnings)
    } else {
        (request.api.networks()?.create_network(spec).await?, vec![])
    };
    let answer = json!({"Id": id, "Warning": warnings.join("; ")});
    Ok(json_response(StatusCode::CREATED, &answer))
}

pub(crate) async fn remove(request: Request) -> Answer {
    let (found, cluster) = lookup(&request, "").await?;
    let name = &found.wire.name;
    match (found.place, cluster) {
        (NetworkScope::Cluster(id), Some(cluster)) => remove_global(&cluster, id.as_str()).await?,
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
        _ => drop(
            request
                .api
                .networks()?
                .remove_network(&found.wire.id)
                .await?,
        ),
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Removes a network of the cluster. Waits for the tasks of removed services, because clients remove the
/// networks of a stack right after its services.
async fn remove_global(cluster: &ControlApi, id: &str) -> Result<(), Error> {
    let waited = tokio::time::Instant::now();
    loop {
        let in_use = match cluster.remove_network(id).await {
            Err(error @ control_api::Error::Precondition(_)) => error,
            removed => return removed.map(drop).map_err(Into::into),
        };
        let services = cluster.get_network(id)?.services;
        let exists = |id: &ServiceId| cluster.get_service(id.as_str()).is_ok();
        let is_used = services.iter().any(|service| exists(&service.id));
        if is_used || services.is_empty() || waited.elapsed() > TASKS_STOP_MAX {
            return Err(in_use.into());
        }
        tokio::time::sleep(REMOVAL_INTERVAL).await;
    }
}

/// Removes the unused networks of this machine. Those of the cluster remain, as in Docker.
pub(crate) async fn prune(request: Request) -> Answer {
    let mut filters = request
        .query
        .filters()?
        .allow(&["label", "label!", "until"])?;
    let until = filters.take("until");
    let now = Timestamp::now();
    let networks = request.api.networks()?;
    if until.is_empty() {
        let names = networks.prune_networks(filters.as_slice()).await?;
        return ok(&json!({"NetworksDeleted": (!names.is_empty()).then_some(names)}));
    }
    let before = crate::filters::points(&until, now)?;
    let checked = Checked::new(filters.as_slice(), &["label", "label!"]);
    let checked = checked.map_err(|error| Error::invalid(error.to_string()))?;
    let mut names = vec![];
    for local in networks.list_networks() {
        let network = Arc::clone(&local.network);
        let labels = &network.spec.labels;
        let is_selected = !local.is_predefined
            && local.endpoints.is_empty()
            && before.iter().all(|until| network.meta.created_at < *until)
            && checked.labels("label", labels)
            && checked.no_labels("label!", labels);
        // A container can use it since a moment ago.
        if is_selected && networks.remove_network(network.id.as_str()).await.is_ok() {
            names.push(network.spec.name.clone());
        }
    }
    ok(&json!({"NetworksDeleted": (!names.is_empty()).then_some(names)}))
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Connection {
    container: String,
    endpoint_config: Option<EndpointSettings>,
    force: bool,
}

pub(crate) async fn connect(mut request: Request) -> Answer {
    let connection: Connection = request.json().await?;
    let (found, _) = lookup(&request, "").await?;
    let network = key_for_container(&all(&request.api, None)?, &found, &found.wire.name);
    let settings = connection.endpoint_config.unwrap_or_default();
    let endpoint = settings.into_endpoint(network)?;
    let connected = request
        .api
        .local()?
        .connect(&connection.container, endpoint);
    connected.await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn disconnect(mut request: Request) -> Answer {
    let connection: Connection = request.json().await?;
    // A container of this machine also leaves a network of the cluster without a quorum.
    let cluster = request.cluster_of_manager().await;
    let cluster = cluster.unwrap_or_else(|_| request.unconfirmed_cluster());
    let all = all(&request.api, cluster.as_ref())?;
    let found = find(&all, request.key(), "")?;
    let network = key_for_container(&all, found, &found.wire.name);
    match request
        .api
        .local()?
        .disconnect(&connection.container, &network)
        .await
    {
        // Its removal has already disconnected it.
        Err(worker::local::Error::Unknown(_)) if connection.force => {}
        disconnected => disconnected?,
    }
    Ok(empty(StatusCode::OK))
}
