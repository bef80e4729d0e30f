//! Tests for deployments and removals of stacks. Expected results name each object after a sign:
//! `+` created, `~` updated, `=` unchanged, `-` removed.

mod history;
mod prune;
mod removal;
mod rollback;

use std::sync::Arc;

use seal::Plain;
use store::{Action, Kind};
use types::change_plan::FieldChange;
use types::dependency::Dependency;
use types::network::{NetworkAttachmentSpec, PublishedPort};
use types::secret::{ConfigReference, SecretReference};
use types::stack::{STACK_LABEL, StackContent};
use types::{
    ConfigId, ContainerSpec, NetworkSpec, SecretBytes, SecretId, SecretSpec, ServiceSpec,
    StackSpec, TaskState,
};

use super::*;
use crate::ObjectProblem;
use crate::testing::{Fixture, file_target, spec};

/// The indexes of the two services in the spec of [`shop`].
const WEB: usize = 0;
const DB: usize = 1;

/// The stack `shop`: a web server with a config, which depends on a database with a secret.
/// `secret` and `config` are their contents. Both refer to them by name, without ID and version.
fn shop(fixture: &Fixture, secret: &str, config: &str) -> StackSpec {
    let content = |name: &str, data: Vec<u8>| StackContent {
        spec: SecretSpec { name: name.into(), ..SecretSpec::default() },
        data: Some(SecretBytes::new(data)),
    };
    let plain = Plain::new(secret.as_bytes().to_vec());
    let sealed = fixture.api.seal_key().seal(b"shop_key", plain).unwrap();
    let on_network = |name: &str| {
        let mut spec = spec(name);
        let task = Arc::make_mut(&mut spec.task);
        task.networks = vec![NetworkAttachmentSpec {
            target: "shop_back".to_owned().into(),
            ..NetworkAttachmentSpec::default()
        }];
        spec
    };
    let mut db = on_network("shop_db");
    container(&mut db).secrets = vec![SecretReference {
        secret_id: SecretId::MIN,
        secret_name: "shop_key".into(),
        version: 0,
        target: file_target("key"),
    }];
    let mut web = on_network("shop_web");
    container(&mut web).configs = vec![ConfigReference {
        config_id: ConfigId::MIN,
        config_name: "shop_site".into(),
        version: 0,
        target: file_target("site"),
    }];
    web.depends_on = vec![Dependency { service: "shop_db".into(), ..Dependency::default() }];
    StackSpec {
        name: "shop".into(),
        networks: vec![NetworkSpec { name: "shop_back".into(), ..NetworkSpec::default() }],
        secrets: vec![content("shop_key", sealed)],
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

fn with_signs(changed: ChangePlan) -> Vec<String> {
    let sign = |effect| match effect {
        ObjectEffect::Create => "+",
        ObjectEffect::Update => "~",
        ObjectEffect::Keep => "=",
        ObjectEffect::Remove => "-",
    };
    let objects = changed.objects.into_iter();
    objects.map(|object| format!("{}{}", sign(object.effect), object.name)).collect()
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
    let state = fixture.store.state();
    let db = state.service_by_name("shop_db").unwrap();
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
    let web = &planned.objects[3];
    assert_eq!((&*web.name, &web.fields[..]), ("shop_web", &[field][..]));
    assert_eq!(fixture.store.state().version(), version);
}

#[tokio::test]
async fn all_problems_are_listed_with_their_fields() {
    let fixture = Fixture::single_manager().await;
    let mut other = spec("other");
    publish(&mut other, 8080);
    let ingress = NetworkSpec { name: "ingress".into(), ingress: true, ..NetworkSpec::default() };
    fixture.api.create_network(ingress).await.unwrap();
    fixture.api.create_service(other).await.unwrap();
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
    publish(&mut spec.services[WEB], 8080);
    // The name `-` is invalid.
    spec.configs[0].spec.name = "-".into();
    let problems = rejected_problems(&fixture, spec).await;
    let texts: Vec<_> =
        problems.iter().map(|problem| format!("{}: {}", problem.name, problem.problem)).collect();
    assert!(texts.iter().any(|text| text.starts_with("-: ")), "{texts:?}");
}

#[tokio::test]
async fn occupied_port_names_the_port() {
    let fixture = Fixture::single_manager().await;
    let ingress = NetworkSpec { name: "ingress".into(), ingress: true, ..NetworkSpec::default() };
    fixture.api.create_network(ingress).await.unwrap();
    let mut other = spec("other");
    publish(&mut other, 8080);
    fixture.api.create_service(other).await.unwrap();
    let mut stack = shop(&fixture, "a", "1");
    publish(&mut stack.services[DB], 8080);
    let problems = rejected_problems(&fixture, stack).await;
    let db = problems.iter().find(|problem| problem.name == "shop_db").unwrap();
    assert_eq!((&*db.field, &*db.value), ("EndpointSpec.Ports[0]", "8080"));
    assert!(db.problem.contains("in use by service other"), "{}", db.problem);

    // Within a stack, a port can move to another service.
    let mut first = shop(&fixture, "a", "1");
    publish(&mut first.services[WEB], 80);
    deploy(&fixture, first).await;
    let mut second = shop(&fixture, "a", "1");
    publish(&mut second.services[DB], 80);
    let moved = deploy(&fixture, second).await;
    assert_eq!(moved[3..], ["~shop_web", "~shop_db"]);
    // The first rollback moves the port back, and the second one moves it again.
    for _ in 0..2 {
        fixture.api.roll_back_stack("shop", None, NO_DRY_RUN).await.unwrap();
    }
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
    let mut spec = shop(&fixture, "a", "1");
    spec.services.push(crate::testing::spec("shop_cache"));
    let problem = &rejected_problems(&fixture, spec).await[0].problem;
    assert!(problem.contains("does not belong to stack shop"), "{problem}");
}

#[tokio::test]
async fn removal_leaves_networks_until_tasks_end() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let state = fixture.store.state();
    let db = state.service_by_name("shop_db").unwrap();
    let network = state.network_by_name("shop_back").unwrap().id;
    // A running task on the network delays its removal, so the stack lists it as `leaving`.
    let task = fixture.task_in_slot(1, db, "n1", TaskState::Running).await;
    let attachment =
        types::network::NetworkAttachment { network, addresses: vec![], aliases: vec![] };
    let mut attached = types::Task::clone(fixture.store.state().task(task).unwrap());
    attached.attachments = vec![attachment];
    fixture.commit(Action::Update(attached.into())).await;

    let removed = with_signs(fixture.api.remove_stack("shop", NO_WAIT).await.unwrap());
    assert_eq!(removed.len(), 5);
    let state = fixture.store.state();
    assert_eq!(state.services().count() + state.secrets().count(), 0);
    assert_eq!(state.stack_by_name("shop").unwrap().leaving, [network]);
    // A deployment uses the network again.
    let again = deploy(&fixture, shop(&fixture, "a", "1")).await;
    assert_eq!(again[0], "=shop_back");
    let stack = fixture.store.state().stack_by_name("shop").cloned();
    assert!(stack.unwrap().leaving.is_empty());
    assert_eq!(fixture.api.stack_history("shop").unwrap()[0].number, 1);
    let waits = true;
    let nothing = fixture.api.remove_stack("other", waits).await.unwrap();
    assert!(nothing.objects.is_empty());
}

#[tokio::test]
async fn large_stacks_are_written_in_parts_or_refused() {
    let fixture = Fixture::single_manager().await;
    let mut spec = shop(&fixture, "a", "1");
    let config = |index: usize| StackContent {
        spec: SecretSpec { name: format!("shop_c{index}"), ..SecretSpec::default() },
        data: Some(SecretBytes::new(vec![7; 900_000])),
    };
    // These configs exceed one transaction, but can be written ahead of the services.
    spec.configs.extend((0..3).map(config));
    deploy(&fixture, spec.clone()).await;
    let state = fixture.store.state();
    assert_eq!((state.configs().count(), state.services().count()), (4, 2));
    fixture.api.remove_stack("shop", NO_WAIT).await.unwrap();

    // All services must be in one transaction, which has at most 200 actions.
    let services = (0..250).map(|index| crate::testing::spec(&format!("shop_s{index}")));
    spec.services.extend(services);
    let error = try_deploy(&fixture, spec, Unlisted::Keep).await.unwrap_err();
    assert!(error.to_string().contains("deploy it in parts"), "{error}");
    assert_eq!(fixture.store.state().configs().count(), 0);
}

#[test]
fn image_of_the_nodes_keeps_the_platforms_from_the_registry() {
    let mut stored = spec("web");
    let image_of_nodes = images::ImageChoice::Resolved(stored.task.clone());
    let platforms = vec![types::Platform::new("linux", "arm64")];
    Arc::make_mut(&mut stored.task).placement.platforms = platforms;
    let mut task = types::TaskSpec::clone(&spec("web").task);
    image_of_nodes.apply(&mut task, Some(&stored));
    assert_eq!(task, *stored.task);
}
