//! Finds networks in both scopes: those of the local node, and those of its swarm. A *key* is a
//! name, ID or ID prefix; `canonical_key` replaces the ID of a predefined network with its name.

use std::time::Duration;

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use proto::control::control_client::ControlClient;
use proto::control::{GetNetworkRequest, GetNetworkResponse};
use proto::daemon::GetStatusRequest;
use proto::daemon::get_status_response::State;
use proto::local::local_networks_client::LocalNetworksClient;
use proto::local::{ListNetworksRequest, LocalNetwork};
use proto::objects::{self, NodeRole};
use selection::network::Keys;
use tonic::Code;
use types::missing::{Missing, NameKind};
use types::network::predefined::canonical_key;

/// How long a command for a local network waits to learn whether the swarm has one of that name.
const SWARM_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Clients for the networks that a command can use.
pub(crate) struct Scopes {
    /// `None` for a remote cluster.
    local: Option<LocalNetworksClient>,
    pub(super) swarm: ControlClient,
    /// Whether the node is in a swarm. Always true for a remote cluster.
    pub(super) has_swarm: bool,
    /// Whether the daemon is a manager, also a remote one, or might be one as it is not active yet.
    pub(super) has_manager: bool,
}

/// A network that a user has named.
pub(super) enum Found {
    Local(Box<LocalNetwork>),
    Swarm(Box<GetNetworkResponse>),
}

impl Found {
    fn object(&self) -> Option<&objects::Network> {
        match self {
            Self::Local(local) => local.network.as_ref(),
            Self::Swarm(response) => response.network.as_ref()?.network.as_ref(),
        }
    }

    /// The ID. It is empty for the predefined networks of the node.
    fn id(&self) -> &str {
        match self {
            Self::Local(local) if local.predefined => "",
            _ => self.object().map_or("", |object| &object.id),
        }
    }

    fn name(&self) -> &str {
        let spec = self.object().and_then(|object| object.spec.as_ref());
        spec.map_or("", |spec| &spec.name)
    }

    /// A key that names no other network.
    pub(super) fn unique_key(&self) -> &str {
        match self.id() {
            "" => self.name(),
            id => id,
        }
    }
}

impl Scopes {
    pub(super) async fn connect(host: &Host) -> Result<Self, Error> {
        Self::new(&host.connect().await?).await
    }

    pub(crate) async fn new(connection: &Connection) -> Result<Self, Error> {
        let swarm = connection.control();
        if connection.is_remote() {
            return Ok(Self { local: None, swarm, has_swarm: true, has_manager: true });
        }
        let daemon = connection.daemon()?;
        let status = daemon.get_status(GetStatusRequest {}).await?;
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

    pub(super) fn local(&self) -> Result<&LocalNetworksClient, Error> {
        let remote = || {
            Error::Usage(
                "the context is a remote cluster, which has no local networks: run this command on \
                 the node, or use --context default"
                    .to_owned(),
            )
        };
        self.local.as_ref().ok_or_else(remote)
    }

    /// The networks of the local node, including the predefined ones.
    pub(super) async fn local_networks(&self) -> Result<Vec<LocalNetwork>, Error> {
        let Some(local) = &self.local else { return Ok(vec![]) };
        Ok(local.list(ListNetworksRequest {}).await?.networks)
    }

    /// The only network that `key` selects. The swarm is not searched for a predefined one.
    pub(super) async fn find(&self, key: &str) -> Result<Found, Error> {
        let key = canonical_key(key);
        let local = self.find_local(key).await?;
        let swarm = if is_one_predefined(&local) { None } else { self.find_in_swarm(key).await? };
        select_one(local.into_iter().chain(swarm), key)?.ok_or_else(|| {
            let hint = if self.has_swarm && !self.has_manager {
                " on this node: only managers know the networks of the swarm"
            } else {
                ""
            };
            let missing = Missing::new(NameKind::Network, key);
            Error::not_found(&missing, format!("network {key} not found{hint}"))
        })
    }

    /// The key to send to the daemon for attaching a local container. The daemon would prefer a
    /// local match, so a key that selects a swarm network is replaced with the ID of that network.
    pub(crate) async fn key_for_container(&self, key: &str) -> Result<String, Error> {
        let key = canonical_key(key);
        let local = self.find_local(key).await?;
        if local.is_empty() || is_one_predefined(&local) {
            return Ok(key.to_owned());
        }
        let swarm = self.find_in_swarm_if_available(key).await;
        Ok(match select_one(local.into_iter().chain(swarm), key)? {
            Some(found @ Found::Swarm(_)) => found.unique_key().to_owned(),
            Some(Found::Local(_)) | None => key.to_owned(),
        })
    }

    /// Fails if the other scope has a new network's name. Each scope only checks its own names.
    pub(super) async fn check_name_is_free(&self, name: &str, is_local: bool) -> Result<(), Error> {
        let (matching, place) = if is_local {
            let found = self.find_in_swarm_if_available(name).await;
            (found.into_iter().collect(), "in the swarm")
        } else {
            // A daemon that runs no containers fails to list local networks, and has none.
            let found = self.find_local(name).await;
            (found.unwrap_or_default(), "on this node")
        };
        if is_one_predefined(&matching) || matching.iter().all(|other| other.name() != name) {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "network {name} already exists {place}: use another name, or run \"swarmctl network rm \
             {name}\" first"
        )))
    }

    async fn find_local(&self, key: &str) -> Result<Vec<Found>, Error> {
        let listed = self.local_networks().await?;
        Ok(select(listed.into_iter().map(|network| Found::Local(Box::new(network))), key))
    }

    async fn find_in_swarm(&self, key: &str) -> Result<Option<Found>, Error> {
        if !self.has_manager {
            return Ok(None);
        }
        let request = GetNetworkRequest { key: key.to_owned() };
        match self.swarm.get_network(request).await {
            Ok(found) => Ok(Some(Found::Swarm(Box::new(found)))),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    /// Like `find_in_swarm`, but an error or a timeout counts as no match: local networks must stay
    /// usable while the manager is locked or has no quorum.
    async fn find_in_swarm_if_available(&self, key: &str) -> Option<Found> {
        let found = tokio::time::timeout(SWARM_LOOKUP_TIMEOUT, self.find_in_swarm(key)).await;
        found.ok()?.ok()?
    }
}

/// Whether the matches are exactly one network, which is predefined.
fn is_one_predefined(networks: &[Found]) -> bool {
    matches!(networks, [Found::Local(local)] if local.predefined)
}

fn select(networks: impl IntoIterator<Item = Found>, key: &str) -> Vec<Found> {
    selection::network::select(networks, key, |found| Keys {
        id: found.id(),
        name: found.name(),
        is_local: matches!(found, Found::Local(_)),
    })
}

/// The network that a key names, if there is only one.
fn select_one(
    networks: impl IntoIterator<Item = Found>,
    key: &str,
) -> Result<Option<Found>, Error> {
    let mut selected = select(networks, key);
    match &selected[..] {
        [] | [_] => Ok(selected.pop()),
        [local @ Found::Local(_), swarm @ Found::Swarm(_)] => Err(Error::Failed(format!(
            "network {key} exists on this node and in the swarm: use ID {} or {}",
            local.id(),
            swarm.id(),
        ))),
        several => Err(Error::Failed(format!(
            "{} networks have an ID that starts with {key}: use more characters or the name",
            several.len()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use proto::control::NetworkView;

    use super::*;

    fn object(id: &str, name: &str) -> objects::Network {
        objects::Network {
            id: id.to_owned(),
            spec: Some(objects::NetworkSpec {
                name: name.to_owned(),
                ..objects::NetworkSpec::default()
            }),
            ..objects::Network::default()
        }
    }

    /// Each network is given by its ID and its name. Some names equal the IDs of other networks.
    fn networks() -> Vec<Found> {
        let local = |id, name, predefined| {
            Found::Local(Box::new(LocalNetwork {
                network: Some(object(id, name)),
                predefined,
                endpoints: vec![],
            }))
        };
        let swarm = |id, name| {
            Found::Swarm(Box::new(GetNetworkResponse {
                network: Some(NetworkView {
                    network: Some(object(id, name)),
                    ..NetworkView::default()
                }),
                ..GetNetworkResponse::default()
            }))
        };
        vec![
            local("0000", "bridge", true),
            local("ef78", "ab12", false),
            local("ab12", "front", false),
            local("ab34", "cd56", false),
            swarm("cd56", "front"),
            swarm("gh90", "Ef"),
        ]
    }

    #[test]
    fn networks_of_both_scopes_are_selected_by_id_and_name() {
        // The expectation is the key of the selected network, "none", or a part of the error. Swarm
        // names ignore case, and twelve zeros are the fixed short ID of `bridge`.
        for (key, expected) in [
            ("bridge", "bridge"),
            ("ab12", "ab12"),
            ("cd56", "cd56"),
            ("ef", "gh90"),
            ("ab3", "ab34"),
            ("0000", "none"),
            ("000000000000", "bridge"),
            ("fro", "none"),
            ("", "none"),
            ("ab", "2 networks have an ID that starts with ab"),
            ("front", "on this node and in the swarm: use ID ab12 or cd56"),
        ] {
            let outcome = match select_one(networks(), key) {
                Ok(found) => found.as_ref().map_or("none", Found::unique_key).to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(outcome.contains(expected), "{key}: {outcome}");
        }
    }
}
