//! An operator and a deployer deploy the same stack in turn.

use types::access::{Client, ClientRole};
use types::blocked::Blocked;
use types::task::ContainerStatus;
use types::{ClientId, Cluster, LogDriver, TaskStatus, Timestamp};

use super::*;

fn database() -> StackSpec {
    let mut spec = stack("shop");
    container(&mut spec).image =
        format!("localhost/shop/web:latest@{}", digest("localhost/shop/web")).into();
    container(&mut spec).mounts = vec![volume("shop_data")];
    spec
}

fn stored_task(fixture: &Fixture) -> Arc<TaskSpec> {
    fixture.api.get_service("shop_web").unwrap().service.spec.task.clone()
}

#[tokio::test]
async fn takeover_stops_no_service_that_needs_a_manager() {
    let mut pinned = stack("shop");
    task(&mut pinned).placement.constraints = vec!["node.hostname==n1".into()];
    for (spec, expected) in [(database(), "volume move shop_data"), (pinned, "no active worker")] {
        let fixture = swarm().await;
        deploy(&fixture.api, spec.clone()).await.unwrap();
        let service = fixture.api.get_service("shop_web").unwrap().service;
        let task = fixture.add_task(1, &service, "n1", TaskState::Starting).await;
        let container_status = Some(ContainerStatus::default());
        let status =
            TaskStatus { state: TaskState::Running, container_status, ..TaskStatus::default() };
        fixture.commit(Action::TaskStatus { task, status }).await;

        let api = deployer(&fixture, "");
        let warnings = fixture.api.takeover_warnings(api.confinement().unwrap());
        assert!(warnings.iter().any(|text| text.contains(expected)), "{warnings:?}");
        assert_refused(deploy(&api, spec.clone()).await, expected);
        assert_eq!(stored_task(&fixture), service.spec.task);
        deploy(&deployer(&fixture, "managers"), spec).await.unwrap();
    }
}

#[tokio::test]
async fn new_deployer_learns_the_memory_that_its_added_limits_need() {
    let fixture = swarm().await;
    deploy(&fixture.api, stack("shop")).await.unwrap();
    let small = deployer(&fixture, "memory=100m");
    let warnings = fixture.api.takeover_warnings(small.confinement().unwrap());
    assert!(warnings.iter().any(|text| text.contains("grant memory=512m")), "{warnings:?}");
}

#[tokio::test]
async fn takeover_by_a_rollback_names_the_restart() {
    let fixture = swarm().await;
    let mut spec = database();
    deploy(&fixture.api, spec.clone()).await.unwrap();
    task(&mut spec).resources.limits.pids = 100;
    deploy(&fixture.api, spec).await.unwrap();
    let plan = deployer(&fixture, "").roll_back_stack("shop", Some(1), NO_DRY_RUN).await.unwrap();
    assert!(plan.warnings_and_risks().concat().contains("restarts service shop_web"), "{plan:?}");
}

#[tokio::test]
async fn deployer_undoes_its_limit_and_constraint_but_stays_confined() {
    let fixture = swarm().await;
    deploy(&fixture.api, database()).await.unwrap();
    let api = deployer(&fixture, "");
    for expected in [1, 0] {
        let ChangePlan { risks, warnings, .. } = deploy(&api, database()).await.unwrap();
        assert_eq!(warnings.iter().filter(|text| text.contains("restarts")).count(), expected);
        assert_eq!(risks.iter().filter(|risk| risk.subject == "memory").count(), expected);
    }
    api.roll_back_stack("shop", Some(1), NO_DRY_RUN).await.unwrap();
    let task = stored_task(&fixture);
    assert_eq!((task.resources.limits.memory_bytes, task.placement.constraints.len()), (0, 0));
    assert_eq!(Blocked::of(&task.container.labels), Blocked::ALL);
    assert!(task.container.mounts[0].volume.labels.contains_key(types::deployer::CONFINED_LABEL));
}

#[tokio::test]
async fn operator_keeps_the_additions_unless_its_files_replace_them() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "network=shop_x_default");
    let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
    let client = Client {
        name: "ci".to_owned(),
        role: ClientRole::Deployer,
        created_at: Timestamp::default(),
        expires_at: Timestamp::default(),
        confinement: api.confinement().cloned(),
        is_locked_out: false,
    };
    cluster.access.clients.insert(ClientId::from_number(1), client);
    fixture.commit(Action::Update(cluster.into())).await;
    let mut spec = database();
    task(&mut spec).networks.push(attachment("shop_x_default"));
    deploy(&api, spec.clone()).await.unwrap();
    let confined = stored_task(&fixture);
    deploy(&fixture.api, spec.clone()).await.unwrap();
    assert_eq!(stored_task(&fixture), confined);

    task(&mut spec).resources.limits.memory_bytes = 1 << 30;
    task(&mut spec).placement.constraints = vec!["node.role==manager".into()];
    deploy(&fixture.api, spec).await.unwrap();
    assert_eq!(stored_task(&fixture).resources.limits.memory_bytes, 1 << 30);
    assert_eq!(stored_task(&fixture).placement.constraints, ["node.role==manager"]);
}

#[tokio::test]
async fn local_logs_are_allowed_up_to_a_size() {
    let fixture = swarm().await;
    for (name, key, value, is_allowed) in [
        ("json-file", "max-size", "10m", true),
        ("local", "max-file", "10", true),
        ("local", "max-size", "1g", false),
        ("local", "env-regex", ".*", false),
        ("journald", "tag", "sshd", false),
    ] {
        let mut spec = stack("shop");
        let options = [(key.to_owned(), value.to_owned())].into();
        task(&mut spec).log_driver = Some(LogDriver { name: name.to_owned(), options });
        assert_eq!(
            deploy(&deployer(&fixture, ""), spec).await.is_ok(),
            is_allowed,
            "{key}={value}"
        );
    }
}
