//! Service on the local socket for the networks of this node.

use std::sync::Arc;

use failure::chain;
use local::{LocalContainers, container_id};
use network_services::{LocalEndpoint, LocalNetwork, LocalNetworkError, Networks};
use proto::local as wire;
use proto::local::local_networks_server::LocalNetworks;
use tonic::{Request, Response, Status};
use types::NetworkSpec;
use types::filter::Filter;
use types::local::NetworkEndpoint;

use crate::local_service::status as local_status;

/// Serves the networks of this node.
pub struct NetworksService {
    /// `None` if the engine runs no containers.
    networks: Option<Arc<Networks>>,
    /// Containers that can be connected; `None` as well.
    local: Option<LocalContainers>,
}

impl NetworksService {
    pub(crate) fn new(networks: Option<Arc<Networks>>, local: Option<LocalContainers>) -> Self {
        Self { networks, local }
    }

    fn networks(&self) -> Result<&Networks, Status> {
        let networks = self.networks.as_deref();
        networks.ok_or_else(|| Status::unimplemented("this node runs no containers"))
    }

    fn local(&self) -> Result<&LocalContainers, Status> {
        let local = self.local.as_ref();
        local.ok_or_else(|| Status::unimplemented("this node runs no containers"))
    }
}

#[boxed::future]
impl LocalNetworks for NetworksService {
    async fn create(
        &self,
        request: Request<wire::CreateNetworkRequest>,
    ) -> Result<Response<wire::CreateNetworkResponse>, Status> {
        let spec = request.into_inner().spec.unwrap_or_default();
        let spec = NetworkSpec::try_from(spec);
        let spec = spec.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let created = self.networks()?.create_network(spec).await;
        let id = created.map_err(|error| status(&error))?.to_string();
        Ok(Response::new(wire::CreateNetworkResponse { id }))
    }

    async fn list(
        &self,
        _: Request<wire::ListNetworksRequest>,
    ) -> Result<Response<wire::ListNetworksResponse>, Status> {
        let networks = self.networks()?.list_networks().into_iter();
        let networks = networks.map(message).collect();
        Ok(Response::new(wire::ListNetworksResponse { networks }))
    }

    async fn remove(
        &self,
        request: Request<wire::RemoveNetworkRequest>,
    ) -> Result<Response<wire::RemoveNetworkResponse>, Status> {
        let key = request.into_inner().key;
        let removed = self.networks()?.remove_network(&key).await;
        removed.map_err(|error| status(&error))?;
        Ok(Response::new(wire::RemoveNetworkResponse {}))
    }

    async fn prune(
        &self,
        request: Request<wire::PruneNetworksRequest>,
    ) -> Result<Response<wire::PruneNetworksResponse>, Status> {
        let filters = request.into_inner().filters;
        let filters = filters.iter().map(|text| text.parse::<Filter>());
        let filters: Result<Vec<Filter>, String> = filters.collect();
        let filters = filters.map_err(Status::invalid_argument)?;
        let pruned = self.networks()?.prune_networks(&filters).await;
        let names = pruned.map_err(|error| status(&error))?;
        Ok(Response::new(wire::PruneNetworksResponse { names }))
    }

    async fn connect_network(
        &self,
        request: Request<wire::ConnectNetworkRequest>,
    ) -> Result<Response<wire::ConnectNetworkResponse>, Status> {
        let wire::ConnectNetworkRequest {
            container,
            endpoint,
        } = request.into_inner();
        let endpoint = NetworkEndpoint::try_from(endpoint.unwrap_or_default());
        let endpoint = endpoint.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let connected = self.local()?.connect(&container, endpoint).await;
        connected.map_err(local_status)?;
        Ok(Response::new(wire::ConnectNetworkResponse {}))
    }

    async fn disconnect_network(
        &self,
        request: Request<wire::DisconnectNetworkRequest>,
    ) -> Result<Response<wire::DisconnectNetworkResponse>, Status> {
        let request = request.into_inner();
        let (container, network) = (&request.container, &request.network);
        match self.local()?.disconnect(container, network).await {
            // Its removal has already disconnected it.
            Err(local::Error::Unknown(_)) if request.force => {}
            disconnected => disconnected.map_err(local_status)?,
        }
        Ok(Response::new(wire::DisconnectNetworkResponse {}))
    }
}

fn message(local: LocalNetwork) -> wire::LocalNetwork {
    wire::LocalNetwork {
        network: Some((&*local.network).into()),
        predefined: local.is_predefined,
        endpoints: local.endpoints.into_iter().map(endpoint).collect(),
    }
}

fn endpoint(endpoint: LocalEndpoint) -> wire::LocalEndpoint {
    let mac = endpoint.mac.map(|byte| format!("{byte:02x}"));
    wire::LocalEndpoint {
        container_id: container_id(endpoint.container),
        container_name: endpoint.name,
        addresses: endpoint.addresses.iter().map(ToString::to_string).collect(),
        mac_address: mac.join(":"),
    }
}

/// Maps an error to a gRPC code.
pub(crate) fn status(error: &LocalNetworkError) -> Status {
    let text = chain(error);
    match error {
        LocalNetworkError::NotFound(_) => Status::not_found(text),
        LocalNetworkError::Ambiguous(_) | LocalNetworkError::Invalid(_) => {
            Status::invalid_argument(text)
        }
        LocalNetworkError::Node(network_services::Error::NameTaken(_)) => {
            Status::already_exists(text)
        }
        LocalNetworkError::Predefined(_) | LocalNetworkError::Node(_) => {
            Status::failed_precondition(text)
        }
    }
}
