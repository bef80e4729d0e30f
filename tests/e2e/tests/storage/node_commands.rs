//! Commands reach the task that moved to another node, and those for nodes keep its data.

use anyhow::ensure;
use harness::{HostOptions, Node, wait_ok};

/// Returns whether `swarmctl` succeeds, and its output and errors.
fn run(node: &Node, command: &str) -> (bool, String) {
    let finished = node.finish(command, "");
    (finished.code == 0, finished.text())
}

/// Repeats a command until it succeeds with this text.
fn until(node: &Node, command: &str, expected: &str) -> String {
    wait_ok(command, || {
        let (is_success, text) = run(node, command);
        ensure!(is_success && text.contains(expected), text);
        Ok(text)
    })
}

fn succeeds(node: &Node, command: &str, expected: &str) {
    let (is_success, text) = run(node, command);
    assert!(is_success && text.contains(expected), "{command}: {text}");
}

#[test]
fn commands_follow_tasks_and_keep_their_data() {
    let Some(mut lab) = harness::lab_with_busybox(HostOptions::default(), &[]) else {
        return;
    };
    let index = lab.add_node().unwrap();
    lab.node(index).start_daemon().unwrap();
    lab.join(index, "worker").unwrap();
    let manager = lab.node(0);
    let worker = lab.node(index);
    let name = worker.name();
    let create = "service create -d --name db --stop-signal KILL --env NODE={{.Node.Hostname}} \
                  --constraint node.role==manager busybox:1";
    succeeds(manager, create, "");
    let exec = "exec db.1 /bin/busybox env";
    let on = |node: &Node| format!("NODE={}", node.name());
    until(manager, exec, &on(manager));

    // The manager still has the container of the previous task.
    let update = "service update -d --constraint-rm node.role==manager --constraint-add node.role==worker \
                  --mount-add source=data,target=/data db";
    succeeds(manager, update, "");
    until(manager, exec, &on(worker));
    succeeds(worker, exec, &on(worker));
    let tasks = "service ps --no-trunc --format {{.Node}}:{{.CurrentState}}:{{.Error}} db";
    until(manager, tasks, &format!("{name}:Running"));
    succeeds(manager, "service update -d --constraint-rm node.role==worker db", "");

    let warning = format!("service db will stay down: waiting for volume data on node {name}");
    let drain = format!("node update --availability drain {name}");
    succeeds(manager, &format!("{drain} --plan"), &warning);
    succeeds(manager, &format!("node inspect -f {{{{.Spec.Availability}}}} {name}"), "active");
    succeeds(manager, &format!("{drain} --wait"), &warning);
    let (is_success, text) = run(worker, "inspect --type container db.1");
    assert!(!is_success && text.contains("on a manager"), "{text}");

    succeeds(worker, "leave", "");
    until(manager, &format!("node rm {name}"), "keep waiting for volume data");
    let status = until(manager, tasks, "which was removed");
    let command = status.split('`').nth(1).unwrap();
    succeeds(manager, command.strip_prefix("swarmctl ").unwrap(), "data");
    let audit = "events --since 1h --until 0s --filter type=audit";
    until(manager, audit, &format!("abandoned={name}:data"));
    until(manager, exec, &on(manager));
}
