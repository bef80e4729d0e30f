//! The address of a slot passes from task to task: in updates, in moves, and away from a lost node.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use anyhow::ensure;
use harness::image::WEB_PORT;
use harness::probe::ANSWER_MAX;
use harness::{Lab, Probe, wait_ok, wait_until};

const SUBNET: &str = "10.71.0.0/24";
/// The fixed addresses on the plain and on the encrypted network.
const FIXED: [&str; 2] = ["10.71.0.200", "10.72.0.200"];

const NETWORKS: &str = "
networks:
  plain: {ipam: {config: [{subnet: 10.71.0.0/24}]}}
  sealed: {driver_opts: {encrypted: 'true'}, ipam: {config: [{subnet: 10.72.0.0/24}]}}
volumes: {data: {}}
";

/// Deploys the stack `shop`: the service `db` with these keys, and a client on every node.
fn deploy(lab: &Lab, db: &str) {
    let file = lab.dir().join("compose.yaml");
    let client = "image: 'web:1', networks: [plain, sealed], deploy: {mode: global}";
    let services = format!("services:\n  db: {{image: 'web:1', {db}}}\n  client: {{{client}}}");
    std::fs::write(&file, services + NETWORKS).unwrap();
    lab.node(0).run(&format!("deploy -d --yes --resolve-image never -f {} shop", file.display()));
}

fn clients(lab: &Lab) -> Vec<Probe> {
    let mut clients = Probe::of_service(lab, 0, "shop_client", lab.nodes().len()).unwrap();
    clients.sort_by_key(|client| client.node);
    clients
}

/// Waits for a running task of `db` other than `old`.
fn next_db(lab: &Lab, old: Option<&Probe>) -> Probe {
    let list = "service ps --no-trunc --filter desired-state=running \
                --format {{.ID}},{{.Node}},{{.CurrentState}} shop_db";
    wait_ok("the next task of db", || {
        let line = lab.node(0).try_run(list)?;
        let [task, node, state] = line.split(',').collect::<Vec<_>>()[..] else {
            anyhow::bail!("{line}")
        };
        ensure!(state.starts_with("Running") && old.is_none_or(|old| old.task != task), "{line}");
        let index = lab.nodes().iter().position(|candidate| candidate.name() == node).unwrap();
        Probe::of_task(lab, index, task, "shop_db.1")
    })
}

fn wait_reached(client: &Probe, address: IpAddr, server: &Probe) {
    wait_until("the client to reach the task", || {
        Ok(client.whoami(SocketAddr::new(address, WEB_PORT))?["host"] == server.hostname())
    });
}

#[test]
fn slot_keeps_its_address_through_an_update_a_move_and_scaling() {
    let Some(lab) = harness::plain_swarm(1, 1) else { return };
    let keys = "networks: [plain], volumes: ['data:/data']";
    deploy(&lab, keys);
    let clients = clients(&lab);
    let first = next_db(&lab, None);
    let address = first.address_in(SUBNET).unwrap();
    let service = lab.node(0).ctl_json(&["service", "inspect", "shop_db"]).unwrap();
    let virtual_ip = service[0]["Endpoint"]["VirtualIPs"][0]["Addr"].as_str().unwrap();
    let virtual_ip: IpAddr = virtual_ip.trim_end_matches("/24").parse().unwrap();
    let wait_resolved = |expected: IpAddr, db: &Probe| {
        assert_eq!(db.address_in(SUBNET).unwrap(), address);
        for client in &clients {
            wait_until("the name to resolve", || Ok(client.addresses_of("db")? == [expected]));
            wait_reached(client, address, db);
            wait_reached(client, virtual_ip, db);
        }
    };
    wait_resolved(address, &first);

    deploy(&lab, &format!("{keys}, environment: [V=2]"));
    let updated = next_db(&lab, Some(&first));
    wait_resolved(address, &updated);

    let target = 1 - updated.node;
    lab.node(0).run(&format!("volume move --yes --to {} shop_data", lab.node(target).name()));
    let moved = next_db(&lab, Some(&updated));
    assert_eq!(moved.node, target);
    wait_resolved(address, &moved);

    lab.node(0).run("service scale --accept second-writer shop_db=2");
    wait_resolved(virtual_ip, &moved);
    lab.node(0).run("service scale shop_db=1");
    wait_resolved(address, &moved);
}

/// Sends datagrams from the superseded task and then from its neighbor, until one of the neighbor
/// arrives. The path from their node thus works, and has not let the earlier datagrams through.
fn assert_silenced(old: &Probe, neighbor: &Probe, client: &Probe, subnet: &str) {
    let bind = |probe: &Probe| {
        let address = probe.address_in(subnet).unwrap();
        probe.within(|| Ok(UdpSocket::bind((address, 0))?)).unwrap()
    };
    let [superseded, innocent, receiver] = [old, neighbor, client].map(bind);
    let destination = receiver.local_addr().unwrap();
    receiver.set_read_timeout(Some(ANSWER_MAX)).unwrap();
    // Several rounds, because the first datagram of a sender waits for ARP.
    for _ in 0..3 {
        let sender = wait_ok("a datagram from the node of the superseded task", || {
            superseded.send_to(b"old", destination)?;
            innocent.send_to(b"neighbor", destination)?;
            Ok(receiver.recv_from(&mut [0; 16])?.1)
        });
        assert_eq!(sender, innocent.local_addr().unwrap());
    }
}

#[test]
fn fixed_address_leaves_a_lost_node_whose_task_is_no_longer_heard() {
    let Some(lab) = harness::plain_swarm(1, 2) else { return };
    let manager = lab.node(0);
    manager.run("update --dispatcher-heartbeat 500ms --disconnect-grace 2s");
    let allow = |node: usize| {
        manager.run(&format!("node update --label-add db=yes {}", lab.node(node).name()))
    };
    allow(2);
    let [plain, sealed] = FIXED;
    let keys = format!(
        "networks: {{plain: {{ipv4_address: {plain}}}, sealed: {{ipv4_address: {sealed}}}}}, \
         deploy: {{placement: {{constraints: [node.labels.db==yes]}}}}"
    );
    deploy(&lab, &keys);
    let clients = clients(&lab);
    let addresses = FIXED.map(|text| text.parse::<IpAddr>().unwrap());
    let wait_served = |client: &Probe, db: &Probe| {
        addresses.iter().for_each(|address| wait_reached(client, *address, db));
    };
    let old = next_db(&lab, None);
    wait_served(&clients[1], &old);
    manager.refuses("service scale shop_db=2", "2 replicas cannot share it");
    manager.refuses("service update --update-order start-first shop_db", "use stop-first");

    allow(0);
    let links = |node| [(node, 2), (2, node)];
    for (from, to) in links(0).into_iter().chain(links(1)) {
        lab.cut(from, to).unwrap();
    }
    let new = next_db(&lab, Some(&old));
    wait_served(&clients[1], &new);

    // The lost node reaches the client again, but no manager tells it to stop its task.
    for (from, to) in links(1) {
        lab.mend(from, to).unwrap();
    }
    for subnet in [SUBNET, "10.72.0.0/24"] {
        assert_silenced(&old, &clients[2], &clients[1], subnet);
    }
    wait_served(&clients[1], &new);

    for (from, to) in links(0) {
        lab.mend(from, to).unwrap();
    }
    for client in &self::clients(&lab) {
        wait_served(client, &new);
    }
}
