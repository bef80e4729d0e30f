//! Tasks keep their data in volumes and return to the node that has it.

mod moves;
mod owners;
mod slow;
mod sources;

use anyhow::{Context as _, ensure};
use harness::image::ImageRecipe;
use harness::{Lab, Node, Signal, has_containers, wait_ok, words};

/// Waits until the task of a service runs, and returns the index of its node.
fn node_of(lab: &Lab, service: &str) -> usize {
    let list_states =
        "service ps --filter desired-state=running --format {{.Node}}:{{.CurrentState}}";
    wait_ok("a running task", || {
        let tasks = lab.node(0).run(&format!("{list_states} {service}"));
        let runs_task = |node: &Node| tasks.starts_with(&format!("{}:Running", node.name()));
        let index = lab.nodes().iter().position(runs_task);
        index.context(tasks)
    })
}

/// Waits until a service reports that `home`, the node with its volume `db`, is down.
fn wait_until_task_lacks_volume(lab: &Lab, service: &str, home: usize) {
    let name = lab.node(home).name();
    let expected = format!("waiting for volume db on node {name}, which is down");
    lab.node(0).wait_task_error(service, &expected);
}

/// Waits until the running task has added its hostname to the log in its volume. The log must
/// begin with `earlier`, and is returned.
fn wait_for_start(lab: &Lab, earlier: &str) -> String {
    let script = r#"/bin/busybox grep -q "$(/bin/busybox hostname)" /data/log && /bin/busybox cat /data/log"#;
    let log = wait_ok("the line of a new task", || {
        let log = lab.node(0).ctl(&["exec", "db.1", "/bin/busybox", "sh", "-c", script])?;
        ensure!(log != earlier, log);
        Ok(log)
    });
    assert!(log.starts_with(earlier), "{log:?} has lost lines of {earlier:?}");
    log
}

/// Restarts a node without its volumes, and waits until the task of `db` and `doctor` say so.
fn lose_disk(lab: &mut Lab, index: usize) {
    lab.node_mut(index).power_off();
    std::fs::remove_dir_all(lab.node(index).state_dir().join("volumes")).unwrap();
    lab.node_mut(index).power_on().unwrap();
    lab.node(index).start_daemon().unwrap();
    let name = lab.node(index).name();
    lab.node(0).wait_printed("service ps --no-trunc db", &format!("node {name} no longer has"));
    lab.node(0).wait_printed("doctor", "without volume db");
    assert_eq!(lab.node(index).run("volume ls -q"), "");
}

#[test]
fn task_returns_to_its_volume() {
    if !has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap(); // One manager and two workers.
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let create = "service create --name db --restart-delay 0s --constraint node.role==worker \
                  --mount source=db,target=/data busybox:1 /bin/busybox sh -c";
    let script = "/bin/busybox hostname >>/data/log; exec /bin/busybox sleep 1000";
    lab.node(0).ctl(&[words(create), vec![script]].concat()).unwrap();
    let mut log = wait_for_start(&lab, "");
    let home = node_of(&lab, "db");

    let node = lab.node(home);
    node.refuses("volume rm db", "volume db is in use by task db.1");
    node.signal(node.container_pids().unwrap()[0], Signal::KILL).unwrap();
    log = wait_for_start(&lab, &log);
    assert_eq!(node_of(&lab, "db"), home, "after a kill");

    // With a short grace period, the node soon counts as down.
    lab.node(0).run("update --disconnect-grace 1500ms");
    lab.node_mut(home).power_off();
    wait_until_task_lacks_volume(&lab, "db", home);
    lab.node_mut(home).power_on().unwrap();
    lab.node(home).start_daemon().unwrap();
    log = wait_for_start(&lab, &log);
    assert_eq!(node_of(&lab, "db"), home, "after a power loss");

    // An export serves as the backup for a lost disk.
    let archive = lab.dir().join("db.tar").display().to_string();
    lab.node(home).run(&format!("volume export db --output {archive}"));
    lose_disk(&mut lab, home);
    let other_worker = if home == 1 { 2 } else { 1 }; // The workers are nodes 1 and 2.
    lab.node(other_worker).run(&format!("volume import db {archive}"));
    log = wait_for_start(&lab, &log);
    assert_eq!(node_of(&lab, "db"), other_worker, "after a restore");
    lose_disk(&mut lab, other_worker);
    // Once the lost volume is abandoned, the task starts with an empty one.
    lab.node(0).run(&format!("node abandon {} db", lab.node(other_worker).name()));
    let new_log = wait_for_start(&lab, "");
    assert!(log.lines().all(|line| !new_log.contains(line)), "{new_log:?} has lines of {log:?}");

    // The cases of `moves` reuse the swarm for a service that writes. No node may count as down.
    lab.node(0).run("service rm db");
    lab.node(0).run("update --disconnect-grace 30s");
    let writer = moves::Writer::create(&lab);
    harness::cases!(
        &writer,
        [
            moves::task_follows_both_of_its_volumes,
            moves::export_has_the_files_of_one_moment,
            moves::export_pauses_the_task_and_import_restores_its_files,
            moves::drain_moves_volumes,
        ]
    );
}
