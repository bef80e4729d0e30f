//! One-off commands and restarts.

use types::Service;
use types::blocked::BLOCKED_LABEL;

use super::*;
use crate::{RunCommand, UpdateService};

fn command(service: &str) -> RunCommand {
    RunCommand { service: service.into(), args: vec!["sh".into()], ..RunCommand::default() }
}

fn stored(fixture: &Fixture, name: &str) -> Option<Arc<Service>> {
    fixture.store.state().service_by_name(name).cloned()
}

#[tokio::test]
async fn one_off_job_gets_no_traffic_and_only_ends_with_its_stack() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "exec route=shop.test label=traefik.");
    let mut spec = stack("shop");
    set_label(&mut spec, "swarm.route", "shop.test,port=80,tls=off");
    container(&mut spec).labels.insert("traefik.enable".into(), "true".into());
    container(&mut spec).env = vec!["A=1".into(), "B=1".into()];
    container(&mut spec).mounts = vec![volume("shop_data{{.Task.Slot}}")];
    deploy(&api, spec.clone()).await.unwrap();
    let request = RunCommand { env: vec!["A=2".into()], ..command("shop_web") };
    let created = api.run_command(request).await.unwrap();
    let job = &created.service.spec;
    let copy = &job.task.container;
    assert!(job.routes().is_empty() && job.task.networks[0].aliases.is_empty());
    assert!(copy.labels.contains_key(BLOCKED_LABEL) && !copy.labels.contains_key("traefik.enable"));
    assert_eq!(copy.env, ["B=1", "A=2"]);
    assert!(copy.mounts.is_empty() && created.warnings[0].contains("/data: --volumes"));

    let request = RunCommand { has_volumes: true, ..command("shop_web") };
    let with_data = api.run_command(request).await.unwrap().service;
    assert_eq!(with_data.spec.task.container.mounts[0].source, "shop_data1");
    assert_eq!(fixture.api.list_volumes().risks, [], "the user has asked for the second writer");
    api.remove_service(&with_data.spec.name).await.unwrap();

    deploy(&api, spec).await.unwrap();
    assert!(stored(&fixture, &job.name).is_some(), "a prune keeps it");
    let waits = false;
    api.remove_stack("shop", waits).await.unwrap();
    assert!(stored(&fixture, &job.name).is_none());
}

#[tokio::test]
async fn one_off_job_stays_within_the_grants() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "exec memory=1g");
    deploy(&api, stack("shop")).await.unwrap();
    assert_refused(deployer(&fixture, "").run_command(command("shop_web")).await, "grant exec");
    assert_refused(api.run_command(command("shop_x_web")).await, "not found");
    assert_refused(api.remove_service("shop_web").await, "--prune");
    api.run_command(command("shop_web")).await.unwrap();
    assert_refused(api.run_command(command("shop_web")).await, "memory limits");
    let mut privileged = stack("shop");
    container(&mut privileged).capability_add.insert("CAP_SYS_ADMIN".into());
    deploy(&fixture.api, privileged).await.unwrap();
    assert_refused(api.run_command(command("shop_web")).await, "the capability");
}

#[tokio::test]
async fn update_of_a_deployer_only_restarts() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "exec");
    deploy(&api, stack("shop")).await.unwrap();
    let restart = |name: &str, user: &str| {
        let service = stored(&fixture, name).unwrap();
        let mut spec = service.spec.clone();
        Arc::make_mut(&mut spec.task).force_update += 1;
        Arc::make_mut(&mut spec.task).container.user = user.to_owned();
        UpdateService::to(service.id, service.meta.version, spec)
    };
    let without_grant = deployer(&fixture, "");
    assert_refused(without_grant.update_service(restart("shop_web", "")).await, "lacks the grant");
    assert_refused(api.update_service(restart("shop_web", "root")).await, "swarmctl deploy");
    assert_refused(api.update_service(restart("shop_x_web", "")).await, "not found");
    let mut forged = restart("shop_web", "");
    if let crate::UpdateTo::Spec(spec) = &mut forged.to {
        spec.spelling = types::service::Spelling("{}".to_owned());
    }
    assert_refused(api.update_service(forged).await, "swarmctl deploy");
    api.update_service(restart("shop_web", "")).await.unwrap();
}
