//! Raises the feature level of the cluster when a request needs it. The level is a number for the
//! features that all managers can store, so it only rises once all of them are new enough.

use std::sync::Arc;

use store::{Action, Object};
use types::feature_level::{STACK_LEVEL, TRACE_LEVEL, required_level, unsupporting_manager};
use types::{Node, ServiceSpec};

use crate::{ControlApi, Error};

/// The feature level that every cluster and every manager supports.
const BASE_LEVEL: u32 = 1;

impl ControlApi {
    /// Raises the feature level to what this spec needs, or fails if a manager is too old.
    pub(crate) async fn raise_level_for_spec(&self, spec: &ServiceSpec) -> Result<(), Error> {
        self.raise_level_for_request(required_level(spec)).await
    }

    /// Like [`Self::raise_level_for_spec`], for all objects that a transaction creates or updates.
    pub(crate) async fn raise_level_for_actions(&self, actions: &[Action]) -> Result<(), Error> {
        let objects = actions.iter().filter_map(|action| match action {
            Action::Create(object) | Action::Update(object) => Some(object),
            _ => None,
        });
        let levels = objects.map(|object| match object {
            Object::Service(service) => required_level(&service.spec),
            Object::Stack(_) => STACK_LEVEL,
            _ => BASE_LEVEL,
        });
        self.raise_level_for_request(levels.max().unwrap_or(BASE_LEVEL)).await
    }

    /// Like [`Self::require_level`]. Services store the OpenTelemetry trace of their last request,
    /// so a traced request also raises the cluster to the level for that, if all managers have it.
    async fn raise_level_for_request(&self, mut needed: u32) -> Result<(), Error> {
        if trace::current().is_some() && self.too_old_manager(TRACE_LEVEL).is_none() {
            needed = needed.max(TRACE_LEVEL);
        }
        self.require_level(needed).await
    }

    /// Writes `needed` as the feature level of the cluster, unless it has at least this level.
    pub(crate) async fn require_level(&self, needed: u32) -> Result<(), Error> {
        let must_raise = self.check_feature_level(needed)?;
        if !must_raise {
            return Ok(());
        }
        self.change_cluster(|cluster| {
            cluster.feature_level = cluster.feature_level.max(needed);
            Ok(())
        })
        .await
    }

    /// Whether the cluster must be raised to `needed`. Fails if a manager does not support it.
    pub(crate) fn check_feature_level(&self, needed: u32) -> Result<bool, Error> {
        if needed <= BASE_LEVEL || needed <= self.stored_cluster()?.feature_level {
            return Ok(false);
        }
        match self.too_old_manager(needed) {
            None => Ok(true),
            Some(manager) => Err(Error::Precondition(format!(
                "the request uses options of feature level {needed}, which manager {manager} does \
                 not support: upgrade all managers first"
            ))),
        }
    }

    /// The hostname of another manager that does not support this level.
    fn too_old_manager(&self, level: u32) -> Option<String> {
        let state = self.state();
        let self_id = self.membership.self_id();
        // This manager is left out, because its stored level can still be from before its upgrade.
        let others = state.nodes().filter(|node| node.id != self_id);
        unsupporting_manager(others.map(Arc::as_ref), level).map(Node::hostname)
    }
}

#[cfg(test)]
mod tests {
    use types::container_spec::{Mount, MountKind};
    use types::node::NodeDescription;
    use types::{Cluster, FEATURE_LEVEL, NodeId};

    use super::*;
    use crate::testing::{Fixture, service_named};

    /// A cluster at the base level, whose second manager has reported `second_level`.
    async fn two_managers(second_level: Option<u32>) -> Fixture {
        let fixture = Fixture::with_managers_and_workers(2, 0).await;
        let mut cluster = Cluster::clone(&*fixture.api.stored_cluster().unwrap());
        cluster.feature_level = BASE_LEVEL;
        fixture.commit(Action::Update(Object::from(cluster))).await;
        let state = fixture.api.state();
        let mut node = Node::clone(state.node(NodeId::from_number(2)).unwrap());
        node.description = second_level
            .map(|feature_level| NodeDescription { feature_level, ..NodeDescription::default() });
        fixture.commit(Action::Update(Object::from(node))).await;
        fixture
    }

    #[tokio::test]
    async fn level_rises_when_an_object_needs_it_and_all_managers_support_it() {
        let mut with_volume = service_named("db");
        let mounts = &mut Arc::make_mut(&mut with_volume.task).container.mounts;
        mounts.push(Mount {
            kind: MountKind::Volume,
            source: "data".to_owned(),
            target: "/data".into(),
            ..Mount::default()
        });
        // A volume needs level 2. The last column is the level afterward, or `None` for a refusal.
        for (name, spec, second_level, expected) in [
            ("nothing new", &service_named("web"), Some(FEATURE_LEVEL), Some(BASE_LEVEL)),
            ("a volume", &with_volume, Some(FEATURE_LEVEL), Some(2)),
            ("a manager without feature levels", &with_volume, Some(0), None),
            ("a manager without a report", &with_volume, None, None),
        ] {
            let fixture = two_managers(second_level).await;
            let raised = fixture.api.raise_level_for_spec(spec).await;
            let level = fixture.api.stored_cluster().unwrap().feature_level;
            assert_eq!(level, expected.unwrap_or(BASE_LEVEL), "{name}");
            assert_eq!(raised.is_ok(), expected.is_some(), "{name}");
            if let Err(error) = raised {
                assert!(error.to_string().contains("upgrade all managers"), "{name}: {error}");
            }
        }
    }
}
