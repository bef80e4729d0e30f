//! Tests for deployments and removals of stacks. Expected results name each object after a sign:
//! `+` created, `~` updated, `=` unchanged, `-` removed.

mod builds;
mod data;
mod history;
mod home;
mod outdated;
mod protections;
mod prune;
mod removal;
mod rollback;
mod rules;
mod saving;
mod sequence;
mod sets;

use std::sync::Arc;

use seal::Plain;
use store::{Action, Kind};
use types::change_plan::FieldChange;
use types::dependency::Dependency;
use types::network::{NetworkAttachmentSpec, PublishedPort};
use types::secret::{ConfigReference, SecretReference};
use types::stack::{STACK_LABEL, StackContent};
use types::{
    ConfigId, ContainerSpec, NetworkSpec, SecretBytes, SecretId, SecretSpec, Service, ServiceSpec,
    StackSpec, TaskState,
};

use super::*;
use crate::ObjectProblem;
use crate::content::NEWEST_VERSION;
use crate::testing::{Fixture, file_target, service_named};

/// The indexes of the two services in the spec of [`shop`].
const WEB: usize = 0;
const DB: usize = 1;

/// The stack `shop`: `shop_web` uses the config `shop_site` and depends on `shop_db`, which uses
/// the secret `shop_key`. `secret` and `config` are their contents. Both services are on the
/// network `shop_back`, and refer to their contents by name, with the placeholder ID `MIN`.
fn shop(fixture: &Fixture, secret: &str, config: &str) -> StackSpec {
    let content = |name: &str, data: Vec<u8>| StackContent {
        spec: SecretSpec { name: name.into(), ..SecretSpec::default() },
        data: Some(SecretBytes::new(data)),
    };
    let secret_name = "shop_key";
    let plain = Plain::new(secret.as_bytes().to_vec());
    let sealed = fixture.api.seal_key().seal(secret_name.as_bytes(), plain).unwrap();
    let on_network = |name: &str| {
        let mut service = service_named(name);
        let attachment = NetworkAttachmentSpec { target: "shop_back".into(), ..Default::default() };
        Arc::make_mut(&mut service.task).networks = vec![attachment];
        service
    };
    let mut db = on_network("shop_db");
    container(&mut db).secrets = vec![SecretReference {
        secret_id: SecretId::MIN,
        secret_name: secret_name.into(),
        version: NEWEST_VERSION,
        target: file_target("key"),
    }];
    let mut web = on_network("shop_web");
    container(&mut web).configs = vec![ConfigReference {
        config_id: ConfigId::MIN,
        config_name: "shop_site".into(),
        version: NEWEST_VERSION,
        target: file_target("site"),
    }];
    web.depends_on = vec![Dependency { service: "shop_db".into(), ..Dependency::default() }];
    StackSpec {
        name: "shop".into(),
        networks: vec![NetworkSpec { name: "shop_back".into(), ..NetworkSpec::default() }],
        secrets: vec![content(secret_name, sealed)],
        configs: vec![content("shop_site", config.as_bytes().to_vec())],
        // `web` comes before its dependency, which a deployment must accept.
        services: vec![web, db],
    }
}

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    &mut Arc::make_mut(&mut spec.task).container
}

fn publish(spec: &mut ServiceSpec, port: u16) {
    spec.endpoint.ports =
        vec![PublishedPort { target_port: 80, published_port: port, ..PublishedPort::default() }];
}

/// A cluster with the ingress network, which published ports need.
async fn with_ingress() -> Fixture {
    let fixture = Fixture::single_manager().await;
    let ingress = NetworkSpec { name: "ingress".into(), ingress: true, ..NetworkSpec::default() };
    fixture.api.create_network(ingress).await.unwrap();
    fixture
}

async fn with_other_service_on_port(port: u16) -> Fixture {
    let fixture = with_ingress().await;
    let mut other = service_named("other");
    publish(&mut other, port);
    fixture.api.create_service(other).await.unwrap();
    fixture
}

fn stored_service(fixture: &Fixture, name: &str) -> Service {
    Service::clone(fixture.store.state().service_by_name(name).unwrap())
}

/// Returns the stack `shop` to a deployment; without a number, to the latest working one.
async fn roll_back(fixture: &Fixture, number: Option<u64>) -> Result<ChangePlan, String> {
    let result = fixture.api.roll_back_stack("shop", number, NO_DRY_RUN).await;
    result.map_err(|error| error.to_string())
}

/// Deploys and prunes a stack, and returns each object with its sign.
async fn deploy(fixture: &Fixture, spec: StackSpec) -> Vec<String> {
    with_signs(try_deploy(fixture, spec, Unlisted::Prune).await.unwrap())
}

/// The treatment of objects of the stack that its spec does not contain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unlisted {
    Keep,
    Prune,
}

const NO_DRY_RUN: bool = false;
const WAIT: bool = true;
const NO_WAIT: bool = false;

async fn try_deploy(
    fixture: &Fixture,
    spec: StackSpec,
    unlisted: Unlisted,
) -> Result<ChangePlan, Error> {
    let request =
        DeployStack { spec, prune: unlisted == Unlisted::Prune, ..DeployStack::default() };
    fixture.api.deploy_stack(request).await
}

fn with_signs(plan: ChangePlan) -> Vec<String> {
    let sign = |effect| match effect {
        ObjectEffect::Create => "+",
        ObjectEffect::Update => "~",
        ObjectEffect::Keep => "=",
        ObjectEffect::Remove => "-",
    };
    plan.objects.iter().map(|object| format!("{}{}", sign(object.effect), object.name)).collect()
}

/// The problems of a deployment that must be rejected without any change.
async fn rejected_problems(fixture: &Fixture, spec: StackSpec) -> Vec<ObjectProblem> {
    let before = fixture.store.state();
    let error = try_deploy(fixture, spec, Unlisted::Prune).await.unwrap_err();
    let after = fixture.store.state();
    assert!(before.objects().eq(after.objects()), "nothing changed");
    match error {
        Error::Objects(problems) => problems,
        error => panic!("{error}"),
    }
}

#[tokio::test]
async fn equal_files_change_nothing_and_new_content_only_its_service() {
    let fixture = Fixture::single_manager().await;
    let created = ["+shop_back", "+shop_key", "+shop_site", "+shop_web", "+shop_db"];
    assert_eq!(deploy(&fixture, shop(&fixture, "a", "1")).await, created);
    let version = fixture.store.state().version();
    let unchanged = created.map(|line| line.replace('+', "="));
    assert_eq!(deploy(&fixture, shop(&fixture, "a", "1")).await, unchanged);
    assert_eq!(fixture.store.state().version(), version, "nothing is written");

    assert_eq!(
        deploy(&fixture, shop(&fixture, "b", "1")).await,
        ["=shop_back", "~shop_key", "=shop_site", "=shop_web", "~shop_db"]
    );
    let db = stored_service(&fixture, "shop_db");
    assert_eq!(db.spec.task.container.secrets[0].version, 2);
    assert_eq!(db.spec.labels[STACK_LABEL], "shop");
    // The first version of the secret still exists, so only the service changes back to it.
    let again = deploy(&fixture, shop(&fixture, "a", "1")).await;
    assert_eq!(again, ["=shop_back", "=shop_key", "=shop_site", "=shop_web", "~shop_db"]);
}

#[tokio::test]
async fn dry_run_lists_fields_and_writes_nothing() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let version = fixture.store.state().version();
    let mut spec = shop(&fixture, "a", "1");
    container(&mut spec.services[WEB]).env = vec!["A=1".into()];
    let request = DeployStack { spec, dry_run: true, ..DeployStack::default() };
    let planned = fixture.api.deploy_stack(request).await.unwrap();
    let field = FieldChange {
        field: "TaskTemplate.ContainerSpec.Env".into(),
        old: None,
        new: Some("A=1".into()),
    };
    let web = planned.objects.iter().find(|object| object.name == "shop_web").unwrap();
    assert_eq!(web.fields, [field]);
    assert_eq!(fixture.store.state().version(), version);
}

#[tokio::test]
async fn all_problems_are_listed_with_their_fields() {
    let fixture = with_other_service_on_port(8080).await;
    let mut spec = shop(&fixture, "a", "1");
    publish(&mut spec.services[WEB], 8080);
    container(&mut spec.services[DB]).secrets[0].secret_name = "missing".into();
    let problems = rejected_problems(&fixture, spec).await;
    let fields: Vec<_> = problems
        .iter()
        .map(|problem| (problem.kind, &*problem.name, &*problem.field, &*problem.value))
        .collect();
    assert_eq!(
        fields,
        [
            (Kind::Service, "shop_db", "ContainerSpec.Secrets", "missing"),
            (Kind::Service, "shop_web", "EndpointSpec.Ports[0]", "8080"),
        ]
    );

    let mut spec = shop(&fixture, "a", "1");
    let invalid_name = "-";
    spec.configs[0].spec.name = invalid_name.into();
    let problems = rejected_problems(&fixture, spec).await;
    assert!(problems.iter().any(|problem| problem.name == invalid_name), "{problems:?}");
}

#[tokio::test]
async fn occupied_port_names_the_port() {
    let fixture = with_other_service_on_port(8080).await;
    let mut stack = shop(&fixture, "a", "1");
    publish(&mut stack.services[DB], 8080);
    let problems = rejected_problems(&fixture, stack).await;
    let db = problems.iter().find(|problem| problem.name == "shop_db").unwrap();
    assert_eq!((&*db.field, &*db.value), ("EndpointSpec.Ports[0]", "8080"));
    assert!(db.problem.contains("in use by service other"), "{}", db.problem);
}

#[tokio::test]
async fn port_can_move_between_the_services_of_a_stack() {
    let fixture = with_ingress().await;
    let mut first = shop(&fixture, "a", "1");
    publish(&mut first.services[WEB], 80);
    deploy(&fixture, first).await;
    let mut second = shop(&fixture, "a", "1");
    publish(&mut second.services[DB], 80);
    let moved = deploy(&fixture, second).await;
    assert_eq!(moved, ["=shop_back", "=shop_key", "=shop_site", "~shop_web", "~shop_db"]);
    roll_back(&fixture, None).await.expect("the port moves back");
    roll_back(&fixture, None).await.expect("the port moves again");
}

#[tokio::test]
async fn changed_network_and_foreign_objects_are_refused() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let mut spec = shop(&fixture, "a", "1");
    spec.networks[0].internal = true;
    let problem = &rejected_problems(&fixture, spec).await[0].problem;
    assert!(problem.contains("Internal is false, and true in the files"), "{problem}");

    fixture.add_service("shop_cache").await;
    let mut stack = shop(&fixture, "a", "1");
    stack.services.push(service_named("shop_cache"));
    let problem = &rejected_problems(&fixture, stack).await[0].problem;
    assert!(problem.contains("does not belong to stack shop"), "{problem}");
}

#[tokio::test]
async fn removal_leaves_networks_to_their_tasks_and_to_the_next_deployment() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let state = fixture.store.state();
    let db = state.service_by_name("shop_db").unwrap();
    let network = state.network_by_name("shop_back").unwrap().id;
    // A running task on the network delays its removal, so the stack lists it as `leaving`.
    let task = fixture.add_task(1, db, "n1", TaskState::Running).await;
    let attachment =
        types::network::NetworkAttachment { network, addresses: vec![], aliases: vec![] };
    let mut attached = types::Task::clone(fixture.store.state().task(task).unwrap());
    attached.attachments = vec![attachment];
    fixture.commit(Action::Update(attached.into())).await;

    let removed = with_signs(fixture.api.remove_stack("shop", NO_WAIT).await.unwrap());
    assert_eq!(removed, ["-shop_db", "-shop_web", "-shop_key", "-shop_site", "-shop_back"]);
    let state = fixture.store.state();
    assert_eq!(state.services().count() + state.secrets().count(), 0);
    assert_eq!(state.stack_by_name("shop").unwrap().leaving, [network]);
    let again = deploy(&fixture, shop(&fixture, "a", "1")).await;
    assert_eq!(again.first().unwrap(), "=shop_back");
    assert!(fixture.store.state().stack_by_name("shop").unwrap().leaving.is_empty());
    let history = fixture.api.stack_history("shop").unwrap();
    assert_eq!(history[0].number, 1, "the numbers begin again after a removal");
    let unknown_stack = fixture.api.remove_stack("other", WAIT).await.unwrap();
    assert!(unknown_stack.objects.is_empty());
}

#[tokio::test]
async fn large_stacks_are_written_in_parts_or_refused() {
    let fixture = Fixture::single_manager().await;
    let mut stack = shop(&fixture, "a", "1");
    let config = |index: usize| StackContent {
        spec: SecretSpec { name: format!("shop_c{index}"), ..SecretSpec::default() },
        data: Some(SecretBytes::new(vec![7; 900_000])),
    };
    // These configs exceed one transaction, but can be written ahead of the services.
    stack.configs.extend((0..3).map(config));
    deploy(&fixture, stack.clone()).await;
    let state = fixture.store.state();
    assert_eq!(state.configs().count(), 4, "`shop_site` is the fourth");
    assert_eq!(state.services().count(), 2);
    fixture.api.remove_stack("shop", NO_WAIT).await.unwrap();

    // All services must be in one transaction, which has at most 200 actions.
    let services = (0..250).map(|index| service_named(&format!("shop_s{index}")));
    stack.services.extend(services);
    let error = try_deploy(&fixture, stack, Unlisted::Keep).await.unwrap_err();
    assert!(error.to_string().contains("deploy it in parts"), "{error}");
    assert_eq!(fixture.store.state().configs().count(), 0);
}

/// While the registry is unreachable, an image resolves to a node's copy, which has no platforms.
#[test]
fn image_of_the_nodes_keeps_the_platforms_from_the_registry() {
    let mut stored = service_named("web");
    let image_of_nodes = images::ImageChoice::Resolved(stored.task.clone());
    let platforms = vec![types::Platform::new("linux", "arm64")];
    Arc::make_mut(&mut stored.task).placement.platforms = platforms;
    let mut task = types::TaskSpec::clone(&service_named("web").task);
    image_of_nodes.apply(&mut task, Some(&stored));
    assert_eq!(task, *stored.task);
}
