//! The firewall for a deployer's tasks, jobs and builds. All servers are in namespaces of the lab.

use std::net::{IpAddr, TcpListener, UdpSocket};

use harness::cgroup::{Controller, has_controllers};
use harness::{Lab, Signal, TIMEOUT, uninterrupted, wait_until};

use super::{Laptop, swarm};

/// An address that the test gives to the hub.
const LINK_LOCAL: &str = "169.254.77.1";
/// The port of a server on each machine.
const PORT: u16 = 9100;

const COMPOSE: &str = r#"
services:
  web:
    build: .
    command: [busybox, httpd, -f, -p, "8080", -h, /]
    stop_signal: SIGKILL
    ports: ["8081:8080"]
    deploy:
      update_config: {monitor: 0s}
      labels: {swarm.route: "shop.test,port=8080,tls=off"}
  job:
    build: .
    command: [busybox, sh, /probe]
    deploy: {mode: replicated-job}
"#;

const DOCKERFILE: &str = r#"FROM busybox:1
COPY probe /
RUN ["busybox", "sh", "-c", "busybox sh /probe > /built"]
"#;

fn listen() -> anyhow::Result<TcpListener> {
    Ok(TcpListener::bind(("::", PORT))?)
}

/// Makes a server at the link-local address the resolver of the worker. It knows one address.
fn start_resolver(lab: &Lab) {
    lab.hub().ip(&format!("addr add {LINK_LOCAL}/32 dev lo")).unwrap();
    let worker = lab.node(1);
    worker.net().ip(&format!("route add {LINK_LOCAL} via {}", lab.outside_addresses()[0])).unwrap();
    // Renaming replaces a link, which could lead out of the node's own directory.
    let etc = worker.own_etc().unwrap();
    std::fs::write(etc.join("resolv.new"), format!("nameserver {LINK_LOCAL}\n")).unwrap();
    std::fs::rename(etc.join("resolv.new"), etc.join("resolv.conf")).unwrap();
    let socket = lab.outside(|| Ok(UdpSocket::bind((LINK_LOCAL, 53))?)).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    std::thread::spawn(move || {
        // A record of type A for the name in the question (RFC 1035, 4.1.3).
        const RECORD: [u8; 16] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 192, 0, 2, 7];
        let mut query = [0; 512];
        while let Ok((length, client)) = uninterrupted(|| socket.recv_from(&mut query)) {
            let mut answer = [&query[..length], &RECORD].concat();
            answer[2] |= 0x80; // The flag of a response.
            answer[7] = 1; // The number of records.
            socket.send_to(&answer, client).unwrap();
        }
    });
}

/// Waits until the task of `shop_web` connects to a port, or is refused.
fn wait_access(lab: &Lab, address: IpAddr, port: u16, expected: &str) {
    let line = format!("exec shop_web busybox nc {address} {port} -e busybox true");
    wait_until(&format!("{address}:{port} is {expected}"), || {
        let finished = lab.node(0).finish(&line, "");
        Ok(if finished.code == 0 {
            expected == "open"
        } else {
            finished.text().contains(&format!("Connection {expected}"))
        })
    });
}

#[test]
fn deployers_reach_routes_ports_and_dns_but_no_server_of_a_node() {
    if !has_controllers(&[Controller::Memory]) {
        return;
    }
    let Some(mut lab) = swarm() else { return };
    let later = lab.add_node().unwrap();
    let [manager, worker, newcomer] = [0, 1, later].map(|index| lab.node(index));
    let _servers = [manager, worker, newcomer].map(|node| node.inside(listen).unwrap());
    let _outside_server = lab.outside(listen).unwrap();
    let outside = lab.outside_addresses()[0];
    start_resolver(&lab);

    let flags = "--stack shop --allow route=shop.test --allow port=8081 --allow image=busybox";
    let shop = Laptop::of_deployer(&lab, "shop", flags);
    shop.write("compose.yaml", COMPOSE);
    shop.write("Dockerfile", DOCKERFILE);
    let targets = format!("{} {} {LINK_LOCAL} {outside}", manager.address(), worker.address());
    let probe = format!(
        "for ip in {targets}; do busybox nc $ip {PORT} -e busybox true 2>/dev/null && echo $ip; done
         busybox nslookup -type=a name.test | busybox grep -o 192.0.2.7"
    );
    shop.write("probe", &probe);
    shop.run("stack deploy --wait -q");
    let expected = format!("{outside}\n192.0.2.7\n");
    assert_eq!(manager.run("exec shop_web busybox cat /built"), expected);
    assert_eq!(manager.run("service logs --raw shop_job"), expected);
    assert_eq!(manager.run("exec shop_web busybox sh /probe"), expected);

    manager.run(
        "service create -d --name other --constraint node.role==manager --publish \
         mode=host,published=8082,target=80 busybox:1 busybox httpd -f",
    );
    for (node, port) in [(manager, 80), (manager, 8081), (worker, 8081), (manager, 8082)] {
        wait_access(&lab, node.address(), port, "open");
    }

    // The task stays confined without its deployer, and after a restart of its daemon.
    manager.run("client rm shop");
    worker.stop_daemon(Signal::KILL).unwrap();
    worker.start_daemon().unwrap();
    let second = IpAddr::from([198, 51, 100, 3]);
    newcomer.net().ip(&format!("addr add {second}/32 dev lo")).unwrap();
    worker.net().ip(&format!("route add {second} via {}", newcomer.address())).unwrap();
    wait_access(&lab, second, PORT, "open");
    newcomer.start_daemon().unwrap();
    lab.join(later, "worker").unwrap();
    for address in [second, newcomer.address(), manager.address(), worker.address()] {
        wait_access(&lab, address, PORT, "refused");
    }
    wait_access(&lab, outside, PORT, "open");
}
