//! Problems of real machines: changed addresses, firewalls, missing devices, overload and copies.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use harness::image::WEB_PORT;
use harness::{Lab, Node, Probe, Signal, run, skip, swarm, wait_ok, wait_until};

/// The index of `n1`. The nodes 1, 2 and 3 are named `n2`, `n3` and `n4`.
const MANAGER: usize = 0;
const SUBNET: &str = "10.50.0.0/24";

fn sorted_task_ids(probes: &[Probe]) -> Vec<&str> {
    let mut ids: Vec<&str> = probes.iter().map(|probe| probe.task.as_str()).collect();
    ids.sort_unstable();
    ids
}

/// Runs `ip` in the namespace of a node.
fn ip(node: &Node, line: &str) {
    run(Command::new("ip").args(["-n", node.namespace()]).args(line.split(' '))).unwrap();
}

/// Gives a node another address in `10.0.0.0/24` instead of its own, as a DHCP server does.
fn change_address(node: &Node, last_octet: u8) {
    ip(node, &format!("address delete {}/24 dev eth0", node.address()));
    ip(node, &format!("address add 10.0.0.{last_octet}/24 dev eth0"));
}

#[test]
fn changed_addresses_are_used_by_all_nodes() {
    let Some(lab) = swarm(3, 1) else { return };
    lab.node(MANAGER).run(&format!("network create -d overlay --subnet {SUBNET} net"));
    lab.node(MANAGER).run("service create -d --name web --mode global --network net web:1");
    // The probes of the four tasks send requests from within the containers.
    let tasks = Probe::of_service(&lab, MANAGER, "web", 4).unwrap();

    // A manager, which also changes its address in the Raft group, and a worker.
    change_address(lab.node(2), 103);
    change_address(lab.node(3), 104);
    let format = "{{.Status.State}} {{with .ManagerStatus}}{{.Reachability}} {{.Addr}}{{end}}";
    wait_ok("the new address of the manager", || {
        let status = lab.node(MANAGER).ctl(&["node", "inspect", "--format", format, "n3"])?;
        ensure!(status.trim() == "ready reachable 10.0.0.103:2377", status);
        Ok(())
    });
    for from in &tasks {
        for to in &tasks {
            let target = SocketAddr::new(to.address_in(SUBNET).unwrap(), WEB_PORT);
            wait_until("all tasks to reach each other", || {
                Ok(from.whoami(target).is_ok_and(|answer| answer["host"] == to.hostname()))
            });
        }
    }
    let tasks_after = Probe::of_service(&lab, MANAGER, "web", 4).unwrap();
    assert_eq!(sorted_task_ids(&tasks), sorted_task_ids(&tasks_after), "the tasks must be kept");
}

/// Problems that `swarmctl doctor` finds, except those of the machine on which the test runs.
fn doctor_findings(lab: &Lab) -> Vec<String> {
    let format = "{{.Node}} {{.Check}} {{.Problem}}";
    let output = lab.node(MANAGER).ctl_command(&["doctor", "--format", format]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    let is_swarm_check = |line: &&str| {
        let check = line.split(' ').nth(1); // The name of the check follows that of the node.
        matches!(check, Some("ports" | "mtu" | "node" | "managers" | "clock" | "hostname"))
    };
    let found: Vec<String> = text.lines().filter(is_swarm_check).map(str::to_owned).collect();
    assert!(
        found.is_empty() || output.status.code() == Some(1),
        "findings must fail it: {output:?}"
    );
    found
}

#[test]
fn overloaded_node_keeps_its_tasks() {
    // For twice the disconnect grace period, the daemon runs only a tenth of each second.
    const GRACE: Duration = Duration::from_secs(4);
    const STOPPED: Duration = Duration::from_millis(900);
    const RUNNING: Duration = Duration::from_millis(100);
    let Some(lab) = swarm(1, 1) else { return };
    lab.node(MANAGER).run(&format!("update --disconnect-grace {}s", GRACE.as_secs()));
    lab.node(MANAGER)
        .run("service create -d --name web --constraint node.hostname==n2 --replicas 2 web:1");
    let before = Probe::of_service(&lab, MANAGER, "web", 2).unwrap();
    let node = lab.node(1);
    let daemon = node.pids_of("swarmd").unwrap()[0];
    let started_at = Instant::now();
    while started_at.elapsed() < 2 * GRACE {
        for (signal, time) in [(Signal::STOP, STOPPED), (Signal::CONT, RUNNING)] {
            node.signal(daemon, signal).unwrap();
            std::thread::sleep(time);
        }
        let state = lab.node(MANAGER).run("node inspect --format {{.Status.State}} n2");
        assert_eq!(state.trim(), "ready", "after {:?}", started_at.elapsed());
    }
    let listed = lab.node(MANAGER).run("service ps -q --no-trunc web");
    let mut ids: Vec<&str> = listed.lines().collect();
    ids.sort_unstable();
    assert_eq!(ids, sorted_task_ids(&before), "the tasks must be kept");
}

#[test]
fn copied_node_does_not_start_but_joins_as_a_new_one() {
    let Some(lab) = swarm(1, 1) else { return };
    let node = lab.node(1);
    node.stop_daemon(Signal::TERM).unwrap();
    let path = node.state_dir().join("swarm.json");
    let text = std::fs::read_to_string(&path).unwrap();
    let mut settings: serde_json::Value = serde_json::from_str(&text).unwrap();
    if settings["machine"]["hardware"] == "" || settings["machine"]["system"] == "" {
        return skip("this machine has no IDs for its system and hardware");
    }
    // With other stored IDs, the state directory looks as if it came from another machine.
    settings["machine"] = serde_json::json!({ "system": "another", "hardware": "another" });
    std::fs::write(&path, settings.to_string()).unwrap();
    node.start_daemon().unwrap();
    let info = node.ctl(&["info"]).unwrap();
    assert!(info.contains("this machine is a copy of node"), "{info}");

    // The copy can join as a new node, here with a host name instead of the manager's address.
    let etc = node.own_etc().unwrap();
    let hosts = format!("{} boss\n", lab.node(MANAGER).address());
    std::fs::write(etc.join("hosts"), hosts).unwrap();
    node.ctl(&["leave", "--force"]).unwrap();
    let token = lab.node(MANAGER).run("join-token -q worker");
    node.refuses(&format!("join --token {} nowhere", token.trim()), "failed to resolve nowhere");
    node.ctl(&["join", "--token", token.trim(), "boss"]).unwrap();
    let nodes = lab.node(MANAGER).run("node ls --format {{.Status}}");
    assert_eq!(nodes.lines().count(), 3, "the manager, the original and the copy: {nodes}");
}

#[test]
fn copy_of_the_only_manager_does_not_start_beside_its_original() {
    let Some(lab) = swarm(1, 1) else { return };
    // Both machines have the same identifiers, as after copying an SD card.
    let [original, copy] = [lab.node(MANAGER), lab.node(1)];
    copy.ctl(&["leave", "--force"]).unwrap();
    for node in [original, copy] {
        node.stop_daemon(Signal::TERM).unwrap();
    }
    let files = ["certificates", "raft", "swarm.json"].map(|name| original.state_dir().join(name));
    run(Command::new("cp").arg("-a").args(files).arg(copy.state_dir())).unwrap();
    original.start_daemon().unwrap();
    original.wait_output("node ls", "Leader");
    copy.start_daemon().unwrap();
    copy.wait_output("info", "this machine is a copy of node");

    // Without its original, it is a disk that has moved to another machine.
    for node in [original, copy] {
        node.stop_daemon(Signal::TERM).unwrap();
    }
    copy.start_daemon().unwrap();
    copy.wait_output("node ls", "Leader");
}

mod slow {
    use super::*;

    #[test]
    fn encrypted_network_without_tunnel_rejects_tasks() {
        let Some(lab) = swarm(1, 1) else { return };
        // An empty, read-only tmpfs hides `/dev/net/tun`, and prevents its creation.
        let mut mount = lab.node(1).command("mount").unwrap();
        run(mount.args(["-t", "tmpfs", "-o", "ro", "tmpfs", "/dev/net"])).unwrap();
        lab.node(MANAGER).run("network create -d overlay --opt encrypted net");
        let create =
            "service create -d --name web --network net --constraint node.hostname==n2 web:1";
        lab.node(MANAGER).run(create);
        wait_ok("the reason in the task's status", || {
            let tasks = lab.node(MANAGER).run("service ps --no-trunc --format {{.Error}} web");
            ensure!(tasks.contains("encrypted network") && tasks.contains("modprobe tun"), tasks);
            Ok(())
        });
        let states = lab.node(MANAGER).run("service ps --format {{.CurrentState}} web");
        assert!(!states.contains("Running"), "{states}");
        // The task runs once it may move to the node that has the device.
        let to_n1 = "--constraint-rm node.hostname==n2 --constraint-add node.hostname==n1";
        lab.node(MANAGER).run(&format!("service update -d {to_n1} web"));
        Probe::of_service(&lab, MANAGER, "web", 1).unwrap();
    }

    #[test]
    fn doctor_finds_firewalls_in_each_direction() {
        let Some(lab) = swarm(1, 2) else { return };
        assert_eq!(doctor_findings(&lab), Vec::<String>::new());

        // n2 drops VXLAN from n1, large VXLAN packets from n3, and TCP gossip from all nodes.
        let [n1, n3] = [0, 2].map(|index| lab.node(index).address());
        let rules = format!(
            "add table inet test; \
             add chain inet test input {{ type filter hook input priority -10; }}; \
             add rule inet test input ip saddr {n1} udp dport 4789 drop; \
             add rule inet test input ip saddr {n3} udp dport 4789 meta length > 1400 drop; \
             add rule inet test input tcp dport 7946 drop"
        );
        let mut nft = lab.node(1).command("nft").unwrap();
        run(nft.arg(rules)).unwrap();
        // Without its daemon, n3 is reported instead of tested.
        lab.node(2).stop_daemon(Signal::TERM).unwrap();
        let found = doctor_findings(&lab);
        for port in ["4789/udp", "7946/tcp"] {
            let loss = format!("n2 ports packets from n1 to {port} do not arrive");
            assert!(
                found.contains(&format!("{loss}, only those in the other direction")),
                "{found:#?}"
            );
        }
        assert!(found.iter().any(|line| line.starts_with("n3 node ")), "{found:#?}");
        assert_eq!(found.len(), 3, "{found:#?}");

        // Another program takes the gossip port of n3 before its daemon starts again.
        let _port_holder = lab.node(2).inside(|| Ok(TcpListener::bind("0.0.0.0:7946")?)).unwrap();
        lab.node(2).start_daemon().unwrap();
        let mtu_finding = "n2 mtu packets of 1500 bytes from n3 do not arrive, but smaller ones do";
        let is_port_conflict =
            |line: &String| line.starts_with("n3 ports ") && line.contains(" uses 7946/tcp");
        wait_ok("the lost large packets and the used port", || {
            let found = doctor_findings(&lab);
            let is_complete =
                found.iter().any(|line| line == mtu_finding) && found.iter().any(is_port_conflict);
            ensure!(is_complete, found.join("\n"));
            Ok(())
        });
    }
}
