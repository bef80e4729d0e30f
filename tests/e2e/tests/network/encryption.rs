//! Traffic on an encrypted network is never visible between nodes, even if processes are killed.
//! The same capture shows the traffic of a plain network.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::capture::{Capture, VXLAN_PORT, WIREGUARD_PORT};
use harness::image::WEB_PORT;
use harness::{Lab, Node, Probe, Signal, TIMEOUT, uninterrupted, wait_ok, wait_until};

const NODES: usize = 3;
/// Timeout of an exchange.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Port of the tasks in these tests.
const PORT: u16 = 7777;

/// Larger than any TCP window.
const BULK_BYTES: usize = 20_000_000;

/// A unique text to search for in the captured packets.
fn marker(name: &str) -> String {
    let noise = std::fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap();
    format!("{name}:{}", noise.trim())
}

/// Creates a swarm with one manager, and loads the example image on each node.
fn form(lab: &mut Lab, init: &[&str]) -> Result<()> {
    lab.form_swarm_with(1, NODES - 1, init)?;
    lab.load_example("1")
}

/// Creates a network, and a service of the same name with one task per node on it.
fn start_network(lab: &Lab, network: &str, subnet: &str, options: &[&str]) -> Result<Vec<Probe>> {
    let create = ["network", "create", "-d", "overlay", "--subnet", subnet];
    lab.node(0).ctl(&[&create[..], options, &[network]].concat())?;
    let service = ["service", "create", "-d", "--mode", "global", "--restart-delay", "0s"];
    lab.node(0)
        .ctl(&[&service[..], &["--name", network, "--network", network, "web:1"]].concat())?;
    Probe::of_service(lab, 0, network, NODES)
}

/// VXLAN identifier of a network.
fn vni(lab: &Lab, network: &str) -> Result<u32> {
    let shown = lab.node(0).ctl_json(&["network", "inspect", network])?;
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
        socket.set_read_timeout(Some(ANSWER_MAX))?;
        Ok(socket)
    };
    let server = to.within(|| bind(to_address))?;
    let client = from.within(|| bind(any))?;
    client.send_to(text.as_bytes(), to_address)?;
    let (length, sender) =
        uninterrupted(|| server.recv_from(&mut received)).context("waiting for a datagram")?;
    ensure!(&received[..length] == text.as_bytes(), "another datagram");
    server.send_to(text.as_bytes(), sender)?;
    let length =
        uninterrupted(|| client.recv(&mut received)).context("waiting for a datagram back")?;
    ensure!(&received[..length] == text.as_bytes(), "another datagram back");

    let mut stream = Stream::open(from, to, to_address)?;
    stream.echo(text)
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
    let shown = lab.node(0).ctl_json(&["node", "inspect", node.name()])?;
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

/// Fields of a capture file from `tshark`; `None` with a message if it is not installed.
fn tshark(file: &Path, filter: &str, fields: &[&str]) -> Option<Vec<String>> {
    let mut command = Command::new("tshark");
    command.args(["-n", "-r"]).arg(file).args(["-Y", filter, "-T", "fields"]);
    for field in fields {
        command.args(["-e", field]);
    }
    let output = match command.output() {
        Ok(output) => output,
        Err(error) => {
            println!("missing: needs the tshark program (package tshark): {error}");
            return None;
        }
    };
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "tshark {filter}: {errors}");
    let text = String::from_utf8_lossy(&output.stdout);
    Some(text.lines().map(str::to_owned).collect())
}

fn sorted_unique(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    lines.dedup();
    lines
}

/// Subnets of the encrypted and of the plain network.
const ENCRYPTED_SUBNET: &str = "10.91.1.0/24";
const PLAIN_SUBNET: &str = "10.91.2.0/24";

#[test]
fn encrypted_networks_never_send_plaintext() {
    let Some(mut lab) = harness::lab_with(&["--wireguard-key-period", "10"]) else { return };
    let capture = lab.outside(Capture::start).unwrap();
    // The tasks of a node must not be replaced while its daemon is stopped.
    form(&mut lab, &["--disconnect-grace", "300s"]).unwrap();
    let secret = marker("secret");
    let plaintext = marker("plaintext");
    let encrypted =
        start_network(&lab, "encrypted", ENCRYPTED_SUBNET, &["--opt", "encrypted"]).unwrap();
    // Start immediately: packets that cannot be encrypted yet must wait or be dropped.
    wait_all_connected(&encrypted, ENCRYPTED_SUBNET, &secret);
    // Also test fragmented datagrams and segmentation offload.
    exchange_between_all(&encrypted, ENCRYPTED_SUBNET, &secret.repeat(100)).unwrap();
    let address = encrypted[1].address_in(ENCRYPTED_SUBNET).unwrap();
    let bulk = format!("/bytes/{BULK_BYTES}");
    let page = encrypted[0].get(SocketAddr::new(address, WEB_PORT), &bulk).unwrap();
    assert_eq!(page.len(), BULK_BYTES);
    let at = SocketAddr::new(address, PORT + 1);
    let mut stream = Stream::open(&encrypted[0], &encrypted[1], at).unwrap();
    stream.echo(&secret).unwrap();

    // For comparison: the same on a plain network.
    let plain = start_network(&lab, "plain", PLAIN_SUBNET, &[]).unwrap();
    wait_all_connected(&plain, PLAIN_SUBNET, &plaintext);

    // Traffic continues without the daemon and after its restart.
    let worker_task = encrypted.iter().find(|task| task.node != 0).unwrap();
    let peer_task = encrypted.iter().find(|task| task.node != worker_task.node).unwrap();
    let worker = lab.node(worker_task.node);
    worker.stop_daemon(Signal::KILL).unwrap();
    exchange_between_all(&encrypted, ENCRYPTED_SUBNET, &secret).unwrap();
    stream.echo(&secret).unwrap();
    worker.start_daemon().unwrap();
    exchange_between_all(&encrypted, ENCRYPTED_SUBNET, &secret).unwrap();
    // The daemon restarts a killed datapath.
    for node in lab.nodes() {
        kill_datapath(node).unwrap();
    }
    wait_all_connected(&encrypted, ENCRYPTED_SUBNET, &secret);
    stream.echo(&secret).unwrap();

    // Key rotations lose no packets, whatever the order in which nodes receive the new keys.
    let previous = wireguard_keys(&lab, lab.node(2)).unwrap();
    wait_ok("another active key", || {
        exchange_between_all(&encrypted, ENCRYPTED_SUBNET, &secret)
            .expect("no datagram is lost during key rotation");
        let keys = wireguard_keys(&lab, lab.node(2))?;
        ensure!(keys[0] != previous[0], "{keys:?}");
        Ok(())
    });
    exchange_between_all(&encrypted, ENCRYPTED_SUBNET, &secret).unwrap();
    stream.echo(&secret).unwrap();

    // Without its daemon and its datapath, a node sends nothing instead of plaintext.
    worker.stop_daemon(Signal::KILL).unwrap();
    kill_datapath(worker).unwrap();
    wait_until("the tunnel to stop", || {
        Ok(exchange(worker_task, peer_task, ENCRYPTED_SUBNET, &secret).is_err())
    });
    worker.start_daemon().unwrap();
    // The node may have been marked as down, and its task replaced.
    wait_ok("all tasks to reach each other again", || {
        let encrypted = Probe::of_service(&lab, 0, "encrypted", NODES)?;
        exchange_between_all(&encrypted, ENCRYPTED_SUBNET, &secret)
    });

    wait_ok("the nodes to match the endpoint table", || lab.node(0).ctl(&["network", "verify"]));

    check_capture(&lab, &capture, &secret, &plaintext);
}

/// Checks that the capture shows `plaintext` in VXLAN, but neither `secret` nor its network.
fn check_capture(lab: &Lab, capture: &Capture, secret: &str, plaintext: &str) {
    let encrypted_vni = vni(lab, "encrypted").unwrap();
    let plain_vni = vni(lab, "plain").unwrap();
    let nodes: Vec<IpAddr> = lab.nodes().iter().map(Node::address).collect();
    let ips = |senders: Vec<Ipv4Addr>| senders.into_iter().map(IpAddr::V4).collect::<Vec<_>>();
    assert!(capture.holding(plaintext) > 0, "the capture contains packets");
    let senders_on = |vni| ips(capture.senders(VXLAN_PORT, |datagram| datagram.vni() == Some(vni)));
    assert_eq!(senders_on(plain_vni), nodes, "the capture distinguishes networks");
    assert_eq!(capture.holding(secret), 0, "no frame contains the secret");
    assert_eq!(senders_on(encrypted_vni), [] as [IpAddr; 0]);
    assert_eq!(ips(capture.senders(WIREGUARD_PORT, |_| true)), nodes);

    let file = lab.dir().join("wire.pcap");
    capture.write(&file).unwrap();
    let Some(networks) = tshark(&file, "vxlan", &["vxlan.vni"]) else { return };
    // tshark can decode the VXLAN packets of the plain network.
    assert_eq!(sorted_unique(networks), [plain_vni.to_string()]);
    for protocol in ["tcp", "udp"] {
        let filter =
            format!("vxlan && {protocol}.port == {PORT} && frame contains \"{plaintext}\"");
        let inner = tshark(&file, &filter, &["ip.src"]).unwrap();
        // Outer and inner source address of each packet.
        assert!(!inner.is_empty(), "{protocol} in VXLAN");
        assert!(inner.iter().all(|line| line.contains(",10.91.2.")), "{inner:?}");
    }
    // WireGuard types: 1 is a handshake initiation, 2 its response, 4 data. No packet is malformed.
    let kinds = sorted_unique(tshark(&file, "wg", &["wg.type"]).unwrap());
    assert_eq!(kinds, ["1", "2", "4"]);
    let filter = format!("(udp.port == {WIREGUARD_PORT} && !wg) || (vxlan && _ws.malformed)");
    assert_eq!(tshark(&file, &filter, &["frame.number"]).unwrap(), [] as [&str; 0]);
}

#[test]
fn encrypt_all_applies_to_every_network() {
    let Some(mut lab) = harness::lab() else { return };
    let capture = lab.outside(Capture::start).unwrap();
    form(&mut lab, &["--encrypt-all"]).unwrap();
    let secret = marker("secret");
    let probes = start_network(&lab, "unmarked", ENCRYPTED_SUBNET, &[]).unwrap();
    wait_all_connected(&probes, ENCRYPTED_SUBNET, &secret);
    // With only one task, requests to the other nodes cross the ingress network.
    let publish = format!("published=8081,target={WEB_PORT}");
    let create = ["service", "create", "-d", "--name", "public", "--publish", &publish, "web:1"];
    lab.node(0).ctl(&create).unwrap();
    for node in lab.nodes() {
        wait_ok("a response from every node", || lab.fetch(node.address(), 8081, "/"));
    }
    // A node that was powered off has new keys.
    let previous = wireguard_keys(&lab, lab.node(2)).unwrap();
    lab.node_mut(2).power_off();
    lab.node_mut(2).power_on().unwrap();
    lab.node(2).start_daemon().unwrap();
    wait_ok("all tasks to reach each other again", || {
        let probes = Probe::of_service(&lab, 0, "unmarked", NODES)?;
        exchange_between_all(&probes, ENCRYPTED_SUBNET, &secret)
    });
    assert_ne!(wireguard_keys(&lab, lab.node(2)).unwrap()[0], previous[0]);

    let nodes: Vec<IpAddr> = lab.nodes().iter().map(Node::address).collect();
    let wireguard_senders = capture.senders(WIREGUARD_PORT, |_| true);
    assert_eq!(wireguard_senders.into_iter().map(IpAddr::V4).collect::<Vec<_>>(), nodes);
    assert_eq!(capture.senders(VXLAN_PORT, |_| true), [] as [Ipv4Addr; 0]);
    assert_eq!(capture.holding(&secret), 0);

    // The tunnel devices (`sw-t*`) are removed with the network's last task.
    lab.node(0).run("service rm unmarked public");
    for node in lab.nodes() {
        wait_ok("all tunnels to be removed", || {
            let links = ["-n", node.namespace(), "-o", "link"];
            let links = Command::new("ip").args(links).output()?.stdout;
            let links = String::from_utf8_lossy(&links).into_owned();
            ensure!(!links.contains(" sw-t"), links);
            Ok(())
        });
    }
}
