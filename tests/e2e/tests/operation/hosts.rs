//! Problems of real machines: changed addresses, firewalls, missing devices, overload and copies.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::ensure;
use harness::image::WEB_PORT;
use harness::{Lab, Node, Probe, Signal, run, wait_ok, wait_until};

/// Creates a swarm with the example image `web:1`. Its nodes 0, 1, ... are named `n1`, `n2`, ...
fn start(lab: &mut Lab, managers: usize, workers: usize) {
    lab.form_swarm(managers, workers).unwrap();
    lab.wait_nodes_ready(managers + workers);
    lab.load_examples().unwrap();
}

/// Runs `ip` in the namespace of a node.
fn ip(node: &Node, line: &str) {
    let words = line.split(' ');
    run(Command::new("ip").args(["-n", node.namespace()]).args(words)).unwrap();
}

/// Gives a node the address `10.0.0.LAST_OCTET` instead of its own, as a DHCP server does.
fn change_address(node: &Node, last_octet: u8) {
    ip(node, &format!("address delete {}/24 dev eth0", node.address()));
    ip(node, &format!("address add 10.0.0.{last_octet}/24 dev eth0"));
}

#[test]
fn changed_addresses_are_used_by_all_nodes() {
    let Some(mut lab) = harness::lab() else { return };
    start(&mut lab, 3, 1);
    lab.node(0).run("network create -d overlay --subnet 10.50.0.0/24 net");
    lab.node(0).run("service create -d --name web --mode global --network net web:1");
    // Node 0 waits for four tasks. Their probes send requests from within the containers.
    let tasks = Probe::of_service(&lab, 0, "web", 4).unwrap();

    // A manager, which also changes its address in the Raft group, and a worker.
    change_address(lab.node(2), 103);
    change_address(lab.node(3), 104);
    let format = "{{.Status.State}} {{with .ManagerStatus}}{{.Reachability}} {{.Addr}}{{end}}";
    wait_ok("the new address of the manager", || {
        let status = lab.node(0).ctl(&["node", "inspect", "--format", format, "n3"])?;
        let expected = "ready reachable 10.0.0.103:2377";
        ensure!(status.trim() == expected, status);
        Ok(())
    });
    for from in &tasks {
        for to in &tasks {
            let address = to.address_in("10.50.0.0/24").unwrap();
            let target = SocketAddr::new(address, WEB_PORT);
            wait_until("all tasks to reach each other", || {
                Ok(from.whoami(target).is_ok_and(|answer| answer["host"] == to.hostname()))
            });
        }
    }
    let tasks_after = Probe::of_service(&lab, 0, "web", 4).unwrap();
    let ids = |probes: &[Probe]| -> Vec<String> {
        let mut ids: Vec<_> = probes.iter().map(|probe| probe.task.clone()).collect();
        ids.sort();
        ids
    };
    assert_eq!(ids(&tasks), ids(&tasks_after), "the tasks must be kept");
}

/// Problems that `swarmctl doctor` finds, except those of the machine on which the test runs.
fn doctor(lab: &Lab) -> Vec<String> {
    let format = "{{.Node}} {{.Check}} {{.Problem}}";
    let mut doctor = lab.node(0).ctl_command(&["doctor", "--format", format]);
    let output = doctor.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    let is_swarm_check = |line: &&str| {
        let check = line.split(' ').nth(1);
        matches!(check, Some("ports" | "mtu" | "node" | "managers" | "clock" | "hostname"))
    };
    let found: Vec<String> = text.lines().filter(is_swarm_check).map(str::to_owned).collect();
    assert!(found.is_empty() || output.status.code() == Some(1), "{output:?}");
    found
}

mod slow {
    use super::*;

    #[test]
    fn encrypted_network_without_tunnel_rejects_tasks() {
        let Some(mut lab) = harness::lab() else { return };
        start(&mut lab, 1, 1);
        // An empty, read-only tmpfs hides `/dev/net/tun`, and prevents its creation.
        let mut mount = lab.node(1).command("mount").unwrap();
        run(mount.args(["-t", "tmpfs", "-o", "ro", "tmpfs", "/dev/net"])).unwrap();
        lab.node(0).run("network create -d overlay --opt encrypted net");
        let create =
            "service create -d --name web --network net --constraint node.hostname==n2 web:1";
        lab.node(0).run(create);
        wait_ok("the reason in the task's status", || {
            let tasks = lab.node(0).run("service ps --no-trunc --format {{.Error}} web");
            ensure!(tasks.contains("encrypted network") && tasks.contains("modprobe tun"), tasks);
            Ok(())
        });
        let states = lab.node(0).run("service ps --format {{.CurrentState}} web");
        assert!(!states.contains("Running"), "{states}");
        lab.node(0).run("service update -d --constraint-rm node.hostname==n2 --constraint-add node.hostname==n1 web");
        Probe::of_service(&lab, 0, "web", 1).unwrap();
    }

    #[test]
    fn doctor_finds_firewalls_in_each_direction() {
        let Some(mut lab) = harness::lab() else { return };
        start(&mut lab, 1, 2);
        assert_eq!(doctor(&lab), Vec::<String>::new());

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
        lab.node_mut(2).stop_daemon(Signal::TERM).unwrap();
        let found = doctor(&lab);
        // Another program takes the gossip port of n3 before its daemon starts again.
        let bind = || Ok(TcpListener::bind("0.0.0.0:7946")?);
        let _port_holder = lab.node(2).inside(bind).unwrap();
        lab.node(2).start_daemon().unwrap();
        let udp = "packets from n1 to 4789/udp do not arrive, only those in the other direction";
        assert!(found.contains(&format!("n2 ports {udp}")), "{found:#?}");
        let tcp = "packets from n1 to 7946/tcp do not arrive, only those in the other direction";
        assert!(found.contains(&format!("n2 ports {tcp}")), "{found:#?}");
        assert!(found.iter().any(|line| line.starts_with("n3 node ")), "{found:#?}");
        assert_eq!(found.len(), 3, "{found:#?}");

        let mtu_finding = "n2 mtu packets of 1500 bytes from n3 do not arrive, but smaller ones do";
        let is_port_conflict =
            |line: &String| line.starts_with("n3 ports ") && line.contains(" uses 7946/tcp");
        wait_ok("the lost large packets and the used port", || {
            let found = doctor(&lab);
            let is_complete =
                found.iter().any(|line| line == mtu_finding) && found.iter().any(is_port_conflict);
            ensure!(is_complete, found.join("\n"));
            Ok(())
        });
    }
}

#[test]
fn overloaded_node_keeps_its_tasks() {
    /// For this time, twice the disconnect grace, the daemon runs only a tenth of each second.
    const OVERLOAD: Duration = Duration::from_secs(8);
    const STOPPED: Duration = Duration::from_millis(900);
    const RUNNING: Duration = Duration::from_millis(100);
    let Some(mut lab) = harness::lab() else { return };
    start(&mut lab, 1, 1);
    lab.node(0).run("update --disconnect-grace 4s");
    lab.node(0)
        .run("service create -d --name web --constraint node.hostname==n2 --replicas 2 web:1");
    let before = Probe::of_service(&lab, 0, "web", 2).unwrap();
    let node = lab.node(1);
    let daemon = node.pids_of("swarmd").unwrap()[0];
    let started_at = Instant::now();
    while started_at.elapsed() < OVERLOAD {
        for (signal, time) in [(Signal::STOP, STOPPED), (Signal::CONT, RUNNING)] {
            node.signal(daemon, signal).unwrap();
            std::thread::sleep(time);
        }
        let state = lab.node(0).run("node inspect --format {{.Status.State}} n2");
        assert_eq!(state.trim(), "ready", "after {:?}", started_at.elapsed());
    }
    let tasks = lab.node(0).run("service ps -q --no-trunc web");
    let mut tasks: Vec<&str> = tasks.lines().collect();
    let mut expected: Vec<&str> = before.iter().map(|probe| probe.task.as_str()).collect();
    tasks.sort_unstable();
    expected.sort_unstable();
    assert_eq!(tasks, expected, "the tasks must be kept");
}

#[test]
fn copied_node_does_not_start() {
    let Some(mut lab) = harness::lab() else { return };
    start(&mut lab, 1, 1);
    let node = lab.node(1);
    node.stop_daemon(Signal::TERM).unwrap();
    let path = node.state_dir().join("swarm.json");
    let text = std::fs::read_to_string(&path).unwrap();
    let mut settings: serde_json::Value = serde_json::from_str(&text).unwrap();
    if settings["machine"]["hardware"] == "" || settings["machine"]["system"] == "" {
        println!("skipped: this machine has no IDs for its system and hardware");
        return;
    }
    // With other stored IDs, the state directory looks as if it came from another machine.
    settings["machine"] = serde_json::json!({ "system": "another", "hardware": "another" });
    std::fs::write(&path, settings.to_string()).unwrap();
    node.start_daemon().unwrap();
    let info = node.ctl(&["info"]).unwrap();
    assert!(info.contains("this machine is a copy of node"), "{info}");

    // The copy can join as a new node, here with a host name instead of the manager's address.
    let etc = node.own_etc().unwrap();
    let hosts = format!("{} boss\n", lab.node(0).address());
    std::fs::write(etc.join("hosts"), hosts).unwrap();
    node.ctl(&["leave", "--force"]).unwrap();
    let token = lab.node(0).run("join-token -q worker");
    let error = node.ctl(&["join", "--token", token.trim(), "nowhere"]).unwrap_err();
    assert!(error.to_string().contains("failed to resolve nowhere"), "{error}");
    node.ctl(&["join", "--token", token.trim(), "boss"]).unwrap();
    let nodes = lab.node(0).run("node ls --format {{.Status}}");
    assert_eq!(nodes.lines().count(), 3, "{nodes}"); // The manager, the original and the copy.
}
