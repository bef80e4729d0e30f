//! `swarmctl node inspect`

use base64::Engine as _;
use clap::Args;
use docker_wire::swarm::TlsInfo;
use proto::control::{ClusterView, GetClusterRequest, GetNodeRequest};
use proto::convert::NodeView;
use serde_json::{Value, json};

use super::ls::manager_status;
use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::output;
use crate::output::format::{Format, json, print_objects};
use crate::output::human;
use crate::output::task_list::capital;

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
        let cluster = cluster(&connection).await;
        let mut objects = vec![];
        let mut texts = vec![];
        let mut errors = vec![];
        for key in self.nodes {
            match get(&connection, key).await {
                Ok(view) => {
                    texts.push(pretty(&view));
                    objects.push(object(&view, &cluster));
                }
                Err(error) => errors.push(error),
            }
        }
        if self.pretty {
            output::write(&texts.join("\n"))?;
        } else {
            print_objects(&objects, self.format.as_ref())?;
        }
        Error::join(errors)
    }
}

async fn get(connection: &Connection, key: String) -> Result<NodeView, Error> {
    Ok(connection.control().get_node(GetNodeRequest { key }).await?.into_view()?)
}

pub(crate) async fn find(connection: &Connection, key: String) -> Result<Value, Error> {
    let view = get(connection, key).await?;
    Ok(object(&view, &cluster(connection).await))
}

/// The cluster, for its root CAs. If the caller may not read it, nodes only lack their `TrustRoot`.
async fn cluster(connection: &Connection) -> ClusterView {
    let response = connection.control().get_cluster(GetClusterRequest {}).await;
    response.ok().and_then(|response| response.cluster).unwrap_or_default()
}

/// The node in the format of Docker's API.
fn object(view: &NodeView, cluster: &ClusterView) -> Value {
    let node = &view.node;
    let next = cluster.root_rotation.iter().map(|next| (&next.trust_root_digest, &next.cert_pem));
    let roots = next.chain([(&cluster.trust_root_digest, &cluster.root_cert_pem)]);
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
    let mut out = String::new();
    let mut put = |line: String| output::push_line(&mut out, line);
    put(format!("ID:\t\t\t{}", node.id));
    if !node.spec.labels.is_empty() {
        put("Labels:".to_owned());
        for (key, value) in &node.spec.labels {
            put(format!(" - {key}={value}"));
        }
    }
    put(format!("Hostname:\t\t{}", node.hostname()));
    put(format!("Joined at:\t\t{}", node.meta.created_at));
    put("Status:".to_owned());
    put(format!(" State:\t\t\t{}", capital(&node.status.state.to_string())));
    if !node.status.message.is_empty() {
        put(format!(" Message:\t\t{}", node.status.message));
    }
    put(format!(" Availability:\t\t{}", capital(&node.spec.availability.to_string())));
    if let Some(addr) = node.status.addr {
        put(format!(" Address:\t\t{addr}"));
    }
    let data_path = node.description.iter();
    for addr in data_path.flat_map(|description| &description.network.data_path) {
        put(format!(" Data path:\t\t{addr}"));
    }
    if let Some(manager) = &node.manager_status {
        put("Manager Status:".to_owned());
        put(format!(" Address:\t\t{}", manager.addr));
        put(format!(" Raft Status:\t\t{}", manager_status(view)));
        put(format!(" Leader:\t\t{}", if view.is_leader { "Yes" } else { "No" }));
    }
    if let Some(description) = &node.description {
        put("Platform:".to_owned());
        put(format!(" Operating System:\t{}", description.platform.os));
        put(format!(" Architecture:\t\t{}", description.platform.architecture));
        put("Resources:".to_owned());
        put(format!(" CPUs:\t\t\t{}", description.resources.nano_cpus / 1_000_000_000));
        put(format!(" Memory:\t\t{}", human::memory(description.resources.memory_bytes)));
        for (kind, amount) in &description.resources.generic.0 {
            put(format!(" {kind}:\t\t\t{amount}"));
        }
        put(format!("Engine Version:\t\t{}", description.engine_version));
        if !description.engine_labels.is_empty() {
            put("Engine Labels:".to_owned());
            for (key, value) in &description.engine_labels {
                put(format!(" - {key}={value}"));
            }
        }
    }
    out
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
        let shown = object(&worker(node), &ClusterView::default());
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
            object(&worker(node), &cluster)["Description"]["TLSInfo"],
            json!({"TrustRoot": "root", "CertIssuerSubject": "subject", "CertIssuerPublicKey": "key"})
        );
    }
}
