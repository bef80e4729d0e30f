//! `network connect` and `disconnect` for running tasks, and DNS options of containers.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::{Context as _, ensure};
use harness::image::WEB_PORT;
use harness::{Lab, Probe, Signal, wait_ok, wait_until};

/// Subnet of the network that tasks are connected to.
const SIDE: &str = "10.60.0.0/24";

fn swarm() -> Option<Lab> {
    let mut lab = harness::lab()?;
    lab.form_swarm(1, 1).unwrap();
    lab.wait_nodes_ready(2);
    lab.load_examples().unwrap();
    Some(lab)
}

#[track_caller]
fn assert_refused(lab: &Lab, words: &str, expected: &str) {
    assert_eq!(lab.node(0).refuses(words, expected).code, 1, "{words}");
}

fn task(lab: &Lab, service: &str) -> Probe {
    let mut tasks = Probe::of_service(lab, 0, service, 1).unwrap();
    tasks.pop().unwrap()
}

/// Waits until the task has an address in the subnet.
fn address_in(task: &Probe, subnet: &str) -> IpAddr {
    wait_ok("an address on the network", || task.address_in(subnet))
}

/// Waits until the address leads to this task.
fn wait_reachable(task: &Probe, address: IpAddr, other: &Probe) {
    let at = SocketAddr::new(address, WEB_PORT);
    let whoami = wait_ok("a response over the network", || task.whoami(at));
    assert_eq!(whoami["host"], other.hostname());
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
    assert_refused(lab, "network connect side stack.1", "cannot be combined with others");
    let ip = "network connect side bare.1 --ip";
    assert_refused(lab, &format!("{ip} 10.61.0.9"), "is not in a subnet of network side");
    assert_refused(lab, &format!("{ip} 10.60.0.1"), "not an available address of network side");
    let alias = "network connect side bare.1 --alias a_";
    assert_refused(lab, alias, "must be valid as a DNS name component");
    assert_refused(lab, "network disconnect side bare.1", "is not connected to network side");
    assert_refused(lab, "network disconnect plain on.1", "update the service with");
}

#[test]
fn running_tasks_are_connected_and_disconnected() {
    let Some(lab) = swarm() else { return };
    lab.node(0).run(&format!("network create --attachable --subnet {SIDE} side"));
    lab.node(0).run("network create --subnet 10.61.0.0/24 plain");
    // Service `bare` has no network, `on` is on `plain`, and `stack` uses the network of the host.
    let create = "service create -d --constraint";
    lab.node(0).run(&format!("{create} node.hostname==n1 --name bare web:1"));
    let options = "--name on --network plain web:1";
    lab.node(0).run(&format!("{create} node.hostname==n2 {options}"));
    let host = "--name stack --network host --env PORT=9999 web:1";
    lab.node(0).run(&format!("{create} node.hostname==n1 {host}"));
    let bare = task(&lab, "bare");
    let attached = task(&lab, "on");
    task(&lab, "stack");
    check_refusals(&lab);

    let container = attached.hostname();
    lab.node(0).run(&format!("network connect side {container}"));
    lab.node(0).run("network connect --alias probe --ip 10.60.0.77 side bare.1");
    assert_refused(&lab, "network connect side bare.1", "is already connected to network side");
    assert_refused(&lab, "network rm side", "in use by task");
    let bare_address: IpAddr = "10.60.0.77".parse().unwrap();
    let attached_address = address_in(&attached, SIDE);
    assert_eq!(address_in(&bare, SIDE), bare_address);
    wait_resolves(&attached, "probe", &[bare_address]);
    wait_resolves(&attached, "bare.1", &[bare_address]);
    wait_resolves(&bare, "on.1.side", &[attached_address]);
    wait_reachable(&attached, bare_address, &bare);
    wait_reachable(&bare, attached_address, &attached);

    // Attachments and names survive the kill of the daemons.
    for node in [0, 1] {
        lab.node(node).stop_daemon(Signal::KILL).unwrap();
        lab.node(node).start_daemon().unwrap();
    }
    wait_reachable(&attached, bare_address, &bare);
    wait_resolves(&attached, "probe", &[bare_address]);
    assert_eq!((bare.pid, attached.pid), (task(&lab, "bare").pid, task(&lab, "on").pid));

    lab.node(0).run("network disconnect side bare.1");
    wait_until("the interface to be removed", || Ok(bare.address_in(SIDE).is_err()));
    wait_resolves(&attached, "probe", &[]);
    // The network's devices are removed with the last task.
    lab.node(0).run("service rm on");
    wait_ok("the network to be unused", || lab.node(0).ctl(&["network", "rm", "side"]));
}

/// A DNS server outside the cluster that returns the same IPv4 address for every name.
fn name_server(lab: &Lab) -> SocketAddr {
    let [address, _] = lab.outside_addresses();
    let socket = lab
        .outside(|| Ok(UdpSocket::bind((address, 53))?))
        .context("listening for queries")
        .unwrap();
    let at = socket.local_addr().unwrap();
    serve_names(socket);
    at
}

/// Answers DNS queries of type A with 192.0.2.53, and all other queries without a record.
fn serve_names(socket: UdpSocket) {
    std::thread::spawn(move || {
        let mut packet = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut packet) {
            // A question follows the 12 bytes of the header: a name up to a zero, a type, a class.
            let question = &packet[12..length];
            let name_end = question.iter().position(|byte| *byte == 0).unwrap_or(0);
            let record_type = question[name_end + 2];
            let question = &question[..name_end + 5];
            let answer_count = u8::from(record_type == 1);
            // The ID of the query, the flags of a successful response, and the four record counts.
            let mut reply = packet[..2].to_vec();
            reply.extend([0x81, 0x80, 0, 1, 0, answer_count, 0, 0, 0, 0]);
            reply.extend(question);
            if answer_count == 1 {
                // Name of the question, type A, class IN, TTL 1 s, length 4.
                reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 192, 0, 2, 53]);
            }
            drop(socket.send_to(&reply, from));
        }
    });
}

#[test]
fn service_dns_settings_are_used() {
    let Some(lab) = swarm() else { return };
    let server = name_server(&lab).ip();
    lab.node(0).run(&format!("network create --subnet {SIDE} plain"));
    let names = format!(
        "--dns {server} --dns-search corp.example --dns-option ndots:2 --host db:192.0.2.9"
    );
    let create = "service create -d --constraint node.hostname==n2 --network plain --name";
    lab.node(0).run(&format!("{create} asking {names} web:1"));
    let client = task(&lab, "asking");
    let found: IpAddr = "192.0.2.53".parse().unwrap();
    wait_resolves(&client, "far.example", &[found]);
    let root = format!("/proc/{}/root/etc", client.pid);
    let file = |name: &str| std::fs::read_to_string(format!("{root}/{name}")).unwrap();
    assert_eq!(
        file("resolv.conf"),
        "nameserver 127.0.0.11\nsearch corp.example\noptions ndots:2\n"
    );
    assert!(file("hosts").contains("192.0.2.9\tdb\n"), "{}", file("hosts"));
    // A DNS server can run on a network of the container.
    let inner = address_in(&client, SIDE);
    let socket = client.within(|| Ok(UdpSocket::bind((inner, 53))?));
    serve_names(socket.unwrap());
    lab.node(0).run(&format!("{create} inside --dns {inner} web:1"));
    wait_resolves(&task(&lab, "inside"), "near.example", &[found]);
    // The restarted daemon uses the same DNS servers.
    lab.node(1).stop_daemon(Signal::KILL).unwrap();
    lab.node(1).start_daemon().unwrap();
    wait_resolves(&client, "farther.example", &[found]);
    let update = format!("service update -d --dns-rm {server} --host-rm db:192.0.2.9 asking");
    lab.node(0).run(&update);
    let format = "{{json .Spec.TaskTemplate.ContainerSpec.Hosts}}";
    let inspect = ["service", "inspect", "--format", format, "asking"];
    assert_eq!(lab.node(0).ctl(&inspect).unwrap().trim(), "[]");
}

/// Waits until `service ps` shows a task with these columns.
fn wait_listed(lab: &Lab, service: &str, columns: &str, wanted: &str) -> String {
    let list = ["service", "ps", "--no-trunc", "--format", columns, service];
    wait_ok(&format!("{service}: {wanted}"), || {
        let tasks = lab.node(0).ctl(&list)?;
        let found = tasks.lines().find(|line| line.contains(wanted));
        found.map(str::to_owned).with_context(|| tasks.clone())
    })
}

#[test]
fn host_ports_are_allocated_and_conflicts_rejected() {
    let Some(lab) = swarm() else { return };
    let create = "service create -d --constraint node.hostname==n1 --name";
    let publish = "--publish target=8080,mode=host web:1";
    lab.node(0).run(&format!("{create} chosen {publish}"));
    let shown = wait_listed(&lab, "chosen", "{{.CurrentState}} {{.Ports}}", "->8080/tcp");
    let port: u16 =
        shown.split("*:").nth(1).and_then(|rest| rest.split("->").next()).unwrap().parse().unwrap();
    let page = wait_ok("a page at the port", || lab.fetch(lab.node(0).address(), port, "/"));
    assert!(page.contains("version 1"));

    let program = "--network host --env PORT=9999 web:1";
    lab.node(0).run(&format!("{create} program {program}"));
    task(&lab, "program");
    let publish = "--publish published=9999,target=8080,mode=host --restart-condition none web:1";
    lab.node(0).run(&format!("{create} second {publish}"));
    let columns = "{{.CurrentState}} {{.Error}}";
    let rejected = wait_listed(&lab, "second", columns, "Rejected");
    assert!(rejected.contains("port 9999/tcp of this node is in use by web (pid"), "{rejected}");
}
