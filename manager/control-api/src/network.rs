//! Creates, lists and removes networks.

mod connect;
pub(crate) mod fixed;
pub(crate) mod sidecar;
mod target;
mod verify;
mod view;

use std::sync::Arc;
use std::time::Duration;

use store::{Action, Kind, Object, ObjectId, PREDEFINED, State, TRANSACTION_ACTIONS_MAX};
use types::filter::{self, Filter, Filters};
use types::{Meta, Network, NetworkId, NetworkSpec, ServiceId, address_conflict};

use crate::api::STALE_RETRIES_MAX;
use crate::{ControlApi, Error, Invalid, key, validate};

pub use connect::ConnectOptions;
pub(crate) use target::resolve;
pub use view::{
    NetworkDetails, NetworkPeer, NetworkService, NetworkTask, NetworkView, SubnetUsage,
};

/// The service ID of local containers, which belong to no service.
const NO_SERVICE: ServiceId = ServiceId::MIN;
/// How long the removal of a network waits for tasks that stop.
const TASKS_STOP_TIMEOUT: Duration = Duration::from_mins(2);
/// Time between two attempts to remove a network whose tasks are still stopping.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(200);

impl ControlApi {
    /// Creates a network.
    ///
    /// # Errors
    /// Fails if the spec is invalid, the name is in use, or a subnet overlaps with another network
    /// or with one that a machine uses.
    pub async fn create_network(&self, mut spec: NetworkSpec) -> Result<CreatedNetwork, Error> {
        // Validation refuses longer lists, for which the search would take long.
        if spec.driver.is_global() && spec.pools.len() <= validate::POOLS_MAX {
            store::subnets::choose_by_size(&self.state(), &mut spec.pools)
                .map_err(|error| Error::Precondition(error.to_string()))?;
        }
        let (network, warnings) = self.new_network(&self.state(), spec)?;
        let id = network.id;
        self.propose(vec![Action::Create(Object::from(network))]).await?;
        let stored = self.state().network(id).cloned();
        let network = stored.ok_or_else(|| key::not_found(Kind::Network, id.as_str()))?;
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
        if validate::has_reserved_label(&spec.labels) {
            return Err(Error::Precondition(
                "label com.docker.swarm.predefined is reserved: omit it".to_owned(),
            ));
        }
        if state.network_by_name(&spec.name).is_some() || predefined_driver(&spec.name).is_some() {
            return Err(Error::NameTaken { kind: Kind::Network, name: spec.name });
        }
        let network = Network {
            id: NetworkId::generate(&mut self.system.random()),
            meta: Meta::default(),
            spec,
            subnets: vec![],
        };
        state.check_network(&network).map_err(Error::from_check)?;
        let nodes = state.nodes().map(Arc::as_ref);
        if let Some(conflict) = address_conflict::network_conflict(&network, nodes) {
            return Err(Error::Precondition(format!(
                "subnet {conflict}: choose another subnet, or omit --subnet to allocate a free one"
            )));
        }
        // This choice only finds problems early. The subnets are allocated after the creation.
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
        networks.sort_by_cached_key(|network| network.spec.name.clone());
        let predefined = PREDEFINED.into_iter().map(NetworkView::of_predefined);
        let stored = networks.iter().map(|network| NetworkView::of(&state, network));
        let views = predefined.chain(stored);
        Ok(views.filter(|view| crate::filter::network_matches(&filters, view)).collect())
    }

    /// Returns a network with its services and tasks.
    pub fn get_network(&self, key: &str) -> Result<NetworkDetails, Error> {
        if let Some(driver) = predefined_driver(key) {
            return Ok(NetworkDetails::of_predefined(driver));
        }
        let state = self.state();
        let network = key::network(&state, key)?;
        let mut details = NetworkDetails::of(&state, network);
        if self.caller.is_restricted_user() {
            // Local containers are private to their machine, so read-only clients do not see them.
            details.services.retain(|service| service.id != NO_SERVICE);
        }
        Ok(details)
    }

    /// Removes a network and returns it. Fails if it is predefined or in use.
    pub async fn remove_network(&self, key: &str) -> Result<Arc<Network>, Error> {
        if predefined_driver(key).is_some() {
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
            let refusal = match self.remove_network(key).await {
                Err(error @ Error::Precondition(_)) => error,
                removed => return removed,
            };
            let services = self.get_network(key)?.services;
            // Waiting only helps if there are tasks, and all of them belong to removed services.
            let stays = |id: ServiceId| id == NO_SERVICE || self.get_service(id.as_str()).is_ok();
            let has_lasting_user = services.iter().any(|service| stays(service.id));
            if has_lasting_user || services.is_empty() || started.elapsed() > TASKS_STOP_TIMEOUT {
                return Err(refusal);
            }
            tokio::time::sleep(REMOVAL_INTERVAL).await;
        }
    }

    /// Removes all networks without services and tasks, except for the ingress network. Returns
    /// their names.
    pub async fn prune_networks(&self, filters: &[Filter]) -> Result<Vec<String>, Error> {
        let filters = Filters::new(filters, selection::prune::KEYS)?;
        let prunable = selection::prune::Selection::new(filters, self.system.now())
            .map_err(|error| Invalid::new("filters", error))?;
        let mut removed = vec![];
        let mut retries = 0;
        loop {
            let state = self.state();
            let is_unused = |network: &&Arc<Network>| {
                !network.spec.ingress
                    && prunable.matches(&network.spec.labels, network.meta.created_at)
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

/// The result of the creation of a network.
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
fn predefined_driver(name: &str) -> Option<types::network::NetworkDriver> {
    PREDEFINED.into_iter().find(|driver| driver.to_string().eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests;
