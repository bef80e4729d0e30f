//! RPCs for networks.

use control_api::{
    ConnectOptions, ControlApi, Error, Invalid, NetworkPeer, NetworkService, NetworkTask,
    NetworkView, SubnetUsage,
};
use proto::control as wire;

use crate::convert::{filters, object, texts};

pub(crate) async fn create(
    api: &ControlApi,
    request: wire::CreateNetworkRequest,
) -> Result<wire::CreateNetworkResponse, Error> {
    let created = api.create_network(object("spec", request.spec)?).await?;
    Ok(wire::CreateNetworkResponse {
        network: Some((&*created.network).into()),
        warnings: created.warnings,
    })
}

pub(crate) async fn list(
    api: &ControlApi,
    request: wire::ListNetworksRequest,
) -> Result<wire::ListNetworksResponse, Error> {
    let networks = api.list_networks(&filters(request.filters))?;
    Ok(wire::ListNetworksResponse { networks: networks.iter().map(view_to_wire).collect() })
}

pub(crate) async fn get(
    api: &ControlApi,
    request: wire::GetNetworkRequest,
) -> Result<wire::GetNetworkResponse, Error> {
    let details = api.get_network(&request.key)?;
    Ok(wire::GetNetworkResponse {
        network: Some(view_to_wire(&details.view)),
        services: details.services.iter().map(service_to_wire).collect(),
        peers: details.peers.iter().map(peer_to_wire).collect(),
    })
}

pub(crate) async fn remove(
    api: &ControlApi,
    request: wire::RemoveNetworkRequest,
) -> Result<wire::RemoveNetworkResponse, Error> {
    let network = api.remove_network(&request.key).await?;
    Ok(wire::RemoveNetworkResponse { id: network.id.to_string(), name: network.spec.name.clone() })
}

pub(crate) async fn prune(
    api: &ControlApi,
    request: wire::PruneNetworksRequest,
) -> Result<wire::PruneNetworksResponse, Error> {
    let names = api.prune_networks(&filters(request.filters)).await?;
    Ok(wire::PruneNetworksResponse { names })
}

pub(crate) async fn connect(
    api: &ControlApi,
    request: wire::ConnectNetworkRequest,
) -> Result<wire::ConnectNetworkResponse, Error> {
    let options = ConnectOptions {
        addresses: request.addresses.iter().map(|text| parse_ip(text)).collect::<Result<_, _>>()?,
        network: request.network,
        task: request.task,
        aliases: request.aliases,
    };
    let attachment = api.connect_network(&options).await?;
    Ok(wire::ConnectNetworkResponse { attachment: Some((&attachment).into()) })
}

fn parse_ip(text: &str) -> Result<std::net::IpAddr, Error> {
    let problem = || format!("{text:?} is not a valid IP address");
    text.parse().map_err(|_| Invalid::new("IPAddress", problem()).into())
}

pub(crate) async fn disconnect(
    api: &ControlApi,
    request: wire::DisconnectNetworkRequest,
) -> Result<wire::DisconnectNetworkResponse, Error> {
    api.disconnect_network(&request.network, &request.task).await?;
    Ok(wire::DisconnectNetworkResponse {})
}

pub(crate) async fn verify(
    api: &ControlApi,
    request: wire::VerifyNetworksRequest,
) -> Result<wire::VerifyNetworksResponse, Error> {
    let checks = match request.planned_wireguard_port {
        Some(port) => api.check_wireguard_port(port).await?,
        None => api.verify_networks(&request.key, request.with_hosts).await?,
    };
    let nodes = checks.iter().map(Into::into).collect();
    Ok(wire::VerifyNetworksResponse { nodes })
}

fn view_to_wire(view: &NetworkView) -> wire::NetworkView {
    wire::NetworkView {
        network: Some((&*view.network).into()),
        subnets: view.subnets.iter().map(usage_to_wire).collect(),
        in_use: view.in_use,
        error: view.problem.clone(),
        predefined: view.predefined,
    }
}

fn usage_to_wire(usage: &SubnetUsage) -> wire::SubnetUsage {
    let count = |number: u128| u64::try_from(number).unwrap_or(u64::MAX);
    wire::SubnetUsage { addresses: count(usage.addresses), free: count(usage.free) }
}

fn service_to_wire(service: &NetworkService) -> wire::NetworkService {
    wire::NetworkService {
        id: service.id.to_string(),
        name: service.name.clone(),
        virtual_ips: texts(&service.virtual_ips),
        ports: service.ports.iter().map(Into::into).collect(),
        tasks: service.tasks.iter().map(task_to_wire).collect(),
    }
}

fn task_to_wire(task: &NetworkTask) -> wire::NetworkTask {
    wire::NetworkTask {
        id: task.id.to_string(),
        name: task.name.clone(),
        addresses: texts(&task.addresses),
        node_id: task.node.map(|id| id.to_string()).unwrap_or_default(),
        node_name: task.node_name.clone(),
        state: task.state.number().into(),
    }
}

fn peer_to_wire(peer: &NetworkPeer) -> wire::NetworkPeer {
    wire::NetworkPeer {
        node_id: peer.node.to_string(),
        name: peer.name.clone(),
        data_path: texts(&peer.data_path),
    }
}
