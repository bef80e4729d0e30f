//! The members of a set get a node each, and keep running while their health check fails.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};

use harness::image::WEB_PORT;
use harness::probe::ANSWER_MAX;
use harness::{Lab, Probe, Signal, wait_until};

const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
const PORT: u16 = 8001;

/// Each member has a directory beside the file, and all share a file of settings. A member is healthy
/// while the directory `ready` has a file with its name. `db1` publishes a port.
fn deploy(lab: &Lab) -> String {
    let ready = lab.dir().join("ready");
    let project = lab.dir().join("project");
    for directory in [&ready, &project] {
        std::fs::create_dir(directory).unwrap();
    }
    std::fs::write(project.join("db.conf"), "settings").unwrap();
    let services = MEMBERS.map(|name| {
        std::fs::write(ready.join(name), "").unwrap();
        let ports = if name == "db1" { format!("'{PORT}:{WEB_PORT}'") } else { String::new() };
        format!(
            "  {name}:
    image: web:1
    environment: [READY_FILE=/ready/{name}]
    volumes: ['./{name}:/data', './db.conf:/db.conf:ro', '{}:/ready:ro']
    ports: [{ports}]
    healthcheck: {{test: [CMD, /bin/web, check], interval: 200ms, retries: 2}}
    deploy: {{update_config: {{monitor: 1ms}}}}\n",
            ready.display()
        )
    });
    let file = project.join("compose.yaml");
    std::fs::write(&file, format!("services:\n{}", services.concat())).unwrap();
    lab.node(0).run(&format!(
        "deploy --yes --wait-timeout 2m --resolve-image never -f {} shop",
        file.display()
    ))
}

#[test]
fn members_spread_and_survive_a_failing_check() {
    let Some(lab) = harness::swarm(1, 2) else { return };
    let manager = lab.node(0);
    let output = deploy(&lab);
    assert!(output.contains("shop_db1, shop_db2, shop_db3 over 3 nodes"), "{output}");
    let members = MEMBERS
        .map(|name| Probe::of_service(&lab, 0, &format!("shop_{name}"), 1).unwrap().remove(0));
    assert_eq!(BTreeSet::from_iter(members.iter().map(|member| member.node)).len(), 3);
    let [member, peer, _] = &members;
    let published = SocketAddr::new(manager.address(), PORT);
    let is_published =
        || lab.node(1).inside(|| Ok(TcpStream::connect_timeout(&published, ANSWER_MAX)?)).is_ok();
    wait_until("the published port to answer", || Ok(is_published()));

    let ready = lab.dir().join("ready/db1");
    std::fs::remove_file(&ready).unwrap();
    let state = || manager.try_run("service ps --format {{.CurrentState}} shop_db1");
    let replicas = || manager.try_run("service ls --filter name=shop_db1 --format {{.Replicas}}");
    wait_until("the member to be unhealthy", || Ok(state()?.contains("(unhealthy)")));
    assert_eq!(replicas().unwrap().trim(), "0/1");
    wait_until("the published port to close", || Ok(!is_published()));
    let address = peer.addresses_of("db1").unwrap()[0];
    assert_eq!(peer.whoami(SocketAddr::new(address, WEB_PORT)).unwrap()["host"], member.hostname());
    let overview = manager.ctl_command(&["overview"]).output().unwrap();
    let overview = String::from_utf8_lossy(&overview.stdout);
    assert!(overview.contains("shop_db1.1 gets no requests"), "{overview}");

    // The next daemon continues with what this one has found, and so reports the recovery.
    lab.node(member.node).stop_daemon(Signal::TERM).unwrap();
    std::fs::write(&ready, "").unwrap();
    lab.node(member.node).start_daemon().unwrap();
    wait_until("the member to recover", || Ok(replicas()?.trim() == "1/1" && is_published()));
    let tasks = manager.run("service ps -q --no-trunc shop_db1");
    assert_eq!(tasks.trim(), member.task);
}

#[test]
fn no_planned_stop_costs_the_majority() {
    let Some(lab) = harness::swarm(1, 2) else { return };
    let manager = lab.node(0);
    deploy(&lab);
    let node_of = |member: &str| {
        let list = "service ps --filter desired-state=running --format {{.Node}}";
        manager.run(&format!("{list} shop_{member}")).trim().to_owned()
    };
    let [first, second, third] = MEMBERS.map(node_of);
    let empty = format!("node update --availability drain --move-volumes --wait {first}");
    let plan = manager.run(&format!("{empty} --plan"));
    assert!(plan.contains("1 start, 1 stop, 0 wait") && !plan.contains("warning"), "{plan}");
    manager.run(&empty);
    assert_eq!(manager.run("service ls --format {{.Replicas}}"), "1/1\n1/1\n1/1\n");
    let (crowded, other) = if node_of("db1") == second { (second, "db3") } else { (third, "db2") };
    let drain = "node update --availability drain";
    manager.refuses(&format!("{drain} {crowded}"), "cost their set its majority");

    std::fs::remove_file(lab.dir().join("ready/db1")).unwrap();
    manager.wait_printed("service ps --format {{.CurrentState}} shop_db1", "(unhealthy)");
    manager.run(&format!("node update --availability active {first}"));
    let volumes = manager.run(&format!("volume ls --quiet --node {}", node_of(other)));
    let volume = volumes.lines().find(|name| name.contains(other)).unwrap();
    let move_volume = format!("volume move {volume} --to {first}");
    let plan = manager.run(&format!("{move_volume} --plan"));
    assert!(plan.contains("1 start, 1 stop, 0 wait") && plan.contains("db1.1 is down"), "{plan}");
    manager.refuses(&move_volume, "shop_db1.1 is down");
    manager.run(&format!("{move_volume} --stop-anyway"));
}

#[test]
fn node_only_leaves_if_its_tasks_may_stop() {
    let Some(lab) = harness::swarm(1, 2) else { return };
    let [manager, worker, other] = [0, 1, 2].map(|index| lab.node(index));
    deploy(&lab);
    let plan = worker.run("leave --plan");
    assert!(plan.contains("will stay down") && plan.contains("1 stop, 1 wait"), "{plan}");
    worker.refuses("leave", "will stay down");
    assert!(manager.run("node promote --plan n2").contains("worker → manager"));
    assert_eq!(manager.run("service ls --format {{.Replicas}}"), "1/1\n1/1\n1/1\n");

    manager.stop_daemon(Signal::TERM).unwrap();
    worker.refuses("leave", "no manager can tell");
    worker.run("leave --force");
    other.run("leave --stop-anyway");
}
