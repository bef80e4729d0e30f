//! Encoding and decoding of transactions, outcomes and snapshots.

use std::sync::Arc;

use proptest::prelude::*;
use types::node::{Availability, NodeState, NodeStatus};
use types::{
    Node, NodeId, NodeRole, NodeSpec, Service, ServiceId, ServiceSpec, Task, TaskId, TaskState,
    TaskStatus, Timestamp, Version,
};

use super::*;
use crate::{Action, ObjectId, State};

fn service() -> Service {
    Service::new(
        ServiceId::from_number(1),
        ServiceSpec { name: "web".into(), ..ServiceSpec::default() },
    )
}

fn task(number: u128) -> Task {
    Task { spec_version: Version { index: 1 }, ..types::testing::task(number) }
}

fn node() -> Node {
    Node {
        spec: NodeSpec { availability: Availability::Pause, ..NodeSpec::default() },
        role: NodeRole::Manager,
        status: NodeStatus { state: NodeState::Ready, ..NodeStatus::default() },
        ..Node::new(NodeId::from_number(9))
    }
}

pub(crate) fn stack() -> types::Stack {
    types::Stack {
        id: types::StackId::from_number(4),
        meta: types::Meta::default(),
        name: "shop".into(),
        is_firewalled: true,
        environment: types::stack::Environment {
            unmasked: Some("shop".to_owned()),
            masking_digest: Some("sha256:1".to_owned()),
            lifetime: Some(std::time::Duration::from_hours(1)),
            expires_at: Some(Timestamp(7)),
        },
        home: types::stack::home::Home {
            node: Some(NodeId::from_number(9)),
            readers: [("shop_web".into(), NodeId::from_number(9))].into(),
            since: types::Version { index: 7 },
            move_id: Some(8),
        },
        builds: vec![types::stack::builds::BuildRecord {
            service: "web".into(),
            bases: vec![Default::default()],
            ..Default::default()
        }],
        sources: [("/srv".into(), Some(NodeId::from_number(9))), ("shop_db".into(), None)].into(),
        notes: types::stack::FileNotes {
            directory: Some(0),
            inode: Some(1),
            repository: None,
            warnings: [7].into(),
            variables: [8].into(),
            consents: [9].into(),
        },
        previous: Some(types::stack::StackObjects {
            services: vec![service().spec],
            credentials: vec![types::stack::ServiceCredentials {
                service_name: service().spec.name,
                service_id: service().id,
                sealed: types::SecretBytes::new(vec![7]),
            }],
            removed: vec![service().id.to_string()],
            ..Default::default()
        }),
        leaving: vec![types::NetworkId::from_number(5)],
        deployment: Some(types::deployment::Deployment { number: 2, ..Default::default() }),
    }
}

#[test]
fn actions_roundtrip() {
    let task_id = TaskId::from_number(3);
    let network = types::NetworkId::from_number(5);
    let status = TaskStatus { state: TaskState::Running, ..TaskStatus::default() };
    let transaction = Transaction {
        now: Timestamp(77),
        actions: vec![
            Action::Create(service().into()),
            Action::Create(node().into()),
            Action::Update(task(3).into()),
            Action::Create(stack().into()),
            Action::Remove { id: ObjectId::Task(task_id), version: None },
            Action::Remove {
                id: ObjectId::Service(service().id),
                version: Some(Version { index: 4 }),
            },
            Action::TaskStatus { task: task_id, status: status.clone() },
            Action::TaskConnect {
                task: task_id,
                attachment: types::network::NetworkAttachment {
                    network,
                    addresses: vec!["10.0.9.5/24".parse().unwrap()],
                    aliases: vec!["db".to_owned()],
                },
            },
            Action::TaskDisconnect { task: task_id, network },
            Action::TaskDesired { task: task_id, desired: TaskState::Remove },
            Action::TaskAssign { task: task_id, node: node().id, status },
            Action::Rollout {
                service: service().id,
                version: Version { index: 7 },
                rollout: types::deployment::Rollout::default().succeeded(),
            },
            Action::Scale {
                service: service().id,
                replicas: 7,
                scaling: types::autoscale::Scaling::default(),
            },
            Action::TagLookup {
                name: "a.test/web:1".into(),
                tag: types::image_tag::ImageTag::default(),
            },
            Action::Recover {
                node: node().id,
                member: types::node::ManagerStatus { raft_id: 5, addr: "10.0.0.1:2377".into() },
            },
            Action::NodeStatus {
                node: node().id,
                status: NodeStatus::default(),
                description: Some(types::node::NodeDescription::default()),
            },
        ],
    };
    let bytes = encode_transaction(&transaction);
    assert_eq!(decode_transaction(&bytes).unwrap(), transaction);
}

#[test]
fn outcomes_roundtrip() {
    let version = Version { index: 12 };
    assert_eq!(decode_outcome(&encode_outcome(version, &Ok(()))).unwrap(), Ok(version));
    for reason in [
        RefusalReason::Malformed,
        RefusalReason::Exists,
        RefusalReason::NameTaken,
        RefusalReason::NotFound,
        RefusalReason::Stale,
    ] {
        let refusal = Refusal { action: 3, reason, object: "service web".into() };
        let bytes = encode_outcome(version, &Err(refusal.clone()));
        assert_eq!(decode_outcome(&bytes).unwrap(), Err(refusal));
    }
}

#[test]
fn snapshot_restores_objects_indexes_and_shared_specs() {
    let mut state = State::default();
    let objects: [Object; 5] =
        [service().into(), node().into(), task(1).into(), task(2).into(), stack().into()];
    let actions = objects.map(Action::Create).into();
    state.apply(Version { index: 5 }, &Transaction { now: Timestamp(1), actions }).unwrap();

    let restored = decode_snapshot(&encode_snapshot(&state)).unwrap();

    assert_eq!(restored.version(), state.version());
    assert!(restored.objects().eq(state.objects()));
    assert!(restored.service_by_name("WEB").is_some());
    assert!(restored.stack_by_name("shop").is_some());
    // A stack that is created with a later deployment gets its `previous` objects as history.
    let history = restored.history(ObjectId::Stack(stack().id));
    assert_eq!(history[0].objects(), stack().previous);
    let tasks: Vec<_> = restored.tasks_in_slot(service().id, task(1).slot).collect();
    assert_eq!(tasks.len(), 2);
    assert!(Arc::ptr_eq(&tasks[0].spec, &tasks[1].spec), "tasks of one spec share it");
}

#[test]
fn truncated_snapshot_is_rejected() {
    let mut state = State::default();
    let actions = vec![Action::Create(service().into())];
    state.apply(Version { index: 5 }, &Transaction { now: Timestamp(1), actions }).unwrap();
    let bytes = encode_snapshot(&state);
    let missing_bytes = 3;
    assert!(decode_snapshot(&bytes[..bytes.len() - missing_bytes]).is_err());
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        drop(decode_transaction(&bytes));
        drop(decode_outcome(&bytes));
        drop(decode_snapshot(&bytes));
    }
}

/// The objects of a snapshot in the current format, and each task with its spec.
fn objects_in(snapshot: &[u8]) -> Vec<wire::object::Object> {
    use wire::object::Object as Wire;
    let mut specs = std::collections::BTreeMap::new();
    let decode = |bytes: Vec<u8>| {
        let mut object = wire::Object::decode(&*bytes).unwrap().object.unwrap();
        migrate::object(&mut object);
        if let Wire::Service(service) = &object {
            specs.insert(service.id.clone(), service.spec.clone().unwrap().task);
        } else if let Wire::Task(task) = &mut object {
            task.spec = task.spec.take().or_else(|| specs[&task.service_id].clone());
        }
        object
    };
    wire::Snapshot::decode(snapshot).unwrap().objects.into_iter().map(decode).collect()
}

/// Decoding and encoding the stored backups of all releases must not lose a field.
#[test]
fn objects_of_earlier_versions_are_complete() {
    for (release, dir) in stored::copies(&["swarm.backup"]) {
        let file = std::fs::read(dir.path().join("swarm.backup")).unwrap();
        let passphrase = b"testtest";
        let (_, content) = seal::backup::decrypt(&*file, passphrase).unwrap();
        let mut snapshot = content.as_slice();
        // This advances the slice past the header of the backup.
        proto::daemon::BackupHeader::decode_length_delimited(&mut snapshot).unwrap();
        let reencoded = encode_snapshot(&decode_snapshot(snapshot).expect(&release));
        assert_eq!(objects_in(snapshot), objects_in(&reencoded), "{release}");
    }
}

#[test]
fn large_snapshots_roundtrip_with_and_without_shared_specs() {
    let mut earlier = Arc::new(types::TaskSpec::default());
    Arc::make_mut(&mut earlier).container.image = "web:0".into();
    // More than `TASKS_PER_PLAN`, so that several threads are used. The tasks are spread over 7
    // slots and 5 nodes, and every third has the earlier spec.
    let tasks = (1..=6_000_u16).map(|number| {
        let task = types::testing::task(number.into());
        Object::from(Task {
            slot: (number % 7).into(),
            node_id: Some(NodeId::from_number((number % 5).into())),
            spec: if number % 3 == 0 { earlier.clone() } else { task.spec.clone() },
            ..task
        })
    });
    let objects = [service().into()].into_iter().chain(tasks);
    let transaction =
        Transaction { now: Timestamp(77), actions: objects.map(Action::Create).collect() };
    let mut state = State::default();
    state.apply(Version { index: 1 }, &transaction).unwrap();
    let bytes = encode_snapshot(&state);
    let decoded = decode_snapshot(&bytes).unwrap();
    let service_id = service().id;
    let node = NodeId::from_number(2);
    assert!(decoded.objects().eq(state.objects()));
    assert!(decoded.tasks_of_service(service_id).eq(state.tasks_of_service(service_id)));
    assert!(decoded.tasks_on_node(node).eq(state.tasks_on_node(node)));
    let specs: std::collections::BTreeSet<_> =
        decoded.tasks().map(|task| Arc::as_ptr(&task.spec)).collect();
    assert_eq!(specs.len(), 2, "the current and the earlier spec");
    let encoded = wire::Snapshot::decode(&*bytes).unwrap().objects;
    let omits_spec = |bytes: &&Vec<u8>| {
        let object = wire::Object::decode(bytes.as_slice()).unwrap().object;
        matches!(object, Some(wire::object::Object::Task(task)) if task.spec.is_none())
    };
    assert_eq!(encoded.iter().filter(omits_spec).count(), 4_000);
}
