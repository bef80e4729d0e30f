//! Traffic on an encrypted network is never visible between nodes, even if processes are killed.
//! The tests capture all packets between the nodes, and compare with a network without encryption.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::capture::{Capture, VXLAN_PORT, WIREGUARD_PORT};
use harness::image::{ImageRecipe, WEB_PORT};
use harness::lab::NO_ENCRYPTION;
use harness::site::Site;
use harness::{Lab, Node, Probe, Signal, TIMEOUT, run, uninterrupted, wait_ok, wait_until};

const NODES: usize = 3;
const MANAGER: usize = 0;
const DATAGRAM_TIMEOUT: Duration = Duration::from_secs(2);
/// Port of the tasks in these tests.
const PORT: u16 = 7777;
const ENCRYPTED_SUBNET: &str = "10.91.1.0/24";
const PLAIN_SUBNET: &str = "10.91.2.0/24";
/// Larger than any TCP window.
const BULK_BYTES: usize = 20_000_000;

/// A unique text to search for in the captured packets.
fn marker(name: &str) -> String {
    let noise = std::fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap();
    format!("{name}:{}", noise.trim())
}

/// Creates a swarm with one manager, and loads the example image on each node.
fn form_swarm(lab: &mut Lab, init_flags: &[&str]) -> Result<()> {
    lab.form_swarm_with(1, NODES - 1, init_flags)?;
    lab.load_example("1")
}

/// Creates a network, and a service of the same name with one task per node on it. Returns their
/// probes, which run code in the network namespaces of the tasks.
fn start_network(lab: &Lab, network: &str, subnet: &str, options: &[&str]) -> Result<Vec<Probe>> {
    let manager = lab.node(MANAGER);
    let create = ["network", "create", "-d", "overlay", "--subnet", subnet];
    manager.ctl(&[&create[..], options, &[network]].concat())?;
    let flags = format!("--mode global --restart-delay 0s --name {network} --network {network}");
    manager.run(&format!("service create -d {flags} web:1"));
    Probe::of_service(lab, MANAGER, network, NODES)
}

/// VXLAN identifier of a network.
fn vni(lab: &Lab, network: &str) -> Result<u32> {
    let shown = lab.node(MANAGER).ctl_json(&["network", "inspect", network])?;
    let vni = shown[0]["IPAM"]["Config"][0]["VNI"].as_u64();
    Ok(u32::try_from(vni.with_context(|| shown.to_string())?)?)
}

/// Sends a text to another task and back, over UDP and TCP.
fn exchange(from: &Probe, to: &Probe, subnet: &str, text: &str) -> Result<()> {
    let to_address = SocketAddr::new(to.address_in(subnet)?, PORT);
    let any = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
    let mut received = vec![0; usize::from(u16::MAX)];

    let bind = |at: SocketAddr| {
        let socket = UdpSocket::bind(at)?;
        socket.set_read_timeout(Some(DATAGRAM_TIMEOUT))?;
        Ok(socket)
    };
    let server = to.within(|| bind(to_address))?;
    let client = from.within(|| bind(any))?;
    client.send_to(text.as_bytes(), to_address)?;
    let (length, sender) =
        uninterrupted(|| server.recv_from(&mut received)).context("waiting for a datagram")?;
    ensure!(&received[..length] == text.as_bytes(), "a wrong datagram");
    server.send_to(text.as_bytes(), sender)?;
    let length =
        uninterrupted(|| client.recv(&mut received)).context("waiting for a datagram back")?;
    ensure!(&received[..length] == text.as_bytes(), "a wrong datagram back");

    Stream::open(from, to, to_address)?.echo(text)
}

/// Both ends of a TCP connection between two tasks.
struct Stream {
    client: TcpStream,
    server: TcpStream,
}

impl Stream {
    fn open(from: &Probe, to: &Probe, at: SocketAddr) -> Result<Self> {
        let listener = to.within(|| Ok(TcpListener::bind(at)?))?;
        let client = from.connect(at)?;
        let (server, _) = listener.accept()?;
        for end in [&client, &server] {
            end.set_nodelay(true)?;
            end.set_read_timeout(Some(TIMEOUT))?;
        }
        Ok(Self { client, server })
    }

    /// Sends a text back and forth. The kernel retransmits lost packets.
    fn echo(&mut self, text: &str) -> Result<()> {
        let mut received = vec![0; text.len()];
        self.client.write_all(text.as_bytes())?;
        self.server.read_exact(&mut received).context("waiting for the data")?;
        self.server.write_all(&received)?;
        self.client.read_exact(&mut received).context("waiting for the data back")?;
        ensure!(received == text.as_bytes(), "received different data");
        Ok(())
    }
}

/// Checks connections between all tasks, without retries.
fn exchange_between_all(probes: &[Probe], subnet: &str, text: &str) -> Result<()> {
    for from in probes {
        for to in probes.iter().filter(|to| to.node != from.node) {
            exchange(from, to, subnet, text)
                .with_context(|| format!("node {} to node {}", from.node, to.node))?;
        }
    }
    Ok(())
}

/// Waits until all tasks reach each other.
fn wait_all_connected(probes: &[Probe], subnet: &str, text: &str) {
    wait_ok("all tasks to reach each other", || exchange_between_all(probes, subnet, text));
}

/// The node's public keys as other nodes receive them, starting with the current one.
fn wireguard_keys(lab: &Lab, node: &Node) -> Result<Vec<String>> {
    let shown = lab.node(MANAGER).ctl_json(&["node", "inspect", node.name()])?;
    let keys =
        shown[0]["Description"]["WireGuardKeys"].as_array().with_context(|| shown.to_string())?;
    Ok(keys.iter().filter_map(|key| Some(key.as_str()?.to_owned())).collect())
}

/// Kills the datapath, the process that encrypts the node's traffic with WireGuard.
fn kill_datapath(node: &Node) -> Result<()> {
    let pids = node.pids_of("swarm-datapath")?;
    ensure!(pids.len() == 1, "datapath processes on {}: {pids:?}", node.name());
    node.signal(pids[0], Signal::KILL)
}

/// The fields of those packets in a capture file that match the filter, one line per packet.
fn tshark(file: &Path, filter: &str, fields: &[&str]) -> Vec<String> {
    let mut command = Command::new("tshark");
    command.args(["-n", "-r"]).arg(file).args(["-Y", filter, "-T", "fields"]);
    for field in fields {
        command.args(["-e", field]);
    }
    run(&mut command).unwrap().lines().map(str::to_owned).collect()
}

fn sorted_unique(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    lines.dedup();
    lines
}

/// Asserts that exactly the nodes of the lab have these addresses.
fn assert_all_nodes(lab: &Lab, senders: Vec<Ipv4Addr>) {
    let nodes: Vec<IpAddr> = lab.nodes().iter().map(Node::address).collect();
    assert_eq!(senders.into_iter().map(IpAddr::V4).collect::<Vec<_>>(), nodes);
}

#[test]
fn encrypted_networks_never_send_plaintext() {
    // Keys rotate every 10 seconds, so that the test sees a rotation.
    let Some(mut lab) = harness::lab_with(&["--wireguard-key-period", "10"]) else { return };
    let capture = lab.outside(Capture::start).unwrap();
    // The tasks of a node must not be replaced while its daemon is stopped.
    form_swarm(&mut lab, &["--disconnect-grace", "300s", NO_ENCRYPTION]).unwrap();
    let confidential = marker("secret");
    let plaintext = marker("plaintext");
    let encrypted_tasks =
        start_network(&lab, "encrypted", ENCRYPTED_SUBNET, &["--opt", "encrypted"]).unwrap();
    // Start immediately: packets that cannot be encrypted yet must wait or be dropped.
    wait_all_connected(&encrypted_tasks, ENCRYPTED_SUBNET, &confidential);
    // A text that exceeds the MTU also tests fragmented datagrams and segmentation offload.
    exchange_between_all(&encrypted_tasks, ENCRYPTED_SUBNET, &confidential.repeat(100)).unwrap();
    let address = encrypted_tasks[1].address_in(ENCRYPTED_SUBNET).unwrap();
    let bulk_path = format!("/bytes/{BULK_BYTES}");
    let page = encrypted_tasks[0].get(SocketAddr::new(address, WEB_PORT), &bulk_path).unwrap();
    assert_eq!(page.len(), BULK_BYTES);
    // This stream stays open, so it must leave `PORT` to the exchanges.
    let stream_address = SocketAddr::new(address, PORT + 1);
    let mut stream =
        Stream::open(&encrypted_tasks[0], &encrypted_tasks[1], stream_address).unwrap();
    stream.echo(&confidential).unwrap();

    // For comparison: the same on a plain network.
    let plain_tasks = start_network(&lab, "plain", PLAIN_SUBNET, &[]).unwrap();
    wait_all_connected(&plain_tasks, PLAIN_SUBNET, &plaintext);

    // Traffic continues without the daemon and after its restart.
    let worker_task = encrypted_tasks.iter().find(|task| task.node != 0).unwrap();
    let peer_task = encrypted_tasks.iter().find(|task| task.node != worker_task.node).unwrap();
    let worker = lab.node(worker_task.node);
    worker.stop_daemon(Signal::KILL).unwrap();
    exchange_between_all(&encrypted_tasks, ENCRYPTED_SUBNET, &confidential).unwrap();
    stream.echo(&confidential).unwrap();
    worker.start_daemon().unwrap();
    exchange_between_all(&encrypted_tasks, ENCRYPTED_SUBNET, &confidential).unwrap();
    // The daemon restarts a killed datapath.
    for node in lab.nodes() {
        kill_datapath(node).unwrap();
    }
    wait_all_connected(&encrypted_tasks, ENCRYPTED_SUBNET, &confidential);
    stream.echo(&confidential).unwrap();

    // Key rotations lose no packets, whatever the order in which nodes receive the new keys.
    let previous = wireguard_keys(&lab, lab.node(2)).unwrap();
    wait_ok("another active key", || {
        // A lost datagram must fail the test, instead of causing another attempt.
        exchange_between_all(&encrypted_tasks, ENCRYPTED_SUBNET, &confidential)
            .expect("no datagram is lost during key rotation");
        let keys = wireguard_keys(&lab, lab.node(2))?;
        ensure!(keys[0] != previous[0], "{keys:?}");
        Ok(())
    });
    exchange_between_all(&encrypted_tasks, ENCRYPTED_SUBNET, &confidential).unwrap();
    stream.echo(&confidential).unwrap();

    // Without its daemon and its datapath, a node sends nothing instead of plaintext.
    worker.stop_daemon(Signal::KILL).unwrap();
    kill_datapath(worker).unwrap();
    wait_until("the tunnel to stop", || {
        Ok(exchange(worker_task, peer_task, ENCRYPTED_SUBNET, &confidential).is_err())
    });
    worker.start_daemon().unwrap();
    wait_ok("all tasks to reach each other again", || {
        let encrypted_tasks = Probe::of_service(&lab, MANAGER, "encrypted", NODES)?;
        exchange_between_all(&encrypted_tasks, ENCRYPTED_SUBNET, &confidential)
    });

    wait_ok("the nodes to match the endpoint table", || {
        lab.node(MANAGER).ctl(&["network", "verify"])
    });

    check_capture(&lab, &capture, &confidential, &plaintext);
}

/// Checks that the capture shows `plaintext` in VXLAN, but neither `confidential` nor its network.
fn check_capture(lab: &Lab, capture: &Capture, confidential: &str, plaintext: &str) {
    let encrypted_vni = vni(lab, "encrypted").unwrap();
    let plain_vni = vni(lab, "plain").unwrap();
    assert!(capture.holding(plaintext) > 0, "some frames must contain the plaintext");
    assert_eq!(capture.holding(confidential), 0, "no frame may contain the confidential text");
    let senders_on = |vni| capture.senders(VXLAN_PORT, |datagram| datagram.vni() == Some(vni));
    assert_all_nodes(lab, senders_on(plain_vni));
    assert!(senders_on(encrypted_vni).is_empty(), "the encrypted network must not use plain VXLAN");
    assert_all_nodes(lab, capture.senders(WIREGUARD_PORT, |_| true));

    if !harness::has_package("tshark", "tshark") {
        return;
    }
    let file = lab.dir().join("wire.pcap");
    capture.write(&file).unwrap();
    // tshark can decode the VXLAN packets of the plain network.
    assert_eq!(sorted_unique(tshark(&file, "vxlan", &["vxlan.vni"])), [plain_vni.to_string()]);
    for protocol in ["tcp", "udp"] {
        let filter =
            format!("vxlan && {protocol}.port == {PORT} && frame contains \"{plaintext}\"");
        let sources = tshark(&file, &filter, &["ip.src"]);
        assert!(!sources.is_empty(), "{protocol} in VXLAN");
        // Each line has the outer source address, and then the inner one in the plain subnet.
        assert!(sources.iter().all(|line| line.contains(",10.91.2.")), "{sources:?}");
    }
    // WireGuard types: 1 is a handshake initiation, 2 its response, 4 data.
    assert_eq!(sorted_unique(tshark(&file, "wg", &["wg.type"])), ["1", "2", "4"]);
    let malformed = format!("(udp.port == {WIREGUARD_PORT} && !wg) || (vxlan && _ws.malformed)");
    assert_eq!(tshark(&file, &malformed, &["frame.number"]), Vec::<String>::new());
}

#[test]
fn new_swarm_encrypts_every_network() {
    let Some(mut lab) = harness::lab() else { return };
    let capture = lab.outside(Capture::start).unwrap();
    form_swarm(&mut lab, &[]).unwrap();
    let confidential = marker("secret");
    let probes = start_network(&lab, "unmarked", ENCRYPTED_SUBNET, &[]).unwrap();
    wait_all_connected(&probes, ENCRYPTED_SUBNET, &confidential);
    // With only one task, requests to the other nodes cross the ingress network.
    let port = 8081;
    lab.node(MANAGER).run(&format!("service create -d --name public -p {port}:{WEB_PORT} web:1"));
    for node in lab.nodes() {
        wait_ok("a response from every node", || lab.fetch(node.address(), port, "/"));
    }
    // A node that was powered off has new keys.
    let previous = wireguard_keys(&lab, lab.node(2)).unwrap();
    lab.node_mut(2).power_off();
    lab.node_mut(2).power_on().unwrap();
    lab.node(2).start_daemon().unwrap();
    wait_ok("all tasks to reach each other again", || {
        let probes = Probe::of_service(&lab, MANAGER, "unmarked", NODES)?;
        exchange_between_all(&probes, ENCRYPTED_SUBNET, &confidential)
    });
    assert_ne!(wireguard_keys(&lab, lab.node(2)).unwrap()[0], previous[0]);

    assert_all_nodes(&lab, capture.senders(WIREGUARD_PORT, |_| true));
    assert_eq!(capture.senders(VXLAN_PORT, |_| true), [] as [Ipv4Addr; 0]);
    assert_eq!(capture.holding(&confidential), 0);

    // The tunnel devices (`sw-t*`) are removed with the network's last task.
    lab.node(MANAGER).run("service rm unmarked public");
    for node in lab.nodes() {
        wait_ok("all tunnels to be removed", || {
            let links = run(Command::new("ip").args(["-n", node.namespace(), "-o", "link"]))?;
            ensure!(!links.contains(" sw-t"), links);
            Ok(())
        });
    }
}

/// Drops the incoming packets to a UDP port of a node, until [`open_ports`].
fn close_port(node: &Node, port: u16) {
    let chain = format!("type filter hook input priority 0; udp dport {port} drop;");
    node.net().run("nft", &format!("table inet test {{ chain in {{ {chain} }}; }}")).unwrap();
}

fn open_ports(node: &Node) {
    node.net().run("nft", "delete table inet test").unwrap();
}

#[test]
fn link_between_nodes_of_a_new_swarm_shows_nothing() {
    let Some(mut lab) = harness::lab() else { return };
    let capture = lab.outside(Capture::start).unwrap();
    lab.form_swarm(1, 1).unwrap();
    let manager = lab.node(MANAGER);
    // Only the manager has the image, which contains this message of busybox.
    let in_image = "BusyBox is copyrighted by many authors";
    let archive = lab.dir().join("image.tar");
    harness::image::write_archive(&ImageRecipe::busybox(), &archive).unwrap();
    let program = std::fs::read(harness::busybox::PROGRAM).unwrap();
    assert!(program.windows(in_image.len()).any(|window| window == in_image.as_bytes()));
    manager.run(&format!("image load -i {}", archive.display()));
    let [page, logged, name] = ["marked-page", "marked-log", "marked-name"];
    manager.run("network create net");
    manager.run("update --route-constraint node.role==manager");
    let script =
        format!("echo {page} > /index.html; echo {logged}; exec busybox httpd -f -p 80 -h /");
    let create = |flags: &str| {
        let line = format!("service create -d --network net {flags} busybox:1 /bin/busybox sh -c");
        manager.ctl(&[&harness::words(&line)[..], &[&script]].concat()).unwrap();
    };
    create(&format!(
        "--name {name} --constraint node.role==worker -p 8080:80 --route site.test,port=80,tls=off"
    ));
    create("--name client --constraint node.role==manager");
    let client = &Probe::of_service(&lab, MANAGER, "client", 1).unwrap()[0];
    wait_until("the page for a task", || {
        let address = *client.addresses_of(name)?.first().context("no address")?;
        Ok(client.get(SocketAddr::new(address, 80), "/")?.contains(page))
    });
    // The manager is its own visitor, so that only the way to the task crosses the link.
    wait_until("the page of the route", || {
        Ok(manager
            .inside(|| Site::http("site.test").get(manager.address(), "/", &[]))?
            .contains(page))
    });
    manager.wait_printed(&format!("service logs {name}"), logged);
    for text in [page, logged, name, in_image] {
        assert_eq!(capture.holding(text), 0, "{text}");
    }
    // The capture does see what is not encrypted: the response to a client outside of the swarm.
    wait_ok("the published port", || lab.fetch(manager.address(), 8080, "/"));
    wait_until("the captured page", || Ok(capture.holding(page) > 0));
}

#[test]
fn machine_only_joins_if_both_ports_are_open() {
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 0).unwrap();
    let index = lab.add_node().unwrap();
    let [manager, worker] = [lab.node(MANAGER), lab.node(index)];
    worker.start_daemon().unwrap();
    let token = manager.run("join-token -q worker");
    let join = format!("join --token {} {}", token.trim(), manager.address());
    for (closed, other, name) in [(worker, manager, "machine"), (manager, worker, "manager")] {
        close_port(closed, WIREGUARD_PORT);
        let refusal = worker.refuses(&join, &format!("51820/udp of this {name} do not arrive"));
        assert!(refusal.errors.contains(&other.address().to_string()), "{refusal:?}");
        open_ports(closed);
    }
    let _vpn = worker.inside(|| Ok(UdpSocket::bind(("0.0.0.0", WIREGUARD_PORT))?)).unwrap();
    worker.refuses(&join, "swarmctl update --wireguard-port");
    assert_eq!(manager.run("node ls -q").lines().count(), 1);
    manager.run("update --wireguard-port 51821");
    assert_eq!(worker.finish(&join, "").errors, "");
    lab.wait_nodes_ready(2);
}

#[test]
fn running_swarm_is_encrypted_and_frees_its_port_without_a_restart() {
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(lab) = harness::plain_swarm(2, NODES - 2) else { return };
    // The requests go to a manager that does not lead.
    let manager = lab.node(1);
    let tasks = start_network(&lab, "old", PLAIN_SUBNET, &[]).unwrap();
    manager.run(&format!("service create -d --name public -p 8081:{WEB_PORT} web:1"));
    let wait_published = |port: u16| {
        for node in lab.nodes() {
            wait_until("a large response from every node", || {
                Ok(lab.fetch(node.address(), port, "/bytes/100000")?.len() == 100_000)
            });
        }
    };
    wait_published(8081);
    wait_all_connected(&tasks, PLAIN_SUBNET, "plain");
    let address = SocketAddr::new(tasks[1].address_in(PLAIN_SUBNET).unwrap(), PORT + 1);
    let mut stream = Stream::open(&tasks[0], &tasks[1], address).unwrap();
    let list_tasks = || {
        sorted_unique(manager.run("service ps -q old public").lines().map(str::to_owned).collect())
    };
    let before = list_tasks();

    close_port(lab.node(2), WIREGUARD_PORT);
    manager.refuses("update --encrypt-all", "n3: packets from n");
    assert!(manager.run("info").contains("Encrypt All Networks: false"));
    open_ports(lab.node(2));
    manager.run("update --encrypt-all");
    wait_ok("all nodes to have the change", || manager.ctl(&["network", "verify"]));
    let capture = lab.outside(Capture::start).unwrap();
    // This text needs several packets, which must respect the smaller MTU.
    let confidential = marker("secret");
    let text = confidential.repeat(100);
    wait_all_connected(&tasks, PLAIN_SUBNET, &text);
    stream.echo(&text).unwrap();
    wait_published(8081);

    // The command in the refusal frees the port for a service.
    let publish = format!("service create -d --name vpn -p {WIREGUARD_PORT}:{WEB_PORT}/udp web:1");
    let refusal = manager.refuses(&publish, "reserved for encrypted networks").errors;
    manager.run(refusal.split('`').nth(1).unwrap().strip_prefix("swarmctl ").unwrap());
    manager.run(&publish);
    for node in lab.nodes() {
        let at = SocketAddr::new(node.address(), WIREGUARD_PORT);
        wait_ok("the service at the former port", || {
            lab.outside(|| harness::probe::whoami_udp(at))
        });
    }
    wait_all_connected(&tasks, PLAIN_SUBNET, &text);
    stream.echo(&text).unwrap();
    manager.refuses("update --wireguard-port 51820", "service vpn publishes 51820/udp");

    assert_eq!(list_tasks(), before);
    assert_eq!(capture.holding(&confidential), 0);
    assert_eq!(
        capture.senders(VXLAN_PORT, |datagram| datagram.vni().is_some_and(|vni| vni != 0)),
        [] as [Ipv4Addr; 0]
    );
}
