//! Overlay networks: DNS, virtual IPs, connections between nodes, IPv4 and IPv6, operation without
//! a daemon, and cleanup.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::image::WEB_PORT;
use harness::{Lab, Node, Probe, Random, Signal, short_or_long, swarm, wait_ok, wait_until};

/// Waits until `count` tasks of a service run, and returns probes of their network namespaces.
fn wait_tasks(lab: &Lab, service: &str, count: usize) -> Vec<Probe> {
    Probe::of_service(lab, 0, service, count).unwrap()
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
            ensure!(answered.is_subset(&wanted), "{answered:?} respond instead of {wanted:?}");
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
    const FRONT: &str = "10.50.0.0/24";
    let Some(lab) = swarm(1, 2) else { return };
    lab.node(0).run("network create -d overlay --subnet 10.50.0.0/24 front");
    lab.node(0).run("network create -d overlay --subnet 10.51.0.0/24 back");
    // The tasks of `a` are the clients. `b` has a virtual IP and aliases, `rr` uses DNS round robin
    // instead, and `other` is on another network.
    let create = "service create -d --replicas-max-per-node 1";
    lab.node(0).run(&format!("{create} --name a --replicas 3 --network front web:1"));
    let aliased = "--network name=front,alias=www,alias=site";
    lab.node(0).run(&format!("{create} --name b --replicas 2 {aliased} web:1"));
    let rr = "--replicas 3 --network front --endpoint-mode dnsrr";
    lab.node(0).run(&format!("{create} --name rr {rr} web:1"));
    let named = "--hostname other-{{.Task.Slot}} --network back";
    lab.node(0).run(&format!("{create} --name other --replicas 3 {named} web:1"));
    let a = wait_tasks(&lab, "a", 3);
    let b = wait_tasks(&lab, "b", 2);
    let rr = wait_tasks(&lab, "rr", 3);
    let other = wait_tasks(&lab, "other", 3);
    let nodes: BTreeSet<usize> = a.iter().map(|task| task.node).collect();
    assert_eq!(nodes.len(), 3, "one task on each node");
    let vips = a[0].addresses_of("b").unwrap();
    assert_eq!(vips.len(), 1, "{vips:?}");
    let vip_b = vips[0];
    assert!(vip_b.to_string().starts_with("10.50."), "{vip_b} is on the network `front`");
    for task in &a {
        wait_resolves(task, "b", &[vip_b]);
        wait_resolves(task, "B.front.", &[vip_b]);
        wait_resolves(task, "www", &[vip_b]);
        wait_resolves(task, "site", &[vip_b]);
        wait_resolves(task, "tasks.b", &addresses(&b, FRONT));
        wait_resolves(task, "rr", &addresses(&rr, FRONT));
        assert_eq!(task.names_of(vip_b).unwrap(), ["b.front."]);
        let first = b[0].address_in(FRONT).unwrap();
        let named = task.names_of(first).unwrap();
        assert_eq!(named, [format!("{}.{}.front.", b[0].name, b[0].task)]);
        wait_all_respond(task, vip_b, &b);
        for server in rr.iter().chain(&b) {
            let address = server.address_in(FRONT).unwrap();
            let whoami = task.whoami(web_address(address)).unwrap();
            assert_eq!(whoami["host"], server.hostname());
            let own = task.address_in(FRONT).unwrap().to_string();
            assert_eq!(whoami["client"], own, "tasks see the client's own address");
        }
    }
    // The hostname `other-1` of the task `other.1` is also a name on its network.
    for task in &other {
        let address = task.address_in("10.51.0.0/24").unwrap();
        wait_resolves(&other[0], &task.name.replace('.', "-"), &[address]);
    }
    check_dns_port_is_free(&a[0]);
    check_isolation(&a[0], &other[0], vip_b);
    assert_unreachable(&other[0], b[0].address_in(FRONT).unwrap());

    check_without_daemons(&lab, &a, &b, vip_b);
    lab.node(0).run("service rm a b rr other");
    remove_network(&lab, "front");
    remove_network(&lab, "back");
    wait_all_clean(&lab);
}

/// Checks that a program in a container can listen on port 53 of all its addresses.
fn check_dns_port_is_free(task: &Probe) {
    let all = SocketAddr::new(IpAddr::from([0, 0, 0, 0]), 53);
    let answered = task.within(|| {
        let _sockets = (UdpSocket::bind(all)?, TcpListener::bind(all)?);
        task.addresses_of("a")
    });
    assert!(!answered.unwrap().is_empty(), "names are still resolved");
}

/// Checks that tasks on different networks can neither resolve nor reach each other.
fn check_isolation(a: &Probe, other: &Probe, vip_b: IpAddr) {
    let other_vip = other.addresses_of("other").unwrap()[0];
    for (client, name, address) in [(a, "other", other_vip), (other, "b", vip_b)] {
        for name in [name, &format!("tasks.{name}")] {
            assert_eq!(client.addresses_of(name).unwrap(), [] as [IpAddr; 0], "{name}");
        }
        assert_eq!(client.names_of(address).unwrap(), [] as [String; 0]);
        assert_unreachable(client, address);
    }
    assert_unreachable(a, other.address_in("10.51.0.0/24").unwrap());
}

/// Checks that DNS and connections to the service `b` work while no daemon runs.
fn check_without_daemons(lab: &Lab, clients: &[Probe], servers: &[Probe], vip: IpAddr) {
    for node in lab.nodes() {
        node.stop_daemon(Signal::KILL).unwrap();
    }
    for task in clients {
        assert_eq!(task.addresses_of("b").unwrap(), [vip]);
        wait_all_respond(task, vip, servers);
    }
    for node in lab.nodes() {
        node.start_daemon().unwrap();
    }
    for task in clients {
        assert_eq!(task.addresses_of("b").unwrap(), [vip]);
        wait_all_respond(task, vip, servers);
    }
}

#[test]
fn services_use_ipv4_and_ipv6() {
    const SUBNETS: [&str; 2] = ["10.60.0.0/24", "fd60::/64"];
    let Some(lab) = swarm(1, 1) else { return };
    lab.node(0)
        .run("network create -d overlay --ipv6 --subnet 10.60.0.0/24 --subnet fd60::/64 both");
    let create = "service create -d --replicas 2 --replicas-max-per-node 1 --network both";
    lab.node(0).run(&format!("{create} --name a web:1"));
    lab.node(0).run(&format!("{create} --name b web:1"));
    let a = wait_tasks(&lab, "a", 2);
    let b = wait_tasks(&lab, "b", 2);
    for task in &a {
        let vips = task.addresses_of("b").unwrap();
        assert!(vips.len() == 2 && vips[0].is_ipv4() && vips[1].is_ipv6(), "{vips:?}");
        let mut all: Vec<IpAddr> =
            SUBNETS.iter().flat_map(|subnet| addresses(&b, subnet)).collect();
        all.sort();
        wait_resolves(task, "tasks.b", &all);
        for (vip, subnet) in vips.into_iter().zip(SUBNETS) {
            wait_all_respond(task, vip, &b);
            assert_eq!(task.names_of(vip).unwrap(), ["b.both."]);
            for server in &b {
                let whoami = task.whoami(web_address(server.address_in(subnet).unwrap())).unwrap();
                assert_eq!(whoami["host"], server.hostname());
                assert_eq!(whoami["client"], task.address_in(subnet).unwrap().to_string());
            }
        }
    }
    lab.node(0).run("service rm a b");
    remove_network(&lab, "both");
    wait_all_clean(&lab);
}

#[test]
fn killed_daemons_leave_no_network_resources() {
    let Some(lab) = swarm(1, 1) else { return };
    let mut random = Random::new(0x5eed);
    for round in 0..short_or_long(2, 6) {
        lab.node(0).run("network create -d overlay --ipv6 net");
        let create = "service create -d --name web --restart-delay 0s --network net";
        lab.node(0).run(&format!("{create} -p 8081:8080 --replicas 4 web:1"));
        let victim = lab.node(random.below(2));
        // The random delay kills the daemon at some point between assignment and running task.
        std::thread::sleep(Duration::from_millis(random.below(400) as u64));
        victim.stop_daemon(Signal::KILL).unwrap();
        victim.start_daemon().unwrap();
        wait_tasks(&lab, "web", 4);
        lab.node(0).run("service rm web");
        std::thread::sleep(Duration::from_millis(random.below(400) as u64));
        victim.stop_daemon(Signal::KILL).unwrap();
        victim.start_daemon().unwrap();
        println!("round {round}");
        remove_network(&lab, "net");
        wait_all_clean(&lab);
    }
    // A node that leaves the swarm also removes everything.
    lab.node(0).run("network create -d overlay --ipv6 net");
    let create = "service create -d --name web --network net -p 8081:8080";
    lab.node(0).run(&format!("{create} --replicas 4 web:1"));
    wait_tasks(&lab, "web", 4);
    lab.node(1).run("leave");
    wait_clean(lab.node(1));
}

/// Removes a network once its tasks are gone.
fn remove_network(lab: &Lab, name: &str) {
    wait_ok("the network to be removed", || lab.node(0).ctl(&["network", "rm", name]));
}

/// Waits until no node has any devices, rules, containers or namespaces left.
fn wait_all_clean(lab: &Lab) {
    lab.nodes().iter().for_each(wait_clean);
}

fn wait_clean(node: &Node) {
    wait_until(&format!("{} to have no network resources", node.name()), || {
        let left = leftovers(node)?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(true)
    });
}

/// Interfaces, nftables tables, containers and network namespaces of a node.
fn leftovers(node: &Node) -> Result<Vec<String>> {
    let mut left = node.inside(|| {
        let links = output_of(Command::new("ip").args(["-o", "link"]))?;
        let names = links.lines().filter_map(|line| line.split(": ").nth(1));
        // The names of all interfaces that the daemon creates start with `sw-`.
        let ours = names.filter(|name| name.starts_with("sw-"));
        let mut left: Vec<String> = ours.map(|name| format!("link {name}")).collect();
        let tables = output_of(Command::new("nft").args(["list", "tables"]))?;
        left.extend(tables.lines().map(str::to_owned));
        Ok(left)
    })?;
    let pids = node.container_pids()?;
    left.extend(pids.iter().map(|pid| format!("container {pid}")));
    left.extend(namespaces(node)?);
    Ok(left)
}

fn output_of(command: &mut Command) -> Result<String> {
    let output = command.output().context("running it")?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Network namespaces that processes of a node use, except its own.
fn namespaces(node: &Node) -> Result<Vec<String>> {
    let init = node.pid().context("it is on")?;
    let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net"));
    let own = namespace(&init.to_string())?;
    let processes = processes_in_namespace(init)?;
    let mut found = Vec::new();
    for pid in processes {
        // A process can end at any time, so read errors are ignored.
        let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let held = files.filter_map(|file| std::fs::read_link(file.path()).ok());
        let is_namespace = |path: &std::path::PathBuf| path.to_string_lossy().starts_with("net:[");
        let all = held.chain(namespace(&pid)).filter(is_namespace);
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let foreign = all.filter(|path| *path != own);
        found.extend(foreign.map(|path| format!("{} of {}", path.display(), name.trim())));
    }
    Ok(found)
}

/// Processes in the PID namespace of `init`.
fn processes_in_namespace(init: u32) -> Result<Vec<String>> {
    let pid_namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/pid_for_children"));
    let own = pid_namespace(&init.to_string())?;
    let all = std::fs::read_dir("/proc")?.flatten();
    let pids = all.filter_map(|entry| entry.file_name().to_str().map(str::to_owned));
    Ok(pids
        .filter(|pid| pid.bytes().all(|byte| byte.is_ascii_digit()))
        .filter(|pid| pid_namespace(pid).is_ok_and(|namespace| namespace == own))
        .collect())
}
