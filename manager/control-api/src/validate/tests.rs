//! Tables of valid and invalid specs.

mod container;
mod names;
mod resources;
mod volumes;

use std::sync::Arc;

use types::{ClusterSpec, ContainerSpec};

use super::*;
use crate::testing::service_named;

/// The outcome for a valid spec. No error message contains this text.
const VALID: &str = "(valid)";

fn describe(checked: Checked) -> String {
    checked.map_or_else(|invalid| invalid.to_string(), |()| VALID.to_owned())
}

/// Validates a valid spec after this change. Returns [`VALID`] or the error message.
fn outcome(change: impl FnOnce(&mut ServiceSpec)) -> String {
    let mut web = service_named("web");
    change(&mut web);
    describe(service_spec(&web))
}

/// Like [`outcome`], for a change of the container spec.
fn container_outcome(change: impl FnOnce(&mut ContainerSpec)) -> String {
    outcome(|spec| change(&mut Arc::make_mut(&mut spec.task).container))
}

#[test]
fn replicas_are_limited_per_service_and_only_replicated_ones_per_node() {
    let with_replicas = |replicas| outcome(|spec| spec.mode = ServiceMode::Replicated { replicas });
    assert_eq!(with_replicas(0), VALID);
    assert_eq!(with_replicas(REPLICAS_MAX), VALID);
    assert_eq!(
        with_replicas(REPLICAS_MAX + 1),
        "Mode.Replicated.Replicas: 100001 replicas are too many: the limit is 100000 per service"
    );
    let with_max_replicas = |mode| {
        outcome(|spec| {
            spec.mode = mode;
            Arc::make_mut(&mut spec.task).placement.max_replicas = 1;
        })
    };
    assert_eq!(with_max_replicas(ServiceMode::default()), VALID);
    assert!(with_max_replicas(ServiceMode::Global {}).starts_with("Placement.MaxReplicas: "));
}

#[test]
fn constraints_and_preferences_must_be_well_formed() {
    let constraint = |text: &str| {
        outcome(|spec| Arc::make_mut(&mut spec.task).placement.constraints = vec![text.into()])
    };
    assert_eq!(constraint("node.labels.zone != a"), VALID);
    assert_eq!(constraint("node.color==red"), VALID, "an unknown key only warns");
    assert!(constraint("node.role=worker").contains("expected == or !="));
    assert_eq!(constraint("node.role==worker"), VALID);
    // A key with a single character is malformed, and not only unknown.
    assert!(constraint("x==1").starts_with("Placement.Constraints[0]: key \"x\""));
    let preference = |text: &str| {
        outcome(|spec| Arc::make_mut(&mut spec.task).placement.preferences = vec![text.into()])
    };
    assert_eq!(preference("node.labels.zone"), VALID);
    assert_eq!(preference("engine.labels.zone"), VALID);
    for wrong in ["node.labels.", "node.id", "zone", ""] {
        let error = preference(wrong);
        assert!(error.contains("is not a valid spread descriptor"), "{wrong}: {error}");
    }
}

#[test]
fn cluster_settings_must_be_in_range() {
    let cluster_outcome = |change: &dyn Fn(&mut ClusterSpec)| {
        let mut spec = ClusterSpec::default();
        change(&mut spec);
        describe(cluster_spec(&spec, identity::NODE_VALIDITY_MIN))
    };
    assert_eq!(cluster_outcome(&|_| {}), VALID);
    let expiry = cluster_outcome(&|spec| spec.node_cert_expiry = Duration::from_mins(1));
    assert!(expiry.contains("the minimum certificate expiry time is 1h"), "{expiry}");
    for period in [Duration::ZERO, Duration::from_millis(1), Duration::from_hours(2)] {
        let heartbeat = cluster_outcome(&|spec| spec.heartbeat_period = period);
        assert!(heartbeat.contains("it must be 100ms to 3600s"), "{heartbeat}");
    }
    let snapshots = cluster_outcome(&|spec| spec.snapshot_interval = 0);
    assert!(snapshots.starts_with("Raft.SnapshotInterval: 0"), "{snapshots}");
}
