//! Managers that advertise an IPv6 address listen there without `--listen-addr`.

use std::net::TcpStream;

use harness::wait_ok;

#[test]
fn swarm_is_formed_over_ipv6() {
    let Some(mut lab) = harness::lab() else { return };
    for _ in 0..3 {
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
    }
    let first = lab.node(0);
    first.run(&format!("init --advertise-addr {}", first.address_v6()));
    for (index, role) in [(1, "manager"), (2, "worker")] {
        let token = first.run(&format!("join-token -q {role}"));
        lab.node(index).run(&format!("join --token {token} {}", first.address_v6()));
    }
    first.run("node promote n3");
    assert_eq!(first.run("node ls -f name=n3 --format {{.ManagerStatus}}"), "Reachable\n");
    lab.wait_nodes_ready(3);
    for address in lab.nodes().iter().flat_map(|node| [node.address(), node.address_v6()]) {
        wait_ok("the manager's port", || lab.outside(|| Ok(TcpStream::connect((address, 2377))?)));
    }
}
