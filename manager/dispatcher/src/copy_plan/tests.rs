//! Which nodes keep a copy of an image that no registry has, depending on their roles and states.

use std::net::Ipv4Addr;
use std::sync::Arc;

use oci::Digest;
use store::{Action, Object, Transaction};
use types::image_tag::Visibility;
use types::node::NodeImage;
use types::{Platform, Service, Timestamp, Version, testing};

use super::*;

fn digest() -> String {
    Digest::of(b"web").to_string()
}

/// A ready worker, except for the properties in `words`: `has` the image, has it `signed`, or is an
/// `arm` machine, which cannot run the image. With `private` or `public`, it has
/// the image from its registry.
fn node(number: u8, words: &str) -> Node {
    let mut node = testing::node(number.into());
    node.status.addr = Some(Ipv4Addr::new(192, 0, 2, number).into());
    let description = node.description.as_mut().unwrap();
    for word in words.split_whitespace() {
        match word {
            "manager" => {
                node.spec.role = NodeRole::Manager;
                node.role = NodeRole::Manager;
            }
            "drained" => node.spec.availability = Availability::Drain,
            "down" => node.status.state = NodeState::Down,
            "unknown" => node.status.state = NodeState::Unknown,
            "crowded" => {
                description.images.resize(types::node::NODE_IMAGES_MAX, NodeImage::default())
            }
            "arm" => description.platform = Platform::new("linux", "aarch64"),
            "has" | "signed" | "private" | "public" => description.images.push(NodeImage {
                digests: vec![digest()],
                signatures: u32::from(word == "signed"),
                visibility: match word {
                    "private" => Visibility::Private,
                    "public" => Visibility::Public,
                    _ => Visibility::Unknown,
                },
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

fn service_from_registry() -> Service {
    let mut service = service();
    // A spec with platforms counts as resolved by a registry.
    Arc::make_mut(&mut service.spec.task).placement.platforms =
        vec![Platform::new("linux", "amd64")];
    service
}

fn apply(state: &mut State, actions: Vec<Action>) {
    let version = Version { index: state.version().index + 1 };
    state.apply(version, &Transaction { now: Timestamp::from_secs(1), actions }).unwrap();
}

/// A state with the service and one [`node`] for each text, numbered from 1.
fn state_with(service: Service, nodes: &[&str]) -> State {
    let nodes = (1..).zip(nodes).map(|(number, words)| node(number, words));
    let objects = nodes.map(Object::from).chain([Object::from(service)]);
    let mut state = State::default();
    apply(&mut state, objects.map(Action::Create).collect());
    state
}

/// One character per node: it keeps its copy (`k`), downloads one (`d`), or needs none (`-`).
fn plan_text(state: &State, overdue: &BTreeSet<CopyKey>) -> String {
    let plan = CopyPlan::new(state, &CopyPlan::default(), overdue);
    let characters = state.nodes().map(|node| match plan.copies_of(node.id).first() {
        Some(copy) if copy.sources.is_empty() => 'k',
        Some(_) => 'd',
        None => '-',
    });
    characters.collect()
}

#[test]
fn nodes_with_too_many_images_are_asked_for_one_that_no_node_reports() {
    let state = state_with(service(), &["manager", "crowded"]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "-k");
}

/// All managers keep a copy. Workers are added until three available nodes have one, and drained
/// nodes come last. No holder loses its copy until three available, undrained nodes have theirs.
#[test]
fn managers_and_enough_workers_keep_an_image() {
    let cases: [(&[&str], &str); 14] = [
        (&["manager has"], "k"),
        (&["manager", "has"], "dk"),
        (&["manager", "has", "has", ""], "dkk-"),
        (&["manager", "manager", "manager", "has", ""], "dddk-"),
        (&["manager has", "manager has", "manager has", "has"], "kkk-"),
        (&["manager has", "manager has", "manager has", "manager"], "kkkd"),
        // A holder that is down or drained is replaced; one in an unknown state is not.
        (&["manager has", "has", "has down", ""], "kkkd"),
        (&["manager has", "has", "has drained", ""], "kkkd"),
        (&["manager has", "has", "has drained", "has"], "kk-k"),
        (&["manager drained", "has", "has", "has"], "dkkk"),
        (&["manager has", "has", "has unknown", ""], "kkk-"),
        (&["manager has", "arm", "drained"], "k-d"),
        // No source is available.
        (&["manager", "has down", ""], "-k-"),
        // The other holders download the signature.
        (&["manager has", "signed", "has"], "dkd"),
    ];
    for (nodes, expected) in cases {
        let found = plan_text(&state_with(service(), nodes), &BTreeSet::new());
        assert_eq!(found, expected, "{nodes:?}");
    }
}

#[test]
fn another_node_replaces_a_download_that_takes_too_long() {
    let state = state_with(service(), &["manager has", "manager", "has", ""]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "kdk-");
    let overdue = BTreeSet::from([(NodeId::from_number(2), digest())]);
    assert_eq!(plan_text(&state, &overdue), "kdkd");
}

#[test]
fn images_of_rollbacks_are_copied() {
    let mut updated = testing::service(1);
    updated.previous_spec = Some(service().spec);
    let state = state_with(updated, &["manager", "has"]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "dk");
}

#[test]
fn images_of_registries_are_not_copied() {
    let state = state_with(service_from_registry(), &["manager", "has"]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "--");
}

#[test]
fn a_second_suitable_node_keeps_an_image_that_needs_a_login() {
    let mut on_workers = service_from_registry();
    Arc::make_mut(&mut on_workers.spec.task).placement.constraints =
        vec!["node.role==worker".into()];
    let mut with_login = on_workers.clone();
    with_login.logins.set(&"web".parse().unwrap(), types::SecretBytes::new(vec![1]));
    let cases: [(&Service, &[&str], &str); 8] = [
        (&on_workers, &["manager", "private", ""], "-kd"),
        (&on_workers, &["manager has", "private", ""], "-kd"),
        (&on_workers, &["private", "has", ""], "kk-"),
        (&on_workers, &["private down", "has", ""], "-kd"),
        (&on_workers, &["private", "arm", "drained", "down"], "k---"),
        (&on_workers, &["has", ""], "--"),
        (&with_login, &["has", ""], "kd"),
        (&with_login, &["public", ""], "--"),
    ];
    for (service, nodes, expected) in cases {
        let found = plan_text(&state_with(service.clone(), nodes), &BTreeSet::new());
        assert_eq!(found, expected, "{nodes:?}");
    }
    // A node whose disk is too full never completes its copy.
    let state = state_with(service_from_registry(), &["private", "", "manager"]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "kd-");
    assert_eq!(plan_text(&state, &BTreeSet::from([(NodeId::from_number(2), digest())])), "kdd");
}

/// The error about a lost image names the nodes that had it, such as the removed node 2 ("n2").
#[test]
fn removed_holders_are_remembered() {
    let no_overdue = BTreeSet::new();
    let with_second_node = state_with(service(), &["manager", "has down"]);
    let before = CopyPlan::new(&with_second_node, &CopyPlan::default(), &no_overdue);
    let after = CopyPlan::new(&state_with(service(), &["manager"]), &before, &no_overdue);
    assert_eq!(after.hostnames[&digest()], BTreeSet::from(["n2".to_owned()]));
}

#[test]
fn workers_take_the_copies_for_which_a_manager_has_no_room() {
    let mut state = state_with(service(), &["manager has", "", "", ""]);
    let mut manager = Node::clone(state.node(NodeId::from_number(1)).unwrap());
    let mut actions = vec![];
    // Adds as many services as a node can keep copies, each with an image that the manager has.
    for number in (2_u128..).take(NODE_COPIES_MAX) {
        let image = Digest::of(&number.to_be_bytes()).to_string();
        let mut service = testing::service_on(number, &[], &[]); // No networks and no ports.
        Arc::make_mut(&mut service.spec.task).container.image = format!("web@{image}").into();
        actions.push(Action::Create(service.into()));
        let images = &mut manager.description.as_mut().unwrap().images;
        images.push(NodeImage { digests: vec![image], ..NodeImage::default() });
    }
    actions.push(Action::Update(manager.into()));
    for action in actions {
        apply(&mut state, vec![action]);
    }
    let plan = CopyPlan::new(&state, &CopyPlan::default(), &BTreeSet::new());
    let most_copies_per_node = plan.copies.values().map(Vec::len).max();
    assert_eq!(most_copies_per_node, Some(NODE_COPIES_MAX));
    let copies = plan.copies.values().flatten();
    let names: BTreeSet<_> = copies.map(|copy| &copy.name).collect();
    // There is one image more than the manager can keep, and each image is planned somewhere.
    assert_eq!(names.len(), NODE_COPIES_MAX + 1);
}

#[test]
fn target_of_a_move_gets_the_image_of_its_tasks() {
    // A registry has the image, so only the move needs a copy.
    let mut service = service_from_registry();
    let task = Arc::make_mut(&mut service.spec.task);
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
        let mut state = state_with(service.clone(), &["has", target, ""]);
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
            restore: None,
        }];
        apply(&mut state, vec![Action::Create(cluster.into())]);
        assert_eq!(plan_text(&state, &BTreeSet::new()), expected, "{target} {phase:?}");
    }
}

#[test]
fn image_of_restic_stays_where_it_is() {
    let mut state = state_with(testing::service(1), &["manager has", "has", ""]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "---");
    let image = format!("restic/restic:0.18.1@{}", digest());
    let mut cluster = testing::cluster();
    cluster.backups = Some(types::backup::Backups { image, ..Default::default() });
    apply(&mut state, vec![Action::Create(cluster.into())]);
    assert_eq!(plan_text(&state, &BTreeSet::new()), "kk-");
}
