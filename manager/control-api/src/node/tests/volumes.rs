//! Tests for drains and removals of nodes with volumes. Tasks wait for the "lost" volumes of a
//! removed node until a user abandons them ("gives them up").

use std::sync::Arc;

use types::container_spec::{Mount, MountKind};
use types::node::{Availability, NodeState, NodeVolume};
use types::service::ServiceMode;
use types::{NodeId, NodeSpec, TaskState};

use super::{FORCE, NO_FORCE, edit_node};
use crate::testing::{Fixture, service_named};

/// Three nodes. The services `db`, `agent` and `off` each use a volume of their own name on n2.
/// `db` and `agent` run there, `off` has no replicas, and no service uses the volume `old`. `web`
/// has no volume, and runs on n2 and n3.
async fn cluster() -> Fixture {
    let fixture = Fixture::manager_with_workers(2).await;
    let volume = |name: &str| NodeVolume { name: name.to_owned(), ..NodeVolume::default() };
    let volumes = ["agent", "db", "off", "old"].map(volume).to_vec();
    edit_node(&fixture, "n2", |node| node.description.as_mut().unwrap().volumes = volumes).await;
    let replicated = |replicas| ServiceMode::Replicated { replicas };
    // Each task has a slot, which is 0 in a global service, and a node.
    let services = [
        ("db", replicated(1), &[(1, "n2")][..]),
        ("off", replicated(0), &[]),
        ("agent", ServiceMode::Global {}, &[(0, "n2")]),
        ("web", replicated(2), &[(1, "n2"), (2, "n3")]),
    ];
    for (name, mode, tasks) in services {
        let mut spec = service_named(name);
        spec.mode = mode;
        let template = Arc::make_mut(&mut spec.task);
        if name != "web" {
            template.container.mounts = vec![Mount {
                kind: MountKind::Volume,
                source: name.to_owned(),
                target: "/data".into(),
                ..Mount::default()
            }];
        }
        if mode.is_global() {
            template.placement.constraints = vec!["node.hostname==n2".into()];
        }
        let service = fixture.api.create_service(spec).await.unwrap().service;
        for (slot, node) in tasks {
            fixture.add_task(*slot, &service, node, TaskState::Running).await;
        }
    }
    fixture
}

fn lost_on_n2(fixture: &Fixture) -> Vec<String> {
    let volumes = fixture.api.lost_volumes(NodeId::from_number(2));
    volumes.into_iter().map(|volume| volume.name).collect()
}

#[tokio::test]
async fn plan_of_a_drain_names_services_that_stay_down() {
    let fixture = cluster().await;
    let version = fixture.store.state().version();
    let plan = async |node, availability| {
        let spec = NodeSpec { availability, ..NodeSpec::default() };
        fixture.api.plan_node_update(node, spec, crate::DrainedVolumes::Stay).await
    };
    let drain = plan("n2", Availability::Drain).await.unwrap();
    assert_eq!(
        Vec::from_iter(drain.objections.iter().map(|objection| &objection.reason)),
        [
            "service agent will stay down: it runs on no other node, and uses volume agent",
            "service db will stay down: waiting for volume db on node n2, whose availability is \
             drain; to start it, run `swarmctl node update --availability active n2` or `swarmctl \
             volume move db --to NODE`",
        ]
    );
    // The name of a global task contains the ID of its node, so those of `agent` are left out.
    let replicated = drain.tasks.iter().filter(|task| !task.name.starts_with("agent"));
    let tasks: Vec<_> = replicated.map(|task| format!("{:?} {}", task.effect, task.name)).collect();
    assert_eq!(tasks, ["Stop db.1", "Wait db.1", "Stop web.1", "Start web.1"]);
    for (node, availability) in [("n2", Availability::Pause), ("n3", Availability::Drain)] {
        let plan = plan(node, availability).await.unwrap();
        assert!(plan.warnings.is_empty() && plan.objections.is_empty(), "{node}");
    }
    // The default spec has the role worker, so it would demote n1.
    let demotion = plan("n1", Availability::Active).await.unwrap_err();
    assert!(demotion.to_string().contains("last manager"), "{demotion}");
    assert_eq!(fixture.store.state().version(), version, "a plan writes nothing");
}

#[tokio::test]
async fn stop_that_leaves_a_service_down_needs_the_override_or_a_reboot() {
    for (label, value, is_accepted) in [
        ("zone", "a", false),
        ("swarm.stop-anyway", "false", false),
        ("swarm.stop-anyway", "", true),
        ("swarm.reboot", "active 3f2a", true),
    ] {
        let fixture = cluster().await;
        let node = fixture.api.get_node("n2").unwrap().node;
        let labels = [(label.to_owned(), value.to_owned())].into();
        let spec = NodeSpec { availability: Availability::Drain, labels, ..NodeSpec::default() };
        match fixture.api.update_node(node.id, node.meta.version, spec).await {
            Ok(view) => {
                assert!(is_accepted && !view.node.spec.labels.contains_key("swarm.stop-anyway"));
            }
            Err(error) => {
                let text = error.to_string();
                assert!(!is_accepted && text.contains("db will stay down"), "{label}: {text}");
                assert!(text.contains("--move-volumes") && !text.contains("active"), "{text}");
            }
        }
    }
}

#[tokio::test]
async fn stored_drain_and_departure_have_the_same_rule() {
    use types::drain::{DrainPhase, STEP_TIMEOUT_DEFAULT};
    use types::reboot::BootId;

    use crate::{DrainOrder, DrainedVolumes, Stopping};

    let fixture = cluster().await;
    let order = |volumes, stopping, boot_id| DrainOrder {
        volumes,
        stopping,
        boot_id: BootId::new(boot_id),
        step_timeout: STEP_TIMEOUT_DEFAULT,
    };
    let drain = async |order| fixture.api.drain_node("n2", order).await;
    let version = fixture.store.state().version();
    for (refusal, expected) in [
        (drain(order(DrainedVolumes::Stay, Stopping::IfSafe, "")).await, "db will stay down"),
        (drain(order(DrainedVolumes::Move, Stopping::IfSafe, "a")).await, "moves no volumes"),
        (fixture.api.permit_departure(NodeId::from_number(2)).await, "db will stay down"),
    ] {
        let text = refusal.unwrap_err().to_string();
        assert!(text.contains(expected), "{text}");
    }
    fixture.api.permit_departure(NodeId::from_number(3)).await.unwrap();
    assert_eq!(fixture.store.state().version(), version);

    drain(order(DrainedVolumes::Stay, Stopping::Anyway, "")).await.unwrap();
    let node = fixture.api.get_node("n2").unwrap().node;
    assert_eq!(node.spec.availability, Availability::Drain);
    assert_eq!(node.drain.as_ref().unwrap().phase, DrainPhase::Stopping);
    drain(order(DrainedVolumes::Stay, Stopping::Anyway, "")).await.unwrap();
    let active = fixture.api.update_node(node.id, node.meta.version, NodeSpec::default());
    assert_eq!(active.await.unwrap().node.drain, None, "the repetition has written nothing");
}

#[tokio::test]
async fn node_removal_keeps_volumes_and_everything_of_other_nodes() {
    let fixture = cluster().await;
    fixture.set_node_state("n2", NodeState::Down).await;
    let before = fixture.store.state();
    fixture.api.remove_node("n2", NO_FORCE).await.unwrap();
    // No task waits for `agent`, whose service is global, or for the unused `old`.
    assert_eq!(lost_on_n2(&fixture), ["db", "off"]);
    let after = fixture.store.state();
    let n3 = NodeId::from_number(3);
    assert!(after.services().eq(before.services()));
    assert!(after.tasks_on_node(n3).eq(before.tasks_on_node(n3)));
    assert_eq!(after.node(n3), before.node(n3));

    // Neither a repeated removal nor the forced removal of another node abandons the volumes.
    assert!(fixture.api.remove_node("n2", NO_FORCE).await.is_err());
    fixture.api.remove_node("n3", FORCE).await.unwrap();
    assert_eq!(lost_on_n2(&fixture), ["db", "off"]);
}

#[tokio::test]
async fn only_named_volumes_of_removed_nodes_are_given_up() {
    let fixture = cluster().await;
    fixture.set_node_state("n2", NodeState::Down).await;
    let id = fixture.api.remove_node("n2", NO_FORCE).await.unwrap();
    let abandon = async |node: &str, names: &[&str]| {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        fixture.api.abandon_volumes(node, &names).await
    };
    for (node, names, problem) in [
        ("n2", &["db", "old"][..], "select one of db, off"),
        ("n2", &[], "at least one volume"),
        ("n3", &["db"], "remove it first"),
        ("n9", &["db"], "no task waits for a volume of node n9"),
    ] {
        let error = abandon(node, names).await.unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
        assert_eq!(lost_on_n2(&fixture), ["db", "off"]);
    }
    abandon(id.as_str(), &["db"]).await.expect("the ID selects the node like its hostname");
    assert_eq!(lost_on_n2(&fixture), ["off"]);
}

#[tokio::test]
async fn forced_removal_gives_up_no_volume() {
    let fixture = cluster().await;
    fixture.api.remove_node("n2", FORCE).await.unwrap();
    let error = fixture.api.remove_node("n2", FORCE).await.unwrap_err();
    assert_eq!(error.to_string(), "node n2 not found");
    assert_eq!(lost_on_n2(&fixture), ["db", "off"]);
}
