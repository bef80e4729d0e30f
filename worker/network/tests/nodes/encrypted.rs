//! Encrypted networks between nodes: plaintext is blocked first, and no traffic flows without the
//! tunnel process, which runs WireGuard in user space.

use swarm_network::ChangeKind;
use test_machine::{TIMEOUT, has_namespaces, until};
use tunnel::{DesiredTunnels, Tunnel};
use types::NetworkId;
use types::network::DATA_PATH_PORT_DEFAULT;

use crate::lab::{Lab, Underlay, eventually, ip, ip_shows, our_links};
use crate::overlay::assert_reaches;

/// The VXLAN network identifier that the lab gives to the first subnet of its first network.
const VNI: u32 = 4106;

/// The tunnel process of each node; `None` while it is stopped.
pub(crate) struct TunnelProcesses(Vec<Option<Tunnel>>);

impl TunnelProcesses {
    fn stopped(lab: &Lab) -> Self {
        Self(lab.nodes.iter().map(|_| None).collect())
    }

    pub(crate) fn start(lab: &Lab) -> Self {
        let mut processes = Self::stopped(lab);
        for node in 0..lab.nodes.len() {
            processes.restart(lab, node);
        }
        processes
    }

    fn stop(&mut self, node: usize) {
        self.0[node] = None;
    }

    /// Starts the process of a node, or restarts it as after a kill.
    fn restart(&mut self, lab: &Lab, node: usize) {
        self.stop(node);
        let tunnel = lab.nodes[node].namespace.inside(|| Tunnel::start(tunnel::PORT).unwrap());
        self.0[node] = Some(tunnel);
    }

    /// Applies the desired tunnels on all nodes.
    pub(crate) async fn connect_tunnels(&self, lab: &Lab) {
        for node in 0..lab.nodes.len() {
            // `verify` makes the node apply the latest endpoint table.
            lab.daemon(node).verify().await.unwrap();
            let without_keys = lab.daemon(node).encryption().borrow().clone();
            let desired = DesiredTunnels {
                keys: vec![lab.nodes[node].key.clone()],
                ..DesiredTunnels::clone(&without_keys.unwrap())
            };
            let Some(tunnel) = &self.0[node] else { continue };
            let failures = lab.nodes[node].namespace.inside(|| tunnel.update(&desired).len());
            assert_eq!(failures, 0);
            lab.daemon(node).reconcile_now().await.unwrap();
            lab.await_converged(node).await;
        }
    }
}

/// Checks connections in both directions between two containers with these addresses.
#[track_caller]
fn assert_connected(lab: &Lab, first: usize, second: usize, addresses: [&str; 2]) {
    for (from, to, address) in [(first, second, addresses[1]), (second, first, addresses[0])] {
        assert_reaches(lab, from, to, address);
    }
}

/// Waits until both reach each other. After a failure, neighbor entries may be outdated for a
/// moment.
fn await_connected(lab: &Lab, first: usize, second: usize, addresses: [&str; 2]) {
    for (from, to, address) in [(first, second, addresses[1]), (second, first, addresses[0])] {
        eventually("connection between containers", || {
            lab.container(from).reaches(lab.container(to), ip(address)).ok()
        });
    }
}

/// Whether node 0 drops its plaintext VXLAN packets with this VNI.
fn blocks_plaintext(lab: &Lab, vni: u32) -> bool {
    let to = std::net::SocketAddr::new(lab.nodes[1].address(), DATA_PATH_PORT_DEFAULT);
    let send = move || {
        let socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
        let [_, high, middle, low] = vni.to_be_bytes();
        // A VXLAN header: the flag for a valid VNI, and the VNI.
        socket.send_to(&[8, 0, 0, 0, high, middle, low, 0], to)
    };
    let sent = lab.nodes[0].namespace.inside(send);
    sent.is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// Waits until node 0 reports a problem, which must be the missing TAP device of [`VNI`].
async fn await_missing_device(lab: &Lab) {
    let start = std::time::Instant::now();
    let mut problems = Vec::new();
    while problems.is_empty() {
        assert!(start.elapsed() < TIMEOUT, "no problem is reported");
        problems = lab.daemon(0).verify().await.unwrap().unrepaired;
    }
    assert_eq!(problems, [format!("encrypted network has no tunnel device: sw-t{VNI}")]);
}

fn add_encrypted(lab: &mut Lab, subnets: &[&str]) -> NetworkId {
    lab.add_overlay_with(subnets, |spec| spec.encrypted = true)
}

#[tokio::test]
async fn encrypted_networks_use_both_address_families() {
    if !has_namespaces() {
        return;
    }
    // Of 1500 bytes, VXLAN takes 50, and WireGuard 60 over IPv4 or 80 over IPv6.
    for (underlay, mtu) in [(Underlay::Ipv4, "mtu 1390"), (Underlay::Ipv6, "mtu 1370")] {
        let mut lab = Lab::with_nodes(2, underlay);
        let web = add_encrypted(&mut lab, &["10.0.1.0/24 fd00:1::/64", "10.0.2.0/24"]);
        let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
        let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
        let in_second_subnet = lab.run_task(1, &[(web, "10.0.2.7/24")]).await;
        let processes = TunnelProcesses::start(&lab);
        processes.connect_tunnels(&lab).await;
        assert_connected(&lab, on_node_0, on_node_1, ["10.0.1.5", "10.0.1.6"]);
        assert_connected(&lab, on_node_0, on_node_1, ["fd00:1::5", "fd00:1::6"]);
        assert_connected(&lab, on_node_0, in_second_subnet, ["10.0.1.5", "10.0.2.7"]);
        let inside = lab.container(on_node_0);
        assert!(ip_shows(inside, "-o link show eth0", mtu), "{}", inside.ip("link"));
        let links = lab.nodes[0].namespace.ip("-o link show type vxlan");
        assert_eq!(links, "", "no plaintext tunnel");
    }
}

#[tokio::test]
async fn encrypted_network_needs_its_tunnel_and_survives_restarts_and_damage() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let web = add_encrypted(&mut lab, &["10.0.1.0/24"]);
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24")]).await;
    let also_on_node_0 = lab.run_task(0, &[(web, "10.0.1.7/24")]).await;
    let addresses = ["10.0.1.5", "10.0.1.6"];
    let mut processes = TunnelProcesses::stopped(&lab);
    let is_cut_off = |lab: &Lab| {
        lab.container(on_node_0).reaches(lab.container(on_node_1), ip("10.0.1.6")).is_err()
    };
    assert!(is_cut_off(&lab), "no tunnel process is running");
    assert_connected(&lab, on_node_0, also_on_node_0, ["10.0.1.5", "10.0.1.7"]);
    for node in 0..2 {
        processes.restart(&lab, node);
    }
    processes.connect_tunnels(&lab).await;
    await_connected(&lab, on_node_0, on_node_1, addresses);

    // Traffic continues while the daemon is replaced.
    lab.stop_daemon(0);
    assert_connected(&lab, on_node_0, on_node_1, addresses);
    lab.start_daemon(0);
    lab.send_endpoint_table();
    lab.await_converged(0).await;
    assert_connected(&lab, on_node_0, on_node_1, addresses);
    // The TAP device of `VNI` is still a port of the overlay bridge (`sw-o`).
    let device = format!("sw-t{VNI}");
    let node = &lab.nodes[0].namespace;
    assert!(ip_shows(node, &format!("-o link show {device}"), "master sw-o"));

    // The tunnel process is replaced: its device is created again and attached to the bridge.
    processes.stop(0);
    await_missing_device(&lab).await;
    assert!(is_cut_off(&lab));
    processes.restart(&lab, 0);
    processes.connect_tunnels(&lab).await;
    await_connected(&lab, on_node_0, on_node_1, addresses);

    // Another program removes the device from its bridge, and the rule that blocks plaintext.
    let node = &lab.nodes[0].namespace;
    node.ip(&format!("link set {device} nomaster"));
    let clear = || nft::plaintext_guard::PlaintextGuard::open_here().unwrap().clear().unwrap();
    assert!(node.inside(clear).changes > 0);
    lab.await_converged(0).await;
    assert!(blocks_plaintext(&lab, VNI));
    assert!(!blocks_plaintext(&lab, VNI + 1), "no encrypted network has this VNI");
    await_connected(&lab, on_node_0, on_node_1, addresses);
    let counts = lab.daemon(0).counts();
    for kind in [ChangeKind::Filter, ChangeKind::Link] {
        assert!(counts.repairs[&kind] > 0, "{counts:?}");
    }
    assert_eq!(counts.refusals, 0, "the kernel has accepted all changes");
}

#[tokio::test]
async fn tunnel_process_can_end_during_a_pass() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let web = add_encrypted(&mut lab, &["10.0.1.0/24"]);
    lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    lab.run_task(1, &[(web, "10.0.1.6/24")]).await;
    let mut processes = TunnelProcesses::start(&lab);
    for _ in 0..30 {
        processes.connect_tunnels(&lab).await;
        let tunnel = processes.0[0].take();
        let ending = std::thread::spawn(move || drop(tunnel));
        await_missing_device(&lab).await;
        ending.join().unwrap();
        processes.restart(&lab, 0);
    }
    assert_eq!(lab.daemon(0).counts().refusals, 0);
}

/// Without tasks on the node there are no tunnels, but plaintext stays blocked as long as the
/// network exists.
#[tokio::test]
async fn plaintext_stays_blocked_on_a_node_without_containers() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let web = add_encrypted(&mut lab, &["10.0.1.0/24"]);
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    lab.run_task(1, &[(web, "10.0.1.6/24")]).await;
    let processes = TunnelProcesses::start(&lab);
    processes.connect_tunnels(&lab).await;
    let node = &lab.nodes[0].namespace;
    assert!(our_links(node).contains(&format!("sw-t{VNI}")), "the TAP device");
    assert!(blocks_plaintext(&lab, VNI));
    let task = lab.tasks[on_node_0].task;
    lab.daemon(0).release(task).await.unwrap();
    processes.connect_tunnels(&lab).await;
    assert!(!node.ip("-o link").contains("sw-"), "{}", node.ip("-o link"));
    assert!(blocks_plaintext(&lab, VNI));
    lab.networks.clear();
    lab.send_endpoint_table();
    let start = std::time::Instant::now();
    while blocks_plaintext(&lab, VNI) {
        lab.await_converged(0).await;
        assert!(start.elapsed() < TIMEOUT, "it is still blocked");
    }
}

/// A daemon that is uninstalled after it has left its swarm makes no further pass.
#[tokio::test]
async fn rules_against_plaintext_end_with_the_last_tunnel() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    let web = add_encrypted(&mut lab, &["10.0.1.0/24"]);
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
    let mut processes = TunnelProcesses::start(&lab);
    processes.connect_tunnels(&lab).await;
    lab.daemon(0).release(lab.tasks[on_node_0].task).await.unwrap();
    lab.networks.clear();
    lab.send_endpoint_table();
    lab.daemon(0).flush().await.unwrap();
    assert!(blocks_plaintext(&lab, VNI), "the TAP device still exists");
    processes.stop(0);
    let has_device = || lab.nodes[0].namespace.ip("-o link").contains(&format!("sw-t{VNI}"));
    until("the end of the device", async || !has_device()).await;
    lab.daemon(0).verify().await.unwrap();
    assert!(!blocks_plaintext(&lab, VNI));
}
