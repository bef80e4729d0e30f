//! Overlay networks: DNS, virtual IPs, connections between nodes, IPv4 and IPv6, operation without
//! a daemon, and cleanup.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::image::WEB_PORT;
use harness::{Lab, Node, Probe, Random, Signal, run, short_or_long, swarm, wait_ok};

const MANAGER: usize = 0;
const FRONT: &str = "10.50.0.0/24";
const BACK: &str = "10.51.0.0/24";

/// Waits until `count` tasks of a service run, and returns probes of their network namespaces.
fn wait_tasks(lab: &Lab, service: &str, count: usize) -> Vec<Probe> {
    Probe::of_service(lab, MANAGER, service, count).unwrap()
}

fn web_address(address: IpAddr) -> SocketAddr {
    SocketAddr::new(address, WEB_PORT)
}

/// Sorted addresses of tasks in a subnet.
fn addresses(tasks: &[Probe], subnet: &str) -> Vec<IpAddr> {
    let mut addresses: Vec<IpAddr> =
        tasks.iter().map(|task| task.address_in(subnet).unwrap()).collect();
    addresses.sort();
    addresses
}

/// Waits until a name resolves to these addresses.
fn wait_resolves(task: &Probe, name: &str, wanted: &[IpAddr]) {
    wait_ok(&format!("{name} to resolve to {wanted:?}"), || {
        let found = task.addresses_of(name)?;
        ensure!(found == wanted, "{} resolves it to {found:?}", task.name);
        Ok(())
    });
}

/// Sends HTTP and UDP requests to an address until all `wanted` tasks have responded.
fn wait_all_respond(task: &Probe, address: IpAddr, wanted: &[Probe]) {
    let wanted: BTreeSet<String> = wanted.iter().map(Probe::hostname).collect();
    for request in [Probe::whoami, Probe::whoami_udp] {
        let mut answered = BTreeSet::new();
        wait_ok("all tasks to respond", || {
            let whoami = request(task, web_address(address))?;
            answered.insert(whoami["host"].clone());
            ensure!(answered == wanted, "{answered:?} responded of {wanted:?}");
            Ok(())
        });
    }
}

/// Checks that an address is unreachable: the connection is refused or times out.
fn assert_unreachable(task: &Probe, address: IpAddr) {
    let response = task.whoami(web_address(address));
    assert!(response.is_err(), "{} reaches {address}: {response:?}", task.name);
}

#[test]
fn tasks_on_different_nodes_reach_each_other_by_name() {
    let Some(lab) = swarm(1, 2) else { return };
    lab.node(MANAGER).run(&format!("network create -d overlay --subnet {FRONT} front"));
    lab.node(MANAGER).run(&format!("network create -d overlay --subnet {BACK} back"));
    // The tasks of `a` are the clients. `b` has a virtual IP and aliases, `rr` uses DNS round robin
    // instead, and `other` is on another network.
    let create = "service create -d --replicas-max-per-node 1";
    lab.node(MANAGER).run(&format!("{create} --name a --replicas 3 --network front web:1"));
    let aliased = "--network name=front,alias=www,alias=site";
    lab.node(MANAGER).run(&format!("{create} --name b --replicas 2 {aliased} web:1"));
    let dnsrr = "--replicas 3 --network front --endpoint-mode dnsrr";
    lab.node(MANAGER).run(&format!("{create} --name rr {dnsrr} web:1"));
    let hostnames = "--hostname other-{{.Task.Slot}} --network back";
    lab.node(MANAGER).run(&format!("{create} --name other --replicas 3 {hostnames} web:1"));
    let clients = wait_tasks(&lab, "a", 3);
    let servers = wait_tasks(&lab, "b", 2);
    let round_robin = wait_tasks(&lab, "rr", 3);
    let other = wait_tasks(&lab, "other", 3);
    let nodes: BTreeSet<usize> = clients.iter().map(|task| task.node).collect();
    assert_eq!(nodes.len(), 3, "one task on each node");
    let vips = clients[0].addresses_of("b").unwrap();
    assert_eq!(vips.len(), 1, "{vips:?}");
    let vip_b = vips[0];
    assert!(vip_b.to_string().starts_with("10.50."), "{vip_b} is on the network `front`");
    for task in &clients {
        wait_resolves(task, "b", &[vip_b]);
        // Names ignore case, and may be qualified with the network.
        wait_resolves(task, "B.front.", &[vip_b]);
        wait_resolves(task, "www", &[vip_b]);
        wait_resolves(task, "site", &[vip_b]);
        wait_resolves(task, "tasks.b", &addresses(&servers, FRONT));
        wait_resolves(task, "rr", &addresses(&round_robin, FRONT));
        assert_eq!(task.names_of(vip_b).unwrap(), ["b.front."]);
        let first = servers[0].address_in(FRONT).unwrap();
        // The full name of a task is `SERVICE.SLOT.ID.NETWORK.`
        let full_name = format!("{}.{}.front.", servers[0].name, servers[0].task);
        assert_eq!(task.names_of(first).unwrap(), [full_name]);
        wait_all_respond(task, vip_b, &servers);
        for server in round_robin.iter().chain(&servers) {
            let address = server.address_in(FRONT).unwrap();
            let whoami = task.whoami(web_address(address)).unwrap();
            assert_eq!(whoami["host"], server.hostname());
            let own = task.address_in(FRONT).unwrap().to_string();
            assert_eq!(whoami["client"], own, "tasks see the client's own address");
        }
    }
    // The hostname `other-1` of the task `other.1` is also a name on its network.
    for task in &other {
        let address = task.address_in(BACK).unwrap();
        wait_resolves(&other[0], &task.name.replace('.', "-"), &[address]);
    }
    check_dns_port_is_free(&clients[0]);
    check_isolation(&clients[0], &other[0], vip_b);
    assert_unreachable(&other[0], servers[0].address_in(FRONT).unwrap());

    check_without_daemons(&lab, &clients, &servers, vip_b);
    lab.node(MANAGER).run("service rm a b rr other");
    remove_network(&lab, "front");
    remove_network(&lab, "back");
    wait_all_clean(&lab);
}

/// Checks that a program in a container can listen on port 53 of all its addresses.
fn check_dns_port_is_free(task: &Probe) {
    let any_address = SocketAddr::new(IpAddr::from([0, 0, 0, 0]), 53);
    let resolved = task.within(|| {
        let _sockets = (UdpSocket::bind(any_address)?, TcpListener::bind(any_address)?);
        task.addresses_of("a")
    });
    assert!(!resolved.unwrap().is_empty(), "names are still resolved");
}

/// Checks that tasks of `a` and `other` can neither resolve nor reach the other's network.
fn check_isolation(front_task: &Probe, other: &Probe, vip_b: IpAddr) {
    let other_vip = other.addresses_of("other").unwrap()[0];
    for (client, service, address) in [(front_task, "other", other_vip), (other, "b", vip_b)] {
        for name in [service, &format!("tasks.{service}")] {
            assert!(client.addresses_of(name).unwrap().is_empty(), "{name}");
        }
        assert!(client.names_of(address).unwrap().is_empty(), "{address}");
        assert_unreachable(client, address);
    }
    assert_unreachable(front_task, other.address_in(BACK).unwrap());
}

/// Checks that DNS and connections to the service `b` work while no daemon runs.
fn check_without_daemons(lab: &Lab, clients: &[Probe], servers: &[Probe], vip: IpAddr) {
    let check_clients = || {
        for task in clients {
            assert_eq!(task.addresses_of("b").unwrap(), [vip]);
            wait_all_respond(task, vip, servers);
        }
    };
    for node in lab.nodes() {
        node.stop_daemon(Signal::KILL).unwrap();
    }
    check_clients();
    for node in lab.nodes() {
        node.start_daemon().unwrap();
    }
    check_clients();
}

#[test]
fn services_use_ipv4_and_ipv6() {
    const SUBNETS: [&str; 2] = ["10.60.0.0/24", "fd60::/64"];
    let Some(lab) = swarm(1, 1) else { return };
    let subnets = SUBNETS.join(" --subnet ");
    lab.node(MANAGER).run(&format!("network create -d overlay --ipv6 --subnet {subnets} both"));
    let create = "service create -d --replicas 2 --replicas-max-per-node 1 --network both";
    lab.node(MANAGER).run(&format!("{create} --name a web:1"));
    lab.node(MANAGER).run(&format!("{create} --name b web:1"));
    let clients = wait_tasks(&lab, "a", 2);
    let servers = wait_tasks(&lab, "b", 2);
    for task in &clients {
        let vips = task.addresses_of("b").unwrap();
        assert!(vips.len() == 2 && vips[0].is_ipv4() && vips[1].is_ipv6(), "{vips:?}");
        let mut task_addresses: Vec<IpAddr> =
            SUBNETS.iter().flat_map(|subnet| addresses(&servers, subnet)).collect();
        task_addresses.sort();
        wait_resolves(task, "tasks.b", &task_addresses);
        for (vip, subnet) in vips.into_iter().zip(SUBNETS) {
            wait_all_respond(task, vip, &servers);
            assert_eq!(task.names_of(vip).unwrap(), ["b.both."]);
            for server in &servers {
                let whoami = task.whoami(web_address(server.address_in(subnet).unwrap())).unwrap();
                assert_eq!(whoami["host"], server.hostname());
                assert_eq!(whoami["client"], task.address_in(subnet).unwrap().to_string());
            }
        }
    }
    lab.node(MANAGER).run("service rm a b");
    remove_network(&lab, "both");
    wait_all_clean(&lab);
}

#[test]
fn killed_daemons_leave_no_network_resources() {
    let Some(lab) = swarm(1, 1) else { return };
    let mut random = Random::new(0x5eed);
    for round in 0..short_or_long(2, 6) {
        println!("round {round}");
        lab.node(MANAGER).run("network create -d overlay --ipv6 net");
        let create = "service create -d --name web --restart-delay 0s --network net";
        lab.node(MANAGER).run(&format!("{create} -p 8081:8080 --replicas 4 web:1"));
        let victim = lab.node(random.below(lab.nodes().len()));
        // The random delay kills the daemon at some point of starting, and then removing, a task.
        let mut restart_soon = || {
            std::thread::sleep(Duration::from_millis(random.below(400) as u64));
            victim.stop_daemon(Signal::KILL).unwrap();
            victim.start_daemon().unwrap();
        };
        restart_soon();
        wait_tasks(&lab, "web", 4);
        lab.node(MANAGER).run("service rm web");
        restart_soon();
        remove_network(&lab, "net");
        wait_all_clean(&lab);
    }
    // A node that leaves the swarm also removes everything.
    lab.node(MANAGER).run("network create -d overlay --ipv6 net");
    let create = "service create -d --name web --network net -p 8081:8080";
    lab.node(MANAGER).run(&format!("{create} --replicas 4 web:1"));
    wait_tasks(&lab, "web", 4);
    lab.node(1).run("leave");
    wait_clean(lab.node(1));
}

/// Removes a network once its tasks are gone.
fn remove_network(lab: &Lab, name: &str) {
    wait_ok("the network to be removed", || lab.node(MANAGER).ctl(&["network", "rm", name]));
}

/// Waits until no node has any devices, rules, containers or namespaces left.
fn wait_all_clean(lab: &Lab) {
    lab.nodes().iter().for_each(wait_clean);
}

fn wait_clean(node: &Node) {
    wait_ok(&format!("{} to have no network resources", node.name()), || {
        let left = leftovers(node)?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    });
}

/// Interfaces, nftables tables, containers and network namespaces of a node.
fn leftovers(node: &Node) -> Result<Vec<String>> {
    let mut left = node.inside(|| {
        let links = run(Command::new("ip").args(["-o", "link"]))?;
        // A line starts like `2: eth0: <UP>`.
        let names = links.lines().filter_map(|line| line.split(": ").nth(1));
        // The names of all interfaces that the daemon creates start with `sw-`.
        let ours = names.filter(|name| name.starts_with("sw-"));
        let mut left: Vec<String> = ours.map(|name| format!("link {name}")).collect();
        let tables = run(Command::new("nft").args(["list", "tables"]))?;
        left.extend(tables.lines().map(str::to_owned));
        Ok(left)
    })?;
    let pids = node.container_pids()?;
    left.extend(pids.iter().map(|pid| format!("container {pid}")));
    left.extend(foreign_namespaces(node)?);
    Ok(left)
}

/// Network namespaces that processes of a node use, except its own.
fn foreign_namespaces(node: &Node) -> Result<Vec<String>> {
    let init = node.pid().context("the node is off")?;
    let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net"));
    let own = namespace(&init.to_string())?;
    let processes = processes_in_namespace(init)?;
    let mut found = Vec::new();
    for pid in processes {
        // A process can end at any time, so read errors are ignored.
        let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let held = files.filter_map(|file| std::fs::read_link(file.path()).ok());
        let is_namespace = |path: &std::path::PathBuf| path.to_string_lossy().starts_with("net:[");
        let used = held.chain(namespace(&pid)).filter(is_namespace);
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let foreign = used.filter(|path| *path != own);
        found.extend(foreign.map(|path| format!("{} of {}", path.display(), name.trim())));
    }
    Ok(found)
}

/// Processes in the PID namespace of the children of `init`, which is itself outside of it.
fn processes_in_namespace(init: u32) -> Result<Vec<String>> {
    let pid_namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/pid_for_children"));
    let own = pid_namespace(&init.to_string())?;
    let entries = std::fs::read_dir("/proc")?.flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str().map(str::to_owned));
    Ok(pids
        .filter(|pid| pid.bytes().all(|byte| byte.is_ascii_digit()))
        .filter(|pid| pid_namespace(pid).is_ok_and(|namespace| namespace == own))
        .collect())
}
