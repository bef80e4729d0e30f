//! Volumes of the last release stay where they are, and belong to their services after an upgrade.

use anyhow::ensure;
use harness::busybox::PROGRAM;
use harness::image::ImageRecipe;
use harness::{Lab, wait_ok};

use super::{MANAGER, MANAGERS, WORKER, WORKERS, container_pids, install, old_swarm};

/// Each service with its volume and its node. The volume `shared` is split between two nodes.
const SERVICES: [(&str, &str, usize); 4] = [
    ("single", "own", WORKER),
    ("left", "shared", MANAGER),
    ("right", "shared", WORKER),
    ("idle", "resting", WORKER),
];
const PRUNE: &str = "volume prune --all --force";

/// Lets each service write a file with its name. Afterward, only its volume ties it to its node.
fn deploy(lab: &Lab) {
    let manager = lab.node(MANAGER);
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    for (service, volume, node) in SERVICES {
        lab.node(node).run(&format!("volume create {volume}"));
        let constraint = format!("node.hostname=={}", lab.node(node).name());
        manager.run(&format!(
            "service create -q --name {service} --constraint {constraint} --volume {volume}:/data \
             --update-monitor 0s --stop-signal SIGKILL busybox:1 {PROGRAM} sleep 100000"
        ));
        manager.run(&format!("exec {service}.1 {PROGRAM} touch /data/{service}"));
        manager.run(&format!("service update -q --constraint-rm {constraint} {service}"));
    }
    manager.run("service scale -q idle=0");
    wait_ok("the removal of the idle task", || {
        let tasks = manager.try_run("service ps -q idle")?;
        ensure!(tasks.is_empty(), tasks);
        Ok(())
    });
}

fn volumes_by_node(lab: &Lab) -> Vec<String> {
    lab.nodes().iter().map(|node| node.run("volume ls -q")).collect()
}

#[test]
fn upgrade_restarts_no_task_and_moves_no_volume() {
    let Some((mut lab, old, new)) = old_swarm() else { return };
    // A restart of a daemon must not replace its tasks, however slow the machine is.
    lab.node(MANAGER).run("update --replace-after 2m --disconnect-grace 3m");
    deploy(&lab);
    let tasks = "service ps -q single left right";
    let observe = |lab: &Lab| {
        let task_ids = wait_ok("the tasks", || lab.node(MANAGER).try_run(tasks));
        (task_ids, container_pids(lab), volumes_by_node(lab))
    };
    let before = observe(&lab);

    // The second upgrade finds what the release has left of the records of the first one.
    for programs in [&new, &old, &new] {
        for node in 0..MANAGERS + WORKERS {
            install(&mut lab, node, programs);
        }
        assert_eq!(observe(&lab), before);
    }

    lab.node(WORKER).run("volume create stray");
    wait_ok("a prune to remove the volume that no service mounts", || {
        let pruned = lab.node(WORKER).try_run(PRUNE)?;
        ensure!(pruned.contains("Deleted: stray"), pruned);
        Ok(())
    });
    let manager = lab.node(MANAGER);
    manager.run(PRUNE);
    manager.wait_printed("doctor", "volume shared");
    assert_eq!(observe(&lab), before, "the prunes keep the volumes of services");

    // New tasks return to the copy of their own service, and no copies are merged.
    for (service, _volume, _node) in SERVICES {
        manager.run(&format!("service update -q --force --replicas 1 {service}"));
        let files = manager.run(&format!("exec {service}.1 {PROGRAM} ls /data"));
        assert_eq!(files.trim(), service);
    }
}
