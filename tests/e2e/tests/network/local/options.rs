//! Options for the networks of a container: address families, names, `none` and sysctls.

use harness::{Lab, Node, wait_ok};

use super::{BUSYBOX, SLEEP, probe, run_container};

/// A shell script that serves a page at port 80.
const SERVE: &str = "echo hello > index.html; exec busybox httpd -f -p 80";

/// `0.0.0.0` publishes only on IPv4, and `::` only on IPv6: for containers, services and compose.
pub(super) fn unspecified_address_publishes_one_family(lab: &Lab) {
    let node = lab.node(0);
    // Ports 80xx belong to the container, 81xx to the service, and 82xx to compose. The last digits
    // name the families on which a port is open: 4, 6 or both.
    let ports = "-p 0.0.0.0:8004:80 -p [::]:8006:80 -p 0.0.0.0:8046:80 -p [::]:8046:80";
    run_container(node, &format!("--name families {ports}"), SERVE);
    let create = harness::words("service create -d --name meshed -p 0.0.0.0:8104:80 busybox:1");
    node.ctl(&[create, vec![BUSYBOX, "sh", "-c", SERVE]].concat()).unwrap();
    let file = node.dir().join("families.yaml");
    let project = format!(
        "services: {{web: {{image: 'busybox:1', command: [{BUSYBOX}, sh, -c, '{SERVE}'], ports: \
         ['0.0.0.0:8204:80', {{host_ip: '::', published: 8206, target: 80}}]}}}}"
    );
    std::fs::write(&file, project).unwrap();
    node.run(&format!("compose -p app -f {} up -d", file.display()));
    let ipv4 = node.address();
    let ipv6 = node.address_v6();
    for (address, port) in [
        (ipv4, 8004),
        (ipv6, 8006),
        (ipv4, 8046),
        (ipv6, 8046),
        (ipv4, 8104),
        (ipv4, 8204),
        (ipv6, 8206),
    ] {
        wait_ok(&format!("port {port} of {address}"), || lab.fetch(address, port, "/"));
    }
    for (address, port) in [(ipv6, 8004), (ipv4, 8006), (ipv6, 8104), (ipv6, 8204), (ipv4, 8206)] {
        let page = lab.fetch(address, port, "/");
        assert!(page.is_err(), "port {port} of {address}: {page:?}");
    }
    let inspected = &node.ctl_json(&["container", "inspect", "families"]).unwrap()[0];
    for pointer in ["/HostConfig/PortBindings", "/NetworkSettings/Ports"] {
        let bindings = inspected.pointer(pointer).unwrap()["80/tcp"].as_array().unwrap();
        let addresses: Vec<_> = bindings.iter().map(|binding| &binding["HostIp"]).collect();
        assert_eq!(addresses, ["0.0.0.0", "::", "0.0.0.0", "::"]);
    }
}

/// A container with a published port has an IPv6 address on every network, but its name resolves to
/// that address only on networks with `--ipv6`.
pub(super) fn names_have_only_the_families_of_their_network(lab: &Lab) {
    let node = lab.node(0);
    for (name, flag, family_count) in [("single", "", 1), ("dual", "--ipv6", 2)] {
        node.run(&format!("network create --scope local {flag} {name}"));
        let options = format!("--name {name} --hostname myself --network {name} -p 80");
        run_container(node, &options, SLEEP);
        let addresses = probe(lab, name).addresses_of(name).unwrap();
        assert_eq!(addresses.len(), family_count, "{name}: {addresses:?}");
        let hosts = node.run(&format!("exec {name} {BUSYBOX} grep myself /etc/hosts"));
        assert_eq!(hosts.lines().count(), family_count, "{name}: {hosts}");
    }
}

pub(super) fn network_none_excludes_other_networks(node: &Node) {
    run_container(node, "--name alone --network none", SLEEP);
    let connect_bridge = "network connect bridge alone";
    node.refuses(connect_bridge, "disconnect it from network none first");
    // A container that has left its last network, first `none` and then `bridge`, can join another.
    for network in ["none", "bridge"] {
        node.run(&format!("network disconnect {network} alone"));
        node.run(connect_bridge);
    }
}

/// The daemon lets all users bind low ports by default, but never overwrites a requested value.
/// Needs the network `dual` that [`names_have_only_the_families_of_their_network`] creates.
pub(super) fn requested_sysctls_are_kept(node: &Node) {
    const SYSCTL: &str = "net.ipv4.ip_unprivileged_port_start";
    let read = format!("{BUSYBOX} sysctl -n {SYSCTL}");
    run_container(node, &format!("--name strict --sysctl {SYSCTL}=1024"), SLEEP);
    node.run("network connect dual strict");
    assert_eq!(node.run(&format!("exec strict {read}")).trim(), "1024");
    // The value is the default, inherited with the network namespace, or overridden there.
    for (options, expected) in [
        (String::new(), "0"),
        ("--network container:strict".to_owned(), "1024"),
        (format!("--network container:strict --sysctl {SYSCTL}=9"), "9"),
    ] {
        let value = node.run(&format!("run --rm {options} busybox:1 {read}"));
        assert_eq!(value.trim(), expected, "{options}");
    }
}
