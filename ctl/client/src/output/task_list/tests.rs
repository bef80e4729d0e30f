//! Tests for the output of task lists.

use std::sync::Arc;

use types::{
    ContainerSpec, Meta, NodeId, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, Version,
};

use super::*;
use crate::output::format::list;

/// Moves the number of a task into the first 12 of the 25 base-36 digits of its ID, so that short
/// IDs differ: the last 13 digits hold fewer than 70 bits.
const ID_SHIFT: u32 = 70;
const NOW_SECS: u64 = 160;

/// A task of `web`, created at second `created`. Even numbers run on node 1, odd ones on node 2.
fn task(number: u128, slot: u64, created: u64, state: TaskState, desired: TaskState) -> Task {
    let at = Timestamp::from_secs(created);
    let container = ContainerSpec { image: "web:1@sha256:00".into(), ..ContainerSpec::default() };
    Task {
        meta: Meta {
            version: Version { index: created },
            created_at: at,
            updated_at: at,
            ..Meta::default()
        },
        slot,
        node_id: (state >= TaskState::Assigned).then(|| NodeId::from_number(1 + number % 2)),
        spec: Arc::new(TaskSpec { container, ..TaskSpec::default() }),
        status: TaskStatus { state, timestamp: at, ..TaskStatus::default() },
        desired_state: desired,
        ..types::testing::task(number << ID_SHIFT)
    }
}

fn options(format: Option<&str>) -> TaskListOptions {
    TaskListOptions {
        list: ListFlags {
            format: format.map(|format| format.parse().unwrap()),
            ..ListFlags::default()
        },
        no_resolve: false,
        no_trunc: false,
    }
}

/// Slot 2 has a failed predecessor, and slot 10 shows that slots are sorted as numbers.
fn tasks() -> Vec<Task> {
    let mut failed = task(1, 2, 100, TaskState::Failed, TaskState::Shutdown);
    failed.status.err = "task: non-zero exit (137): the kernel ran out of memory".into();
    let mut waiting = task(4, 10, 140, TaskState::Pending, TaskState::Running);
    waiting.status.err = "no suitable node (x)".into();
    vec![
        waiting,
        failed,
        task(2, 2, 110, TaskState::Running, TaskState::Running),
        task(3, 1, 120, TaskState::Running, TaskState::Running),
    ]
}

/// Only node 1 is known, so lists show the ID of node 2.
fn nodes() -> Nodes {
    Nodes(BTreeMap::from([(NodeId::from_number(1), ("alpha".to_owned(), NodeStatus::default()))]))
}

fn show(options: &TaskListOptions) -> String {
    show_tasks(options, tasks(), nodes())
}

fn show_tasks(options: &TaskListOptions, tasks: Vec<Task>, nodes: Nodes) -> String {
    let now = Timestamp::from_secs(NOW_SECS);
    let rows =
        options.rows(tasks, &Context { nodes, trials: Trials::new(), now, is_for_people: false });
    list(&COLUMNS, rows, options.list.format.as_ref(), options.list.quiet).unwrap()
}

#[test]
fn slots_show_their_newest_task_first() {
    let shown = show(&options(None));
    let id =
        |number: u128| truncate(TaskId::from_number(number << ID_SHIFT).as_str(), SHORT_ID_LEN);
    let [id1, id2, id3, id4] = [1, 2, 3, 4].map(id);
    let node2 = "0000000000000000000000002";
    let expected = [
        "ID             NAME        IMAGE     NODE                        DESIRED STATE   \
         CURRENT STATE               ERROR                              PORTS"
            .to_owned(),
        format!("{id3}   web.1       web:1     {node2}   Running         Running 40 seconds ago"),
        format!(
            "{id2}   web.2       web:1     alpha                       Running         \
             Running 50 seconds ago"
        ),
        format!(
            "{id1}    \\_ web.2   web:1     {node2}   Shutdown        \
             Failed about a minute ago   \"task: non-zero exit (137): th…\""
        ),
        format!(
            "{id4}   web.10      web:1                                 Running         \
             Pending 20 seconds ago      \"no suitable node (x)\""
        ),
    ];
    assert_eq!(shown.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn no_trunc_shows_full_text() {
    let shown = show(&TaskListOptions { no_trunc: true, ..options(None) });
    assert!(shown.contains("web:1@sha256:00"), "{shown}");
    assert!(shown.contains("the kernel ran out of memory"), "{shown}");
    assert!(shown.contains(TaskId::from_number(1 << ID_SHIFT).as_str()), "{shown}");
}

#[test]
fn templates_do_not_indent_older_tasks() {
    let shown = show(&options(Some("{{.Name}} {{.CurrentState}}")));
    assert_eq!(
        shown,
        "web.1 Running 40 seconds ago\nweb.2 Running 50 seconds ago\nweb.2 Failed about a minute \
         ago\nweb.10 Pending 20 seconds ago\n"
    );
}

#[test]
fn running_task_comes_first_and_shows_that_its_node_does_not_report() {
    let state_only = options(Some("{{.CurrentState}}"));
    for (state, is_unreachable, remark) in [
        (NodeState::Ready, false, ""),
        (NodeState::Unknown, false, ""),
        (NodeState::Unknown, true, " (node unreachable)"),
        (NodeState::Disconnected, false, " (node disconnected)"),
        (NodeState::Down, false, " (node down)"),
    ] {
        let status = NodeStatus { state, is_unreachable, ..NodeStatus::default() };
        let nodes = Nodes([(NodeId::from_number(1), ("alpha".to_owned(), status))].into());
        // The task of an update has failed, and the older task that it should replace still runs.
        let tasks = vec![
            task(4, 1, 140, TaskState::Failed, TaskState::Shutdown),
            task(2, 1, 120, TaskState::Running, TaskState::Running),
        ];
        assert_eq!(
            show_tasks(&state_only, tasks, nodes),
            format!("Running 40 seconds ago{remark}\nFailed 20 seconds ago\n")
        );
    }
}
