//! Writes during a deployment, and the spec to which a rollback then returns: the working version,
//! which `Service::fallback` provides.

use super::*;
use crate::SecretId;
use crate::secret::{ReferenceTarget, SecretReference};
use crate::service::ServiceMode;
use crate::service::labels::UPDATE_STEPS;
use crate::update::UpdateStatus;

type Edit = fn(&mut ServiceSpec);

fn write(service: &Service, edit: impl FnOnce(&mut ServiceSpec)) -> Service {
    let mut spec = service.spec.clone();
    edit(&mut spec);
    service.with_spec(spec)
}

fn set_label(spec: &mut ServiceSpec, key: &str, value: &str) {
    spec.labels.insert(key.to_owned(), value.to_owned());
}

fn set_image(spec: &mut ServiceSpec, image: &str) {
    Arc::make_mut(&mut spec.task).container.image = image.into();
}

fn rotate_secret(spec: &mut ServiceSpec) {
    Arc::make_mut(&mut spec.task).container.secrets[0].version += 1;
}

/// A service whose deployment has succeeded, with the image `v1`, two routes and a secret.
fn working_service() -> Service {
    let mut service = crate::testing::service(1);
    set_image(&mut service.spec, "v1");
    set_label(&mut service.spec, ROUTE, "a.example b.example");
    Arc::make_mut(&mut service.spec.task).container.secrets = vec![SecretReference {
        secret_id: SecretId::from_number(1),
        secret_name: "pw".to_owned(),
        version: 1,
        target: ReferenceTarget::Env("PW".into()),
    }];
    service.rollout = Some(Rollout::default().succeeded());
    service
}

/// The working service after `edit` has begun a deployment, which failures have paused.
fn paused_after(edit: Edit) -> Service {
    write(&working_service(), edit)
        .with_status(Some(UpdateStatus { state: UpdateState::Paused, ..UpdateStatus::default() }))
}

/// Another image, which listens on another port.
fn new_release(spec: &mut ServiceSpec) {
    set_image(spec, "v2");
    set_label(spec, ROUTE, "a.example,port=81 b.example,port=81");
}

#[test]
fn changes_that_are_no_version_reach_both_sides_and_leave_the_pause() {
    let shared_edits: [Edit; 5] = [
        |spec| spec.mode = ServiceMode::Replicated { replicas: 3 },
        |spec| set_label(spec, "team", "shop"),
        |spec| spec.endpoint.ports = vec![PublishedPort::default()],
        |spec| spec.rollback_config.parallelism = 0,
        rotate_secret,
    ];
    // An edit of the new spec, and its effect on the working version, which keeps port 80.
    let route_edits: [(Edit, Edit); 2] = [
        (
            |spec| set_label(spec, ROUTE, "a.example,port=81"),
            |spec| set_label(spec, ROUTE, "a.example"),
        ),
        (
            |spec| set_label(spec, ROUTE, "b.example,port=81,strip c.example,port=81"),
            |spec| set_label(spec, ROUTE, "b.example,strip=true c.example"),
        ),
    ];
    for (edit, edit_of_working) in
        shared_edits.map(|edit| (edit, edit)).into_iter().chain(route_edits)
    {
        let paused = paused_after(new_release);
        let changed = write(&paused, edit);
        let mut expected = working_service().spec;
        edit_of_working(&mut expected);
        assert_eq!(changed.fallback(), Some(&expected));
        assert_eq!(changed.phase(), Phase::Paused);
        assert_eq!(changed.deployment, paused.deployment);
    }
}

#[test]
fn further_attempts_keep_the_version_that_works() {
    // The working service has deployment 1, and the paused one 2. A retry keeps that number.
    let table: [(Edit, Edit, u64); 5] = [
        (new_release, |_| {}, 2),
        (new_release, |spec| spec.update_config.parallelism = 2, 2),
        (new_release, |spec| set_image(spec, "v3"), 3),
        (new_release, |spec| set_label(spec, ROUTE, "a.example,port=82"), 3),
        (rotate_secret, rotate_secret, 3),
    ];
    for (paused_edit, next_edit, deployment_number) in table {
        let changed = write(&paused_after(paused_edit), next_edit);
        assert_eq!(changed.fallback(), Some(&working_service().spec));
        assert_eq!(changed.phase(), Phase::Rolling);
        assert_eq!(changed.present_deployment().number, deployment_number);
    }
}

#[test]
fn without_a_deployment_the_previous_spec_is_that_before_the_last_write() {
    let labeled = write(&working_service(), |spec| set_label(spec, "a", "1"));
    let scaled = write(&labeled, |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 3 };
    });
    assert_eq!(scaled.previous_spec, Some(labeled.spec.clone()));
    let restarted = labeled.restarted();
    assert_eq!(restarted.deployment, labeled.deployment);
    let previous = restarted.previous_spec.unwrap();
    assert_eq!(previous.labels, working_service().spec.labels);
    assert_eq!(previous.task, restarted.spec.task);
}

#[test]
fn candidates_with_all_visitors_become_stable_before_the_next_trial() {
    for (share, stable_image) in [(50, "v1"), (100, "v2")] {
        let mut tried = write(&working_service(), |spec| {
            set_image(spec, "v2");
            set_label(spec, UPDATE_STEPS, "50%,100%");
        });
        tried.trial.as_mut().unwrap().share = share;
        let next = write(&tried, |spec| set_image(spec, "v3"));
        assert_eq!(next.stable_spec().task.container.image, stable_image);
    }
}

#[test]
fn tasks_keep_the_ports_of_their_routes() {
    let slot = 1;
    let mut task = Task::new(crate::TaskId::MIN, &working_service(), slot);
    let mut service = paused_after(new_release);
    service.spec_version.index += 1; // The store does this for each new spec.
    let ports = |task: &Task| -> Vec<u16> {
        let routes = service.other_routes(task);
        routes.iter().map(|route| route.port).collect()
    };
    assert_eq!(ports(&task), [80, 80], "without recorded routes, it has the working ports");
    task.routes = crate::route::list("a.example,port=79").unwrap();
    assert_eq!(ports(&task), [79, 79], "the unrecorded route follows the recorded one");
    task.routes = service.spec.routes();
    assert_eq!(ports(&task), [0u16; 0], "no route differs from those of the service");
}

#[test]
fn secret_that_arrives_with_a_version_stays_on_its_side() {
    let deployed = paused_after(|spec| {
        new_release(spec);
        rotate_secret(spec);
    });
    let corrected = write(&deployed, rotate_secret);
    assert_eq!(corrected.fallback(), Some(&working_service().spec));
    assert_eq!(corrected.phase(), Phase::Rolling);
}

#[test]
fn steps_that_are_added_to_a_paused_update_start_a_trial() {
    let tried = write(&paused_after(new_release), |spec| set_label(spec, UPDATE_STEPS, "0%"));
    assert_eq!(tried.phase(), Phase::Trial);
    assert_eq!(tried.stable_spec(), &working_service().spec);
}

#[test]
fn only_route_can_be_removed_and_added_during_a_deployment() {
    let paused = paused_after(|spec| set_image(spec, "v2"));
    let without_route = write(&paused, |spec| spec.set_routes(&[]));
    let with_route = write(&without_route, |spec| set_label(spec, ROUTE, "c.example"));
    assert_eq!(with_route.fallback().unwrap().routes(), with_route.spec.routes());
    assert_eq!(with_route.phase(), Phase::Paused);
}
