//! Applying transactions: which are rejected, and which actions are ignored.

use std::sync::Arc;

use types::{Node, NodeSpec, Service, ServiceId, ServiceSpec};

use super::*;

mod content;
mod recover;

const NOW: Timestamp = Timestamp(1_000);

struct Fixture {
    state: State,
    index: u64,
}

impl Fixture {
    fn new() -> Self {
        Self { state: State::default(), index: 0 }
    }

    fn apply(&mut self, actions: Vec<Action>) -> Result<Vec<Change>, Refusal> {
        self.index += 1;
        let version = Version { index: self.index };
        self.state.apply(version, &Transaction { now: NOW, actions })
    }

    fn refusal(&mut self, actions: Vec<Action>) -> RefusalReason {
        self.apply(actions).expect_err("the transaction is rejected").reason
    }

    fn create(&mut self, objects: Vec<Object>) {
        self.apply(objects.into_iter().map(Action::Create).collect()).unwrap();
    }
}

fn service(id: u128, name: &str) -> Service {
    Service::new(
        ServiceId::from_number(id),
        ServiceSpec { name: name.into(), ..ServiceSpec::default() },
    )
}

/// The spelling records how a client wrote the spec. It has no effect on tasks.
#[test]
fn new_spelling_is_stored_without_a_new_spec_version() {
    let mut fixture = Fixture::new();
    let id = ServiceId::from_number(1);
    fixture.create(vec![service(1, "web").into()]);
    let before = Service::clone(fixture.state.service(id).unwrap());
    let mut changed = before.clone();
    changed.spec.spelling.0 = "{}".to_owned();
    fixture.apply(vec![Action::Update(changed.into())]).unwrap();
    let after = fixture.state.service(id).unwrap();
    assert_eq!(after.spec.spelling.0, "{}");
    assert_eq!(after.spec_version, before.spec_version);
}

fn task(id: u128, service: u128, state: TaskState) -> Task {
    Task {
        service_id: ServiceId::from_number(service),
        spec_version: Version { index: 1 },
        status: TaskStatus { state, ..TaskStatus::default() },
        ..types::testing::task(id)
    }
}

fn node(id: u128, state: NodeState, availability: Availability) -> Node {
    Node {
        spec: NodeSpec { availability, ..NodeSpec::default() },
        status: NodeStatus { state, ..NodeStatus::default() },
        ..Node::new(NodeId::from_number(id))
    }
}

fn status(state: TaskState) -> TaskStatus {
    TaskStatus { state, message: state.to_string(), ..TaskStatus::default() }
}

#[test]
fn create_sets_versions_and_rejects_duplicates() {
    let mut fixture = Fixture::new();
    fixture.create(vec![service(1, "web").into()]);
    let stored = fixture.state.service_by_name("Web").expect("names ignore case").clone();
    assert_eq!(stored.meta.version.index, 1);
    assert_eq!(stored.meta.created_at, NOW);
    assert_eq!(stored.spec_version.index, 1);

    let same_id = vec![Action::Create(service(1, "other").into())];
    assert_eq!(fixture.refusal(same_id), RefusalReason::Exists);
    let same_name = vec![Action::Create(service(2, "WEB").into())];
    assert_eq!(fixture.refusal(same_name), RefusalReason::NameTaken);
}

#[test]
fn rejected_transaction_changes_only_the_version() {
    let mut fixture = Fixture::new();
    let actions = vec![
        Action::Create(service(1, "web").into()),
        Action::Remove { id: ObjectId::Task(TaskId::from_number(5)), version: None },
    ];
    let refusal = fixture.apply(actions).unwrap_err();
    assert_eq!((refusal.action, refusal.reason), (1, RefusalReason::NotFound));
    assert_eq!(fixture.state.services().count(), 0);
    assert_eq!(fixture.state.version().index, 1);
}

#[test]
fn update_requires_current_version() {
    let mut fixture = Fixture::new();
    fixture.create(vec![service(1, "web").into()]);
    let original = Service::clone(fixture.state.service(ServiceId::from_number(1)).unwrap());
    let mut changed = original.clone();
    changed.spec.labels.insert("a".into(), "b".into());

    fixture.apply(vec![Action::Update(changed.clone().into())]).unwrap();
    assert_eq!(fixture.refusal(vec![Action::Update(changed.into())]), RefusalReason::Stale);
    let stale = Some(original.meta.version);
    let id = ObjectId::Service(original.id);
    assert_eq!(fixture.refusal(vec![Action::Remove { id, version: stale }]), RefusalReason::Stale);
    fixture.apply(vec![Action::Remove { id, version: None }]).unwrap();
    assert!(fixture.state.service_by_name("web").is_none());
    assert_eq!(fixture.refusal(vec![Action::Update(original.into())]), RefusalReason::NotFound);
}

#[test]
fn spec_version_changes_only_with_spec() {
    let mut fixture = Fixture::new();
    fixture.create(vec![service(1, "web").into()]);
    let stored = |fixture: &Fixture| {
        Service::clone(fixture.state.service(ServiceId::from_number(1)).unwrap())
    };

    let mut progress = stored(&fixture);
    progress.update_status = Some(types::update::UpdateStatus::default());
    fixture.apply(vec![Action::Update(progress.into())]).unwrap();
    assert_eq!(stored(&fixture).spec_version.index, 1);

    let mut relabeled = stored(&fixture);
    relabeled.spec.labels.insert("a".into(), "b".into());
    fixture.apply(vec![Action::Update(relabeled.into())]).unwrap();
    assert_eq!(stored(&fixture).spec_version.index, 3);
    assert_eq!(stored(&fixture).meta.created_at, NOW);
}

#[test]
fn rename_frees_old_name_and_rejects_taken_one() {
    let mut fixture = Fixture::new();
    fixture.create(vec![service(1, "a").into(), service(2, "b").into()]);
    let mut renamed = Service::clone(fixture.state.service_by_name("a").unwrap());
    renamed.spec.name = "b".into();
    assert_eq!(
        fixture.refusal(vec![Action::Update(renamed.clone().into())]),
        RefusalReason::NameTaken
    );
    renamed.spec.name = "c".into();
    fixture.apply(vec![Action::Update(renamed.into())]).unwrap();
    assert!(fixture.state.service_by_name("a").is_none());
    assert!(fixture.state.service_by_name("c").is_some());
}

#[test]
fn task_states_never_decrease() {
    let mut fixture = Fixture::new();
    fixture.create(vec![task(7, 1, TaskState::New).into()]);
    let id = TaskId::from_number(7);
    let report = |state| vec![Action::TaskStatus { task: id, status: status(state) }];
    fixture.apply(report(TaskState::Running)).unwrap();
    assert!(fixture.apply(report(TaskState::Starting)).unwrap().is_empty());
    assert_eq!(fixture.state.task(id).unwrap().status.state, TaskState::Running);
    assert_eq!(fixture.state.task(id).unwrap().status.applied_at, NOW);

    let desire = |desired| vec![Action::TaskDesired { task: id, desired }];
    fixture.apply(desire(TaskState::Shutdown)).unwrap();
    assert!(fixture.apply(desire(TaskState::Running)).unwrap().is_empty());
    assert_eq!(fixture.state.task(id).unwrap().desired_state, TaskState::Shutdown);

    let unknown = Action::TaskDesired { task: TaskId::MAX, desired: TaskState::Remove };
    assert!(
        fixture.apply(vec![unknown]).unwrap().is_empty(),
        "actions for unknown tasks are ignored"
    );
}

#[test]
fn assignment_requires_pending_task_and_ready_node() {
    use Availability::{Active, Drain};
    // (task state, preassigned node, node state, availability, assigned)
    let table = [
        (TaskState::Pending, None, NodeState::Ready, Active, true),
        (TaskState::Pending, Some(1), NodeState::Ready, Active, true),
        (TaskState::Pending, Some(2), NodeState::Ready, Active, false),
        (TaskState::New, None, NodeState::Ready, Active, false),
        (TaskState::Running, None, NodeState::Ready, Active, false),
        (TaskState::Pending, None, NodeState::Down, Active, false),
        (TaskState::Pending, None, NodeState::Ready, Drain, false),
    ];
    for (state, preassigned, node_state, availability, assigned) in table {
        let mut fixture = Fixture::new();
        let mut waiting = task(7, 1, state);
        waiting.node_id = preassigned.map(NodeId::from_number);
        fixture.create(vec![node(1, node_state, availability).into(), waiting.into()]);
        let assign = Action::TaskAssign {
            task: TaskId::from_number(7),
            node: NodeId::from_number(1),
            status: status(TaskState::Assigned),
        };
        let changes = fixture.apply(vec![assign]).unwrap();
        assert_eq!(!changes.is_empty(), assigned, "{state} {preassigned:?} {node_state}");
        let on_node = fixture.state.tasks_on_node(NodeId::from_number(1)).count();
        assert_eq!(on_node, usize::from(assigned || preassigned == Some(1)));
    }
}

#[test]
fn tasks_of_service_are_ordered_by_slot() {
    let mut fixture = Fixture::new();
    let in_slot_2 = Task { slot: 2, ..task(1, 1, TaskState::New) };
    let in_slot_1 = task(2, 1, TaskState::New);
    let of_other_service = task(3, 9, TaskState::New);
    fixture.create(vec![in_slot_2.into(), in_slot_1.into(), of_other_service.into()]);
    let tasks = fixture.state.tasks_of_service(ServiceId::from_number(1));
    let slots: Vec<_> = tasks.map(|task| (task.slot, task.id)).collect();
    assert_eq!(slots, [(1, TaskId::from_number(2)), (2, TaskId::from_number(1))]);
    assert_eq!(fixture.state.tasks_in_slot(ServiceId::from_number(1), 2).count(), 1);
}

#[test]
fn tasks_share_the_service_spec() {
    let mut fixture = Fixture::new();
    fixture.create(vec![service(1, "web").into(), task(1, 1, TaskState::New).into()]);
    let service = fixture.state.service(ServiceId::from_number(1)).unwrap();
    let task = fixture.state.task(TaskId::from_number(1)).unwrap();
    assert!(Arc::ptr_eq(&service.spec.task, &task.spec));
}
