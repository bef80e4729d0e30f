//! Converts the control API's views of objects to Docker's JSON types.

use control_api::{ClusterView, NetworkDetails, NodeView, ServiceView};
use docker_wire::network::{self, Network, Peer, ServiceTask};
use docker_wire::node::Node;
use docker_wire::service::{Service, ServiceStatus};
use docker_wire::swarm::{JoinTokens, SUBNET_SIZE_DEFAULT, Swarm, TlsInfo};
use docker_wire::task::{Networks, Task};
use ipnet::IpNet;
use store::subnets::POOLS_V4;

pub(crate) fn swarm_with_tokens(cluster: &ClusterView) -> Swarm {
    let tokens =
        JoinTokens { worker: cluster.worker_token.clone(), manager: cluster.manager_token.clone() };
    Swarm { join_tokens: Some(tokens), ..swarm(cluster) }
}

/// The swarm without its join tokens.
pub(crate) fn swarm(cluster: &ClusterView) -> Swarm {
    let network = &cluster.spec.network;
    // During a root CA rotation, the new root is reported as the issuer.
    let next_issuer = cluster.root_rotation.as_ref().map(|rotation| &rotation.issuer);
    let issuer = next_issuer.or(cluster.issuer.as_ref());
    let mut pools: Vec<IpNet> = network.pools.iter().map(|pool| pool.base).collect();
    if pools.is_empty() {
        // Only the first default pool is shown. The others are used when it has no free subnet.
        pools.push(POOLS_V4[0].into());
    }
    Swarm {
        id: cluster.id,
        meta: cluster.meta,
        spec: (&cluster.spec).into(),
        tls: TlsInfo {
            trust_root: cluster.root_cert_pem.clone(),
            cert_issuer_subject: issuer.map(|ca| ca.subject.clone()).unwrap_or_default(),
            cert_issuer_public_key: issuer.map(|ca| ca.public_key.clone()).unwrap_or_default(),
        },
        root_rotation_in_progress: cluster.root_rotation.is_some(),
        default_addr_pool: pools,
        subnet_size: network.pools.first().map_or(SUBNET_SIZE_DEFAULT, |pool| pool.size),
        data_path_port: network.data_path_port,
        join_tokens: None,
    }
}

pub(crate) fn node(view: &NodeView, cluster: &ClusterView) -> Node {
    // A node only reports the digest of the root that it trusts, which during a rotation is the new
    // or the old one. `of_node` looks it up in these pairs of digest and certificate.
    let next_root =
        cluster.root_rotation.iter().map(|next| (&next.trust_root_digest, &next.cert_pem));
    let roots = next_root.chain([(&cluster.trust_root_digest, &cluster.root_cert_pem)]);
    let tls = TlsInfo::of_node(&view.node, roots);
    Node::new(&view.node, view.leader, view.reachable, tls)
}

/// Converts a service. `with_status` adds the numbers of running, desired and completed tasks.
pub(crate) fn service(view: &ServiceView, with_status: bool) -> Service {
    let status = ServiceStatus {
        running_tasks: view.running_tasks,
        desired_tasks: view.desired_tasks,
        completed_tasks: view.completed_tasks,
    };
    Service::new(&view.service, with_status.then_some(status))
}

pub(crate) fn task(task: &types::Task, networks: &Networks) -> Task {
    Task::new(task, worker_api::containers::container_id(task.id), networks)
}

/// Adds the nodes of a cluster network, and its services if `is_verbose`. The IDs of peers and the
/// index of the load balancer have no counterpart here, and `Host IP` shows the node's name.
pub(crate) fn network_with_details(
    mut network: Network,
    details: &NetworkDetails,
    is_verbose: bool,
) -> Network {
    let peers = details.peers.iter().map(|peer| Peer {
        name: peer.name.clone(),
        id: String::new(),
        ip: peer.data_path.first().map_or_else(String::new, ToString::to_string),
    });
    network.peers = (!details.peers.is_empty()).then(|| peers.collect());
    if !is_verbose {
        return network;
    }
    let ip_text =
        |subnet: Option<&IpNet>| subnet.map_or_else(String::new, |net| net.addr().to_string());
    for service in &details.services {
        let ports = service
            .ports
            .iter()
            .map(|port| format!("Target: {}, Publish: {}", port.target_port, port.published_port));
        let tasks = service.tasks.iter().map(|task| ServiceTask {
            name: format!("{}.{}", task.name, task.id),
            endpoint_id: task.id.to_string(),
            endpoint_ip: ip_text(task.addresses.first()),
            info: [("Host IP".to_owned(), task.node_name.clone())].into(),
        });
        let wire_service = network::Service {
            vip: ip_text(service.virtual_ips.first()),
            ports: ports.collect(),
            local_lb_index: 0,
            tasks: tasks.collect(),
        };
        network.services.insert(service.name.clone(), wire_service);
    }
    network
}
