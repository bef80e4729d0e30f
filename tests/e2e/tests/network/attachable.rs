//! Containers without a service on attachable networks of the swarm, also on workers.

use anyhow::{Context as _, ensure};
use harness::docker::http;
use harness::image::ImageRecipe;
use harness::{Lab, Node, Signal, busybox, has_containers, wait_ok};

/// One manager and one worker with the image `busybox:1`, or `None` if the test is skipped.
fn swarm() -> Option<Lab> {
    let mut lab = if has_containers() { harness::lab()? } else { return None };
    lab.form_swarm(1, 1).unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

fn ping(node: &Node, container: &str, name: &str) -> anyhow::Result<String> {
    node.ctl(&["exec", container, busybox::PROGRAM, "ping", "-c1", "-w2", name])
}

/// Waits until `container` on this node can ping `name`, and that name resolves to `address`.
#[track_caller]
fn wait_reachable(node: &Node, container: &str, name: &str, address: &str) {
    let expected = format!("PING {name} ({address})");
    wait_ok(&format!("{container} to reach {name}"), || {
        let output = ping(node, container, name)?;
        ensure!(output.contains(&expected), output);
        Ok(())
    });
}

/// Waits until a container no longer finds a name.
#[track_caller]
fn wait_unresolvable(node: &Node, container: &str, name: &str) {
    wait_ok(&format!("{name} to be unknown"), || {
        let error = ping(node, container, name).err().context("it is known")?;
        ensure!(error.to_string().contains("bad address"), "{error}");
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
    let on_manager = "--constraint node.role==manager";
    manager.run(&format!("service create --name web --network front {on_manager} busybox:1"));
    worker
        .run("run -d --network front --ip 10.60.0.77 --network-alias probe --name tool busybox:1");
    for name in ["tool", "probe"] {
        wait_reachable(manager, "web.1", name, "10.60.0.77");
    }
    // The name of a service resolves to its virtual IP, the first address after the gateway.
    wait_reachable(worker, "tool", "web", "10.60.0.2");
    // The manager lists only the container of its task.
    assert_eq!(manager.run("ps --format {{.Networks}}").trim(), "front");

    // Invalid attachments are refused with a reason.
    let run_on_network = "run --rm --network";
    worker.refuses(&format!("{run_on_network} closed busybox:1"), "closed is not attachable");
    worker.refuses(&format!("{run_on_network} nowhere busybox:1"), "network nowhere not found");
    let with_used_address = format!("{run_on_network} front --ip 10.60.0.77 busybox:1");
    worker.refuses(&with_used_address, "10.60.0.77 on network front is in use");
    // Only the worker knows its local container.
    manager.refuses("exec tool true", "No such container");

    // Running containers can be connected and disconnected, on managers and on workers.
    for (node, address) in [(manager, "10.60.0.88"), (worker, "10.60.0.89")] {
        node.run("run -d --name added busybox:1");
        node.run(&format!("network connect --ip {address} --alias visitor front added"));
        wait_reachable(worker, "tool", "visitor", address);
        node.run("network disconnect front added");
        wait_unresolvable(worker, "tool", "visitor");
    }

    // Addresses remain when daemons restart, the leader included.
    for node in [worker, manager] {
        node.stop_daemon(Signal::KILL).unwrap();
        node.start_daemon().unwrap();
    }
    wait_reachable(manager, "web.1", "probe", "10.60.0.77");
    manager.run("service rm web");
    manager.refuses("network rm front", "in use by");
    // To remove a network, Docker's API waits for tasks of removed services, but not for `tool`.
    let refused = http::request(manager, "DELETE /networks/front", "").unwrap();
    assert!(refused.text().contains("in use by"), "{}", refused.text());
    // A worker that leaves keeps its local containers, but disconnects them from the swarm.
    let notes = worker.finish("leave", "").errors;
    assert!(notes.contains("disconnected from its networks: tool"), "{notes}");
    assert!(worker.run("ps --format {{.Names}}").contains("tool"));
    wait_ok("a network without containers", || manager.ctl(&["network", "rm", "front"]));
}
