//! Which images a node can remove. The last argument of `removable` lists its *copies*: the images
//! that the leader orders it to keep.

use std::sync::Arc;

use store::{Action, Object, Transaction};
use types::{Service, ServiceId, ServiceSpec, Task, TaskSpec, TaskState, Timestamp, Version};

use super::*;
use crate::tests::fixture::{node, task};

fn digest(name: &str) -> String {
    Digest::of(name.as_bytes()).to_string()
}

fn image(name: &str) -> NodeImage {
    NodeImage {
        id: digest(&format!("{name} config")),
        names: vec![format!("docker.io/library/{name}:1")],
        digests: vec![digest(name)],
        ..NodeImage::default()
    }
}

/// The name with a tag and a digest.
fn pinned(name: &str) -> String {
    format!("{name}:1@{}", digest(name))
}

/// A service that runs `image`, and can be rolled back to the image `previous`.
fn service(number: u128, image: &str, previous: Option<&str>) -> Service {
    let spec = |image: &str| {
        let mut task = TaskSpec::default();
        task.container.image = image.into();
        ServiceSpec { name: format!("s{number}"), task: Arc::new(task), ..ServiceSpec::default() }
    };
    let service = Service::new(ServiceId::from_number(number), spec(image));
    Service { previous_spec: previous.map(spec), ..service }
}

/// The task `number` of the service `number`, on node 1.
fn task_of(number: u128, image: &str, state: TaskState) -> Task {
    let mut on_first_node = task(number, 1, state);
    Arc::make_mut(&mut on_first_node.spec).container.image = image.into();
    Task { service_id: ServiceId::from_number(number), ..on_first_node }
}

/// A state with the `objects`, and with the nodes 1 and 2, which both have the `shared` images.
fn state(shared: &[NodeImage], objects: Vec<Object>) -> State {
    let mut state = State::default();
    let nodes = [1, 2].map(|number| {
        let mut node = node(number, NodeState::Ready);
        node.description =
            Some(types::node::NodeDescription { images: shared.to_vec(), ..Default::default() });
        Object::from(node)
    });
    let actions = nodes.into_iter().chain(objects).map(Action::Create);
    let transaction = Transaction { now: Timestamp::from_secs(1), actions: actions.collect() };
    state.apply(Version { index: 1 }, &transaction).unwrap();
    state
}

#[test]
fn images_of_tasks_and_rollbacks_are_kept() {
    let names = ["current", "previous", "old", "other"];
    let images = names.map(image);
    let other_id = &images[3].id;
    let first_node = NodeId::from_number(1);
    let current = pinned("current");
    for (objects, expected, why) in [
        (vec![], "current previous old other", "nothing needs them"),
        (
            vec![
                service(1, &current, Some(&pinned("previous"))).into(),
                task_of(1, &current, TaskState::Running).into(),
            ],
            "old other",
            "the service can be rolled back",
        ),
        (
            vec![
                service(1, &current, None).into(),
                task_of(1, &pinned("old"), TaskState::Running).into(),
            ],
            "previous other",
            "the task runs an older image until it is updated",
        ),
        (
            vec![
                service(1, "current:1", None).into(),
                task_of(1, "current:1", TaskState::Failed).into(),
                service(2, other_id, None).into(),
                task_of(2, other_id, TaskState::Preparing).into(),
            ],
            "previous old",
            "services can refer to names and IDs",
        ),
    ] {
        let state = state(&images, objects);
        let positions = removable(&state, first_node, &images, &[]);
        let found: Vec<_> = positions.iter().map(|&position| names[position as usize]).collect();
        assert_eq!(found.join(" "), expected, "{why}");
    }
}

#[test]
fn one_node_keeps_the_images_of_services_without_tasks() {
    // There are enough images that each of the two nodes gets some.
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let images = names.map(image);
    let services: Vec<Object> = (1..)
        .zip(names)
        .map(|(number, name)| service(number, &pinned(name), None).into())
        .collect();
    let removable_on =
        |state: &State, node| removable(state, NodeId::from_number(node), &images, &[]);
    let shared = state(&images, services.clone());
    let on_first = removable_on(&shared, 1);
    let on_second = removable_on(&shared, 2);
    for (index, name) in (0..).zip(names) {
        assert_ne!(on_first.contains(&index), on_second.contains(&index), "one node keeps {name}");
    }
    assert!(!on_first.is_empty() && !on_second.is_empty(), "both nodes keep some");
    // If no other node has the images, the node must keep all of them.
    let unshared = state(&[], services);
    assert!(removable_on(&unshared, 1).is_empty());
}

#[test]
fn copies_are_kept() {
    let images = ["copy", "other"].map(image);
    let copy = ImageCopy {
        name: pinned("copy").parse().unwrap(),
        sources: vec![],
        need: CopyNeed::Required,
    };
    let state = state(&images, vec![]);
    assert_eq!(removable(&state, NodeId::from_number(1), &images, &[copy]), [1]);
}

#[test]
fn mounted_images_are_kept() {
    let mut mounting = service(1, "app:1", None);
    Arc::make_mut(&mut mounting.spec.task).container.mounts.push(types::container_spec::Mount {
        kind: MountKind::Image,
        source: "assets:1".to_owned(),
        ..Default::default()
    });
    let state = state(&[], vec![mounting.into()]);
    assert_eq!(
        removable(&state, NodeId::from_number(1), &["assets", "other"].map(image), &[]),
        [1]
    );
}

#[test]
fn the_image_of_a_removed_service_is_not_superseded() {
    let mut images = ["app", "removed", "app", "app"].map(image);
    images[2].names.clear(); // A newer build has taken its tag.
    images[3].names.push("docker.io/library/archive:1".to_owned());
    let state = state(&[], vec![service(1, "app:2", None).into()]);
    assert_eq!(superseded(&state, &images, &[0, 1, 2, 3]), [0, 2]);
}
