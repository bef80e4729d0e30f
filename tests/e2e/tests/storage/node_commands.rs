//! `exec` follows a task to another node, and draining or removing that node does not make the task
//! start elsewhere without its volume.

use anyhow::ensure;
use harness::{HostOptions, Node, wait_ok};

/// Runs `swarmctl`, which must succeed with this text in its output or its errors.
fn succeeds(node: &Node, command: &str, expected: &str) {
    let finished = node.finish(command, "");
    assert!(finished.code == 0 && finished.text().contains(expected), "{command}: {finished:?}");
}

/// Repeats a command until it succeeds and prints this text. Returns its output and its errors.
fn wait_output(node: &Node, command: &str, expected: &str) -> String {
    wait_ok(command, || {
        let finished = node.finish(command, "");
        let text = finished.text();
        ensure!(finished.code == 0 && text.contains(expected), text);
        Ok(text)
    })
}

#[test]
fn commands_follow_tasks_and_keep_their_data() {
    let Some(mut lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else { return };
    let index = lab.add_node().unwrap();
    lab.node(index).start_daemon().unwrap();
    lab.join(index, "worker").unwrap();
    let manager = lab.node(0);
    let worker = lab.node(index);
    let worker_name = worker.name();
    let create = "service create -d --name db --stop-signal KILL --env NODE={{.Node.Hostname}} \
                  --constraint node.role==manager busybox:1";
    manager.run(create);
    let exec = "exec db.1 /bin/busybox env";
    let node_variable = |node: &Node| format!("NODE={}", node.name());
    wait_output(manager, exec, &node_variable(manager));

    // `exec` must select the new task on the worker, although the manager has the old container.
    let update = "service update -d --constraint-rm node.role==manager \
                  --constraint-add node.role==worker --mount-add source=data,target=/data db";
    manager.run(update);
    wait_output(manager, exec, &node_variable(worker));
    succeeds(worker, exec, &node_variable(worker));
    let list_tasks = "service ps --no-trunc --format {{.Node}}:{{.CurrentState}}:{{.Error}} db";
    wait_output(manager, list_tasks, &format!("{worker_name}:Running"));
    // From now on, only its volume ties the task to the worker.
    manager.run("service update -d --constraint-rm node.role==worker db");

    // A drain is refused, because the task would wait. With `--plan`, the node stays active.
    let warning =
        format!("service db will stay down: waiting for volume data on node {worker_name}");
    let drain = format!("node update --availability drain {worker_name}");
    succeeds(manager, &format!("{drain} --plan"), &warning);
    succeeds(
        manager,
        &format!("node inspect -f {{{{.Spec.Availability}}}} {worker_name}"),
        "active",
    );
    manager.refuses(&format!("{drain} --yes"), "--move-volumes");
    succeeds(manager, &format!("{drain} --wait --stop-anyway"), &warning);
    worker.refuses("inspect --type container db.1", "on a manager");

    // The node can be removed once it counts as down, and the task still waits for its volume.
    worker.run("leave");
    wait_output(manager, &format!("node rm {worker_name}"), "keep waiting for volume data");
    let status = wait_output(manager, list_tasks, "which was removed");
    // The task's error suggests, in backticks, the command that abandons the lost volume.
    let command = status.split('`').nth(1).unwrap();
    succeeds(manager, command.strip_prefix("swarmctl ").unwrap(), "data");
    let list_audit_events = "events --since 1h --until 0s --filter type=audit";
    wait_output(manager, list_audit_events, &format!("abandoned={worker_name}:data"));
    wait_output(manager, exec, &node_variable(manager));
}
