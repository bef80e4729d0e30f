//! Secrets and configs are sent only to nodes with a task that uses them, before the task, and
//! removed with the last one. `task(4, 2, …)` is task 4 on node 2, and `with_secret(1, …)` lets a
//! task use version 1 of the only secret.

use std::sync::Arc;

use proto::dispatcher::assignment_change::Change;
use proto::dispatcher::{self as wire, assignments::Kind};
use seal::{Plain, StoreKey};
use store::{Action, Object};
use types::node::NodeState;
use types::secret::{
    ConfigReference, ContentId, ContentKey, ContentVersion, ReferenceTarget, SecretReference,
};
use types::{
    Cluster, Config, ConfigId, ConfigSpec, Meta, Secret, SecretBytes, SecretId, SecretSpec, Task,
    TaskId, TaskState, Timestamp,
};

use super::fixture::{Agent, Fixture, status, task};

/// The changes in a message of assignments: `+secret DATA` and `+config DATA` are updates, `-secret
/// VERSION` and `-config VERSION` removals; `task` and `-task` update and remove a task.
fn describe_changes(agent: &Agent, set: &wire::Assignments) -> Vec<String> {
    let describe = |change: &wire::AssignmentChange| match change.change.as_ref().unwrap() {
        Change::UpdateTask(_) => "task".to_owned(),
        Change::RemoveTask(_) => "-task".to_owned(),
        Change::UpdateSecret(content) => {
            let context = secret_version_key(content.key.as_ref().unwrap().version).context();
            let opened = agent.key.open(&context, &content.data).unwrap();
            format!("+secret {}", String::from_utf8_lossy(&opened))
        }
        Change::RemoveSecret(key) => format!("-secret {}", key.version),
        Change::UpdateConfig(content) => {
            format!("+config {}", String::from_utf8_lossy(&content.data))
        }
        Change::RemoveConfig(key) => format!("-config {}", key.version),
        other => panic!("unexpected {other:?}"),
    };
    // The network settings, with which every complete set starts, are left out.
    let mut changes = set.changes.clone();
    changes.retain(|change| !matches!(change.change, Some(Change::NetworkSettings(_))));
    changes.iter().map(describe).collect()
}

fn secret_version_key(version: u64) -> ContentKey {
    ContentKey { id: ContentId::Secret(SecretId::from_number(1)), version, task: None }
}

fn content_version(number: u64, data: Vec<u8>) -> ContentVersion {
    ContentVersion { number, created_at: Timestamp::default(), data: SecretBytes::new(data) }
}

/// Creates a key for secrets, versions 1 and 2 of the secret `db`, and the config `app`.
async fn create_contents(fixture: &Fixture) {
    let key_bytes = StoreKey::generate().unwrap();
    let store_key = StoreKey::try_from(&key_bytes[..]).unwrap();
    let sealed = |number: u64| {
        let plain = Plain::new(format!("v{number}").into_bytes());
        let context = secret_version_key(number).context();
        content_version(number, store_key.seal(&context, plain).unwrap())
    };
    let state = fixture.store.state();
    let cluster = Cluster {
        content_key: SecretBytes::new(key_bytes.to_vec()),
        ..Cluster::clone(state.cluster().unwrap())
    };
    let secret = Secret {
        id: SecretId::from_number(1),
        meta: Meta::default(),
        spec: SecretSpec { name: "db".into(), ..SecretSpec::default() },
        versions: vec![sealed(1), sealed(2)],
    };
    let config = Config {
        id: ConfigId::from_number(1),
        meta: Meta::default(),
        spec: ConfigSpec { name: "app".into(), ..ConfigSpec::default() },
        versions: vec![content_version(1, b"c1".to_vec())],
    };
    let actions = vec![
        Action::Update(Object::from(cluster)),
        Action::Create(Object::from(secret)),
        Action::Create(Object::from(config)),
    ];
    fixture.propose(actions).await;
}

/// Lets a task use this version of the secret `db`.
fn with_secret(version: u64, mut task: Task) -> Task {
    Arc::make_mut(&mut task.spec).container.secrets.push(SecretReference {
        secret_id: SecretId::from_number(1),
        secret_name: "db".into(),
        version,
        target: ReferenceTarget::Env("DB".into()),
    });
    task
}

fn with_config(mut task: Task) -> Task {
    Arc::make_mut(&mut task.spec).container.configs.push(ConfigReference {
        config_id: ConfigId::from_number(1),
        config_name: "app".into(),
        version: 1,
        target: ReferenceTarget::Env("APP".into()),
    });
    task
}

fn create(task: Task) -> Action {
    Action::Create(Object::from(task))
}

fn set_state(task_number: u128, state: TaskState) -> Action {
    Action::TaskStatus { task: TaskId::from_number(task_number), status: status(state) }
}

#[tokio::test]
async fn content_is_sent_with_first_task_and_removed_with_last() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown), (2, NodeState::Unknown)]).await;
    create_contents(&fixture).await;
    fixture
        .propose(vec![
            create(with_config(with_secret(1, task(1, 1, TaskState::Assigned)))),
            create(with_secret(2, task(2, 1, TaskState::Pending))),
            create(with_secret(2, task(3, 1, TaskState::Failed))),
            create(task(4, 2, TaskState::Assigned)),
        ])
        .await;
    let mut agent_1 = fixture.register(1).await.unwrap();
    let mut agent_2 = fixture.register(2).await.unwrap();
    // The pending task 2 is not sent yet. The failed task 3 is still assigned, but needs no secret.
    let set = agent_1.assignments().await;
    assert_eq!(describe_changes(&agent_1, &set), ["+secret v1", "+config c1", "task", "task"]);
    let set = agent_2.assignments().await;
    assert_eq!(describe_changes(&agent_2, &set), ["task"], "no content of other nodes");

    // Another task with the same version needs no further content; another version precedes its
    // task.
    let more = vec![
        create(with_secret(1, task(5, 1, TaskState::Assigned))),
        create(with_secret(2, task(6, 1, TaskState::Assigned))),
    ];
    fixture.propose(more).await;
    let set = agent_1.assignments().await;
    assert_eq!(describe_changes(&agent_1, &set), ["+secret v2", "task", "task"]);

    // Version 1 is still in use, the config is not.
    fixture.propose(vec![set_state(1, TaskState::Shutdown)]).await;
    let set = agent_1.assignments().await;
    assert_eq!(describe_changes(&agent_1, &set), ["-config 1"]);
    fixture.propose(vec![set_state(5, TaskState::Failed)]).await;
    let set = agent_1.assignments().await;
    assert_eq!(describe_changes(&agent_1, &set), ["-secret 1"]);

    // A new session starts with a complete set.
    let mut reconnected = fixture.register(1).await.unwrap();
    let set = reconnected.assignments().await;
    assert_eq!(set.kind(), Kind::Complete);
    let changes = describe_changes(&reconnected, &set);
    assert_eq!(changes, ["+secret v2", "task", "task", "task", "task"], "tasks 1, 3, 5 and 6");
}
