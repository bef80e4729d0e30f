//! Sequences of events, and the image that the tag `web:1` means after each sequence.

use std::sync::Arc;

use types::image_tag::NodeTag;
use types::node::{NodeDescription, NodeImage};
use types::{NodeId, Platform, ServiceId, ServiceSpec};

use super::*;
use crate::ObjectId;

const NAME: &str = "docker.io/library/web:1";

fn digest(letter: &str) -> String {
    format!("sha256:{}", letter.repeat(64))
}

fn write(state: &mut State, object: Object, now: u64) {
    let old = state.put(object.clone());
    state.record_image_tags(old.as_ref(), &object, Timestamp(now));
}

fn node(number: &str, state: NodeState, images: Vec<NodeImage>) -> Object {
    let mut node = Node::new(NodeId::from_number(number.parse().unwrap()));
    node.status.state = state;
    node.description = Some(NodeDescription { images, ..NodeDescription::default() });
    node.into()
}

fn image(letter: &str, origin: TagOrigin, time: &str) -> NodeImage {
    NodeImage {
        names: vec![NAME.to_owned()],
        digests: vec![digest(letter)],
        tags: vec![NodeTag { position: 0, origin, tagged_at: Timestamp(time.parse().unwrap()) }],
        ..NodeImage::default()
    }
}

/// The events happen at the times 10, 20 and so on. `at` gives the time by the clock of the node.
fn after(events: &str) -> State {
    let mut state = State::default();
    for number in ["1", "2", "3"] {
        write(&mut state, node(number, NodeState::Ready, vec![]), 0);
    }
    for (now, event) in (10..).step_by(10).zip(events.split(", ")) {
        let ready = |number, image| node(number, NodeState::Ready, vec![image]);
        let object = match event.split(' ').collect::<Vec<_>>()[..] {
            [number, "builds", letter, "at", time] => {
                ready(number, image(letter, TagOrigin::Local, time))
            }
            [number, "pulls", letter] => ready(number, image(letter, TagOrigin::Pulled, "1")),
            [number, "has", letter] => ready(number, image(letter, TagOrigin::Unknown, "0")),
            [number, "prunes"] => node(number, NodeState::Ready, vec![]),
            [number, "disconnects"] => {
                let present = state.node(NodeId::from_number(number.parse().unwrap())).unwrap();
                node(number, NodeState::Down, present.images().to_vec())
            }
            [number, "leaves"] => {
                state.take(ObjectId::Node(NodeId::from_number(number.parse().unwrap())));
                continue;
            }
            ["deploy", letter] => {
                let mut service = Service::new(ServiceId::MIN, ServiceSpec::default());
                service.previous_spec = state.service(service.id).map(|old| old.spec.clone());
                let task = Arc::make_mut(&mut service.spec.task);
                task.container.image = format!("{NAME}@{}", digest(letter)).into();
                task.placement.platforms = vec![Platform::new("linux", "amd64")];
                service.into()
            }
            _ => panic!("unknown event {event}"),
        };
        write(&mut state, object, now);
    }
    state
}

#[test]
fn a_tag_means_its_latest_image_in_the_whole_swarm() {
    use TagOrigin::{Local, Pulled, Resolved, Unknown};
    for (events, expected) in [
        ("1 builds a at 10, 2 builds b at 20", Some(("b", Local))),
        ("1 builds a at 999, 2 builds b at 1", Some(("b", Local))),
        ("1 builds a at 10, 2 builds b at 20, 1 builds a at 30", Some(("a", Local))),
        ("1 builds a at 10, 2 builds b at 20, 3 has a", Some(("b", Local))),
        ("1 builds a at 10, 2 builds b at 20, 2 leaves", Some(("b", Local))),
        ("1 builds a at 10, 2 builds b at 20, 2 prunes", Some(("b", Local))),
        ("1 builds a at 10, 1 prunes", None),
        ("1 builds a at 10, 2 disconnects, 2 builds b at 5", Some(("a", Local))),
        ("1 builds a at 10, 2 disconnects, 2 builds b at 25", Some(("b", Local))),
        ("1 builds a at 10, 2 has b", Some(("b", Unknown))),
        ("1 builds a at 10, 2 pulls b", Some(("b", Pulled))),
        ("1 builds a at 10, deploy b", Some(("b", Resolved))),
        ("deploy a, 1 builds b at 20", Some(("b", Local))),
        ("deploy a, deploy b, deploy a", Some(("b", Resolved))),
        ("1 has a, 1 disconnects, 1 builds a at 5", Some(("a", Local))),
        ("1 builds a at 10, deploy a, 1 builds a at 30", Some(("a", Resolved))),
        ("deploy a, 1 pulls a, 1 prunes", Some(("a", Resolved))),
    ] {
        let state = after(events);
        let found = state.image_tag(&NAME.parse().unwrap());
        let meaning = found.map(|tag| (tag.digest.clone(), tag.origin));
        assert_eq!(meaning, expected.map(|(letter, origin)| (digest(letter), origin)), "{events}");
        let restored = crate::codec::decode_snapshot(&crate::codec::encode_snapshot(&state));
        assert_eq!(restored.unwrap().image_tags, state.image_tags, "{events}");
    }
}

#[test]
fn the_oldest_tags_are_forgotten() {
    let mut state = after("1 builds a at 10");
    let names = (0..TAGS_MAX).map(|number| format!("localhost/many:{number}")).collect();
    let many = NodeImage { names, ..image("b", TagOrigin::Local, "20") };
    write(&mut state, node("2", NodeState::Ready, vec![many]), 20);
    assert_eq!(state.image_tags.len(), TAGS_KEPT);
    assert!(!state.image_tags.contains_key(NAME));
}

#[test]
fn bases_of_stacks_are_kept_unless_a_registry_has_them() {
    use types::stack::builds::{BaseImage, BuildRecord};
    for (events, expected) in [
        ("1 builds a at 1, 2 builds b at 2", vec![format!("web@{}", digest("b"))]),
        ("1 pulls a", vec![]),
    ] {
        let mut state = after(events);
        assert!(state.base_images().is_empty());
        let bases = vec![BaseImage { name: "web:1".to_owned(), ..BaseImage::default() }];
        let builds = vec![BuildRecord { bases, ..BuildRecord::default() }];
        let stack = types::Stack { builds, ..crate::codec::tests::stack() };
        write(&mut state, stack.into(), 100);
        assert_eq!(Vec::from_iter(state.base_images().iter().map(ToString::to_string)), expected);
    }
}
