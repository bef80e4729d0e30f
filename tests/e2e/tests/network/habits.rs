//! Visitors reach programs with the habits of real ones: they listen on one address, have one thread,
//! wait for their peers, or have the firewall and the routing rules of a VPN.

mod slow;

use std::net::SocketAddr;
use std::process::Command;

use harness::site::Site;
use harness::{Lab, Probe, calls, has_package, run, wait_ok};

const GLUETUN: &str = include_str!("gluetun.sh");
/// A tunnel that swallows all packets.
const TUNNEL: &str = "ip link add tun0 type veth peer far; ip address add 10.64.0.2/32 dev tun0; \
                      ip link set tun0 arp off up; ip route add default dev tun0 table 51820";

fn in_network_of(task: &Probe, script: &str) {
    task.within(|| run(Command::new("sh").args(["-ec", script]))).unwrap();
}

/// The port answers on both nodes with the address of the visitor, and so does the route.
fn check_visitors(
    lab: &Lab,
    name: &str,
    port: u16,
    calls: &[fn(SocketAddr) -> anyhow::Result<calls::Caller>],
) {
    for node in lab.nodes() {
        let at = SocketAddr::new(node.address(), port);
        for call in calls {
            let seen = wait_ok(&format!("{name} to answer at {at}"), || lab.outside(|| call(at)));
            assert_eq!(seen.client, lab.outside_addresses()[0], "{name} at {at}");
        }
    }
    Site::http(name).wait(lab, 0..1).unwrap();
}

#[test]
fn ports_and_routes_reach_a_program_on_each_address_that_it_can_learn() {
    let Some(lab) = harness::swarm(1, 1).filter(|_| has_package("nft", "nftables")) else { return };
    let manager = lab.node(0);
    for network in ["front", "back"] {
        manager.run(&format!("network create -d overlay {network}"));
    }
    let cases = [
        ("named", "--network front --env LISTEN_ON=hostname"),
        ("twice", "--network front --network back --env LISTEN_ON=hostname"),
        ("alone", "--env LISTEN_ON=hostname"),
        ("outer", "--network front --env LISTEN_ON=route"),
        ("plain", "--network front"),
    ];
    for ((name, flags), port) in cases.into_iter().zip(9000..) {
        manager.run(&format!(
            "service create -d --name {name} --constraint node.role==worker {flags} -p {port}:8080 \
             -p {port}:8080/udp -p mode=host,published=1{port},target=8080 --route {name},port=8080,tls=off web:1"
        ));
    }
    for ((name, _), port) in cases.into_iter().zip(9000..) {
        check_visitors(&lab, name, port, &[calls::whoami, calls::whoami_by_udp]);
        let in_host_mode = SocketAddr::new(lab.node(1).address(), 10_000 + port);
        if name != "alone" {
            wait_ok(&format!("{name} in host mode"), || {
                lab.outside(|| calls::whoami(in_host_mode))
            });
        }
        let task = Probe::of_service(&lab, 0, name, 1).unwrap().remove(0);
        in_network_of(&task, &format!("{GLUETUN}\n{TUNNEL}"));
        check_visitors(&lab, name, port, &[calls::whoami]);
        // On all addresses, a UDP server answers from that of the tunnel, as under Compose.
        if name != "plain" {
            check_visitors(&lab, name, port, &[calls::whoami_by_udp]);
        }
    }
}

#[test]
fn visitors_that_wg_quick_exempts_from_its_tunnel_get_their_replies() {
    let Some(lab) = harness::swarm(1, 1) else { return };
    lab.node(0).run("network create -d overlay front");
    lab.node(0).run("service create -d --name vpn --network front -p 9000:8080 --route vpn,port=8080,tls=off web:1");
    let task = Probe::of_service(&lab, 0, "vpn", 1).unwrap().remove(0);
    let visitor = lab.outside_addresses()[0];
    in_network_of(
        &task,
        &format!(
            "{TUNNEL}; ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0; \
             set -- $(ip route show default); ip route add {visitor} via $3"
        ),
    );
    check_visitors(&lab, "vpn", 9000, &[calls::whoami]);
}

#[test]
fn replicas_with_one_thread_find_their_peers_and_serve_each_method() {
    let Some(lab) = harness::swarm(1, 0) else { return };
    let file = lab.dir().join("compose.yaml");
    let text = "services:
  web:
    image: web:1
    environment: {THREADS: 1, PEERS: tasks.web=3, LISTEN_ON: hostname}
    healthcheck: {test: [CMD, /bin/web, check], interval: 1s, start_period: 1m}
    volumes: ['data:/data']
    deploy: {replicas: 3, update_config: {monitor: 0s}, labels: {swarm.route: 'one,port=8080,tls=off,timeout=4s'}}
volumes: {data: {name: 'data{{.Task.Slot}}'}}
";
    std::fs::write(&file, text).unwrap();
    lab.node(0).run(&format!("deploy --resolve-image never -f {} set", file.display()));
    let site = Site::http("one");
    let address = lab.node(0).address();
    // The stand-in itself only gives up an idle connection after the route's timeout.
    for call in ["GET /", "PUT /"].repeat(6) {
        assert_eq!(lab.outside(|| site.request(address, call, &[])).unwrap().status, 200, "{call}");
    }
}
