//! Requests the rebalancing of services, and forecasts its moves.

use std::collections::{BTreeMap, BTreeSet};

use store::{Action, State};
use types::feature_level::RELEASE_LEVEL;
use types::rebalance::Rebalancing;
use types::update::UpdateOrder;
use types::{NodeId, Service, ServiceId, Timestamp};

use crate::{ControlApi, Error, key};

/// The expected result of a rebalancing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebalancePlan {
    pub moves: Vec<PlannedMove>,
    /// The reason why each skipped service does not move, by the name of the service.
    pub skipped: BTreeMap<String, String>,
}

/// The name of a service, and the hostnames between which the task of a slot moves.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlannedMove {
    pub service: String,
    pub slot: u64,
    pub from: String,
    pub to: String,
}

impl ControlApi {
    /// Starts to move tasks of the services `keys` to balance the nodes. Without keys, selects all
    /// services whose tasks can move without an interruption. `dry_run` only returns the plan.
    ///
    /// # Errors
    /// Fails without any change if one of the named services cannot move.
    pub async fn rebalance(
        &self,
        keys: Vec<String>,
        dry_run: bool,
    ) -> Result<RebalancePlan, Error> {
        let state = self.state();
        let now = self.system.now();
        let (plan, services) = background::blocking(move || plan(&state, &keys, now)).await?;
        if !dry_run && !services.is_empty() {
            self.require_level(RELEASE_LEVEL).await?;
            for id in services {
                self.request_moves(id).await?;
            }
        }
        Ok(plan)
    }

    async fn request_moves(&self, id: ServiceId) -> Result<(), Error> {
        self.propose_with_retries(|| {
            let state = self.state();
            // A service that was removed in the meantime needs no moves.
            let Some(stored) = state.service(id) else { return Ok((vec![], ())) };
            let mut service = Service::clone(stored);
            service.rebalancing = service.rebalancing.requested();
            Ok((vec![Action::Update(service.into())], ()))
        })
        .await
    }
}

/// The plan, and the services that have moves in it.
fn plan(
    state: &State,
    keys: &[String],
    now: Timestamp,
) -> Result<(RebalancePlan, BTreeSet<ServiceId>), Error> {
    let named = keys
        .iter()
        .map(|key| Ok(key::service(state, key)?.id))
        .collect::<Result<BTreeSet<_>, Error>>()?;
    let mut plan = RebalancePlan::default();
    let mut services = vec![];
    for service in state.services() {
        let name = &service.spec.name;
        let obstacle = scheduler::rebalancing_obstacle(service);
        // An obstacle is an error if the user has named the service, and otherwise only skips it.
        if named.is_empty() {
            if let Some(reason) = obstacle.or_else(|| reason_to_skip(service, now)) {
                plan.skipped.insert(name.clone(), reason);
                continue;
            }
        } else if !named.contains(&service.id) {
            continue;
        } else if let Some(reason) = obstacle {
            return Err(Error::Precondition(format!("cannot rebalance service {name}: {reason}")));
        }
        services.push(&**service);
    }
    let hostname = |id: Option<NodeId>| Some(state.node(id?)?.hostname());
    let moves = scheduler::expected_moves(state, &services);
    plan.moves.extend(moves.iter().map(|(task, to)| PlannedMove {
        service: task.service_name.clone(),
        slot: task.slot,
        from: hostname(task.node_id).unwrap_or_default(),
        to: hostname(Some(*to)).unwrap_or_default(),
    }));
    plan.moves.sort();
    Ok((plan, moves.iter().map(|(task, _)| task.service_id).collect()))
}

/// The reason why a service only moves if the user names it.
fn reason_to_skip(service: &Service, now: Timestamp) -> Option<String> {
    if service.spec.update_config.order == UpdateOrder::StopFirst {
        return Some("stop-first; name it to move it with an interruption".to_owned());
    }
    // After failed moves, a service has a cooldown until `rests_until`.
    let Rebalancing { error, rests_until, .. } = &service.rebalancing;
    (now < *rests_until).then(|| format!("{error}; name it to try again"))
}
