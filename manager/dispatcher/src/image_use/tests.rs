//! Which images a node can remove. The expected lists are indexes into `images`.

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
        signatures: 0,
    }
}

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

/// A task on node 1, which has the same `number` as its service.
fn task_of(number: u128, image: &str, state: TaskState) -> Task {
    let mut task = task(number, 1, state);
    Arc::make_mut(&mut task.spec).container.image = image.into();
    Task { service_id: ServiceId::from_number(number), ..task }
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
    let images = ["current", "previous", "old", "other"].map(image);
    let first_node = NodeId::from_number(1);
    let current = pinned("current");
    for (objects, expected, why) in [
        (vec![], vec![0, 1, 2, 3], "nothing needs them"),
        (
            vec![
                service(1, &current, Some(&pinned("previous"))).into(),
                task_of(1, &current, TaskState::Running).into(),
            ],
            vec![2, 3],
            "the service can be rolled back",
        ),
        (
            vec![
                service(1, &current, None).into(),
                task_of(1, &pinned("old"), TaskState::Running).into(),
            ],
            vec![1, 3],
            "the task runs an older image until it is updated",
        ),
        (
            vec![
                service(1, "current:1", None).into(),
                task_of(1, "current:1", TaskState::Failed).into(),
                service(2, &digest("other config"), None).into(),
                task_of(2, &digest("other config"), TaskState::Preparing).into(),
            ],
            vec![1, 2],
            "services can refer to names and IDs",
        ),
    ] {
        let state = state(&images, objects);
        assert_eq!(removable(&state, first_node, &images, &[]), expected, "{why}");
    }
}

#[test]
fn one_node_keeps_the_images_of_services_without_tasks() {
    let images = ["a", "b", "c", "d", "e", "f", "g", "h"].map(image);
    let services: Vec<Object> = (1..)
        .zip(["a", "b", "c", "d", "e", "f", "g", "h"])
        .map(|(number, name)| service(number, &pinned(name), None).into())
        .collect();
    let removable_on =
        |state: &State, node| removable(state, NodeId::from_number(node), &images, &[]);
    let shared = state(&images, services.clone());
    let on_first = removable_on(&shared, 1);
    let on_second = removable_on(&shared, 2);
    for image in 0..8 {
        assert_ne!(on_first.contains(&image), on_second.contains(&image), "one node keeps {image}");
    }
    assert!(!on_first.is_empty() && !on_second.is_empty(), "both nodes keep some");
    // If no other node has the images, the node must keep all of them.
    let unshared = state(&[], services);
    assert!(removable_on(&unshared, 1).is_empty());
}

#[test]
fn copies_are_kept() {
    let images = ["copy", "other"].map(image);
    let copy = ImageCopy { name: pinned("copy").parse().unwrap(), sources: vec![] };
    let state = state(&images, vec![]);
    assert_eq!(removable(&state, NodeId::from_number(1), &images, &[copy]), [1]);
}
