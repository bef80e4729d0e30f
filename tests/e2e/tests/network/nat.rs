//! Nodes behind routers that translate their addresses, with and without a mesh.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::ensure;
use harness::busybox::PROGRAM as BUSYBOX;
use harness::capture::Capture;
use harness::image::{ImageRecipe, WEB_PORT};
use harness::nat::{Nat, PRIVATE_ADDRESS};
use harness::site::Site;
use harness::{Lab, Namespace, Node, Probe, Signal, http, wait_ok, wait_until};

const SUBNET: &str = "10.92.0.0/24";
const SUBNET_V6: &str = "fd92::/64";
const PORT: u16 = 8092;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Needs many packets of the full size.
const BULK_BYTES: usize = 300_000;
/// Every page of the example service contains it.
const PLAINTEXT: &str = "version 1";
/// The content of files in images and volumes.
const SECRET: &str = "confidential";

/// Initializes a swarm on a node without NAT, and adds one machine behind each router. They have not
/// joined yet. Returns the routers, and the command with which the machines join.
fn manager_and_routers(
    lab: &mut Lab,
    init_flags: &[&str],
    nats: &[Nat],
) -> (Vec<Namespace>, String) {
    lab.form_swarm_with(1, 0, init_flags).unwrap();
    let mut routers = vec![];
    for nat in nats {
        let index = lab.add_node().unwrap();
        routers.push(lab.add_router(index, *nat).unwrap());
        lab.node(index).start_daemon().unwrap();
    }
    let token = lab.node(0).run("join-token -q worker");
    (routers, format!("join --token {} {}", token.trim(), lab.node(0).address()))
}

/// Starts a task on each of the first `count` nodes, and waits until all reach each other.
fn start_connected_tasks(lab: &Lab, count: usize) -> Vec<Probe> {
    lab.load_example("1").unwrap();
    let manager = lab.node(0);
    manager.run(&format!(
        "network create -d overlay --subnet {SUBNET} --ipv6 --subnet {SUBNET_V6} front"
    ));
    manager.run("service create -d --name web --mode global --network front web:1");
    let tasks = Probe::of_service(lab, 0, "web", count).unwrap();
    wait_connected(&tasks);
    tasks
}

fn wait_connected(tasks: &[Probe]) {
    for from in tasks {
        for to in tasks.iter().filter(|to| to.node != from.node) {
            let server = SocketAddr::new(to.address_in(SUBNET).unwrap(), WEB_PORT);
            wait_ok(&format!("node {} to reach node {}", from.node, to.node), || {
                ensure!(from.get(server, "/")?.contains(PLAINTEXT));
                ensure!(from.get(server, &format!("/bytes/{BULK_BYTES}"))?.len() == BULK_BYTES);
                Ok(())
            });
        }
    }
}

/// Builds an image on each node, and runs it on all. Then opens a shell in each of these tasks.
fn exchange_images(lab: &Lab) {
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    let manager = lab.node(0);
    for node in lab.nodes() {
        let name = node.name();
        let context = node.dir().join("context");
        std::fs::create_dir(&context).unwrap();
        std::fs::write(context.join("file"), format!("{SECRET} of {name}")).unwrap();
        std::fs::write(context.join("Dockerfile"), "FROM busybox:1\nCOPY file /\n").unwrap();
        node.run(&format!("build -q -t from-{name} {}", context.display()));
        manager.run(&format!(
            "service create -d --name from-{name} --replicas 3 --replicas-max-per-node 1 \
             from-{name} {BUSYBOX} sleep 1000"
        ));
    }
    for name in lab.nodes().iter().map(Node::name) {
        for slot in 1..=3 {
            let read = format!("exec from-{name}.{slot} {BUSYBOX} cat /file");
            manager.wait_output(&read, &format!("{SECRET} of {name}"));
        }
    }
}

/// Moves a volume between each pair of nodes.
fn move_volume_around(manager: &Node) {
    let flags = "--mount type=volume,source=data,target=/data --stop-grace-period 0s";
    manager.run(&format!(
        "service create --update-monitor 0s --name db {flags} busybox:1 {BUSYBOX} sleep 1000"
    ));
    let write = format!("echo {SECRET} > /data/file");
    manager.ctl(&["exec", "db.1", BUSYBOX, "sh", "-c", &write]).unwrap();
    let mut number: usize = manager.tasks("db").unwrap()[0].node[1..].parse().unwrap();
    // The first round covers each pair of nodes, and the second one the opposite direction.
    for distance in harness::short_or_long(vec![1, 1, 1], vec![1, 1, 1, 2, 2, 2]) {
        number = (number - 1 + distance) % 3 + 1;
        manager.run(&format!("volume move data --to n{number}"));
        manager.wait_output(&format!("exec db.1 {BUSYBOX} cat /data/file"), SECRET);
    }
}

/// Gives each node the only task of a service, and requests its port and its route at every node.
/// `entries` has the network of a client and the address of the node that it uses.
fn request_everywhere(lab: &Lab, entries: &[(&Namespace, IpAddr)]) {
    let manager = lab.node(0);
    manager.run("update --route-constraint node.platform.os==linux");
    for (name, port) in lab.nodes().iter().map(Node::name).zip(PORT..) {
        manager.run(&format!(
            "service create --update-monitor 0s --name at-{name} --constraint node.hostname=={name} \
             -p {port}:{WEB_PORT} --route {name}.test,port={WEB_PORT},tls=off web:1"
        ));
        let site = Site::http(&format!("{name}.test"));
        for &(client, entry) in entries {
            wait_ok(&format!("the task of {name} at {entry}"), || {
                client.inside(|| {
                    let page = http::get(SocketAddr::new(entry, port), "/", FETCH_TIMEOUT)?;
                    ensure!(
                        page.contains(PLAINTEXT) && site.get(entry, "/", &[])?.contains(PLAINTEXT)
                    );
                    Ok(())
                })
            });
        }
    }
}

#[test]
fn mesh_works_beside_another_wireguard() {
    if !harness::has_containers() {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    let take = |node: &Node, port: u16| node.inside(|| Ok(UdpSocket::bind(("0.0.0.0", port))?));
    for _ in 0..2 {
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
    }
    let [manager, worker] = [lab.node(0), lab.node(1)];
    let _others = [manager, worker].map(|node| take(node, 51_820).unwrap());
    let init = format!("init --mesh --advertise-addr {}", manager.address());
    manager.refuses(&format!("{init} --wireguard-port 51820"), "51820/udp is in use");
    let created = manager.finish(&init, "");
    assert!(created.errors.contains("so the swarm encrypts on 51821/udp"), "{created:?}");
    assert!(manager.run("info").contains("WireGuard Port: 51821"));

    let taken = take(worker, 51_821).unwrap();
    let token = manager.run("join-token -q worker");
    let joined = worker.finish(&format!("join --token {} {}", token.trim(), manager.address()), "");
    assert!(joined.text().contains("51821/udp is in use"), "{}", joined.text());
    let is_reported = || manager.finish("doctor", "").text().contains("51821/udp is in use");
    wait_until("the finding", || Ok(is_reported()));
    drop(taken);
    start_connected_tasks(&lab, 2);
    assert!(!is_reported(), "the nodes' own tunnels do not count");
    manager.refuses("service create -d -p 51821:53/udp web:1", "encrypted networks");

    // The mesh moves to another port, which only its manager must open.
    let tasks = Probe::of_service(&lab, 0, "web", 2).unwrap();
    manager.refuses("update --wireguard-port 51820", "51820/udp is in use by another program");
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let close = "table inet test { chain in { type filter hook input priority 0; \
                 ct state established accept; udp dport 51822 drop; }; }";
    for node in [manager, worker] {
        node.net().run("nft", close).unwrap();
    }
    manager
        .refuses("update --wireguard-port 51822", "n1: packets from n2 to 51822/udp do not arrive");
    manager.net().run("nft", "delete table inet test").unwrap();
    manager.run("update --wireguard-port 51822");
    wait_ok("the old port to be free", || take(worker, 51_821));
    wait_connected(&tasks);
}

#[test]
fn mesh_connects_workers_behind_different_routers() {
    if !harness::has_containers() || !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    let capture = lab.outside(Capture::start).unwrap();
    let (routers, join) =
        manager_and_routers(&mut lab, &["--mesh"], &[Nat::Masquerade, Nat::RandomPorts]);
    for worker in &lab.nodes()[1..] {
        assert_eq!(worker.finish(&join, "").errors, "");
    }
    let tasks = start_connected_tasks(&lab, 3);
    let manager = lab.node(0);
    exchange_images(&lab);
    move_volume_around(manager);
    let [first_home, second_home] = [0, 1].map(|index| (&routers[index], PRIVATE_ADDRESS));
    request_everywhere(&lab, &[(manager.net(), manager.address()), first_home, second_home]);

    assert_eq!(capture.holding(PLAINTEXT) + capture.holding(SECRET), 0);
    wait_ok("the port of the manager", || lab.fetch(manager.address(), PORT, "/"));
    wait_until("the plaintext of an outside client", || Ok(capture.holding(PLAINTEXT) > 0));

    let report = manager.finish("doctor", "").output;
    assert!(report.contains("n2: warning: mesh: a manager relays its traffic with n3"), "{report}");
    assert!(!report.contains("error: mesh") && !report.contains("error: ports"), "{report}");

    // A new process on the manager knows neither the ports of the routers nor any session.
    manager.signal(manager.pids_of("swarm-datapath").unwrap()[0], Signal::KILL).unwrap();
    wait_connected(&tasks);
    lab.wait_nodes_ready(3);
}

#[test]
fn worker_behind_a_router_reaches_the_second_address_of_a_manager() {
    if !harness::has_containers() || !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    let (_routers, join) = manager_and_routers(&mut lab, &["--mesh"], &[Nat::RandomPorts]);
    let [manager, worker] = lab.nodes() else { unreachable!("the lab has two nodes") };
    // As with a floating address, the kernel keeps the first one as the source of its packets.
    let second = "10.0.0.101";
    manager.net().ip(&format!("addr add {second}/24 dev eth0")).unwrap();
    manager.run(&format!("swarm advertise {second}"));
    worker.run(&join.replace(&manager.address().to_string(), second));
    start_connected_tasks(&lab, 2);
}

#[test]
fn node_behind_nat_works_with_its_own_address_or_is_isolated() {
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    let (_routers, join) = manager_and_routers(&mut lab, &[], &[Nat::OneToOne, Nat::Masquerade]);
    let [manager, cloud, home] = lab.nodes() else { unreachable!("the lab has three nodes") };
    cloud.refuses(
        &format!("{join} --advertise-addr 203.0.113.9"),
        "it is not an address of this machine",
    );
    assert_eq!(
        cloud.finish(&format!("{join} --advertise-addr {}", cloud.address()), "").errors,
        ""
    );
    let warning = home.finish(&format!("{join} --availability drain"), "").errors;
    assert!(warning.contains(&format!("sees this machine at {}", home.address())), "{warning}");

    let tasks = start_connected_tasks(&lab, 2);
    cloud.stop_daemon(Signal::TERM).unwrap();
    cloud.start_daemon().unwrap();
    wait_connected(&tasks);
    manager.wait_output(
        "node ls --format {{.Hostname}}={{.Status}}",
        "n1=Ready\nn2=Ready\nn3=Ready (isolated)\n",
    );
}

mod slow {
    use std::net::UdpSocket;
    use std::path::Path;
    use std::process::Command;

    use harness::server::Server;

    use super::*;

    /// The MTU of Tailscale.
    const VPN_MTU: u32 = 1280;
    const VPN_NETWORK: &str = "100.64.0";

    /// Connects the nodes by the interface `vpn`, in a star of WireGuard around the first one.
    fn start_vpn(lab: &Lab) -> Vec<Server> {
        let dir = lab.dir();
        let public_key = |index: usize| create_key(dir, index);
        let keys: Vec<String> = (0..lab.nodes().len()).map(public_key).collect();
        let center = lab.node(0);
        center.inside(|| Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?)).unwrap();
        let start = |index: usize| {
            let mut peers = String::new();
            for (other, key) in
                keys.iter().enumerate().filter(|(other, _)| (*other == 0) != (index == 0))
            {
                peers += &if other == 0 {
                    let endpoint =
                        format!("endpoint {}:41641 persistent-keepalive 1", center.address());
                    format!(" peer {key} allowed-ips {VPN_NETWORK}.0/24 {endpoint}")
                } else {
                    format!(" peer {key} allowed-ips {VPN_NETWORK}.{}", other + 1)
                };
            }
            let script = format!(
                "mount -t tmpfs tmpfs /run && wireguard-go vpn && \
                 wg set vpn listen-port 41641 private-key vpn{index}.key {peers} && \
                 ip address add {VPN_NETWORK}.{}/24 dev vpn && ip link set vpn mtu {VPN_MTU} up",
                index + 1
            );
            let node = lab.node(index);
            let server =
                node.inside(|| Server::start(dir, &format!("vpn{index}"), &script)).unwrap();
            wait_ok("the VPN", || {
                ensure!(!node.net().ip("link show vpn up")?.is_empty(), server.output());
                Ok(())
            });
            server
        };
        (0..keys.len()).map(start).collect()
    }

    /// Writes a private key for a node, and returns the public one.
    fn create_key(dir: &Path, index: usize) -> String {
        let script = format!("wg genkey | tee vpn{index}.key | wg pubkey");
        harness::run(Command::new("sh").args(["-c", &script]).current_dir(dir))
            .unwrap()
            .trim()
            .to_owned()
    }

    /// Sends a datagram of this size to the example service, and waits for its response.
    fn exchange(from: &Probe, own: IpAddr, to: IpAddr, bytes: usize) -> anyhow::Result<()> {
        let socket = from.within(|| Ok(UdpSocket::bind((own, 0))?))?;
        socket.set_read_timeout(Some(FETCH_TIMEOUT))?;
        socket.send_to(&vec![0; bytes], (to, WEB_PORT))?;
        socket.recv(&mut [0; 1024])?;
        Ok(())
    }

    #[test]
    fn vpn_with_a_small_mtu_connects_workers_behind_routers() {
        if !harness::has_package("wireguard-go", "wireguard-go")
            || !harness::has_package("wg", "wireguard-tools")
        {
            return;
        }
        let Some(mut lab) = harness::lab() else { return };
        for _ in 0..3 {
            let index = lab.add_node().unwrap();
            lab.node(index).start_daemon().unwrap();
        }
        let _routers = [lab.add_router(1, Nat::Masquerade), lab.add_router(2, Nat::RandomPorts)]
            .map(Result::unwrap);
        let _vpn = start_vpn(&lab);
        let manager = lab.node(0);
        manager.run("init --advertise-addr vpn");
        let token = manager.run("join-token -q worker");
        for worker in &lab.nodes()[1..] {
            let join =
                format!("join --advertise-addr vpn --token {} {VPN_NETWORK}.1", token.trim());
            assert_eq!(worker.finish(&join, "").errors, "");
        }
        let tasks = start_connected_tasks(&lab, 3);

        // 1232 bytes fill a packet of the overlay network with IPv6, which does not fit into the VPN.
        for subnet in [SUBNET, SUBNET_V6] {
            let addresses = [&tasks[1], &tasks[2]].map(|task| task.address_in(subnet).unwrap());
            for bytes in [1232, 8000] {
                let subject = format!("{bytes} bytes in {subnet}");
                wait_ok(&subject, || exchange(&tasks[1], addresses[0], addresses[1], bytes));
            }
        }
        lab.wait_nodes_ready(3);
    }
}
