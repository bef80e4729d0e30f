//! Creates, lists and removes networks.

mod connect;
mod target;
mod verify;
mod view;

use std::sync::Arc;
use std::time::Duration;

use store::{Action, Kind, Object, ObjectId, PREDEFINED, State, TRANSACTION_ACTIONS_MAX};
use types::feature_level::NODE_CONFIG_LEVEL;
use types::filter::{self, Filter, Filters};
use types::{Meta, Network, NetworkId, NetworkSpec, Node, ServiceId, address_conflict};

use crate::api::STALE_RETRIES_MAX;
use crate::{ControlApi, Error, key, validate};

pub use connect::ConnectOptions;
pub(crate) use target::resolve;
pub use view::{
    NetworkDetails, NetworkPeer, NetworkService, NetworkTask, NetworkView, SubnetUsage,
};

/// How long the removal of a network waits for tasks that stop.
const TASKS_STOP_MAX: Duration = Duration::from_mins(2);
/// Time between two attempts to remove a network whose tasks are still stopping.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(200);

impl ControlApi {
    /// Creates a network.
    ///
    /// # Errors
    /// Fails if the spec is invalid, the name is in use, or a subnet overlaps with another network
    /// or with one that a machine uses.
    pub async fn create_network(&self, spec: NetworkSpec) -> Result<CreatedNetwork, Error> {
        let state = self.state();
        let config_from = spec.config_from.as_ref();
        if config_from.is_some_and(|name| state.network_by_name(name).is_none()) {
            validate::network_spec(&spec)?;
            // `config_from` names no network of the cluster, so each node takes the settings from
            // its own network of that name. Older managers do not support this.
            self.require_level(NODE_CONFIG_LEVEL).await?;
        }
        let (network, warnings) = self.new_network(&self.state(), spec)?;
        let id = network.id;
        self.propose(vec![Action::Create(Object::from(network))]).await?;
        let state = self.state();
        let network = state
            .network(id)
            .cloned()
            .ok_or_else(|| Error::NotFound { kind: Kind::Network, key: id.to_string() })?;
        Ok(CreatedNetwork { network, warnings })
    }

    /// A network with this spec, and warnings. Reports errors early: the store repeats the checks
    /// when it applies the transaction.
    pub(crate) fn new_network(
        &self,
        state: &State,
        mut spec: NetworkSpec,
    ) -> Result<(Network, Vec<String>), Error> {
        apply_defaults(state, &mut spec);
        validate::network_spec(&spec)?;
        if validate::is_reserved_label(&spec.labels) {
            return Err(Error::Precondition(
                "label com.docker.swarm.predefined is reserved: omit it".to_owned(),
            ));
        }
        if state.network_by_name(&spec.name).is_some() || predefined(&spec.name).is_some() {
            return Err(Error::NameTaken { kind: Kind::Network, name: spec.name });
        }
        let network = Network {
            id: NetworkId::generate(&mut self.system.random()),
            meta: Meta::default(),
            spec,
            subnets: vec![],
        };
        state.check_network(&network).map_err(Error::from_check)?;
        let nodes = state.nodes().map(|node| -> &Node { node });
        if let Some(conflict) = address_conflict::network_conflict(&network, nodes) {
            return Err(Error::Precondition(format!(
                "subnet {conflict}: choose another subnet, or omit --subnet to allocate a free one"
            )));
        }
        let warnings = match store::subnets::choose(state, &network) {
            Ok(_) => vec![],
            Err(error @ store::subnets::Error::Exhausted { .. }) => {
                vec![format!("the network has no subnet yet: {error}")]
            }
            Err(error) => return Err(Error::Precondition(error.to_string())),
        };
        Ok((network, warnings))
    }

    /// Lists the networks: the predefined ones first, then the others by name.
    pub fn list_networks(&self, filters: &[Filter]) -> Result<Vec<NetworkView>, Error> {
        let filters = Filters::new(filters, filter::NETWORK)?;
        let state = self.state();
        let mut networks: Vec<_> = state.networks().cloned().collect();
        networks.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
        let built_in = PREDEFINED.iter().map(|driver| view::predefined(*driver));
        let stored = networks.iter().map(|network| view::stored(&state, network));
        let views = built_in.chain(stored);
        Ok(views.filter(|view| crate::filter::network(&filters, view)).collect())
    }

    /// Returns a network with its services and tasks.
    pub fn get_network(&self, key: &str) -> Result<NetworkDetails, Error> {
        if let Some(driver) = predefined(key) {
            return Ok(NetworkDetails::of_predefined(driver));
        }
        let state = self.state();
        let network = key::network(&state, key)?;
        let mut details = NetworkDetails::of(&state, network);
        if self.caller == transport::authorize::Caller::Reader {
            // Readers must not see containers without a service, which have the service ID `MIN`.
            details.services.retain(|service| service.id != ServiceId::MIN);
        }
        Ok(details)
    }

    pub async fn remove_network(&self, key: &str) -> Result<Arc<Network>, Error> {
        if predefined(key).is_some() {
            return Err(Error::Precondition(format!(
                "{key} is a predefined network and cannot be removed"
            )));
        }
        let state = self.state();
        let network = key::network(&state, key)?.clone();
        state.check_network_removal(network.id).map_err(Error::from_check)?;
        self.propose(vec![Action::Remove { id: ObjectId::Network(network.id), version: None }])
            .await?;
        Ok(network)
    }

    /// Like [`Self::remove_network`], but waits for the tasks of removed services: Docker's clients
    /// remove the networks of a stack right after its services.
    #[boxed::future]
    pub async fn remove_network_after_tasks(&self, key: &str) -> Result<Arc<Network>, Error> {
        let started = tokio::time::Instant::now();
        loop {
            let in_use = match self.remove_network(key).await {
                Err(error @ Error::Precondition(_)) => error,
                removed => return removed,
            };
            let services = self.get_network(key)?.services;
            // It is useless to wait for an existing service, or a container without one (ID `MIN`).
            let stays =
                |id: ServiceId| id == ServiceId::MIN || self.get_service(id.as_str()).is_ok();
            let is_used = services.iter().any(|service| stays(service.id));
            if is_used || services.is_empty() || started.elapsed() > TASKS_STOP_MAX {
                return Err(in_use);
            }
            tokio::time::sleep(REMOVAL_INTERVAL).await;
        }
    }

    /// Removes all networks without services and tasks, except for the ingress network. Returns
    /// their names.
    pub async fn prune_networks(&self, filters: &[Filter]) -> Result<Vec<String>, Error> {
        let filters = Filters::new(filters, selection::prune::KEYS)?;
        let selection =
            selection::prune::Selection::new(filters, self.system.now()).map_err(|error| {
                Error::Invalid(crate::Invalid {
                    field: "filters".to_owned(),
                    problem: error.to_string(),
                })
            })?;
        let mut removed = vec![];
        let mut retries = 0;
        loop {
            let state = self.state();
            let is_unused = |network: &&Arc<Network>| {
                !network.spec.ingress
                    && selection.matches(&network.spec.labels, network.meta.created_at)
                    && state.check_network_removal(network.id).is_ok()
            };
            let unused: Vec<_> =
                state.networks().filter(is_unused).take(TRANSACTION_ACTIONS_MAX).collect();
            if unused.is_empty() {
                removed.sort_unstable();
                return Ok(removed);
            }
            let remove = |network: &&Arc<Network>| Action::Remove {
                id: ObjectId::Network(network.id),
                version: None,
            };
            match self.propose(unused.iter().map(remove).collect()).await {
                Ok(_) => removed.extend(unused.iter().map(|network| network.spec.name.clone())),
                // Another user has connected or removed one of them in the meantime.
                Err(Error::Precondition(_) | Error::NotFound { .. })
                    if retries < STALE_RETRIES_MAX =>
                {
                    retries += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

#[derive(Clone, Debug)]
pub struct CreatedNetwork {
    pub network: Arc<Network>,
    /// Warnings about valid but unusual settings.
    pub warnings: Vec<String>,
}

/// Adds the settings that the cluster has for all networks.
pub(crate) fn apply_defaults(state: &State, spec: &mut NetworkSpec) {
    let encrypt_all = state.cluster().is_some_and(|cluster| cluster.spec.network.encrypt_all);
    spec.encrypted |= encrypt_all && spec.driver.is_global();
}

/// The driver of the predefined network with this name: `bridge`, `host` or `none`.
fn predefined(name: &str) -> Option<types::network::NetworkDriver> {
    PREDEFINED.into_iter().find(|driver| driver.to_string().eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests;
