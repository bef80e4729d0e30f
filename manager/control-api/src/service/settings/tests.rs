//! Tests for the labels of trials (updates in steps), autoscaling and rebalancing.

use std::sync::Arc;

use store::Action;
use types::autoscale::Scaling;
use types::container_spec::{Mount, MountKind};
use types::service::ServiceMode;
use types::stack::STACK_LABEL;
use types::trial::TrialState;
use types::update::{UpdateState, UpdateStatus};
use types::{ServiceId, TaskState};

use super::*;
use crate::testing::{Fixture, service_named};
use crate::{ServiceChanged, UpdateService};

type Edit = fn(&mut ServiceSpec);

/// A service of the stack `shop` with this label.
fn labeled(name: &str, key: &str, value: &str) -> ServiceSpec {
    let labels = [(key.to_owned(), value.to_owned()), (STACK_LABEL.to_owned(), "shop".to_owned())];
    ServiceSpec { labels: labels.into(), ..service_named(name) }
}

async fn update(fixture: &Fixture, name: &str, edit: Edit) -> Result<ServiceChanged, Error> {
    let stored = fixture.api.get_service(name)?.service;
    let mut spec = stored.spec.clone();
    edit(&mut spec);
    fixture.api.update_service(UpdateService::to(stored.id, stored.meta.version, spec)).await
}

fn set_new_image(spec: &mut ServiceSpec) {
    Arc::make_mut(&mut spec.task).container.image = "web:2".into();
}

fn publish(spec: &mut ServiceSpec, mode: PublishMode) {
    spec.endpoint.ports.push(PublishedPort { target_port: 80, mode, ..PublishedPort::default() });
}

#[tokio::test]
async fn refusals_name_the_label() {
    let add_volume: Edit = |spec| {
        Arc::make_mut(&mut spec.task).container.mounts.push(Mount {
            kind: MountKind::Volume,
            source: "data".into(),
            target: "/data".into(),
            ..Mount::default()
        });
    };
    let unchanged: Edit = |_| {};
    let make_global: Edit = |spec| spec.mode = ServiceMode::Global {};
    let limit_to_one_cpu: Edit =
        |spec| Arc::make_mut(&mut spec.task).resources.limits.nano_cpus = 1_000_000_000;
    let add_host_port: Edit = |spec| publish(spec, PublishMode::Host);
    let fixture = Fixture::manager_with_workers(1).await;
    for (key, value, edit, expected) in [
        (UPDATE_STEPS, "5", unchanged, "such as 5%:10m,50%"),
        (UPDATE_STEPS, "5%", make_global, "not global"),
        (UPDATE_STEPS, "5%", add_volume, "start-first"),
        (UPDATE_STEPS, "5%", add_host_port, "host mode"),
        (AUTOSCALE, "max=100001,cpu=1", unchanged, "at most 100000"),
        (AUTOSCALE, "max=2,cpu=1", make_global, "not global"),
        (AUTOSCALE, "max=2,cpu=1", add_volume, "volume data is local"),
        (AUTOSCALE, "max=2,cpu=0.81", limit_to_one_cpu, "at most 0.8, which is 80% of the limit"),
        (REBALANCE, "yes", unchanged, "true or false"),
        (REBALANCE, "true", unchanged, "start-first"),
        (REBALANCE, "true", add_volume, "never move"),
    ] {
        let mut spec = labeled("web", key, value);
        edit(&mut spec);
        let error = fixture.api.create_service(spec).await.unwrap_err().to_string();
        assert!([key, value, expected].iter().all(|part| error.contains(part)), "{error}");
    }
    // The label of another program and valid steps are accepted.
    fixture.api.create_service(labeled("other", "swarm.cronjob.enable", "x")).await.unwrap();
    fixture.api.create_service(labeled("web", UPDATE_STEPS, "5%")).await.unwrap();
}

#[tokio::test]
async fn trial_refuses_a_port_that_the_stable_tasks_lack() {
    let fixture = Fixture::manager_with_workers(1).await;
    fixture.api.create_service(labeled("web", UPDATE_STEPS, "5%")).await.unwrap();
    update(&fixture, "web", set_new_image).await.unwrap();
    let new_version_with_port = |spec: &mut ServiceSpec| {
        Arc::make_mut(&mut spec.task).container.env.push("V=3".into());
        publish(spec, PublishMode::Ingress);
    };
    let error = update(&fixture, "web", new_version_with_port).await.unwrap_err();
    assert!(error.to_string().contains("target port 80"), "{error}");
}

#[tokio::test]
async fn stored_label_of_another_program_stays_without_an_effect() {
    let fixture = Fixture::manager_with_workers(1).await;
    // The value is invalid for autoscaling, so it is stored without the validation of the API.
    let invalid = labeled("web", AUTOSCALE, "true");
    fixture.insert(Service::new(ServiceId::from_number(1), invalid)).await;
    assert!(update(&fixture, "web", set_new_image).await.unwrap().service.scaling.is_none());
}

#[tokio::test]
async fn stack_promotion_advances_the_waiting_trials_at_once() {
    let fixture = Fixture::manager_with_workers(1).await;
    for (name, state) in
        [("a", TrialState::Waiting), ("b", TrialState::Waiting), ("c", TrialState::Paused)]
    {
        fixture.api.create_service(labeled(name, UPDATE_STEPS, "5%,50%")).await.unwrap();
        let mut service =
            Service::clone(&update(&fixture, name, set_new_image).await.unwrap().service);
        service.trial.as_mut().unwrap().state = state;
        fixture.commit(Action::Update(service.into())).await;
    }
    let skips_all = false;
    let promoted = fixture.api.promote_stack("shop", skips_all).await.unwrap();
    let [first, second] = &promoted[..] else { panic!("two services wait") };
    assert_eq!(first.meta.version, second.meta.version, "one transaction promotes both");
    assert_eq!(first.trial_step(), Some((2, 2)), "step 2 of 2");
    fixture.api.promote_stack("shop", skips_all).await.expect_err("no trial waits now");
    let error = fixture.api.promote_service("a", skips_all).await.unwrap_err();
    assert!(error.to_string().contains("do not run yet"), "step 2 has no tasks yet: {error}");

    // The paused update of `c` makes the deployment of the stack count as failed.
    let paused = UpdateStatus { state: UpdateState::Paused, ..UpdateStatus::default() };
    let stored = fixture.api.get_service("c").unwrap().service;
    let failed = Service::clone(&stored).with_status(Some(paused));
    fixture.commit(Action::Update(failed.into())).await;
    let skips_all = true;
    let error = fixture.api.promote_stack("shop", skips_all).await.unwrap_err();
    assert!(error.to_string().contains("has failed"), "{error}");
}

#[tokio::test]
async fn update_that_was_read_before_a_scaling_keeps_the_scaled_replicas() {
    let fixture = Fixture::manager_with_workers(1).await;
    let autoscaled = labeled("web", AUTOSCALE, "min=2,max=9,cpu=1");
    let before_scaling = fixture.api.create_service(autoscaled).await.unwrap().service;
    assert_eq!(before_scaling.spec.mode.replicas(), Some(2));
    let service = before_scaling.id;
    fixture.commit(Action::Scale { service, replicas: 7, scaling: Scaling::default() }).await;
    // Neither a write of the outdated service nor an explicit number undoes the autoscaler's 7.
    fixture.commit(Action::Update(before_scaling.clone().into())).await;
    let scale_to_three: Edit = |spec| spec.mode = ServiceMode::Replicated { replicas: 3 };
    let changed = update(&fixture, "web", scale_to_three).await.unwrap();
    assert_eq!(changed.service.spec.mode.replicas(), Some(7));
    assert_eq!(changed.service.spec_version, before_scaling.spec_version);
    assert!(changed.warnings[0].contains("scales automatically"));
}

#[tokio::test]
async fn stop_first_service_only_moves_if_the_request_names_it() {
    let fixture = Fixture::manager_with_workers(1).await;
    let service = fixture.add_service("mail").await;
    for slot in [1, 2] {
        fixture.add_task(slot, &service, "n1", TaskState::Running).await;
    }
    let dry_run = false;
    let without_names = fixture.api.rebalance(vec![], dry_run).await.unwrap();
    assert!(without_names.moves.is_empty());
    assert!(without_names.skipped["mail"].starts_with("stop-first"));
    for dry_run in [true, false] {
        let plan = fixture.api.rebalance(vec!["mail".into()], dry_run).await.unwrap();
        assert_eq!(plan.moves.len(), 1);
        assert_eq!(plan.moves[0].to, "n2");
        let is_requested =
            fixture.api.get_service("mail").unwrap().service.rebalancing.is_requested;
        assert_eq!(is_requested, !dry_run);
    }
}
