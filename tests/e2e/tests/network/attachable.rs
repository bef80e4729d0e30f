//! Containers without a service on attachable networks of the swarm, also on workers.

use anyhow::ensure;
use harness::docker::http;
use harness::image::ImageRecipe;
use harness::{Lab, Node, Signal, has_containers, wait_ok};

const BUSYBOX: &str = "/bin/busybox";

fn swarm() -> Option<Lab> {
    let mut lab = has_containers().then(harness::lab)??;
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

/// Waits until `container` on this node can ping `name`, and that name resolves to `address`.
#[track_caller]
fn wait_reachable(node: &Node, container: &str, name: &str, address: &str) {
    let ping = ["exec", container, BUSYBOX, "ping", "-c1", "-w2", name];
    let found = format!("PING {name} ({address})");
    wait_ok(&format!("{container} to reach {name}"), || {
        let output = node.ctl(&ping)?;
        ensure!(output.contains(&found), output);
        Ok(())
    });
}

/// Waits until a container no longer finds a name.
#[track_caller]
fn wait_unresolvable(node: &Node, container: &str, name: &str) {
    let look_up = ["exec", container, BUSYBOX, "ping", "-c1", "-w2", name];
    wait_ok(&format!("{name} to be unknown"), || {
        let unknown =
            node.ctl(&look_up).is_err_and(|error| error.to_string().contains("bad address"));
        ensure!(unknown, "it is known");
        Ok(())
    });
}

#[test]
fn local_containers_use_attachable_networks() {
    let Some(lab) = swarm() else { return };
    let manager = lab.node(0);
    let worker = lab.node(1);
    manager.run("network create --attachable --subnet 10.60.0.0/24 front");
    manager.run("network create --subnet 10.61.0.0/24 closed");
    manager
        .run("service create --name web --network front --constraint node.role==manager busybox:1");
    let run = "run -d --network front --ip 10.60.0.77 --network-alias probe --name tool busybox:1";
    worker.run(run);
    for name in ["tool", "probe"] {
        wait_reachable(manager, "web.1", name, "10.60.0.77");
    }
    // The name of a service resolves to its virtual IP, the first address after the gateway.
    wait_reachable(worker, "tool", "web", "10.60.0.2");
    assert_eq!(manager.run("ps --format {{.Networks}}").trim(), "front");

    // Invalid attachments are refused with a reason. Only the worker knows its local container.
    let run = "run --rm --network";
    worker.refuses(&format!("{run} closed busybox:1"), "closed is not attachable");
    worker.refuses(&format!("{run} nowhere busybox:1"), "network nowhere not found");
    let with_used_address = format!("{run} front --ip 10.60.0.77 busybox:1");
    worker.refuses(&with_used_address, "10.60.0.77 on network front is in use");
    manager.refuses("exec tool true", "No such container");

    // Running containers can be connected and disconnected, on managers and on workers.
    for (node, address) in [(manager, "10.60.0.88"), (worker, "10.60.0.89")] {
        node.run("run -d --name later busybox:1");
        node.run(&format!("network connect --ip {address} --alias late front later"));
        wait_reachable(worker, "tool", "late", address);
        node.run("network disconnect front later");
        wait_unresolvable(worker, "tool", "late");
    }

    // Addresses remain when daemons restart, the leader included.
    for node in [worker, manager] {
        node.stop_daemon(Signal::KILL).unwrap();
        node.start_daemon().unwrap();
    }
    wait_reachable(manager, "web.1", "probe", "10.60.0.77");
    manager.run("service rm web");
    manager.refuses("network rm front", "in use by");
    // Docker's API waits for the tasks of removed services, but not for local containers.
    let refused = http::request(manager, "DELETE /networks/front", "").unwrap();
    assert!(refused.text().contains("in use by"), "{}", refused.text());
    // A worker that leaves keeps its local containers, but disconnects them from the swarm.
    let leave_output = worker.ctl_command(&["leave"]).output().unwrap();
    let notes = String::from_utf8_lossy(&leave_output.stderr);
    assert!(notes.contains("disconnected from its networks: tool"), "{notes}");
    assert!(worker.run("ps --format {{.Names}}").contains("tool"));
    wait_ok("a network without containers", || manager.ctl(&["network", "rm", "front"]));
}
