//! The records of builds, and what a deployment reports about its images and its commit.

use types::deployment::Commit;
use types::image_tag::{NodeTag, TagOrigin};
use types::node::{NodeDescription, NodeImage, NodeState, NodeStatus};
use types::stack::builds::BaseImage;
use types::{Node, NodeId, Timestamp};

use super::*;

fn digest(version: u64) -> String {
    format!("sha256:{version:064}")
}

/// The stack with this version of its built image.
fn request(version: u64) -> DeployStack {
    let image = format!("shop-web:latest@{}", digest(version));
    let mut web = service_named("shop_web");
    container(&mut web).image = image.as_str().into();
    let base = BaseImage { name: "base".into(), id: digest(100), swarm_digest: None };
    DeployStack {
        spec: StackSpec { name: "shop".into(), services: vec![web], ..StackSpec::default() },
        builds: vec![BuildRecord { image, bases: vec![base], ..BuildRecord::default() }],
        ..DeployStack::default()
    }
}

/// Lets a node report these versions of the built image, and one that it has loaded as `base`.
async fn report(fixture: &Fixture, state: NodeState, built: &[u64], base: u64) {
    let image = |version: u64| NodeImage {
        id: digest(version),
        digests: vec![digest(version)],
        ..NodeImage::default()
    };
    let tag = NodeTag { position: 0, origin: TagOrigin::Local, tagged_at: Timestamp(base) };
    let names = vec!["docker.io/library/base:latest".to_owned()];
    let mut images = vec![NodeImage { names, tags: vec![tag], ..image(base) }];
    images.extend(built.iter().copied().map(image));
    let node = NodeId::from_number(77);
    if fixture.store.state().node(node).is_none() {
        fixture.insert(Node::new(node)).await;
    }
    let description = Some(NodeDescription { images, ..NodeDescription::default() });
    let status = NodeStatus { state, ..NodeStatus::default() };
    fixture.api.propose(vec![Action::NodeStatus { node, status, description }]).await.unwrap();
}

#[tokio::test]
async fn image_that_a_deployment_has_built_is_not_looked_up() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let mut fixture = Fixture::single_manager().await;
    let client = registry::Client::new(registry::Options::default());
    fixture.api = fixture.api.with_registry(Some(client));
    report(&fixture, NodeState::Ready, &[1], 100).await;
    let image = format!("{}/web:1@{}", listener.local_addr().unwrap(), digest(1));
    let mut built = request(1);
    container(&mut built.spec.services[0]).image = image.as_str().into();
    built.builds[0].image.clone_from(&image);
    let named = DeployStack { builds: vec![], dry_run: true, ..built.clone() };

    fixture.api.deploy_stack(named).await.unwrap();
    assert!(listener.incoming().map_while(Result::ok).count() > 0, "other digests are looked up");
    fixture.api.deploy_stack(built).await.unwrap();
    assert!(listener.accept().is_err(), "the registry was asked");
    let state = fixture.store.state();
    let task = &state.service_by_name("shop_web").unwrap().spec.task;
    assert_eq!(task.image_without_registry().map(ToString::to_string), Some(image));
}

#[tokio::test]
async fn build_is_reusable_while_a_node_has_its_image_and_its_bases_stay() {
    let fixture = Fixture::single_manager().await;
    let reusable = async || {
        let records = fixture.api.reusable_builds("shop").await.unwrap();
        records.into_iter().map(|record| record.image).collect::<Vec<_>>()
    };
    let image = |version| [request(version).builds.remove(0).image];
    report(&fixture, NodeState::Ready, &[1, 2], 100).await;
    for version in [1, 2] {
        fixture.api.deploy_stack(request(version)).await.unwrap();
        assert_eq!(reusable().await, image(version));
    }
    roll_back(&fixture, Some(1)).await.unwrap();
    assert_eq!(reusable().await, image(1));
    for (state, built, base) in [
        (NodeState::Ready, &[2][..], 100),
        (NodeState::Down, &[1], 100),
        (NodeState::Ready, &[1], 101),
    ] {
        report(&fixture, state, built, base).await;
        assert!(reusable().await.is_empty(), "{state:?}, {built:?}, {base}");
    }
    // The node that builds still has the earlier base, and its cache gives the same image.
    let count = fixture.api.stack_history("shop").unwrap().len();
    fixture.api.deploy_stack(request(1)).await.unwrap();
    assert_eq!(reusable().await, image(1));
    assert_eq!(fixture.api.stack_history("shop").unwrap().len(), count);
    let mut huge = request(3);
    huge.builds[0].paths = "a".repeat(1 << 20);
    fixture.api.deploy_stack(huge).await.unwrap();
    assert_eq!(fixture.store.state().stack_by_name("shop").unwrap().builds.len(), 2);
}

#[tokio::test]
async fn deployment_returns_the_image_that_moves_and_records_its_commit() {
    let fixture = Fixture::single_manager().await;
    let deploy = async |version, hash: &str| {
        let commit = Some(Commit { hash: hash.to_owned(), has_changes: false });
        fixture.api.deploy_stack(DeployStack { commit, ..request(version) }).await
    };
    deploy(1, &"a".repeat(40)).await.unwrap();
    let plan = deploy(2, &"b".repeat(64)).await.unwrap();
    let [old, new] = [1, 2].map(|version| Some(request(version).builds.remove(0).image));
    let field = "TaskTemplate.ContainerSpec.Image".to_owned();
    assert_eq!(plan.objects[0].fields, [FieldChange { field, old, new }]);
    let error = deploy(3, "main").await.unwrap_err().to_string();
    assert!(error.contains("\"main\" must have 40 or 64"), "{error}");
    roll_back(&fixture, Some(1)).await.unwrap();
    let views = fixture.api.stack_history("shop").unwrap();
    let commits = views.into_iter().map(|view| view.commit.unwrap().to_string());
    assert_eq!(commits.collect::<Vec<_>>(), ["aaaaaaa", "bbbbbbb", "aaaaaaa"]);
}
