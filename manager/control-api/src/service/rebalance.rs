//! Requests the rebalancing of services, and forecasts its moves.

use std::collections::{BTreeMap, BTreeSet};

use store::{Action, State};
use types::rebalance::Rebalancing;
use types::risk::Risk;
use types::update::UpdateOrder;
use types::{NodeId, Service, ServiceId, Timestamp};

use crate::risks::Ending;
use crate::{ControlApi, Error, key};

/// The expected result of a rebalancing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RebalancePlan {
    pub moves: Vec<PlannedMove>,
    /// The reason why each skipped service does not move, by the name of the service.
    pub skipped: BTreeMap<String, String>,
    pub risks: Vec<Risk>,
}

/// A task that is expected to move. `from` and `to` are hostnames, and empty for an unknown node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlannedMove {
    pub service: String,
    pub slot: u64,
    pub from: String,
    pub to: String,
}

impl ControlApi {
    /// Starts to move tasks of the services `keys` to balance the nodes. Without keys, selects all
    /// services whose tasks can move without an interruption. `dry_run` only returns the forecast.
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
        let (mut expected, service_ids) =
            background::blocking(move || forecast(&state, &keys, now)).await?;
        expected.risks = self.risks_of_ending(&self.state(), &service_ids, Ending::Plain);
        if !dry_run {
            crate::risks::consent::check(&expected.risks)?;
            for id in service_ids {
                self.request_moves(id).await?;
            }
        }
        Ok(expected)
    }

    /// Marks a service, so that the leader moves its tasks.
    async fn request_moves(&self, id: ServiceId) -> Result<(), Error> {
        self.propose_with_retries(|| {
            let state = self.state();
            // A service that was removed in the meantime needs no moves.
            let Some(stored) = state.service(id) else { return Ok((vec![], ())) };
            let service =
                Service { rebalancing: stored.rebalancing.requested(), ..Service::clone(stored) };
            Ok((vec![Action::Update(service.into())], ()))
        })
        .await
    }
}

/// The expected result, and the services that have moves in it.
fn forecast(
    state: &State,
    keys: &[String],
    now: Timestamp,
) -> Result<(RebalancePlan, BTreeSet<ServiceId>), Error> {
    let find = |service_key: &String| key::service(state, service_key).map(|service| service.id);
    let named = keys.iter().map(find).collect::<Result<BTreeSet<_>, Error>>()?;
    let mut expected = RebalancePlan::default();
    let mut movable = vec![];
    let is_selected = |service: &Service| named.is_empty() || named.contains(&service.id);
    for service in state.services().filter(|service| is_selected(service)) {
        let name = &service.spec.name;
        let is_named = named.contains(&service.id);
        let obstacle = scheduler::rebalancing_obstacle(state, service);
        if is_named && let Some(reason) = &obstacle {
            return Err(Error::Precondition(format!("cannot rebalance service {name}: {reason}")));
        }
        if !is_named && let Some(reason) = obstacle.or_else(|| reason_to_skip(service, now)) {
            expected.skipped.insert(name.clone(), reason);
        } else {
            movable.push(&**service);
        }
    }
    let hostname = |id: NodeId| state.node(id).map(|node| node.hostname()).unwrap_or_default();
    let moves = scheduler::expected_moves(state, &movable);
    expected.moves.extend(moves.iter().map(|(task, to)| PlannedMove {
        service: task.service_name.clone(),
        slot: task.slot,
        from: task.node_id.map(hostname).unwrap_or_default(),
        to: hostname(*to),
    }));
    expected.moves.sort();
    Ok((expected, moves.iter().map(|(task, _)| task.service_id).collect()))
}

/// The reason why a service only moves if the user names it.
fn reason_to_skip(service: &Service, now: Timestamp) -> Option<String> {
    if service.spec.update_config.order == UpdateOrder::StopFirst {
        return Some("stop-first; name it to move it with an interruption".to_owned());
    }
    let Rebalancing { error: last_failure, rests_until: cooldown_end, .. } = &service.rebalancing;
    (now < *cooldown_end).then(|| format!("{last_failure}; name it to try again"))
}
