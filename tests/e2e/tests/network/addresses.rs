//! Address allocation: several subnets, exhaustion, release, a leader change, and conflicts with
//! the addresses of machines.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use harness::image::WEB_PORT;
use harness::{Lab, Probe, TIMEOUT, Task, calls, wait_for, wait_ok, wait_until};

/// Two subnets with five free addresses each.
const SUBNETS: [&str; 2] = ["10.61.0.0/29", "10.62.0.0/29"];

/// The number of free addresses in each subnet of the network `tight`.
fn free_addresses(lab: &Lab) -> Vec<u64> {
    let object = lab.node(0).ctl_json(&["network", "inspect", "tight"]).unwrap();
    let subnets = object[0]["IPAM"]["Config"].as_array().unwrap();
    subnets.iter().map(|subnet| subnet["Free"].as_u64().unwrap()).collect()
}

/// The address of each task on the network `tight`, by task ID.
fn addresses(tasks: &[Probe]) -> BTreeMap<String, IpAddr> {
    let address = |task: &Probe| {
        let found = SUBNETS.iter().find_map(|subnet| task.address_in(subnet).ok());
        found.unwrap_or_else(|| panic!("{} must be on the network", task.name))
    };
    tasks.iter().map(|task| (task.task.clone(), address(task))).collect()
}

#[test]
fn subnets_are_connected_and_exhaustion_is_reported() {
    let Some(lab) = harness::swarm(3, 0) else { return };
    let leader = lab.leader();
    let create =
        format!("network create -d overlay --subnet {} --subnet {} tight", SUBNETS[0], SUBNETS[1]);
    lab.node(0).run(&create);
    // Nine addresses: those of the tasks and the virtual IP.
    lab.node(0).run("service create -d --name wide --network tight --replicas 8 web:1");
    let tasks = Probe::of_service(&lab, 0, "wide", 8).unwrap();
    let task_addresses = addresses(&tasks);
    for subnet in ["10.61.", "10.62."] {
        let is_inside = |address: &&IpAddr| address.to_string().starts_with(subnet);
        let task_count = task_addresses.values().filter(is_inside).count();
        assert!(task_count > 0, "no task is in {subnet}: {task_addresses:?}");
    }
    wait_all_connected(&tasks, &task_addresses);
    let free_count: u64 = free_addresses(&lab).iter().sum();
    assert_eq!(free_count, 1, "nine of ten addresses are allocated");

    // The virtual IP of the next service takes the last address.
    lab.node(0).run("service create -d --name late --network tight --replicas 2 web:1");
    wait_exhaustion_reported(&lab);

    // The new leader continues with the allocations of the old one.
    let manager = (leader + 1) % 3;
    // Demote the leader instead of powering it off: tasks of a lost node keep their addresses.
    lab.node(manager).run(&format!("node demote {}", lab.node(leader).name()));
    wait_for_new_leader(&lab, manager, lab.node(leader).name());
    // Two addresses are released, so the tasks of `late` can start.
    lab.node(manager).run("service scale -d wide=6");
    let late = addresses(&Probe::of_service(&lab, manager, "late", 2).unwrap());
    let wide = addresses(&Probe::of_service(&lab, manager, "wide", 6).unwrap());
    let distinct: BTreeSet<IpAddr> = late.values().chain(wide.values()).copied().collect();
    assert_eq!(distinct.len(), 8, "{late:?} {wide:?}");
    for (task, address) in &wide {
        let before = task_addresses.get(task);
        assert!(before.is_none_or(|before| before == address), "{task} must keep its address");
    }
}

/// Checks connections between all tasks, within and across subnets.
fn wait_all_connected(tasks: &[Probe], task_addresses: &BTreeMap<String, IpAddr>) {
    for task in tasks {
        for (server_id, address) in task_addresses {
            let server = SocketAddr::new(*address, WEB_PORT);
            wait_until("all tasks to reach each other", || {
                Ok(task.whoami(server)?["host"] == harness::probe::hostname(server_id))
            });
        }
    }
}

/// Waits until the tasks of `late` and the network report that no address is free.
fn wait_exhaustion_reported(lab: &Lab) {
    let node = lab.node(0);
    wait_ok("the exhausted network to be reported", || {
        let tasks = node.tasks("late")?;
        let reports_exhaustion = |task: &Task| {
            !task.is_running() && task.error.contains("network tight has no free address")
        };
        ensure!(tasks.len() == 2 && tasks.iter().all(reports_exhaustion), "{tasks:#?}");
        Ok(())
    });
    let network = node.ctl_json(&["network", "inspect", "tight"]).unwrap();
    let problem = network[0]["Problem"].to_string();
    assert!(problem.contains("no free address"), "{problem}");
}

fn wait_for_new_leader(lab: &Lab, manager: usize, previous: &str) {
    wait_until("another leader", || Ok(lab.node(manager).leader()? != previous));
}

/// Creates a swarm of `nodes` nodes with one manager and these flags of `init`, and loads `web:1`.
fn form_swarm(lab: &mut Lab, nodes: usize, init_flags: &[&str]) {
    lab.form_swarm_with(1, nodes - 1, init_flags).unwrap();
    lab.wait_nodes_ready(nodes);
    lab.load_example("1").unwrap();
}

/// Every node and a client in their network reach the service through every node.
fn wait_published_everywhere(lab: &Lab, port: u16) {
    for node in lab.nodes() {
        let published = SocketAddr::new(node.address(), port);
        wait_until("the published port to respond to a client", || {
            Ok(lab.outside(|| calls::whoami(published)).is_ok())
        });
        for caller in lab.nodes() {
            wait_until("the published port to respond to nodes", || {
                Ok(caller.inside(|| calls::whoami(published)).is_ok())
            });
        }
    }
}

#[test]
fn swarm_within_the_default_address_pool_keeps_its_connections() {
    let Some(mut lab) = harness::lab() else { return };
    form_swarm(&mut lab, 5, &[]);
    lab.node(0).run("service create -d --name web --replicas 3 --publish 8080:8080 web:1");
    let tasks = Probe::of_service(&lab, 0, "web", 3).unwrap();
    wait_published_everywhere(&lab, 8080);

    // The DNS server and the gateway are in the subnet of the nodes, which is part of the default
    // address pool. Both must stay reachable.
    let servers = [lab.dns_server(), lab.outside_addresses()[0]];
    let listen = |server: IpAddr| lab.outside(|| Ok(TcpListener::bind((server, 53))?));
    let _listeners = servers.map(|server| listen(server).unwrap());
    for node in lab.nodes() {
        for server in servers {
            let connect = || Ok(TcpStream::connect_timeout(&(server, 53).into(), TIMEOUT)?);
            node.inside(connect).unwrap();
        }
    }
    let nodes = lab.node(0).run("node ls --format {{.Status}}");
    assert_eq!(nodes, "Ready\n".repeat(5));
    // The machines have a route to 172.17.0.0/16, so the tasks get addresses in the next subnet.
    for task in tasks {
        task.address_in("172.18.0.0/16").unwrap();
    }
    // No network may overlap with the subnet of the nodes, or with one that they have a route to.
    for (options, subnet) in [
        ("-d overlay --subnet 10.0.0.128/25", "10.0.0.0/24"),
        ("-d overlay --subnet 172.17.5.0/24", "172.17.0.0/16"),
    ] {
        let expected = format!("overlaps with {subnet}, which node n");
        lab.node(0).refuses(&format!("network create {options} net"), &expected);
    }
}

#[test]
fn ingress_network_moves_away_from_addresses_of_nodes() {
    let Some(mut lab) = harness::lab() else { return };
    form_swarm(&mut lab, 3, &["--default-addr-pool", "10.50.0.0/16"]);
    lab.node(0).run("service create -d --name web --mode global --publish 8080:8080 web:1");
    let task_ids = || -> BTreeSet<String> {
        let tasks = Probe::of_service(&lab, 0, "web", 3).unwrap();
        tasks.into_iter().map(|task| task.task).collect()
    };
    let before = task_ids();
    wait_published_everywhere(&lab, 8080);

    let inspect = ["network", "inspect", "--format", "{{json .IPAM.Config}}", "ingress"];
    let subnets = || lab.node(0).ctl(&inspect).unwrap();
    assert!(subnets().contains("10.50.0.0/24"), "{}", subnets());
    let is_over = AtomicBool::new(false);
    let published = SocketAddr::new(lab.node(0).address(), 8080);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            // Each task can lose the request that it answers when its address changes.
            let mut lost = 0;
            while !is_over.load(Ordering::Relaxed) {
                lost += usize::from(lab.outside(|| calls::whoami(published)).is_err());
            }
            assert!(lost <= before.len(), "{lost} requests were lost");
        });
        // A node gets an address in the subnet of the ingress network, which must then move.
        let mut ip = lab.node(2).command("ip").unwrap();
        harness::run(ip.args(["address", "add", "10.50.0.77/24", "dev", "eth0"])).unwrap();
        // A panic would leave the client running, so the result is checked after its end.
        let moved = wait_for("the ingress network to move", || {
            let found = subnets();
            Ok(if found.contains("10.50.0.0/24") { Err(found) } else { Ok(()) })
        });
        is_over.store(true, Ordering::Relaxed);
        client.join().unwrap();
        moved.unwrap();
    });
    wait_published_everywhere(&lab, 8080);
    assert_eq!(task_ids(), before, "no task is replaced");
}
