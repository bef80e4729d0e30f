//! Encoding and decoding of transactions, results and snapshots.

use std::sync::Arc;

use proptest::prelude::*;
use types::feature_level::SHARED_SPEC_LEVEL;
use types::id::OsRandom;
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

fn stack() -> types::Stack {
    types::Stack {
        id: types::StackId::from_number(4),
        meta: types::Meta::default(),
        name: "shop".into(),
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
    let status = TaskStatus { state: TaskState::Running, ..TaskStatus::default() };
    let transaction = Transaction {
        now: Timestamp(77),
        actions: vec![
            Action::Create(service().into()),
            Action::Create(node().into()),
            Action::Update(task(3).into()),
            Action::Create(stack().into()),
            Action::Remove { id: ObjectId::Task(TaskId::from_number(3)), version: None },
            Action::Remove {
                id: ObjectId::Service(ServiceId::from_number(1)),
                version: Some(Version { index: 4 }),
            },
            Action::TaskStatus { task: TaskId::from_number(3), status: status.clone() },
            Action::TaskConnect {
                task: TaskId::from_number(3),
                attachment: types::network::NetworkAttachment {
                    network: types::NetworkId::from_number(5),
                    addresses: vec!["10.0.9.5/24".parse().unwrap()],
                    aliases: vec!["db".to_owned()],
                },
            },
            Action::TaskDisconnect {
                task: TaskId::from_number(3),
                network: types::NetworkId::from_number(5),
            },
            Action::TaskDesired { task: TaskId::from_number(3), desired: TaskState::Remove },
            Action::TaskAssign {
                task: TaskId::from_number(3),
                node: NodeId::generate(&mut OsRandom),
                status,
            },
            Action::Rollout {
                service: types::ServiceId::from_number(1),
                version: Version { index: 7 },
                rollout: types::deployment::Rollout::default().succeeded(),
            },
            Action::Scale {
                service: types::ServiceId::from_number(1),
                replicas: 7,
                scaling: types::autoscale::Scaling::default(),
            },
            Action::Recover {
                node: NodeId::from_number(9),
                member: types::node::ManagerStatus { raft_id: 5, addr: "10.0.0.1:2377".into() },
            },
            Action::NodeStatus {
                node: NodeId::from_number(9),
                status: NodeStatus::default(),
                description: Some(types::node::NodeDescription::default()),
            },
        ],
    };
    let bytes = encode_transaction(&transaction);
    assert_eq!(decode_transaction(&bytes).unwrap(), transaction);
}

#[test]
fn results_roundtrip() {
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
    let history = restored.history(crate::ObjectId::Stack(stack().id));
    assert_eq!(history[0].objects(), stack().previous);
    let tasks: Vec<_> = restored.tasks_in_slot(ServiceId::from_number(1), 1).collect();
    assert_eq!(tasks.len(), 2);
    assert!(Arc::ptr_eq(&tasks[0].spec, &tasks[1].spec), "tasks of one spec share it");
}

#[test]
fn truncated_snapshot_is_rejected() {
    let mut state = State::default();
    let actions = vec![Action::Create(service().into())];
    state.apply(Version { index: 5 }, &Transaction { now: Timestamp(1), actions }).unwrap();
    let bytes = encode_snapshot(&state);
    assert!(decode_snapshot(&bytes[..bytes.len() - 3]).is_err());
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        drop(decode_transaction(&bytes));
        drop(decode_outcome(&bytes));
        drop(decode_snapshot(&bytes));
    }
}

/// Decoding and encoding the backups that earlier releases wrote must not lose a field.
#[test]
fn objects_of_earlier_versions_are_complete() {
    for (release, dir) in stored::copies(&["swarm.backup"]) {
        let file = std::fs::read(dir.path().join("swarm.backup")).unwrap();
        let (_, content) = seal::backup::decrypt(&*file, b"testtest").unwrap();
        let mut old = &**content;
        // This advances `old` past the header, to the snapshot.
        proto::daemon::BackupHeader::decode_length_delimited(&mut old).unwrap();
        let new = encode_snapshot(&decode_snapshot(old).expect(&release));
        let [old, new] = [old, &new].map(|bytes| wire::Snapshot::decode(bytes).unwrap().objects);
        assert_eq!(old.len(), new.len(), "{release}");
        for (old, new) in old.iter().zip(&new) {
            let [old, new] = [old, new].map(|bytes| wire::Object::decode(&**bytes).unwrap());
            assert_eq!(old, new, "{release}");
        }
    }
}

#[test]
fn large_snapshots_roundtrip_with_and_without_shared_specs() {
    let mut sizes = vec![];
    for feature_level in [SHARED_SPEC_LEVEL - 1, SHARED_SPEC_LEVEL] {
        let cluster = types::Cluster { feature_level, ..types::testing::cluster() };
        let mut earlier = types::TaskSpec::default();
        earlier.container.image = "web:0".into();
        let earlier = Arc::new(earlier);
        // Enough tasks to use several threads. Every third has the earlier spec.
        let tasks = (1..=6_000_u16).map(|number| {
            let task = types::testing::task(number.into());
            Object::from(Task {
                slot: (number % 7).into(),
                node_id: Some(NodeId::from_number((number % 5).into())),
                spec: if number % 3 == 0 { earlier.clone() } else { task.spec.clone() },
                ..task
            })
        });
        let objects = [cluster.into(), service().into()].into_iter().chain(tasks);
        let transaction =
            Transaction { now: Timestamp(77), actions: objects.map(Action::Create).collect() };
        let mut state = State::default();
        state.apply(Version { index: 1 }, &transaction).unwrap();
        let bytes = encode_snapshot(&state);
        let decoded = decode_snapshot(&bytes).unwrap();
        let service = service().id;
        let node = NodeId::from_number(2);
        assert!(decoded.objects().eq(state.objects()));
        assert!(decoded.tasks_of_service(service).eq(state.tasks_of_service(service)));
        assert!(decoded.tasks_on_node(node).eq(state.tasks_on_node(node)));
        let specs: std::collections::BTreeSet<_> =
            decoded.tasks().map(|task| Arc::as_ptr(&task.spec)).collect();
        assert_eq!(specs.len(), 2, "the current and the earlier spec");
        sizes.push(bytes.len());
    }
    assert!(sizes[1] < sizes[0], "shared specs make the snapshot smaller: {sizes:?}");
}
