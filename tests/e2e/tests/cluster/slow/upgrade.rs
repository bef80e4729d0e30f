//! A swarm with running services is upgraded from the last release (`old`) to the programs of this
//! source tree (`new`), and downgraded again.

mod ordinary_use;
mod refusals;
mod volumes;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use harness::image::ImageRecipe;
use harness::load::Load;
use harness::{Lab, Probe, Programs, Signal, busybox, calls, released, run, skip, wait_ok, words};

const MANAGERS: usize = 3;
const WORKERS: usize = 1;
/// Index of the manager that runs the commands, unless a step needs a particular one.
const MANAGER: usize = 0;
/// Index of the worker, which follows the managers.
const WORKER: usize = MANAGERS;
const PORT: u16 = 8080;

/// Forms a swarm with the programs of the last release. Returns it with the old and the new
/// programs, or `None` if the test is skipped.
fn old_swarm() -> Option<(Lab, Programs, Programs)> {
    if let Some(reason) = released::unavailable() {
        skip(&reason);
        return None;
    }
    let mut lab = harness::lab()?;
    let new = lab.programs().clone();
    let old = released::programs(&new, Path::new(env!("CARGO_TARGET_TMPDIR"))).unwrap();
    lab.install(old.clone());
    lab.form_swarm(MANAGERS, WORKERS).unwrap();
    lab.load_example("1").unwrap(); // The image `web:1`.
    Some((lab, old, new))
}

fn restart_with(lab: &mut Lab, node: usize, programs: &Programs) {
    lab.node(node).stop_daemon(Signal::TERM).unwrap();
    lab.node_mut(node).install(programs.clone());
    lab.node(node).start_daemon().unwrap();
}

/// The task of the global service `web` on a node.
fn web_task_on(lab: &Lab, node: usize) -> Probe {
    let tasks = Probe::of_service(lab, MANAGER, "web", MANAGERS + WORKERS).unwrap();
    tasks.into_iter().find(|task| task.node == node).unwrap()
}

/// Replaces the programs of a node, and waits until all nodes are ready again.
fn install(lab: &mut Lab, node: usize, programs: &Programs) {
    restart_with(lab, node, programs);
    let ready = ["Ready"; MANAGERS + WORKERS];
    wait_ok("all nodes to be ready", || {
        // The daemon of this node may still have no connection to the leader.
        let other = (node + 1) % MANAGERS;
        let list = lab.node(other).try_run("node ls --format {{.Status}}")?;
        ensure!(list.lines().eq(ready.iter().copied()), list);
        Ok(())
    });
}

/// Replaces the programs of a worker while all managers are off. Its containers still find services
/// by name.
fn install_without_managers(lab: &mut Lab, node: usize, programs: &Programs) {
    let task = web_task_on(lab, node);
    for manager in 0..MANAGERS {
        lab.node(manager).stop_daemon(Signal::TERM).unwrap();
    }
    restart_with(lab, node, programs);
    wait_ok("the name of the service", || {
        let addresses = task.addresses_of("web")?;
        ensure!(!addresses.is_empty(), "no address");
        Ok(())
    });
    for manager in 0..MANAGERS {
        lab.node(manager).start_daemon().unwrap();
    }
}

fn container_pids(lab: &Lab) -> BTreeMap<String, Vec<u32>> {
    let name_and_pids = |node: &harness::Node| {
        let pids = ["web", "busybox"].map(|program| node.pids_of(program).unwrap());
        (node.name().to_owned(), pids.concat())
    };
    lab.nodes().iter().map(name_and_pids).collect()
}

/// Runs `exec` in two containers of the worker: in the task `db.1` through `manager`, and in the
/// local container directly.
fn check_exec(lab: &Lab, manager: usize) {
    let program = busybox::PROGRAM;
    for (node, container) in [(manager, "db.1"), (WORKER, "local")] {
        wait_ok("a command in a container", || {
            let output =
                lab.node(node).try_run(&format!("exec {container} {program} echo here"))?;
            ensure!(output == "here\n", output);
            Ok(())
        });
    }
}

/// The addresses at which the service `web` reaches the service `other`. There must be none,
/// because they share only the ingress network, which isolates its tasks.
fn reachable_addresses_of_other(lab: &Lab) -> Vec<SocketAddr> {
    let client = web_task_on(lab, WORKER);
    let server = &Probe::of_service(lab, MANAGER, "other", 1).unwrap()[0];
    let addresses = server.addresses().unwrap().into_iter();
    addresses
        .map(|(_interface, address, _prefix_length)| SocketAddr::new(address, PORT))
        .filter(|address| client.connect(*address).is_ok())
        .collect()
}

/// Starts `web` on all nodes, and two tasks and a local container on the worker.
fn deploy(lab: &Lab) {
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let sleep = format!("busybox:1 {} sleep 100000", busybox::PROGRAM);
    let on_worker = format!("--constraint node.hostname=={}", lab.node(WORKER).name());
    for line in [
        "network create --attachable front",
        "service create --name web --mode global --network front --publish 8080:8080 web:1",
        &format!("service create --name other --publish 8081:8080 {on_worker} web:1"),
        &format!("service create --name db {on_worker} {sleep}"),
    ] {
        lab.node(MANAGER).run(line);
    }
    let run = format!("run -d --name local --restart always --network front {sleep}");
    lab.node(WORKER).run(&run);
}

/// Writes through each manager, and waits until the next one has that change. Only the earlier
/// `swarmctl` changes a swarm with managers of both releases.
fn check_replication(lab: &Lab, step: &str) {
    let old = released::programs(lab.programs(), Path::new(env!("CARGO_TARGET_TMPDIR"))).unwrap();
    for writer in 0..MANAGERS {
        let value = format!("{step}-through-{writer}");
        let host = format!("unix://{}", lab.node(writer).socket().display());
        let line = format!("-H {host} service update -d --label-add step={value} web");
        run(Command::new(&old.swarmctl).args(words(&line))).unwrap();
        wait_ok("the change on another manager", || {
            let service = lab.node((writer + 1) % MANAGERS).try_run("service inspect web")?;
            ensure!(service.contains(&value), service);
            Ok(())
        });
    }
}

/// Replaces the programs of all managers. The leader is the last one with `current`: it first leads
/// managers that have `next`, then transfers its leadership to one of them, and follows it.
fn replace_managers_around_leader(lab: &mut Lab, current: &Programs, next: &Programs) {
    let last = lab.leader();
    for follower in (0..MANAGERS).filter(|node| *node != last) {
        install(lab, follower, next);
        check_replication(lab, &format!("replaced-{follower}"));
    }
    install(lab, last, current);
    assert_ne!(lab.leader(), last, "a manager of the other version leads");
    check_replication(lab, "transferred");
    install(lab, last, next);
}

#[test]
fn running_swarm_is_upgraded_and_downgraded() {
    let Some((mut lab, old, new)) = old_swarm() else { return };
    deploy(&lab);
    let addresses: Vec<_> =
        lab.nodes().iter().map(|node| SocketAddr::new(node.address(), PORT)).collect();
    for address in &addresses {
        wait_ok("an answer", || lab.outside(|| calls::whoami(*address)));
    }
    let before = container_pids(&lab);
    let load = Load::start(&lab, &addresses);

    replace_managers_around_leader(&mut lab, &old, &new);
    replace_managers_around_leader(&mut lab, &new, &old);
    for node in 0..MANAGERS {
        install(&mut lab, node, &new);
        check_exec(&lab, node);
    }
    install_without_managers(&mut lab, WORKER, &new);
    check_exec(&lab, MANAGER);
    assert_eq!(reachable_addresses_of_other(&lab), []);
    // Nothing has used a new feature, so all nodes can be downgraded and upgraded again.
    for programs in [&old, &new] {
        for node in (0..MANAGERS + WORKERS).rev() {
            install(&mut lab, node, programs);
            check_exec(&lab, MANAGER);
        }
    }

    let outcome = load.stop().unwrap();
    assert!(outcome.lost.is_empty(), "{:#?}", outcome.lost);
    println!("{} requests were answered", outcome.responses);
    assert_eq!(container_pids(&lab), before, "no container is replaced");
    // The upgraded swarm can still replace the tasks.
    lab.node(MANAGERS - 1).run("service update --env-add A=B web");
}

fn wait_update_state(lab: &Lab, name: &str, expected: &str) {
    let inspect = format!("service inspect --format {{{{.UpdateStatus.State}}}} {name}");
    wait_ok(expected, || {
        let state = lab.node(MANAGER).try_run(&inspect)?;
        ensure!(state.trim() == expected, state);
        Ok(())
    });
}

#[test]
fn deployments_of_the_release_continue_after_the_upgrade() {
    let Some((mut lab, _old, new)) = old_swarm() else { return };
    let create = "service create -q --replicas 2 --update-order start-first --update-monitor 1s";
    // Three updates stay incomplete: `canary` at its first step, `rolling` in its delay of an hour,
    // and `paused` after a failed task.
    for line in [
        &format!("{create} --name canary --route service,port=8080,tls=off web:1"),
        &format!("{create} --name rolling --publish 8080:8080 web:1"),
        &format!("{create} --name paused web:1"),
        "service update -q --env-add VERSION=2 --update-steps 50%,100% canary",
        "service update -d --env-add VERSION=2 --update-delay 1h rolling",
        "service update -d --entrypoint /missing paused",
    ] {
        lab.node(MANAGER).run(line);
    }
    wait_update_state(&lab, "paused", "paused");
    // Port 80 serves the route of `canary`, and `PORT` is published by `rolling`.
    let addresses = [80, PORT].map(|port| SocketAddr::new(lab.node(MANAGER).address(), port));
    let load = Load::start(&lab, &addresses);
    for node in 0..MANAGERS + WORKERS {
        install(&mut lab, node, &new);
    }
    for (name, status) in [("canary", "updating"), ("rolling", "updating"), ("paused", "paused")] {
        wait_update_state(&lab, name, status);
    }

    for line in [
        "service scale -q paused=3",
        "service rollback -q paused",
        "service scale -d rolling=3",
        "service update -q --update-delay 0s rolling",
        "service promote -q canary",
        "service update -q --env-add VERSION=3 canary",
        "service rollback -q canary",
    ] {
        lab.node(MANAGER).run(line);
    }
    // Each result belongs to one deployment of the service, the oldest being its creation.
    for (name, results) in [
        ("paused", &["succeeded", "failed", "succeeded"][..]),
        ("rolling", &["succeeded", "succeeded"]),
        ("canary", &["succeeded", "succeeded", "rolled back", "succeeded"]),
    ] {
        let history =
            lab.node(MANAGER).run(&format!("service history --format {{{{.Result}}}} {name}"));
        assert_eq!(history.lines().collect::<Vec<_>>(), results, "{name}");
    }
    assert!(lab.node(MANAGER).run("service inspect canary").contains("VERSION=2"));
    let lost = load.stop().unwrap().lost;
    assert!(lost.is_empty(), "{lost:#?}");
}
