//! Networks of local containers: before the machine joins a swarm, in it, and after it leaves.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use harness::busybox::PROGRAM as BUSYBOX;
use harness::image::ImageRecipe;
use harness::{Lab, Node, Probe, Signal, has_containers, wait_ok};

mod options;
mod removal;

/// Timeout of connecting to a container, and of each read.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);

const ECHO_PORT: u16 = 7070;
/// Keeps a container running.
const SLEEP: &str = "exec busybox sleep 1000";

/// A machine with a daemon and the image `busybox:1`, or `None` if the test is skipped.
fn lab_without_swarm() -> Option<Lab> {
    let mut lab = if has_containers() { harness::lab()? } else { return None };
    lab.add_node().unwrap();
    lab.node(0).start_daemon().unwrap();
    lab.load_image(&ImageRecipe::busybox()).unwrap();
    Some(lab)
}

/// Starts a container of `busybox:1` in the background, with a shell command.
fn run_container(node: &Node, options: &str, command: &str) {
    let image_and_command = vec!["busybox:1", BUSYBOX, "sh", "-c", command];
    node.ctl(&[vec!["run", "-d"], harness::words(options), image_and_command].concat()).unwrap();
}

/// The probe of a local container on node 0. Its stored definition is named after the container ID.
fn probe(lab: &Lab, name: &str) -> Probe {
    let dir = lab.node(0).state_dir().join("worker/local");
    let name_field = format!("\"name\":\"{name}\"");
    let files = std::fs::read_dir(dir).unwrap().flatten();
    // The daemon may replace a file during the search, so unreadable files are skipped.
    let has_name = |path: &PathBuf| {
        std::fs::read_to_string(path).is_ok_and(|content| content.contains(&name_field))
    };
    let file = files.map(|file| file.path()).find(has_name).unwrap();
    let id = file.file_stem().unwrap().to_string_lossy();
    Probe::of_task(lab, 0, &id, name).unwrap()
}

/// Waits until a name leads to the server `web`.
fn wait_web_page(from: &Probe, host: &str) {
    let page = wait_ok(&format!("a page of {host}"), || {
        let addresses = from.addresses_of(host)?;
        let address = addresses.first().context("the name is unknown")?;
        from.get(SocketAddr::new(*address, 80), "/")
    });
    assert_eq!(page.trim(), "hello");
}

/// Connects to a port that is published on 127.0.0.1 only.
fn connect(node: &Node, port: u16) -> TcpStream {
    let at = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let stream = wait_ok("a connection to the published port", || {
        node.inside(|| Ok(TcpStream::connect_timeout(&at, CONNECTION_TIMEOUT)?))
    });
    stream.set_read_timeout(Some(CONNECTION_TIMEOUT)).unwrap();
    stream
}

/// Checks that an echo server still responds on the same connection.
#[track_caller]
fn assert_echo(stream: &mut TcpStream) {
    stream.write_all(b"ping\n").unwrap();
    let mut reply = [0; 5];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"ping\n");
}

/// Starts containers on two user-defined networks and on the default bridge.
fn start_containers(node: &Node) {
    node.run("network create --subnet 10.70.0.0/24 front");
    node.run("network create back");
    let serve = "echo hello > index.html; exec busybox httpd -f -p 80";
    let options = "--network front --network-alias www -p 127.0.0.1:8080:80";
    run_container(node, &format!("--name web {options}"), serve);
    run_container(node, "--name client --network front", SLEEP);
    run_container(node, "--name stranger --network back", SLEEP);
    let echo = "exec busybox nc -l -p 7 -e /bin/busybox cat";
    run_container(node, &format!("--name echo -p 127.0.0.1:{ECHO_PORT}:7"), echo);
    run_container(node, "--name plain --link echo:server", SLEEP);
}

/// `network inspect` and `inspect` of a container show the same endpoint ID.
fn check_endpoint_ids(node: &Node) {
    let id = node.run("inspect --format {{.NetworkSettings.Networks.back.EndpointID}} stranger");
    let network = node.run("network inspect back");
    assert_eq!(id.trim().len(), 64, "an ID has 64 digits: {id}");
    assert!(network.contains(id.trim()), "{network}");
}

/// The error for a conflict names the container or network that causes it.
fn check_refusals(node: &Node) {
    node.refuses("network rm front", "in use by client, web");
    node.refuses("network create front", "already exists");
    let overlapping = "network create --subnet 10.70.0.128/25 other";
    node.refuses(overlapping, "which network front uses");
    let publishing = "run --rm -p 8080:80 busybox:1 /bin/busybox true";
    node.refuses(publishing, "is in use by container web");
}

/// A container keeps its port if a service later publishes the same one, and the user is warned.
fn check_container_keeps_its_port(lab: &Lab) {
    let node = lab.node(0);
    let serve = "echo shop > index.html; exec busybox httpd -f -p 80";
    run_container(node, "--name shop -p 8090:80", serve);
    let create =
        "service create --name mesh -p 8090:80 --stop-signal KILL busybox:1 /bin/busybox httpd -f";
    let warning = node.finish(create, "").errors;
    assert!(warning.contains("8090/tcp reach container shop"), "{warning}");
    node.wait_printed("doctor", "reach container shop on this node, and not service mesh");
    node.run("restart -t 0 shop");
    let page = wait_ok("the page of the container", || lab.fetch(node.address(), 8090, "/"));
    assert_eq!(page.trim(), "shop");
    node.run("stop -t 0 shop");
    node.refuses("start shop", "is in use by service mesh");
    node.run("service rm mesh");
    node.run("rm -f shop");
}

#[test]
fn local_networks_survive_restart_init_and_leave() {
    let Some(lab) = lab_without_swarm() else { return };
    let node = lab.node(0);
    start_containers(node);
    // This connection to the container `echo` must survive all following steps.
    let mut stream = connect(node, ECHO_PORT);
    assert_echo(&mut stream);
    let [client, stranger, plain] = ["client", "stranger", "plain"].map(|name| probe(&lab, name));
    for host in ["web", "www", "web.front"] {
        wait_web_page(&client, host);
    }
    assert!(stranger.addresses_of("web").unwrap().is_empty());
    // On the default bridge, only links have names.
    assert!(plain.addresses_of("client").unwrap().is_empty());
    assert!(!plain.addresses_of("server").unwrap().is_empty());
    // `web` is published at port 8080 of the loopback address only. `connect` asserts its success.
    drop(connect(node, 8080));
    let outside = lab.fetch(node.address(), 8080, "/");
    assert!(outside.is_err(), "{outside:?}");
    check_refusals(node);
    check_endpoint_ids(node);

    node.run("network connect --ip 10.70.0.77 front stranger");
    wait_web_page(&stranger, "web");
    let address: IpAddr = "10.70.0.77".parse().unwrap();
    assert_eq!(stranger.address_in("10.70.0.0/24").unwrap(), address);
    node.run("network disconnect back stranger");
    wait_web_page(&stranger, "web");

    node.stop_daemon(Signal::KILL).unwrap();
    node.start_daemon().unwrap();
    assert_echo(&mut stream);
    wait_web_page(&client, "web");
    node.run(&format!("init --advertise-addr {}", node.address()));
    assert_echo(&mut stream);
    wait_web_page(&client, "www");
    check_container_keeps_its_port(&lab);
    // In a swarm, even a bridge network has the scope `swarm`, unless `--scope local` is given.
    node.run("network create -d bridge shared");
    node.run("network create --scope local mine");
    let scopes = node.run("network ls --format {{.Name}}/{{.Scope}}");
    for expected in ["front/local", "mine/local", "shared/swarm", "ingress/swarm"] {
        assert!(scopes.contains(expected), "{scopes}");
    }
    node.run("leave --force");
    assert_echo(&mut stream);
    wait_web_page(&client, "web");
    node.run("rm -f web client stranger");
    node.run("network prune --force");
    // Only the predefined networks remain: `bridge`, `host` and `none`.
    let remaining = node.run("network ls -q");
    assert_eq!(remaining.lines().count(), 3, "{remaining}");
    assert_echo(&mut stream);
}

#[test]
fn network_commands_do_only_what_was_requested() {
    let Some(lab) = lab_without_swarm() else { return };
    let node = lab.node(0);
    // The first check needs a network that is older than the swarm.
    node.run("network create early");
    // The checks also show that containers start in a swarm that has only a loopback address.
    node.run("init --advertise-addr 127.0.0.1");
    harness::cases!(
        node,
        [
            removal::names_of_both_scopes_are_not_confused,
            removal::network_rm_keeps_other_and_used_networks,
            removal::network_prune_keeps_used_and_unselected_networks,
        ]
    );
    options::unspecified_address_publishes_one_family(&lab);
    options::names_have_only_the_families_of_their_network(&lab);
    options::network_none_excludes_other_networks(node);
    options::requested_sysctls_are_kept(node);
}
