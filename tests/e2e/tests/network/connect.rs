//! `network connect` and `disconnect` for running tasks, their DNS options, and their host ports.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context as _, ensure};
use harness::image::WEB_PORT;
use harness::{Lab, Probe, Signal, wait_ok, wait_until};

const MANAGER: usize = 0;
/// Subnet of the network under test.
const SUBNET: &str = "10.60.0.0/24";

#[track_caller]
fn assert_refused(lab: &Lab, command: &str, expected: &str) {
    assert_eq!(lab.node(MANAGER).refuses(command, expected).code, 1, "{command}");
}

/// Waits until the only task of a service runs, and returns a probe of its network namespace.
fn wait_task(lab: &Lab, service: &str) -> Probe {
    Probe::of_service(lab, MANAGER, service, 1).unwrap().remove(0)
}

/// Waits until the task has an address in the subnet.
fn wait_address(task: &Probe, subnet: &str) -> IpAddr {
    wait_ok("an address on the network", || task.address_in(subnet))
}

/// Waits until `client` gets a response from `address`, which must come from `server`.
fn wait_reachable(client: &Probe, address: IpAddr, server: &Probe) {
    let at = SocketAddr::new(address, WEB_PORT);
    let whoami = wait_ok("a response over the network", || client.whoami(at));
    assert_eq!(whoami["host"], server.hostname());
}

/// Waits until a name resolves to these addresses.
fn wait_resolves(task: &Probe, name: &str, wanted: &[IpAddr]) {
    wait_ok(&format!("{name} to resolve to {wanted:?}"), || {
        let found = task.addresses_of(name)?;
        ensure!(found == wanted, "{found:?}");
        Ok(())
    });
}

fn check_refusals(lab: &Lab) {
    assert_refused(lab, "network connect plain bare.1", "is not attachable");
    assert_refused(lab, "network connect ingress bare.1", "is not attachable");
    assert_refused(lab, "network connect bridge bare.1", "predefined network");
    assert_refused(lab, "network connect nowhere bare.1", "nowhere not found");
    assert_refused(lab, "network connect side missing.1", "missing.1 not found");
    assert_refused(lab, "network connect side hosted.1", "cannot be combined with others");
    let ip = "network connect side bare.1 --ip";
    assert_refused(lab, &format!("{ip} 10.61.0.9"), "is not in a subnet of network side");
    assert_refused(lab, &format!("{ip} 10.60.0.1"), "not an available address of network side");
    let alias = "network connect side bare.1 --alias a_";
    assert_refused(lab, alias, "must be valid as a DNS name component");
    assert_refused(lab, "network disconnect side bare.1", "is not connected to network side");
    assert_refused(lab, "network disconnect plain attached.1", "update the service with");
}

#[test]
fn running_tasks_are_connected_and_disconnected() {
    let Some(lab) = harness::swarm(1, 1) else { return };
    lab.node(MANAGER).run(&format!("network create --attachable --subnet {SUBNET} side"));
    lab.node(MANAGER).run("network create --subnet 10.61.0.0/24 plain");
    // The service `bare` has no network, `attached` is on `plain`, and `hosted` on the host's.
    let create = "service create -d --constraint";
    lab.node(MANAGER).run(&format!("{create} node.hostname==n1 --name bare web:1"));
    let options = "--name attached --network plain web:1";
    lab.node(MANAGER).run(&format!("{create} node.hostname==n2 {options}"));
    let host = "--name hosted --network host --env PORT=9999 web:1";
    lab.node(MANAGER).run(&format!("{create} node.hostname==n1 {host}"));
    let bare = wait_task(&lab, "bare");
    let attached = wait_task(&lab, "attached");
    wait_task(&lab, "hosted");
    check_refusals(&lab);

    // The hostname of a task is the short ID of its container.
    let container = attached.hostname();
    lab.node(MANAGER).run(&format!("network connect side {container}"));
    lab.node(MANAGER).run("network connect --alias probe --ip 10.60.0.77 side bare.1");
    assert_refused(&lab, "network connect side bare.1", "is already connected to network side");
    assert_refused(&lab, "network rm side", "in use by task");
    let bare_address: IpAddr = "10.60.0.77".parse().unwrap();
    let attached_address = wait_address(&attached, SUBNET);
    assert_eq!(wait_address(&bare, SUBNET), bare_address);
    wait_resolves(&attached, "probe", &[bare_address]);
    wait_resolves(&attached, "bare.1", &[bare_address]);
    wait_resolves(&bare, "attached.1.side", &[attached_address]);
    wait_reachable(&attached, bare_address, &bare);
    wait_reachable(&bare, attached_address, &attached);

    // Attachments and names survive the kill of the daemons.
    for node in [0, 1] {
        lab.node(node).stop_daemon(Signal::KILL).unwrap();
        lab.node(node).start_daemon().unwrap();
    }
    wait_reachable(&attached, bare_address, &bare);
    wait_resolves(&attached, "probe", &[bare_address]);
    assert_eq!(wait_task(&lab, "bare").pid, bare.pid);
    assert_eq!(wait_task(&lab, "attached").pid, attached.pid);

    lab.node(MANAGER).run("network disconnect side bare.1");
    wait_until("the interface to be removed", || Ok(bare.address_in(SUBNET).is_err()));
    wait_resolves(&attached, "probe", &[]);
    // The network's devices are removed with the last task.
    lab.node(MANAGER).run("service rm attached");
    wait_ok("the network to be unused", || lab.node(MANAGER).ctl(&["network", "rm", "side"]));
}

/// Starts a DNS server outside the cluster that returns the same IPv4 address for every name.
fn start_name_server(lab: &Lab) -> IpAddr {
    let [address, _ipv6] = lab.outside_addresses();
    serve_names(lab.outside(|| Ok(UdpSocket::bind((address, 53))?)).unwrap());
    address
}

/// Answers DNS queries of type A with 192.0.2.53, and all other queries without a record.
fn serve_names(socket: UdpSocket) {
    std::thread::spawn(move || {
        let mut packet = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            // A question follows the 12 bytes of the header: a name up to a zero, a type, a class.
            let question = &packet[12..length];
            let name_end = question.iter().position(|byte| *byte == 0).unwrap_or(0);
            let is_type_a = question[name_end + 2] == 1;
            let question = &question[..name_end + 5];
            let answer_count = u8::from(is_type_a);
            // The ID of the query, the flags of a successful response, and the four record counts.
            let mut reply = packet[..2].to_vec();
            reply.extend([0x81, 0x80, 0, 1, 0, answer_count, 0, 0, 0, 0]);
            reply.extend(question);
            if is_type_a {
                // Name of the question, type A, class IN, TTL 1 s, length 4.
                reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 192, 0, 2, 53]);
            }
            drop(socket.send_to(&reply, from));
        }
    });
}

#[test]
fn service_dns_settings_are_used() {
    let Some(lab) = harness::swarm(1, 1) else { return };
    let server = start_name_server(&lab);
    lab.node(MANAGER).run(&format!("network create --subnet {SUBNET} plain"));
    let names = format!(
        "--dns {server} --dns-search corp.example --dns-option ndots:2 --host db:192.0.2.9"
    );
    let create = "service create -d --constraint node.hostname==n2 --network plain --name";
    lab.node(MANAGER).run(&format!("{create} asking {names} web:1"));
    let client = wait_task(&lab, "asking");
    let answer: IpAddr = "192.0.2.53".parse().unwrap();
    wait_resolves(&client, "far.example", &[answer]);
    let root = format!("/proc/{}/root/etc", client.pid);
    let file = |name: &str| std::fs::read_to_string(format!("{root}/{name}")).unwrap();
    assert_eq!(
        file("resolv.conf"),
        "nameserver 127.0.0.11\nsearch corp.example\noptions ndots:2\n"
    );
    assert!(file("hosts").contains("192.0.2.9\tdb\n"), "{}", file("hosts"));
    // A DNS server can run on a network of the container.
    let client_address = wait_address(&client, SUBNET);
    let socket = client.within(|| Ok(UdpSocket::bind((client_address, 53))?));
    serve_names(socket.unwrap());
    lab.node(MANAGER).run(&format!("{create} inside --dns {client_address} web:1"));
    wait_resolves(&wait_task(&lab, "inside"), "near.example", &[answer]);
    // The restarted daemon uses the same DNS servers.
    lab.node(1).stop_daemon(Signal::KILL).unwrap();
    lab.node(1).start_daemon().unwrap();
    wait_resolves(&client, "farther.example", &[answer]);
    let update = format!("service update -d --dns-rm {server} --host-rm db:192.0.2.9 asking");
    lab.node(MANAGER).run(&update);
    let format = "{{json .Spec.TaskTemplate.ContainerSpec.Hosts}}";
    let inspect = ["service", "inspect", "--format", format, "asking"];
    assert_eq!(lab.node(MANAGER).ctl(&inspect).unwrap().trim(), "[]");
}

/// Waits until a row of `service ps` in the format `columns` contains `wanted`, and returns it.
fn wait_listed(lab: &Lab, service: &str, columns: &str, wanted: &str) -> String {
    let list = ["service", "ps", "--no-trunc", "--format", columns, service];
    wait_ok(&format!("{service}: {wanted}"), || {
        let tasks = lab.node(MANAGER).ctl(&list)?;
        let found = tasks.lines().find(|line| line.contains(wanted));
        found.map(str::to_owned).with_context(|| tasks.clone())
    })
}

#[test]
fn host_ports_are_allocated_and_conflicts_rejected() {
    let Some(lab) = harness::swarm(1, 1) else { return };
    let create = "service create -d --constraint node.hostname==n1 --name";
    let publish = "--publish target=8080,mode=host web:1";
    lab.node(MANAGER).run(&format!("{create} chosen {publish}"));
    let shown = wait_listed(&lab, "chosen", "{{.CurrentState}} {{.Ports}}", "->8080/tcp");
    // The row ends like `*:30000->8080/tcp`.
    let (_state, mapping) = shown.split_once("*:").unwrap();
    let port: u16 = mapping.split_once("->").unwrap().0.parse().unwrap();
    let page = wait_ok("a page at the port", || lab.fetch(lab.node(MANAGER).address(), port, "/"));
    assert!(page.contains("version 1"));

    // A task on the host network occupies port 9999 without the managers' knowledge.
    let program = "--network host --env PORT=9999 web:1";
    lab.node(MANAGER).run(&format!("{create} program {program}"));
    wait_task(&lab, "program");
    let publish = "--publish published=9999,target=8080,mode=host --restart-condition none web:1";
    lab.node(MANAGER).run(&format!("{create} second {publish}"));
    let columns = "{{.CurrentState}} {{.Error}}";
    let rejected = wait_listed(&lab, "second", columns, "Rejected");
    assert!(rejected.contains("port 9999/tcp of this node is in use by web (pid"), "{rejected}");
}
