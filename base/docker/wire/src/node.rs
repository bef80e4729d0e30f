//! Nodes of the cluster in Docker's API, and the conversion of their settings.

use serde::{Deserialize, Serialize};
use types::node::{Availability, NodeState};
use types::resources::Resources;
use types::{Labels, Meta, NodeId, NodeRole, NodeSpec as StoredSpec};

use crate::swarm::TlsInfo;
use crate::{Error, is_default};

/// The built-in drivers, which Docker lists as plugins, by plugin type.
const PLUGINS: [(&str, &[&str]); 3] = [
    ("Log", &["journald", "json-file", "local", "none", "syslog"]),
    ("Network", &["bridge", "host", "ipvlan", "macvlan", "null", "overlay"]),
    ("Volume", &["local"]),
];

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node {
    #[serde(rename = "ID")]
    id: NodeId,
    #[serde(flatten)]
    meta: Meta,
    spec: NodeSpec,
    description: Description,
    status: Status,
    #[serde(skip_serializing_if = "Option::is_none")]
    manager_status: Option<ManagerStatus>,
}

/// Settings of a node. Clients send all of them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeSpec {
    #[serde(skip_serializing_if = "is_default")]
    name: String,
    labels: Labels,
    role: String,
    availability: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Description {
    hostname: String,
    platform: Platform,
    resources: Resources,
    engine: Engine,
    #[serde(rename = "TLSInfo")]
    tls: TlsInfo,
}

#[derive(Debug, Serialize)]
struct Platform {
    #[serde(rename = "Architecture")]
    architecture: String,
    #[serde(rename = "OS")]
    os: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Engine {
    engine_version: String,
    #[serde(skip_serializing_if = "is_default")]
    labels: Labels,
    plugins: Vec<Plugin>,
}

#[derive(Debug, Serialize)]
struct Plugin {
    #[serde(rename = "Type")]
    kind: &'static str,
    #[serde(rename = "Name")]
    name: &'static str,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Status {
    state: NodeState,
    #[serde(skip_serializing_if = "is_default")]
    message: String,
    /// Empty if the address is unknown.
    addr: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ManagerStatus {
    #[serde(skip_serializing_if = "is_default")]
    leader: bool,
    reachability: &'static str,
    addr: String,
}

impl Node {
    /// Converts a stored node. `is_leader` and `is_reachable` are only shown for a manager.
    pub fn new(node: &types::Node, is_leader: bool, is_reachable: bool, tls: TlsInfo) -> Self {
        // A node that has never connected has no description.
        let description = node.description.clone().unwrap_or_default();
        let plugins =
            PLUGINS.iter().flat_map(|(kind, names)| names.iter().map(|name| Plugin { kind, name }));
        let status = &node.status;
        Self {
            id: node.id,
            meta: node.meta,
            spec: NodeSpec {
                name: node.spec.name.clone(),
                labels: node.spec.labels.clone(),
                role: node.spec.role.to_string(),
                availability: node.spec.availability.to_string(),
            },
            description: Description {
                hostname: node.hostname(),
                platform: Platform {
                    architecture: description.platform.architecture,
                    os: description.platform.os,
                },
                resources: description.resources,
                engine: Engine {
                    engine_version: description.engine_version,
                    labels: description.engine_labels,
                    plugins: plugins.collect(),
                },
                tls,
            },
            status: Status {
                state: status.state,
                message: status.message.clone(),
                addr: status.addr.map_or_else(String::new, |addr| addr.to_string()),
            },
            manager_status: node.manager_status.as_ref().map(|manager| ManagerStatus {
                leader: is_leader,
                reachability: if is_reachable { "reachable" } else { "unreachable" },
                addr: manager.addr.clone(),
            }),
        }
    }
}

impl TryFrom<NodeSpec> for StoredSpec {
    type Error = Error;

    fn try_from(spec: NodeSpec) -> Result<Self, Error> {
        Ok(Self {
            name: spec.name,
            labels: spec.labels,
            role: match spec.role.as_str() {
                "worker" => NodeRole::Worker,
                "manager" => NodeRole::Manager,
                other => return Err(Error::invalid(format!("invalid Role: {other:?}"))),
            },
            availability: availability(&spec.availability)?,
        })
    }
}

/// Parses the field `Availability` of a request.
pub fn availability(text: &str) -> Result<Availability, Error> {
    match text {
        "active" => Ok(Availability::Active),
        "pause" => Ok(Availability::Pause),
        "drain" => Ok(Availability::Drain),
        other => Err(Error::invalid(format!("invalid Availability: {other:?}"))),
    }
}
