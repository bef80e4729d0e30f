//! Nodes beside rules that imitate Docker and firewalld, which only tests on virtual machines run.

use swarm_network::{BRIDGE_NAME_OPTION, FirewallIntegration, forwarding_findings};
use test_machine::{TIMEOUT, has_namespaces, has_package};

use crate::documented::has_nft;
use crate::firewall::datagram_arrives;
use crate::ingress::{
    BridgedPackets, REMOTE_CLIENT, SERVER, assert_port_is_published, lab_with_published_port,
    set_bridged_packets,
};
use crate::lab::{ANY_ADDRESS, Lab, Namespace, OUTSIDE_HOST, Underlay, WIRE, eventually};

/// All interfaces of the daemon, with the wildcard of iptables.
const OUR_INTERFACES: &str = "sw-+";

/// Replaces the rules for forwarded packets with ones like Docker's.
fn load_firewall(node: &Namespace) {
    for program in ["iptables", "ip6tables"] {
        for command in ["-P FORWARD DROP", "-F", "-X", "-N USER", "-I FORWARD -j USER"] {
            node.run(program, &format!("-w {command}"));
        }
    }
}

/// Waits until the rules of both families accept the interface.
fn wait_until_accepted(node: &Namespace, interface: &str) {
    for program in ["iptables", "ip6tables"] {
        eventually("our rules after those of the firewall", || {
            let rules = node.run(program, "-w -S FORWARD");
            let (_, later) = rules.split_once("-j USER")?;
            later.contains(&format!("-o {interface} ")).then_some(())
        });
    }
}

#[tokio::test]
async fn containers_work_beside_a_firewall_and_after_its_reload() {
    if !has_namespaces() || !has_package("iptables", "iptables") {
        return;
    }
    let (mut lab, _) = lab_with_published_port().await;
    let outside = Namespace::new();
    let outside_address = lab.connect_host(&outside, OUTSIDE_HOST);
    set_bridged_packets(&lab, BridgedPackets::Filtered);
    let named_bridge = lab.add_bridge_with(|spec| {
        spec.options = [(BRIDGE_NAME_OPTION.to_owned(), "br-own".to_owned())].into();
    });
    let on_named_bridge = lab.run_task(0, &[(named_bridge, ANY_ADDRESS)]).await;
    lab.send_table_and_converge().await;
    // The second round is a reload, which removes our rules.
    for _ in 0..2 {
        for node in &lab.nodes {
            load_firewall(&node.namespace);
            wait_until_accepted(&node.namespace, OUR_INTERFACES);
        }
        wait_until_accepted(&lab.nodes[0].namespace, "br-own");
        assert_port_is_published(&lab, &outside);
        assert_port_is_published(&lab, lab.container(REMOTE_CLIENT));
        for container in [SERVER, on_named_bridge] {
            lab.container(container).reaches(&outside, outside_address).unwrap();
        }
    }
    let node = &lab.nodes[0].namespace;
    assert_eq!(node.inside(forwarding_findings), []);
    assert_eq!(node.run("iptables", "-w -S INPUT").lines().count(), 1, "only the policy");
    // A rule of the administrator still applies.
    node.run("iptables", "-w -A USER -p udp --dport 9000 -j DROP");
    assert!(!datagram_arrives(lab.container(SERVER), &outside, (outside_address, 9000).into()));
}

#[tokio::test]
async fn firewall_is_left_alone_without_integration() {
    if !has_namespaces() || !has_package("iptables", "iptables") || !has_nft() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::Ipv4);
    lab.stop_daemon(0);
    load_firewall(&lab.nodes[0].namespace);
    lab.start_daemon(0);
    wait_until_accepted(&lab.nodes[0].namespace, OUR_INTERFACES);
    lab.stop_daemon(0);
    lab.nodes[0].firewall = FirewallIntegration::Off;
    lab.start_daemon(0);
    let node = &lab.nodes[0].namespace;
    eventually("the removal of our rules", || {
        (!node.run("iptables", "-w -S").contains(OUR_INTERFACES)).then_some(())
    });
    // A chain of another program that drops forwarded packets is only reported.
    let dropping_chain = "add table inet other ; \
        add chain inet other out { type filter hook forward priority 0 ; policy drop ; }";
    node.run("nft", dropping_chain);
    let is_reported = || {
        let findings = node.inside(forwarding_findings);
        findings.iter().any(|finding| finding.problem.contains("inet other out"))
    };
    assert!(is_reported());
    node.run("nft", "add rule inet other out iifname \"sw-*\" accept");
    assert!(!is_reported());
}

#[tokio::test]
async fn ipv6_passes_the_reverse_path_filter_of_firewalld() {
    if !has_namespaces() || !has_nft() {
        return;
    }
    let (mut lab, _) = lab_with_published_port().await;
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"]);
    let on_node_0 = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let on_node_1 = lab.run_task(1, &[(web, "10.0.1.6/24 fd00:1::6/64")]).await;
    let outside = Namespace::new();
    lab.connect_host(&outside, OUTSIDE_HOST);
    set_bridged_packets(&lab, BridgedPackets::Filtered);
    // The table of firewalld, reduced to its reverse path filter.
    let rules = "add table inet firewalld ; \
                 add chain inet firewalld in { type filter hook prerouting priority 10 ; } ; \
                 add rule inet firewalld in icmpv6 type nd-neighbor-solicit accept ; \
                 add rule inet firewalld in meta nfproto ipv6 fib saddr . mark . iif oif missing drop";
    for node in 0..2 {
        lab.stop_daemon(node);
        // Otherwise the node would call the firewalld of the machine that runs this test.
        lab.nodes[node].firewall = FirewallIntegration::Off;
        // With this interval, no periodic repair runs during the test.
        lab.start_with_pass_period(node, TIMEOUT * 10);
        lab.nodes[node].namespace.run("nft", rules);
    }
    lab.send_table_and_converge().await;
    let address = "fd00:1::6".parse().unwrap();
    lab.container(on_node_0).reaches(lab.container(on_node_1), address).unwrap();
    let client = WIRE.address_v6(OUTSIDE_HOST).into();
    let seen_clients = assert_port_is_published(&lab, &outside);
    assert!(seen_clients.contains(&client));

    // The node's workaround, a routing rule and a table that marks packets, ends with firewalld.
    lab.nodes[0].namespace.run("nft", "delete table inet firewalld");
    lab.send_table_and_converge().await;
    let node = &lab.nodes[0].namespace;
    assert!(!node.ip("-6 rule").contains("fwmark"));
    assert!(!node.run("nft", "list tables").contains("reverse"));
}
