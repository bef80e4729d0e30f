//! `swarmctl node inspect`

use base64::Engine as _;
use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{Format, json, print_objects};
use ctl_client::output::human;
use ctl_client::output::object::find_each;
use ctl_client::output::task_list::capital;
use docker_wire::swarm::TlsInfo;
use proto::control::{ClusterView, GetClusterRequest, GetNodeRequest};
use proto::convert::NodeView;
use serde_json::{Value, json};

use super::ls::manager_status;

/// Display detailed information on one or more nodes
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node inspect self
  swarmctl node inspect --pretty n1 n2
  swarmctl node inspect --format '{{.Status.Addr}}' n1")]
pub(crate) struct Inspect {
    /// Node ID, hostname or unique ID prefix, or self for the current node
    #[arg(required = true, value_name = "NODE")]
    nodes: Vec<String>,
    /// Format output as json or a Go template such as {{.Spec.Role}}
    #[arg(short, long)]
    format: Option<Format>,
    /// Print the information in a human-friendly format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

impl Inspect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let finding = find_each(self.nodes, async |key| get_view(&connection, key).await);
        let (cluster, (views, errors)) = tokio::join!(cluster_or_default(&connection), finding);
        if self.pretty {
            let texts: Vec<_> = views.iter().map(pretty).collect();
            output::write(&texts.join("\n"))?;
        } else {
            let objects: Vec<_> = views.iter().map(|view| docker_json(view, &cluster)).collect();
            print_objects(&objects, self.format.as_ref())?;
        }
        Error::join(errors)
    }
}

async fn get_view(connection: &Connection, key: String) -> Result<NodeView, Error> {
    Ok(connection.control().get_node(GetNodeRequest { key }).await?.into_view()?)
}

pub(crate) async fn find(connection: &Connection, key: String) -> Result<Value, Error> {
    let view = get_view(connection, key).await?;
    Ok(docker_json(&view, &cluster_or_default(connection).await))
}

/// Reads the cluster for its root CA certificates. Errors such as missing permissions are ignored;
/// the output then lacks only the field `TLSInfo.TrustRoot`.
async fn cluster_or_default(connection: &Connection) -> ClusterView {
    let response = connection.control().get_cluster(GetClusterRequest {}).await;
    response.ok().and_then(|response| response.cluster).unwrap_or_default()
}

/// The node in the format of Docker's API, with its forms of `Description` and `ManagerStatus`.
fn docker_json(view: &NodeView, cluster: &ClusterView) -> Value {
    let node = &view.node;
    // The digest and PEM of each root CA. During a rotation, a node can trust either of two.
    let new_root =
        cluster.root_rotation.iter().map(|root| (&root.trust_root_digest, &root.cert_pem));
    let roots = new_root.chain([(&cluster.trust_root_digest, &cluster.root_cert_pem)]);
    let mut value = json(node);
    if let Some(description) = &node.description {
        value["Description"] = json!({
            "Hostname": description.hostname,
            "Platform": json(&description.platform),
            "Resources": json(&description.resources),
            "Engine": {
                "EngineVersion": description.engine_version,
                "Labels": json(&description.engine_labels),
            },
            "TLSInfo": TlsInfo::of_node(node, roots),
            "DataPathAddrs": description.network.data_path,
            "WireGuardKeys": description.network.wireguard_keys.iter()
                .map(|key| base64::engine::general_purpose::STANDARD.encode(key))
                .collect::<Vec<_>>(),
            "MachineSubnets": description.network.machine_subnets,
        });
    }
    if let Some(manager) = &node.manager_status {
        value["ManagerStatus"] = json!({
            "Leader": view.is_leader,
            "Reachability": if view.is_reachable { "reachable" } else { "unreachable" },
            "Addr": manager.addr,
            "RaftID": manager.raft_id,
        });
    }
    value
}

fn pretty(view: &NodeView) -> String {
    let node = &view.node;
    let mut text = String::new();
    let mut push_line = |line: String| output::push_line(&mut text, line);
    push_line(format!("ID:\t\t\t{}", node.id));
    if !node.spec.labels.is_empty() {
        push_line("Labels:".to_owned());
        for (key, value) in &node.spec.labels {
            push_line(format!(" - {key}={value}"));
        }
    }
    push_line(format!("Hostname:\t\t{}", node.hostname()));
    push_line(format!("Joined at:\t\t{}", node.meta.created_at));
    push_line("Status:".to_owned());
    push_line(format!(" State:\t\t\t{}", capital(&node.status.state.to_string())));
    if !node.status.message.is_empty() {
        push_line(format!(" Message:\t\t{}", node.status.message));
    }
    push_line(format!(" Availability:\t\t{}", capital(&node.spec.availability.to_string())));
    if let Some(addr) = node.status.addr {
        push_line(format!(" Address:\t\t{addr}"));
    }
    for addr in node.description.iter().flat_map(|description| &description.network.data_path) {
        push_line(format!(" Data path:\t\t{addr}"));
    }
    if let Some(manager) = &node.manager_status {
        push_line("Manager Status:".to_owned());
        push_line(format!(" Address:\t\t{}", manager.addr));
        for addr in node.other_manager_addrs() {
            push_line(format!(" Other Address:\t\t{addr}"));
        }
        push_line(format!(" Raft Status:\t\t{}", manager_status(view)));
        push_line(format!(" Leader:\t\t{}", if view.is_leader { "Yes" } else { "No" }));
    }
    if let Some(description) = &node.description {
        push_line("Platform:".to_owned());
        push_line(format!(" Operating System:\t{}", description.platform.os));
        push_line(format!(" Architecture:\t\t{}", description.platform.architecture));
        push_line("Resources:".to_owned());
        push_line(format!(" CPUs:\t\t\t{}", description.resources.nano_cpus / 1_000_000_000));
        push_line(format!(" Memory:\t\t{}", human::memory(description.resources.memory_bytes)));
        for (kind, amount) in &description.resources.generic.0 {
            push_line(format!(" {kind}:\t\t\t{amount}"));
        }
        push_line(format!("Engine Version:\t\t{}", description.engine_version));
        if !description.engine_labels.is_empty() {
            push_line("Engine Labels:".to_owned());
            for (key, value) in &description.engine_labels {
                push_line(format!(" - {key}={value}"));
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use types::node::NodeDescription;
    use types::{Node, NodeId};

    use super::*;

    fn worker(node: Node) -> NodeView {
        NodeView { node, is_leader: false, is_reachable: false }
    }

    #[test]
    fn subnets_of_the_machine_are_shown() {
        let mut description = NodeDescription::default();
        description.network.machine_subnets = vec!["10.1.0.0/24".parse().unwrap()];
        let node = Node { description: Some(description), ..Node::new(NodeId::from_number(1)) };
        let shown = docker_json(&worker(node), &ClusterView::default());
        let subnets = &shown["Description"]["MachineSubnets"];
        assert_eq!(*subnets, json!(["10.1.0.0/24"]));
    }

    #[test]
    fn trusted_root_is_shown_with_its_certificate() {
        let tls = types::node::TlsInfo {
            trust_root_digest: "sha256:1".to_owned(),
            cert_issuer_subject: "subject".to_owned(),
            cert_issuer_public_key: "key".to_owned(),
        };
        let node = Node {
            description: Some(NodeDescription { tls: Some(tls), ..NodeDescription::default() }),
            ..Node::new(NodeId::from_number(1))
        };
        let cluster = ClusterView {
            trust_root_digest: "sha256:1".to_owned(),
            root_cert_pem: "root".to_owned(),
            ..ClusterView::default()
        };
        assert_eq!(
            docker_json(&worker(node), &cluster)["Description"]["TLSInfo"],
            json!({"TrustRoot": "root", "CertIssuerSubject": "subject", "CertIssuerPublicKey": "key"})
        );
    }
}
