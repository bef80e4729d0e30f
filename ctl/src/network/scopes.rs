//! The networks of the local node, and those of its swarm.

use proto::control::{GetNetworkRequest, GetNetworkResponse};
use proto::daemon::GetStatusRequest;
use proto::daemon::get_status_response::State;
use proto::local::local_networks_client::LocalNetworksClient;
use proto::local::{ListNetworksRequest, LocalNetwork};
use proto::objects::NodeRole;
use tonic::Code;
use tonic::transport::Channel;
use types::Network;

use crate::connect::{Connection, Control, Host};
use crate::error::Error;

/// Clients for the networks that a command can use.
pub(super) struct Scopes {
    /// `None` for a remote cluster.
    local: Option<LocalNetworksClient<Channel>>,
    pub(super) swarm: Control,
    /// Whether the node is in a swarm.
    pub(super) has_swarm: bool,
    /// Whether the node can be a manager, also one that is still starting.
    pub(super) has_manager: bool,
}

/// A network that a user has named.
pub(super) enum Found {
    Local(Box<LocalNetwork>),
    Swarm(Box<GetNetworkResponse>),
}

impl Scopes {
    pub(super) async fn connect(host: &Host) -> Result<Self, Error> {
        Self::new(&host.connect().await?).await
    }

    pub(super) async fn new(connection: &Connection) -> Result<Self, Error> {
        let swarm = connection.control();
        if connection.is_remote() {
            return Ok(Self {
                local: None,
                swarm,
                has_swarm: true,
                has_manager: true,
            });
        }
        let mut daemon = connection.daemon()?;
        let status = daemon.get_status(GetStatusRequest {}).await?.into_inner();
        let has_swarm = status.state() != State::Inactive;
        let is_worker = status.state() == State::Active && status.role() == NodeRole::Worker;
        Ok(Self {
            local: Some(connection.local_networks()?),
            swarm,
            has_swarm,
            has_manager: has_swarm && !is_worker,
        })
    }

    /// Whether the local node has networks that the command can change.
    pub(super) fn has_local(&self) -> bool {
        self.local.is_some()
    }

    /// Client for the networks of the local node.
    pub(super) fn local(&mut self) -> Result<&mut LocalNetworksClient<Channel>, Error> {
        let remote = || {
            Error::Usage(
                "the context is a remote cluster, which has no local networks: run this command on \
                 the node, or use --context default"
                    .to_owned(),
            )
        };
        self.local.as_mut().ok_or_else(remote)
    }

    /// The networks of the local node, including the predefined ones.
    pub(super) async fn local_networks(&mut self) -> Result<Vec<LocalNetwork>, Error> {
        let Some(local) = &mut self.local else {
            return Ok(vec![]);
        };
        match local.list(ListNetworksRequest {}).await {
            Ok(listed) => Ok(listed.into_inner().networks),
            // A daemon of an earlier version has only networks of the swarm.
            Err(status) if status.code() == Code::PermissionDenied && self.has_manager => {
                Ok(vec![])
            }
            Err(status) => Err(status.into()),
        }
    }

    /// Finds a network by its name, ID or unique ID prefix.
    pub(super) async fn find(&mut self, key: &str) -> Result<Found, Error> {
        let local = select(self.local_networks().await?, key)?;
        let swarm = match self.has_manager && local.as_ref().is_none_or(|it| !it.predefined) {
            true => {
                let request = GetNetworkRequest {
                    key: key.to_owned(),
                };
                match self.swarm.get_network(request).await {
                    Ok(found) => Some(found.into_inner()),
                    Err(status) if status.code() == Code::NotFound => None,
                    Err(status) => return Err(status.into()),
                }
            }
            false => None,
        };
        match (local, swarm) {
            (Some(local), None) => Ok(Found::Local(Box::new(local))),
            (None, Some(swarm)) => Ok(Found::Swarm(Box::new(swarm))),
            (None, None) => {
                let hint = match self.has_swarm && !self.has_manager {
                    true => " on this node: only managers know the networks of the swarm",
                    false => "",
                };
                Err(tonic::Status::not_found(format!("network {key} not found{hint}")).into())
            }
            (Some(local), Some(swarm)) => {
                let swarm = swarm.network.and_then(|view| view.network);
                Err(Error::Failed(format!(
                    "network {key} exists on this node and in the swarm: use ID {} or {}",
                    local.network.unwrap_or_default().id,
                    swarm.unwrap_or_default().id,
                )))
            }
        }
    }
}

/// Selects by the complete name or ID, or else by a unique prefix of the ID.
fn select(networks: Vec<LocalNetwork>, key: &str) -> Result<Option<LocalNetwork>, Error> {
    let mut starting = vec![];
    for network in networks {
        let object = network.network.clone().unwrap_or_default();
        let name = object.spec.unwrap_or_default().name;
        // Predefined networks have no ID.
        if name == key || (!network.predefined && object.id == key) {
            return Ok(Some(network));
        }
        if !network.predefined && !key.is_empty() && object.id.starts_with(key) {
            starting.push(network);
        }
    }
    match starting.len() {
        0 | 1 => Ok(starting.pop()),
        count => Err(Error::Failed(format!(
            "{count} networks have an ID that starts with {key}: use more characters or the name"
        ))),
    }
}

/// The network in a message, with `predefined` ones without an ID.
pub(super) fn network(local: &LocalNetwork) -> Result<Network, Error> {
    Ok(Network::try_from(
        local.network.clone().unwrap_or_default(),
    )?)
}

#[cfg(test)]
mod tests {
    use proto::objects;

    use super::*;

    #[test]
    fn local_networks_are_selected_by_name_and_id() {
        let network = |id: &str, name: &str, predefined| LocalNetwork {
            network: Some(objects::Network {
                id: id.to_owned(),
                spec: Some(objects::NetworkSpec {
                    name: name.to_owned(),
                    ..objects::NetworkSpec::default()
                }),
                ..objects::Network::default()
            }),
            predefined,
            endpoints: vec![],
        };
        let all = [
            network("0000", "bridge", true),
            network("ab12", "front", false),
            network("ab34", "ab1", false),
        ];
        for (key, expected) in [
            ("bridge", Some("bridge")),
            ("front", Some("front")),
            ("ab34", Some("ab1")),
            ("ab1", Some("ab1")),
            ("ab12", Some("front")),
            ("ab3", Some("ab1")),
            ("0000", None),
            ("fro", None),
            ("", None),
        ] {
            let found = select(all.to_vec(), key).unwrap();
            let name = found.and_then(|it| Some(it.network?.spec?.name));
            assert_eq!(name.as_deref(), expected, "{key}");
        }
        let error = select(all.to_vec(), "ab").err().unwrap().to_string();
        assert!(
            error.starts_with("2 networks have an ID that starts with ab"),
            "{error}"
        );
    }
}
