//! The copies of an image in swarms of different nodes.

use std::net::Ipv4Addr;
use std::sync::Arc;

use oci::Digest;
use store::{Action, Object, Transaction};
use types::node::NodeImage;
use types::{Platform, Service, Timestamp, Version, testing};

use super::*;

fn digest() -> String {
    Digest::of(b"web").to_string()
}

/// A ready worker, except for the properties in `words`: `has` means that it has the image,
/// `signed` that it also has a signature, and `old` that its daemon is too old to keep copies.
fn node(number: u8, words: &str) -> Node {
    let mut node = testing::node(number.into());
    node.status.addr = Some(Ipv4Addr::new(192, 0, 2, number).into());
    let description = node.description.as_mut().unwrap();
    for word in words.split_whitespace() {
        match word {
            "manager" => node.spec.role = NodeRole::Manager,
            "drained" => node.spec.availability = Availability::Drain,
            "down" => node.status.state = NodeState::Down,
            "unknown" => node.status.state = NodeState::Unknown,
            "old" => description.feature_level = IMAGE_COPIES_LEVEL - 1,
            "arm" => description.platform = Platform::new("linux", "aarch64"),
            "has" | "signed" => description.images.push(NodeImage {
                digests: vec![digest()],
                signatures: u32::from(word == "signed"),
                ..NodeImage::default()
            }),
            other => panic!("unknown property {other}"),
        }
    }
    node
}

fn service() -> Service {
    let mut service = testing::service(1);
    let task = Arc::make_mut(&mut service.spec.task);
    task.container.image = format!("web:1@{}", digest()).into();
    service
}

/// A state with the service and one [`node`] for each text, numbered from 1.
fn state(service: Service, nodes: &[&str]) -> State {
    let nodes = (1..).zip(nodes).map(|(number, words)| node(number, words));
    let objects = nodes.map(Object::from).chain([Object::from(service)]);
    let transaction = Transaction {
        now: Timestamp::from_secs(1),
        actions: objects.map(Action::Create).collect(),
    };
    let mut state = State::default();
    state.apply(Version { index: 1 }, &transaction).unwrap();
    state
}

/// One character per node: it keeps its copy (`k`), downloads one (`d`), or needs none (`-`).
fn plan_text(state: &State, overdue: &BTreeSet<CopyKey>) -> String {
    let plan = CopyPlan::new(state, &CopyPlan::default(), overdue);
    let characters = state.nodes().map(|node| match plan.of(node.id).first() {
        Some(copy) if copy.sources.is_empty() => 'k',
        Some(_) => 'd',
        None => '-',
    });
    characters.collect()
}

#[test]
fn managers_and_enough_workers_keep_an_image() {
    let cases: [(&[&str], &str); 14] = [
        (&["manager has"], "k"),
        (&["manager", "has"], "dk"),
        (&["manager", "has", "has", ""], "dkk-"),
        (&["manager", "manager", "manager", "has", ""], "dddk-"),
        (&["manager has", "manager has", "manager has", "has"], "kkk-"),
        (&["manager has", "manager has", "manager has", "manager"], "kkkd"),
        (&["manager has", "has", "has down", ""], "kkkd"),
        (&["manager has", "has", "has drained", ""], "kkkd"),
        (&["manager has", "has", "has drained", "has"], "kk-k"),
        (&["manager drained", "has", "has", "has"], "dkkk"),
        (&["manager has", "has", "has unknown", ""], "kkk-"),
        (&["manager has", "old", "arm", "drained"], "k--d"),
        (&["manager", "has down", ""], "-k-"),
        (&["manager has", "signed", "has"], "dkd"),
    ];
    for (nodes, expected) in cases {
        let found = plan_text(&state(service(), nodes), &BTreeSet::new());
        assert_eq!(found, expected, "{nodes:?}");
    }
}

#[test]
fn another_node_replaces_an_overdue_copy() {
    let state = state(service(), &["manager has", "manager", "has", ""]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "kdk-");
    let overdue = BTreeSet::from([(NodeId::from_number(2), digest())]);
    assert_eq!(plan_text(&state, &overdue), "kdkd");
}

#[test]
fn images_of_rollbacks_are_copied() {
    let mut updated = testing::service(1);
    updated.previous_spec = Some(service().spec);
    let state = state(updated, &["manager", "has"]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "dk");
}

#[test]
fn images_of_registries_are_not_copied() {
    let mut service = service();
    let task = Arc::make_mut(&mut service.spec.task);
    // A spec with platforms counts as resolved by a registry.
    task.placement.platforms = vec![Platform::new("linux", "amd64")];
    let state = state(service, &["manager", "has"]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "--");
}

#[test]
fn removed_holders_are_remembered() {
    let no_overdue = BTreeSet::new();
    let with_holder = state(service(), &["manager", "has down"]);
    let before = CopyPlan::new(&with_holder, &CopyPlan::default(), &no_overdue);
    let after = CopyPlan::new(&state(service(), &["manager"]), &before, &no_overdue);
    assert_eq!(after.hostnames[&digest()], BTreeSet::from(["n2".to_owned()]));
}

#[test]
fn workers_take_the_copies_for_which_a_manager_has_no_room() {
    let mut state = state(service(), &["manager has", "", "", ""]);
    let mut manager = Node::clone(state.node(NodeId::from_number(1)).unwrap());
    let mut actions = vec![];
    // Adds as many services as a node can keep copies, each with an image that the manager has.
    for number in (2_u128..).take(NODE_COPIES_MAX) {
        let digest = Digest::of(&number.to_be_bytes()).to_string();
        let mut service = testing::service_on(number, &[], &[]);
        Arc::make_mut(&mut service.spec.task).container.image = format!("web@{digest}").into();
        actions.push(Action::Create(service.into()));
        let images = &mut manager.description.as_mut().unwrap().images;
        images.push(NodeImage { digests: vec![digest], ..NodeImage::default() });
    }
    actions.push(Action::Update(manager.into()));
    for (index, action) in (2..).zip(actions) {
        let transaction = Transaction { now: Timestamp::from_secs(2), actions: vec![action] };
        state.apply(Version { index }, &transaction).unwrap();
    }
    let plan = CopyPlan::new(&state, &CopyPlan::default(), &BTreeSet::new());
    let longest = plan.copies.values().map(Vec::len).max();
    assert_eq!(longest, Some(NODE_COPIES_MAX));
    let copies = plan.copies.values().flatten();
    let names: BTreeSet<_> = copies.map(|copy| &copy.name).collect();
    // There is one image more than the manager can keep, and each image is planned somewhere.
    assert_eq!(names.len(), NODE_COPIES_MAX + 1);
}

#[test]
fn target_of_a_move_gets_the_image_of_its_tasks() {
    let mut service = service();
    let task = Arc::make_mut(&mut service.spec.task);
    // With platforms, the image counts as one of a registry, so only the move needs a copy.
    task.placement.platforms = vec![Platform::new("linux", "amd64")];
    task.container.mounts = vec![types::container_spec::Mount {
        kind: types::container_spec::MountKind::Volume,
        source: "db".to_owned(),
        ..Default::default()
    }];
    for (target, phase, expected) in [
        ("", MovePhase::Copying, "-d-"),
        ("has", MovePhase::Stopping, "-k-"),
        ("arm", MovePhase::Copying, "---"),
        ("", MovePhase::Canceled, "---"),
    ] {
        let mut state = state(service.clone(), &["has", target, ""]);
        let [from, to] = [1, 2].map(NodeId::from_number);
        let mut cluster = testing::cluster();
        cluster.volume_moves = vec![types::volume_move::VolumeMove {
            id: 1,
            volumes: ["db".to_owned()].into(),
            from,
            to,
            phase,
            pending: [from, to].into(),
            tasks: BTreeSet::new(),
            error: String::new(),
            changed_at: Timestamp::from_secs(1),
        }];
        let transaction = Transaction {
            now: Timestamp::from_secs(2),
            actions: vec![Action::Create(cluster.into())],
        };
        state.apply(Version { index: 2 }, &transaction).unwrap();
        assert_eq!(plan_text(&state, &BTreeSet::new()), expected, "{target} {phase:?}");
    }
}
