//! Service for the networks of this node.

use proto::local as wire;
use proto::local::local_networks_server::LocalNetworks;
use types::local::NetworkEndpoint;
use types::network::PublishedPort;
use types::{NetworkId, NetworkSpec};
use worker_api::containers::{container_id, endpoint_id};
use worker_api::networks::{LocalEndpoint, LocalNetwork, Networks};

use crate::local::parse_filters;
use crate::service::{Reply, service};
use crate::status;

/// Serves the networks of this node.
pub struct NetworksService(pub Networks);

service! {
    impl LocalNetworks for NetworksService;
    messages {
        create(wire::CreateNetworkRequest) -> wire::CreateNetworkResponse;
        list(wire::ListNetworksRequest) -> wire::ListNetworksResponse;
        remove(wire::RemoveNetworkRequest) -> wire::RemoveNetworkResponse;
        prune(wire::PruneNetworksRequest) -> wire::PruneNetworksResponse;
        connect_network(wire::ConnectNetworkRequest) -> wire::ConnectNetworkResponse;
        disconnect_network(wire::DisconnectNetworkRequest) -> wire::DisconnectNetworkResponse;
        find_closed_ports(wire::FindClosedPortsRequest) -> wire::FindClosedPortsResponse;
    }
}

async fn create(
    api: &Networks,
    request: wire::CreateNetworkRequest,
) -> Reply<wire::CreateNetworkResponse> {
    let spec =
        NetworkSpec::try_from(request.spec.unwrap_or_default()).map_err(status::invalid_request)?;
    let id = api.create(spec).await.map_err(status::of)?;
    Ok(wire::CreateNetworkResponse { id: id.to_string() })
}

async fn list(api: &Networks, _: wire::ListNetworksRequest) -> Reply<wire::ListNetworksResponse> {
    let networks = api.list().map_err(status::of)?.into_iter().map(network_message).collect();
    Ok(wire::ListNetworksResponse { networks })
}

async fn remove(
    api: &Networks,
    request: wire::RemoveNetworkRequest,
) -> Reply<wire::RemoveNetworkResponse> {
    api.remove(&request.key).await.map_err(status::of)?;
    Ok(wire::RemoveNetworkResponse {})
}

async fn prune(
    api: &Networks,
    request: wire::PruneNetworksRequest,
) -> Reply<wire::PruneNetworksResponse> {
    let names = api.prune(&parse_filters(&request.filters)?).await.map_err(status::of)?;
    Ok(wire::PruneNetworksResponse { names })
}

async fn find_closed_ports(
    api: &Networks,
    request: wire::FindClosedPortsRequest,
) -> Reply<wire::FindClosedPortsResponse> {
    let ports = request.ports.into_iter().map(PublishedPort::try_from).collect::<Result<_, _>>();
    let advice = api.advise_on_ports(ports.map_err(status::invalid_request)?).await;
    Ok(wire::FindClosedPortsResponse { advice: advice.map_err(status::of)? })
}

async fn connect_network(
    api: &Networks,
    request: wire::ConnectNetworkRequest,
) -> Reply<wire::ConnectNetworkResponse> {
    let wire::ConnectNetworkRequest { container, endpoint, links } = request;
    let endpoint =
        NetworkEndpoint::try_from(endpoint.unwrap_or_default()).map_err(status::invalid_request)?;
    api.connect(&container, endpoint, links).await.map_err(status::of)?;
    Ok(wire::ConnectNetworkResponse {})
}

async fn disconnect_network(
    api: &Networks,
    request: wire::DisconnectNetworkRequest,
) -> Reply<wire::DisconnectNetworkResponse> {
    let wire::DisconnectNetworkRequest { container, network, force } = request;
    api.disconnect(&container, &network, force).await.map_err(status::of)?;
    Ok(wire::DisconnectNetworkResponse {})
}

fn network_message(local: LocalNetwork) -> wire::LocalNetwork {
    let endpoints =
        local.endpoints.into_iter().map(|endpoint| endpoint_message(endpoint, local.network.id));
    wire::LocalNetwork {
        network: Some((&*local.network).into()),
        predefined: local.is_predefined,
        endpoints: endpoints.collect(),
    }
}

fn endpoint_message(endpoint: LocalEndpoint, network: NetworkId) -> wire::LocalEndpoint {
    wire::LocalEndpoint {
        id: endpoint_id(endpoint.container, network),
        container_id: container_id(endpoint.container),
        container_name: endpoint.name,
        addresses: endpoint.addresses.iter().map(ToString::to_string).collect(),
        mac_address: types::network::mac_text(&endpoint.mac),
    }
}
