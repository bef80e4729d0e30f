//! Tables of valid and invalid specs.

mod container;
mod names;
mod resources;
mod volumes;

use std::sync::Arc;

use types::ServiceSpec;
use types::container_spec::{
    Device, HostAlias, Mount, MountKind, SeccompMode, SeccompOptions, SelinuxContext, Ulimit,
};
use types::network::NetworkAttachmentSpec;
use types::resources::{BlockIoLimit, ResourceRequirements};
use types::service::ServiceMode;

use super::*;
use crate::testing::spec;

/// Checks inputs against parts of their expected errors; an empty part means valid. `check` must
/// report errors for a field named `F`.
fn table(check: impl Fn(&str) -> Checked, rows: &[(&str, &str)]) {
    for (input, expected) in rows {
        match check(input) {
            Ok(()) => assert_eq!(*expected, "", "{input:?} must be rejected"),
            Err(invalid) => {
                let text = invalid.to_string();
                assert!(!expected.is_empty() && text.contains(expected), "{input:?}: {text}");
                assert!(text.starts_with("F: "), "{text}");
            }
        }
    }
}

/// Validates a valid spec after this change. Returns `ok` or the error message.
fn outcome(change: impl FnOnce(&mut ServiceSpec)) -> String {
    let mut spec = spec("web");
    change(&mut spec);
    service_spec(&spec).map_or_else(|invalid| invalid.to_string(), |()| "ok".to_owned())
}

/// Like [`outcome`], for a change of the container spec.
fn container_outcome(change: impl FnOnce(&mut types::ContainerSpec)) -> String {
    outcome(|spec| change(&mut Arc::make_mut(&mut spec.task).container))
}

#[test]
fn mode_and_replicas() {
    let replicas = |replicas| outcome(|spec| spec.mode = ServiceMode::Replicated { replicas });
    assert_eq!(replicas(0), "ok");
    assert_eq!(replicas(REPLICAS_MAX), "ok");
    assert_eq!(
        replicas(REPLICAS_MAX + 1),
        "Mode.Replicated.Replicas: 100001 replicas are too many: the limit is 100000 per service"
    );
    let per_node = |mode| {
        outcome(|spec| {
            spec.mode = mode;
            Arc::make_mut(&mut spec.task).placement.max_replicas = 1;
        })
    };
    assert_eq!(per_node(ServiceMode::default()), "ok");
    assert!(per_node(ServiceMode::Global {}).starts_with("Placement.MaxReplicas: "));
}

#[test]
fn placements() {
    let constraint = |text: &str| {
        outcome(|spec| Arc::make_mut(&mut spec.task).placement.constraints = vec![text.into()])
    };
    assert_eq!(constraint("node.labels.zone != a"), "ok");
    assert_eq!(constraint("node.color==red"), "ok", "an unknown key only warns");
    assert!(constraint("node.role=worker").contains("expected == or !="));
    assert_eq!(constraint("node.role==worker"), "ok");
    // A key with a single character is malformed, and not only unknown.
    assert!(constraint("x==1").starts_with("Placement.Constraints[0]: key \"x\""));
    let preference = |text: &str| {
        outcome(|spec| Arc::make_mut(&mut spec.task).placement.preferences = vec![text.into()])
    };
    assert_eq!(preference("node.labels.zone"), "ok");
    assert_eq!(preference("engine.labels.zone"), "ok");
    for wrong in ["node.labels.", "node.id", "zone", ""] {
        let outcome = preference(wrong);
        assert!(outcome.contains("is not a valid spread descriptor"), "{wrong}: {outcome}");
    }
}

#[test]
fn cluster_settings() {
    let cluster_outcome = |change: &dyn Fn(&mut types::ClusterSpec)| {
        let mut spec = types::ClusterSpec::default();
        change(&mut spec);
        cluster_spec(&spec, identity::NODE_VALIDITY_MIN)
            .map_or_else(|invalid| invalid.to_string(), |()| "ok".to_owned())
    };
    let secs = std::time::Duration::from_secs;
    assert_eq!(cluster_outcome(&|_| {}), "ok");
    let expiry = cluster_outcome(&|spec| spec.node_cert_expiry = secs(60));
    assert!(expiry.contains("the minimum certificate expiry time is 1h"), "{expiry}");
    for period in [secs(0), std::time::Duration::from_millis(1), secs(7200)] {
        let heartbeat = cluster_outcome(&|spec| spec.heartbeat_period = period);
        assert!(heartbeat.contains("it must be 100ms to 3600s"), "{heartbeat}");
    }
    assert!(
        cluster_outcome(&|spec| spec.snapshot_interval = 0).starts_with("Raft.SnapshotInterval: 0")
    );
}
