//! The deployer has the stacks `shop` and `pr-*`. An operator has deployed `shop_x`, whose objects
//! contain [`MARKER`].

mod data;
mod exec;
mod fields;
mod firewall;
mod grants;
mod reading;
mod takeover;

use store::Action;
use transport::authorize::Caller;
use types::container_spec::{Mount, MountKind};
use types::logs::LogOptions;
use types::network::NetworkAttachmentSpec;
use types::node::NodeVolume;
use types::secret::ContentSpec;
use types::stack::{ComposeOptions, StackContent};
use types::{ChangePlan, ContainerSpec, NetworkSpec, SecretBytes, TaskSpec, TaskState};

use super::additions::MEMORY_BYTES_DEFAULT;
use super::*;
use crate::testing::{Fixture, node_id, service_named};
use crate::{DeployStack, ResolveImages};

const MARKER: &str = "confidential";
const NO_DRY_RUN: bool = false;

fn digest(text: &str) -> String {
    Digest::of(text.as_bytes()).to_string()
}

/// A manager and a worker. The worker has an image of each stack, and a volume of `shop_x`.
async fn swarm() -> Fixture {
    let fixture = Fixture::manager_with_workers(1).await;
    for name in ["n1", "n2"] {
        let mut node = Node::clone(fixture.store.state().node(node_id(name)).unwrap());
        let description = node.description.as_mut().unwrap();
        description.volumes =
            vec![NodeVolume { name: format!("shop_x_{MARKER}"), ..Default::default() }];
        let image = |name: &str| NodeImage {
            names: vec![format!("{name}:latest")],
            digests: vec![digest(name)],
            ..NodeImage::default()
        };
        description.images =
            vec![image("localhost/shop/web"), image(&format!("localhost/{MARKER}/web"))];
        let status = Action::NodeStatus {
            node: node.id,
            status: node.status,
            description: node.description,
        };
        fixture.commit(status).await;
    }
    let ingress = NetworkSpec { name: "ingress".into(), ingress: true, ..NetworkSpec::default() };
    fixture.api.create_network(ingress).await.unwrap();
    let mut other = stack("shop_x");
    container(&mut other).env = vec![format!("A={MARKER}")];
    set_label(&mut other, "swarm.route", &format!("{MARKER}.preview.test,port=80,tls=off"));
    deploy(&fixture.api, other).await.unwrap();
    fixture
}

fn deployer(fixture: &Fixture, grants: &str) -> ControlApi {
    let confinement = Confinement {
        stacks: vec!["shop".to_owned(), "pr-*".to_owned()],
        grants: grants.split_whitespace().map(str::to_owned).collect(),
    };
    ControlApi { deployer: Some(Arc::new(confinement)), ..fixture.api.as_caller(Caller::Deployer) }
}

/// A stack with the service `web`, the network `default` and the config `site`.
fn stack(name: &str) -> StackSpec {
    let network = NetworkSpec { name: format!("{name}_default"), ..NetworkSpec::default() };
    let mut web = service_named(&format!("{name}_web"));
    let task = Arc::make_mut(&mut web.task);
    task.container.image = "localhost/shop/web".into();
    task.networks = vec![attachment(&network.name)];
    let config = StackContent {
        spec: ContentSpec { name: format!("{name}_site"), ..ContentSpec::default() },
        data: Some(SecretBytes::new(b"text".to_vec())),
    };
    StackSpec {
        name: name.to_owned(),
        networks: vec![network],
        secrets: vec![],
        configs: vec![config],
        services: vec![web],
    }
}

fn attachment(network: &str) -> NetworkAttachmentSpec {
    NetworkAttachmentSpec {
        target: network.into(),
        aliases: vec!["db".to_owned()],
        ..Default::default()
    }
}

fn volume(name: &str) -> Mount {
    Mount {
        kind: MountKind::Volume,
        source: name.into(),
        target: "/data".into(),
        ..Mount::default()
    }
}

fn task(spec: &mut StackSpec) -> &mut TaskSpec {
    Arc::make_mut(&mut spec.services[0].task)
}

fn container(spec: &mut StackSpec) -> &mut ContainerSpec {
    &mut task(spec).container
}

fn set_label(spec: &mut StackSpec, key: &str, value: &str) {
    spec.services[0].labels.insert(key.to_owned(), value.to_owned());
}

async fn deploy(api: &ControlApi, spec: StackSpec) -> Result<ChangePlan, String> {
    let request = DeployStack { spec, prune: true, ..DeployStack::default() };
    api.deploy_stack(request).await.map_err(|error| error.to_string())
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, expected: &str) {
    let error = result.map(drop).map_err(|error| error.to_string());
    assert!(error.as_ref().is_err_and(|text| text.contains(expected)), "{expected}: {error:?}");
}

#[tokio::test]
async fn deployments_get_limits_and_stay_the_same_when_repeated() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "network=shop_x_default");
    let mut spec = stack("shop");
    container(&mut spec).mounts = vec![volume("shop_data")];
    task(&mut spec).networks.push(attachment("shop_x_default"));
    deploy(&api, spec.clone()).await.unwrap();
    let stored = api.get_service("shop_web").unwrap().service.spec.task.clone();
    assert_eq!(stored.resources.limits.memory_bytes, MEMORY_BYTES_DEFAULT);
    assert_eq!(stored.placement.constraints, [types::deployer::WORKERS_ONLY]);
    assert_eq!(stored.container.mounts[0].volume.labels.len(), 2);
    let alias_counts: Vec<_> =
        stored.networks.iter().map(|network| network.aliases.len()).collect();
    assert_eq!(alias_counts, [1, 0]);
    assert!(stored.container.image.ends_with(&digest("localhost/shop/web")));
    let version = api.state_version();
    deploy(&api, spec.clone()).await.unwrap();
    assert_eq!(api.state_version(), version);

    container(&mut spec).env = vec!["A=2".to_owned()];
    deploy(&api, spec).await.unwrap();
    api.roll_back_stack("shop", Some(1), NO_DRY_RUN).await.unwrap();
    deploy(&api, stack("pr-7")).await.unwrap();
    let waits = false;
    assert_eq!(api.remove_stack("pr-7", waits).await.unwrap().objects.len(), 3);
}

#[tokio::test]
async fn other_stacks_are_neither_changed_nor_seen() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "exec route=*.preview.test");
    deploy(&api, stack("shop")).await.unwrap();
    deploy(&fixture.api, stack("PR-1")).await.unwrap();
    let other = fixture.api.get_service("shop_x_web").unwrap().service;
    let other_task = fixture.add_task(1, &other, "n2", TaskState::Running).await;
    let waits = false;
    let skips_all = true;
    for name in ["shop_x", "missing", "PR-1", "pr-1", "pr-1_x"] {
        let refusal = "this deployer cannot use stack";
        assert_refused(deploy(&api, stack(name)).await, refusal);
        assert_refused(api.roll_back_stack(name, None, NO_DRY_RUN).await, refusal);
        assert_refused(api.remove_stack(name, waits).await, refusal);
        assert_refused(api.stack_history(name), refusal);
        assert_refused(api.promote_stack(name, skips_all).await, "nothing found");
    }
    let ids = [
        other.id.as_str(),
        &other.id.as_str()[..8],
        other_task.as_str(),
        &other_task.as_str()[..8],
    ];
    for key in ids.into_iter().chain(["shop_x_web", "shop_x_web.1"]) {
        let keys = [key.to_owned()];
        let options = LogOptions { stdout: true, ..LogOptions::default() };
        assert_refused(api.get_service(key), "not found");
        assert_refused(api.watch_service(key), "not found");
        let watched = [(key.to_string(), types::deployment::verdict::Goal::Update)];
        assert_refused(api.watch_stack(&watched), "not found");
        assert_refused(api.service_history(key), "not found");
        assert_refused(api.run_job(key).await, "not found");
        assert_refused(api.promote_service(key, skips_all).await, "not found");
        assert_refused(api.list_tasks(&keys, &[], &[]), "not found");
        assert_refused(api.get_task(key), "not found");
        assert_refused(api.logs(&keys, options).await, "not found");
        let with_removed = LogOptions { with_removed_tasks: true, ..options };
        assert_refused(api.logs(&keys, with_removed).await, "not found");
        assert_refused(api.find_own_container(key), "not found");
    }
    let mut taken_name = stack("shop");
    taken_name.services[0].name = "shop_x_web".to_owned();
    let checks_dns = true;
    let responses = format!(
        "{:?}",
        (
            api.list_services(&[]),
            api.list_tasks(&[], &[], &[]),
            api.list_tasks(&[], &["n2".to_owned()], &[]),
            api.list_nodes(&[]),
            api.list_routes(checks_dns).await,
            api.stack_history("shop"),
            deploy(&api, taken_name).await.unwrap_err().replace("shop_x_web", ""),
        )
    );
    assert!(responses.contains("localhost/shop/web:latest"), "{responses}");
    for hidden in [MARKER, "shop_x", &digest(&format!("localhost/{MARKER}/web"))] {
        assert!(!responses.contains(hidden), "{hidden}: {responses}");
    }
    // A deployer whose client is unknown has no stack.
    assert!(fixture.api.as_caller(Caller::Deployer).list_services(&[]).unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn images_of_others_are_refused_by_name_digest_and_address() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "image=granted");
    let private = digest(&format!("localhost/{MARKER}/web"));
    for (image, images, expected) in [
        (format!("localhost/{MARKER}/web"), ResolveImages::Always, "the grant image=localhost/"),
        (
            format!("localhost/shop/web@{private}"),
            ResolveImages::Always,
            "not built under this name",
        ),
        (
            format!("localhost/shop/web@{private}"),
            ResolveImages::Never,
            "not built under this name",
        ),
        (format!("granted@{private}"), ResolveImages::Never, "its registry does not provide it"),
        (private.clone(), ResolveImages::Always, "the ID of an image"),
        ("nginx".to_owned(), ResolveImages::Never, "it is not resolved"),
        ("10.0.0.1:5000/a".to_owned(), ResolveImages::Always, "internal address"),
        ("[::1]:5000/a".to_owned(), ResolveImages::Always, "internal address"),
    ] {
        let mut spec = stack("shop");
        container(&mut spec).image = image.into();
        assert_refused(
            api.deploy_stack(DeployStack { spec, images, ..Default::default() }).await,
            expected,
        );
    }
}

#[tokio::test]
async fn totals_count_all_stacks_of_the_deployer() {
    let fixture = swarm().await;
    let with_replicas = |name: &str, replicas| {
        let mut spec = stack(name);
        spec.services[0].mode = ServiceMode::Replicated { replicas };
        spec
    };
    let api = deployer(&fixture, "");
    deploy(&api, with_replicas("shop", 8)).await.unwrap();
    assert_refused(deploy(&api, stack("pr-1")).await, "the grant memory=4608m would allow it");

    let api = deployer(&fixture, "memory=1t");
    assert_refused(deploy(&api, with_replicas("pr-1", 93)).await, "101 tasks");
    let mut scaled = stack("pr-1");
    set_label(&mut scaled, "swarm.autoscale", "max=200,cpu=1");
    assert_refused(deploy(&api, scaled).await, "208 tasks");
    let mut networks = stack("pr-1");
    networks.networks.extend(
        (0..9)
            .map(|number| NetworkSpec { name: format!("pr-1_{number}"), ..NetworkSpec::default() }),
    );
    assert_refused(deploy(&api, networks.clone()).await, "11 networks");
    let mut reserving = with_replicas("pr-1", 3);
    task(&mut reserving).resources.reservations.nano_cpus = 500_000_000;
    assert_refused(deploy(&api, reserving).await, "the grant cpus=1.5 would");
    deploy(&deployer(&fixture, "memory=1t max-networks=11"), networks).await.unwrap();
}

#[tokio::test]
async fn exec_and_builds_need_their_grants() {
    let fixture = swarm().await;
    let mut privileged = stack("shop");
    container(&mut privileged).capability_add = ["SYS_ADMIN".into()].into();
    for (slot, mut spec) in [(1, privileged), (2, stack("shop"))] {
        types::blocked::Blocked::ALL.add_to(&mut container(&mut spec).labels);
        deploy(&fixture.api, spec).await.unwrap();
        let service = fixture.api.get_service("shop_web").unwrap().service;
        fixture.add_task(slot, &service, "n2", TaskState::Running).await;
    }
    assert_refused(deployer(&fixture, "").find_own_container("shop_web.2"), "lacks the grant exec");
    let api = deployer(&fixture, "exec");
    assert_refused(api.find_own_container("shop_web.1"), "CAP_SYS_ADMIN");
    api.find_own_container("shop_web.2").unwrap();

    assert_eq!(api.find_build_node(None).unwrap().node, node_id("n2"));
    assert_refused(api.find_build_node(Some("n1")), "the grant managers");
    deployer(&fixture, "managers").find_build_node(Some("n1")).unwrap();
}

/// Nodes send the login of a service to the registry of its present image.
#[tokio::test]
async fn stored_logins_do_not_follow_a_service_to_another_registry() {
    let with_image = |image: &str| {
        let mut spec = stack("shop");
        container(&mut spec).image = image.into();
        spec
    };
    for rolls_back in [false, true] {
        let fixture = swarm().await;
        // The grant stands in for a public registry, which the fixture cannot ask.
        let api = deployer(&fixture, "image=other.test");
        deploy(&api, with_image("other.test/web:1")).await.unwrap();
        let login = seal::Plain::new(MARKER.as_bytes().to_vec());
        let sealed =
            fixture.api.seal_key().seal(seal::CREDENTIALS_CONTEXT.as_bytes(), login).unwrap();
        let request = DeployStack {
            spec: with_image("private.test/web:1"),
            credentials: [("private.test".to_owned(), sealed)].into(),
            store_credentials: true,
            ..DeployStack::default()
        };
        fixture.api.deploy_stack(request).await.unwrap();
        let has_login = || {
            let state = fixture.store.state();
            let service = state.service_by_name("shop_web").unwrap();
            state.has_login(service, service.spec.task.container.image.reference().unwrap())
        };
        assert!(has_login());
        let is_refused = if rolls_back {
            api.roll_back_stack("shop", Some(1), NO_DRY_RUN).await.is_err()
        } else {
            deploy(&api, with_image("other.test/web:2")).await.is_err()
        };
        assert!(is_refused || !has_login(), "rolls_back: {rolls_back}");
    }
}

/// A node that downloads `NAME:TAG@DIGEST` moves the tag, which other stacks may use.
#[tokio::test]
async fn granted_tags_cannot_be_given_to_another_image() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "image=granted");
    deploy(&api, stack("shop")).await.unwrap();
    let mut spec = stack("pr-1");
    container(&mut spec).image = format!("granted:prod@{}", digest("localhost/shop/web")).into();
    if deploy(&api, spec).await.is_ok() {
        let service = api.get_service("pr-1_web").unwrap().service;
        let image = service.spec.task.container.image.to_string();
        assert!(!image.contains(":prod"), "{image}");
    }
}

#[tokio::test]
async fn rules_of_compose_give_a_deployer_paths_but_no_privileges() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "");
    let application = |source: &str, options| {
        let mut spec = stack("shop");
        task(&mut spec).compose = Some(options);
        let unnamed = Mount { target: "/cache".into(), ..volume("") };
        container(&mut spec).mounts = vec![volume(source), unnamed];
        container(&mut spec).labels.insert(format!("swarm.files.{source}"), digest("files"));
        spec
    };
    let plain = ComposeOptions::default;
    for (source, options, expected) in [
        ("shop.dir.data", ComposeOptions { privileged: true, ..plain() }, "cannot use privileged"),
        ("shop.dir.data", ComposeOptions { host_pid: true, ..plain() }, "cannot use pid: host"),
        (
            "shop.dir.data",
            ComposeOptions { network_of: Some("blog_vpn".into()), ..plain() },
            "a sidecar outside of its stack",
        ),
        ("blog.dir.data", plain(), "does not start with shop_"),
        ("shop.dir.{{.Task.Slot}}", plain(), "does not start with shop_"),
        ("shop_x.dir.data", plain(), "also fits another stack"),
    ] {
        assert_refused(deploy(&api, application(source, options)).await, expected);
    }
    let mut without_rules = application("shop.dir.data", plain());
    task(&mut without_rules).compose = None;
    assert_refused(deploy(&api, without_rules).await, "does not start with shop_");
    let plan = deploy(&api, application("shop.dir.data", plain())).await.unwrap();
    assert_eq!(plan.volume_nodes["shop.dir.data"], node_id("n2"));
    assert_refused(api.stack_rules("shop_x"), "cannot use stack shop_x");
}

#[tokio::test]
async fn deployer_only_looks_up_and_updates_its_own_stacks() {
    let fixture = swarm().await;
    let api = deployer(&fixture, "");
    deploy(&api, stack("shop")).await.unwrap();
    let update = |name: &str| {
        let spec = StackSpec { name: name.to_owned(), ..StackSpec::default() };
        api.update_stack_images(DeployStack { spec, ..DeployStack::default() })
    };
    assert!(api.outdated_images("shop", [].into()).await.unwrap().is_empty(), "it was built");
    assert_eq!(update("shop").await.unwrap().objects.len(), 1);
    assert_refused(api.outdated_images("shop_x", [].into()).await, "cannot use stack shop_x");
    assert_refused(update("shop_x").await, "cannot use stack shop_x");
}
