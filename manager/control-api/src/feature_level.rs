//! Raises the [feature level](types::feature_level) of the swarm, in the same transaction as the
//! change that needs it. A refused change therefore leaves the way back to the previous release.

use std::sync::Arc;

use store::{Action, Object, State};
use types::feature_level::{self, FEATURE_LEVEL, PREVIOUS_LEVEL};
use types::node::NodeState;
use types::route::TaskProtocol;
use types::stack::Environment;
use types::{Cluster, Node, NodeRole};

use crate::{ControlApi, Error};

/// Whether an object uses a feature that the previous release lacks.
fn is_new(object: &Object) -> bool {
    if let Object::Service(service) = object {
        let routes = service.spec.routes();
        return service.is_turned_off
            || service.spec.masks_copies()
            || service.spec.backup().is_some_and(|settings| settings.omits_log)
            || routes.iter().any(|route| {
                route.exemptions.auth
                    || route.exemptions.allow
                    || route.protocol == TaskProtocol::Https
            });
    }
    if let Object::Stack(stack) = object {
        return stack.environment != Environment::default()
            || stack.deployment.as_ref().is_some_and(|present| present.source.is_some());
    }
    let Object::Cluster(cluster) = object else { return false };
    let mut keys = cluster.access.clients.values().filter_map(|client| client.confinement.as_ref());
    cluster.feature_level > PREVIOUS_LEVEL
        || keys.any(|key| key.read_stacks().next().is_some())
        || cluster.backups.as_ref().is_some_and(|backups| backups.saves_all)
        || cluster.volume_moves.iter().any(|moving| moving.return_order().is_some())
}

impl ControlApi {
    /// The feature level of the swarm, in this manager's own state.
    #[must_use]
    pub fn level(&self) -> Option<u32> {
        self.store.state().cluster().map(|cluster| cluster.feature_level)
    }

    /// Raises a swarm whose state is from an earlier release to the level of the previous one.
    pub async fn reach_previous_level(&self) -> Result<(), Error> {
        if self.level().is_none_or(|level| level >= PREVIOUS_LEVEL) {
            return Ok(());
        }
        // Each transaction raises the level, so this one needs no other change.
        self.change_cluster(|_| Ok(())).await
    }

    /// Turns on the defaults that an upgrade leaves off, and raises the level.
    pub async fn finish_upgrade(&self) -> Result<(), Error> {
        self.change_cluster(|cluster| {
            cluster.feature_level = FEATURE_LEVEL;
            cluster.is_settled = true;
            cluster.backups.iter_mut().for_each(|backups| backups.saves_all = true);
            Ok(())
        })
        .await
    }

    /// Adds the level that a transaction needs to it. Fails if a node does not support that level.
    pub(crate) fn add_level(&self, state: &State, actions: &mut Vec<Action>) -> Result<(), Error> {
        let Some(stored) = state.cluster() else { return Ok(()) };
        let uses_new_feature = actions.iter().any(|action| match action {
            Action::Create(object) | Action::Update(object) => is_new(object),
            _ => false,
        });
        let needed = if uses_new_feature { FEATURE_LEVEL } else { PREVIOUS_LEVEL };
        if stored.feature_level >= needed {
            return Ok(());
        }
        if uses_new_feature {
            self.check_upgraded(state)?;
        }
        // The store reads the level when it applies an action, so the cluster must come first.
        let written = actions.iter().enumerate().find_map(|(position, action)| match action {
            Action::Update(Object::Cluster(cluster)) => Some((position, cluster.clone())),
            _ => None,
        });
        let cluster = written.as_ref().map_or(stored, |(_, cluster)| cluster);
        let raised = Cluster { feature_level: needed, ..Cluster::clone(cluster) };
        if let Some((position, _)) = written {
            actions.remove(position);
        }
        actions.insert(0, Action::Update(Object::from(raised)));
        Ok(())
    }

    /// Fails unless all nodes have this release. A worker that is down is refused when it returns.
    pub(crate) fn check_upgraded(&self, state: &State) -> Result<(), Error> {
        let self_id = self.membership.self_id();
        let is_behind = |node: &&Arc<Node>| {
            let is_manager = node.spec.role == NodeRole::Manager || node.manager_status.is_some();
            match feature_level::of_node(node) {
                // The stored level of this manager can still be from before its upgrade.
                _ if node.id == self_id => false,
                Some(level) if level >= FEATURE_LEVEL => false,
                Some(_) => is_manager || node.status.state != NodeState::Down,
                None => is_manager,
            }
        };
        let Some(node) = state.nodes().find(is_behind) else { return Ok(()) };
        Err(Error::Precondition(format!(
            "the request uses a new feature, which node {} does not support: run `swarmctl upgrade`",
            node.hostname()
        )))
    }
}

#[cfg(test)]
mod tests {
    use types::NodeId;
    use types::node::NodeDescription;

    use super::*;
    use crate::testing::{Fixture, service_named};

    /// A swarm at `level`, with the managers 1 and 2 and the worker 3.
    async fn swarm_at(level: u32) -> Fixture {
        let fixture = Fixture::with_managers_and_workers(2, 1).await;
        let stored = fixture.api.stored_cluster().unwrap();
        let cluster = Cluster { feature_level: level, ..Cluster::clone(&stored) };
        fixture.commit(Action::Update(Object::from(cluster))).await;
        for number in 1..=3 {
            report(&fixture, number, Some(FEATURE_LEVEL), NodeState::Ready).await;
        }
        fixture
    }

    async fn report(fixture: &Fixture, number: u128, level: Option<u32>, state: NodeState) {
        let stored = fixture.api.state().node(NodeId::from_number(number)).cloned().unwrap();
        let mut node = Node::clone(&stored);
        node.status.state = state;
        node.description = level
            .map(|feature_level| NodeDescription { feature_level, ..NodeDescription::default() });
        fixture.commit(Action::Update(Object::from(node))).await;
    }

    #[tokio::test]
    async fn new_feature_needs_all_managers_and_all_nodes_that_are_not_down() {
        let previous = Some(PREVIOUS_LEVEL);
        for (name, number, level, state, is_raised) in [
            ("this manager, with an outdated report", 1, previous, NodeState::Ready, true),
            ("another manager", 2, previous, NodeState::Ready, false),
            ("a manager that is down", 2, previous, NodeState::Down, false),
            ("a manager without a report", 2, None, NodeState::Unknown, false),
            ("a worker", 3, previous, NodeState::Ready, false),
            ("a worker that is down", 3, previous, NodeState::Down, true),
            ("a worker without a report", 3, None, NodeState::Unknown, true),
        ] {
            let fixture = swarm_at(PREVIOUS_LEVEL).await;
            report(&fixture, number, level, state).await;
            let use_feature = |cluster: &mut Cluster| {
                cluster.feature_level = FEATURE_LEVEL;
                Ok(())
            };
            let result = fixture.api.change_cluster(use_feature).await;
            let expected = if is_raised { FEATURE_LEVEL } else { PREVIOUS_LEVEL };
            assert_eq!(fixture.api.level(), Some(expected), "{name}");
            if let Err(error) = result {
                assert!(error.to_string().contains("swarmctl upgrade"), "{name}: {error}");
            }
        }
    }

    #[tokio::test]
    async fn earlier_swarm_rises_to_the_previous_level_and_no_further() {
        let fixture = swarm_at(2).await;
        report(&fixture, 2, Some(2), NodeState::Down).await;
        fixture.api.reach_previous_level().await.unwrap();
        assert_eq!(fixture.api.level(), Some(PREVIOUS_LEVEL));

        let fixture = swarm_at(2).await;
        let service = types::Service::new(types::ServiceId::from_number(9), service_named("web"));
        fixture.api.propose(vec![Action::Create(service.into())]).await.unwrap();
        assert_eq!(fixture.api.level(), Some(PREVIOUS_LEVEL));
    }
}
