//! Service for the networks of this node.

use proto::local as wire;
use proto::local::local_networks_server::LocalNetworks;
use tonic::{Request, Response, Status};
use types::local::NetworkEndpoint;
use types::{NetworkId, NetworkSpec};
use worker_api::containers::{container_id, endpoint_id};
use worker_api::networks::{LocalEndpoint, LocalNetwork, Networks};

use crate::local::filters;
use crate::status;

/// Serves the networks of this node.
pub struct NetworksService(pub Networks);

#[boxed::future]
impl LocalNetworks for NetworksService {
    async fn create(
        &self,
        request: Request<wire::CreateNetworkRequest>,
    ) -> Result<Response<wire::CreateNetworkResponse>, Status> {
        let spec = request.into_inner().spec.unwrap_or_default();
        let spec = NetworkSpec::try_from(spec).map_err(status::invalid)?;
        let created = self.0.create(spec).await;
        let id = created.map_err(status::of)?.to_string();
        Ok(Response::new(wire::CreateNetworkResponse { id }))
    }

    async fn list(
        &self,
        _: Request<wire::ListNetworksRequest>,
    ) -> Result<Response<wire::ListNetworksResponse>, Status> {
        let networks = self.0.list().map_err(status::of)?.into_iter().map(message).collect();
        Ok(Response::new(wire::ListNetworksResponse { networks }))
    }

    async fn remove(
        &self,
        request: Request<wire::RemoveNetworkRequest>,
    ) -> Result<Response<wire::RemoveNetworkResponse>, Status> {
        let key = request.into_inner().key;
        let removed = self.0.remove(&key).await;
        removed.map_err(status::of)?;
        Ok(Response::new(wire::RemoveNetworkResponse {}))
    }

    async fn prune(
        &self,
        request: Request<wire::PruneNetworksRequest>,
    ) -> Result<Response<wire::PruneNetworksResponse>, Status> {
        let pruned = self.0.prune(&filters(&request.get_ref().filters)?).await;
        let names = pruned.map_err(status::of)?;
        Ok(Response::new(wire::PruneNetworksResponse { names }))
    }

    async fn connect_network(
        &self,
        request: Request<wire::ConnectNetworkRequest>,
    ) -> Result<Response<wire::ConnectNetworkResponse>, Status> {
        let wire::ConnectNetworkRequest { container, endpoint, links } = request.into_inner();
        let endpoint =
            NetworkEndpoint::try_from(endpoint.unwrap_or_default()).map_err(status::invalid)?;
        let connected = self.0.connect(&container, endpoint, links).await;
        connected.map_err(status::of)?;
        Ok(Response::new(wire::ConnectNetworkResponse {}))
    }

    async fn disconnect_network(
        &self,
        request: Request<wire::DisconnectNetworkRequest>,
    ) -> Result<Response<wire::DisconnectNetworkResponse>, Status> {
        let request = request.into_inner();
        let container = &request.container;
        let network = &request.network;
        self.0.disconnect(container, network, request.force).await.map_err(status::of)?;
        Ok(Response::new(wire::DisconnectNetworkResponse {}))
    }
}

fn message(local: LocalNetwork) -> wire::LocalNetwork {
    let endpoints = local.endpoints.into_iter().map(|one| endpoint(one, local.network.id));
    wire::LocalNetwork {
        network: Some((&*local.network).into()),
        predefined: local.is_predefined,
        endpoints: endpoints.collect(),
    }
}

fn endpoint(endpoint: LocalEndpoint, network: NetworkId) -> wire::LocalEndpoint {
    let mac = endpoint.mac.map(|byte| format!("{byte:02x}"));
    wire::LocalEndpoint {
        id: endpoint_id(endpoint.container, network),
        container_id: container_id(endpoint.container),
        container_name: endpoint.name,
        addresses: endpoint.addresses.iter().map(ToString::to_string).collect(),
        mac_address: mac.join(":"),
    }
}
