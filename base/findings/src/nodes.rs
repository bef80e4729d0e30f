//! Problems of all nodes, and of the connections between them. A `NodeCheck` is the result of a
//! node's check of itself; its `problem` is empty unless the node did not respond.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use proto::convert::NodeView;
use types::finding::{Check, Finding};
use types::fitness::DiskState;
use types::host_check::{BlockedPath, HostCheck};
use types::network_check::NodeCheck;
use types::node::NodeState;
use types::reboot::PendingReboot;
use types::{Node, NodeId};

use crate::{NamedFinding, Subject};

/// Permitted difference between the clocks of two nodes. Includes the time that a node needs to
/// respond.
const CLOCK_OFFSET_MAX_MS: i64 = 5_000;

/// The nodes that are down, disconnected or isolated.
pub(crate) fn of_states(nodes: &[NodeView]) -> Vec<NamedFinding> {
    let mut found = vec![];
    for NodeView { node, .. } in nodes {
        let state = node.status.state;
        if matches!(state, NodeState::Down | NodeState::Disconnected) {
            let problem = format!("the node is {state}: {}", node.status.message);
            let finding =
                Finding::error(Check::Node, problem.trim_end_matches(": "), remedy(Some(state)));
            found.push((Subject::of_node(node), finding.caused_by([node.id])));
        } else if node.status.is_isolated() {
            let problem = format!("the node is isolated: {}", node.status.message);
            let remedy = "run `swarmctl doctor`, which finds the blocked ports";
            found.push((
                Subject::of_node(node),
                Finding::error(Check::Node, problem, remedy).caused_by([node.id]),
            ));
        }
    }
    found
}

/// The problems that only the checks show: those of machines that have responded, and of their
/// connections.
#[must_use]
pub fn of_machines(mut checks: Vec<NodeCheck>, nodes: &[NodeView]) -> Vec<NamedFinding> {
    checks.retain(|check| check.problem.is_empty());
    for view in nodes.iter().filter(|view| disk_problem(&view.node).is_some()) {
        for check in checks.iter_mut().filter(|check| check.node == view.node.id) {
            check.host.findings.retain(|finding| !is_of_disk(finding));
        }
    }
    beyond_store(&checks, nodes)
}

/// The problems of some nodes, and of their connections to all others.
#[must_use]
pub fn of_some(
    ids: &[NodeId],
    mut checks: Vec<NodeCheck>,
    nodes: &[NodeView],
) -> Vec<NamedFinding> {
    // Of the other nodes, only the paths to and from the selected ones remain.
    checks.retain(|check| ids.contains(&check.node) || check.problem.is_empty());
    for check in checks.iter_mut().filter(|check| !ids.contains(&check.node)) {
        let HostCheck {
            mut blocked,
            mut unreached,
            firewall,
            wireguard_port,
            is_wireguard_port_taken,
            ..
        } = std::mem::take(&mut check.host);
        blocked.retain(|path| ids.contains(&path.from) || ids.contains(&path.to));
        unreached.retain(|node| ids.contains(node));
        check.host = HostCheck {
            blocked,
            unreached,
            firewall,
            wireguard_port,
            is_wireguard_port_taken,
            ..HostCheck::default()
        };
    }
    beyond_store(&checks, nodes)
}

fn beyond_store(checks: &[NodeCheck], nodes: &[NodeView]) -> Vec<NamedFinding> {
    let store_findings = findings(&[], nodes);
    let mut found = findings(checks, nodes);
    found.retain(|finding| !store_findings.contains(finding));
    found
}

/// The problems of nodes. With empty `checks`, only those that the stored nodes show.
#[must_use]
pub fn findings(checks: &[NodeCheck], nodes: &[NodeView]) -> Vec<NamedFinding> {
    let mut findings = vec![];
    let mut add = |node: &str, finding| findings.push((Subject::Node(node.to_owned()), finding));
    for check in checks {
        if !check.problem.is_empty() {
            let view = nodes.iter().find(|view| view.node.id == check.node);
            let remedy = remedy(view.map(|view| view.node.status.state));
            add(
                &check.hostname,
                Finding::error(Check::Node, &check.problem, remedy).caused_by([check.node]),
            );
        }
        for finding in &check.host.findings {
            add(&check.hostname, finding.clone());
        }
        if let Some(finding) = check_clock(check.host.clock_offset_ms) {
            add(&check.hostname, finding);
        }
    }
    let paths = [blocked_paths(checks, nodes), crate::mesh::findings(checks, nodes)];
    for (node, finding) in paths.into_iter().flatten().chain(mixed_versions(nodes)) {
        add(node.name(), finding);
    }
    let mut hostname_counts = BTreeMap::new();
    for NodeView { node, is_leader, is_reachable } in nodes {
        let hostname = node.hostname();
        if node.manager_status.is_some() && !is_leader && !is_reachable {
            let remedy = "check that swarmd runs there, and that the firewall accepts 2377/tcp";
            let problem = "the other managers do not reach this manager";
            add(&hostname, Finding::error(Check::Managers, problem, remedy));
        }
        // The check of a node is newer than its description, and has more details.
        let mut own = checks
            .iter()
            .filter(|check| check.node == node.id)
            .flat_map(|check| &check.host.findings);
        if let Some(finding) = disk_problem(node).filter(|_| !own.any(is_of_disk)) {
            add(&hostname, finding);
        }
        if PendingReboot::is_marked(&node.spec) {
            let remedy = format!(
                "it returns to service by itself; `swarmctl node reboot {hostname}` waits for that"
            );
            add(&hostname, Finding::warning(Check::Reboot, "it is drained for a reboot", remedy));
        }
        for copy in &node.status.copies {
            let problem = format!("the machine {copy} has a copy of its disk, and was refused");
            let remedy = "run `swarmctl leave --force` on the copy, and add it as a new node";
            add(&hostname, Finding::warning(Check::Node, problem, remedy));
        }
        *hostname_counts.entry(hostname).or_insert(0) += 1;
    }
    for (hostname, count) in hostname_counts.into_iter().filter(|(_, count)| *count > 1) {
        let problem = format!("{count} nodes have this hostname: commands need their IDs");
        let remedy = "set unique names with `hostnamectl hostname NAME` and restart swarmd, or \
                      remove nodes that no longer exist with `swarmctl node rm ID`";
        add(&hostname, Finding::warning(Check::Hostname, problem, remedy));
    }
    findings
}

fn is_of_disk(finding: &Finding) -> bool {
    matches!(finding.check, Check::Disk | Check::FileSystem)
}

/// The problem of a ready node's disk, as its description shows it.
fn disk_problem(node: &Node) -> Option<Finding> {
    let finding = match node.disk() {
        DiskState::Usable if node.description.as_ref()?.is_disk_filling => Finding::warning(
            Check::Disk,
            "its disk has reached 85 %: when it is nearly full, the node accepts no new tasks",
            "see `swarmctl system df` there, remove unused volumes and images, or enlarge the disk",
        ),
        DiskState::Usable => return None,
        DiskState::Full => Finding::error(
            Check::Disk,
            "its disk is nearly full: the node accepts no new tasks",
            "run `swarmctl system prune --all` there, remove unused services or enlarge the disk",
        ),
        DiskState::ReadOnly => Finding::error(
            Check::FileSystem,
            "its disk is read-only: containers cannot start",
            "find the error with `dmesg`, repair or replace the disk, and reboot",
        ),
        DiskState::Unfit => Finding::error(
            Check::FileSystem,
            "containers cannot start, because overlayfs does not work on its file system",
            "start swarmd with a --state-dir on ext4, Btrfs, or XFS with ftype=1",
        ),
    };
    (node.status.state == NodeState::Ready).then_some(finding)
}

/// A warning for each node whose version differs from that of the leader.
fn mixed_versions(nodes: &[NodeView]) -> Vec<NamedFinding> {
    let Some(leader) = nodes.iter().find(|view| view.is_leader) else { return vec![] };
    let expected = leader.node.engine_version();
    let differs = |node: &&Node| !["", expected].contains(&node.engine_version());
    let warning = |node: &Node| {
        let problem = format!("it has version {}, the leader {expected}", node.engine_version());
        let remedy = "run `swarmctl upgrade`, so that all nodes have the same version";
        (Subject::of_node(node), Finding::warning(Check::Version, problem, remedy))
    };
    nodes.iter().map(|view| &view.node).filter(differs).map(warning).collect()
}

/// The remedy for a node that did not respond to the check, by its state.
fn remedy(state: Option<NodeState>) -> &'static str {
    match state {
        Some(NodeState::Down) | None => {
            "check that the machine is on, and run `swarmctl doctor` there"
        }
        Some(NodeState::Disconnected) => {
            "check that swarmd runs there, and run `swarmctl doctor` there"
        }
        // The leader has changed, or has just lost the connection.
        Some(NodeState::Unknown | NodeState::Ready) => {
            "try again in a few seconds, and run `swarmctl doctor` there if the problem remains"
        }
    }
}

fn check_clock(offset_ms: i64) -> Option<Finding> {
    (offset_ms.abs() > CLOCK_OFFSET_MAX_MS).then(|| {
        let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
        let seconds = offset_ms.abs() / 1000;
        Finding::error(
            Check::Clock,
            format!("the clock is {seconds} s {direction} that of the leader: certificates can be invalid"),
            "synchronize the clocks, for example with `timedatectl set-ntp true`",
        )
    })
}

/// Blocked ports between nodes that both have responded.
fn blocked_paths(checks: &[NodeCheck], nodes: &[NodeView]) -> Vec<NamedFinding> {
    let responding = checks.iter().filter(|check| check.problem.is_empty());
    let names: BTreeMap<NodeId, &str> =
        responding.map(|check| (check.node, check.hostname.as_str())).collect();
    let paths: Vec<&BlockedPath> = checks.iter().flat_map(|check| &check.host.blocked).collect();
    let blocked_directions: BTreeSet<_> =
        paths.iter().map(|path| (path.from, path.to, &path.port)).collect();
    let mut findings = vec![];
    for path in paths {
        let (Some(from), Some(to)) = (names.get(&path.from), names.get(&path.to)) else { continue };
        let port = &path.port;
        let is_one_way = !blocked_directions.contains(&(path.to, path.from, port));
        let finding = match path.packet_bytes {
            // 0 means that no packets arrive; any other value is the size of the lost packets.
            0 => Finding::error(
                Check::Ports,
                format!(
                    "packets from {from} to {port} do not arrive{}",
                    if is_one_way { ", only those in the other direction" } else { "" }
                ),
                blocked_port_remedy(path, checks, nodes),
            ),
            bytes => Finding::error(
                Check::Mtu,
                format!("packets of {bytes} bytes from {from} do not arrive, but smaller ones do"),
                "set the MTU of the interfaces on both nodes to what the network between them \
                 supports",
            ),
        };
        findings.push((Subject::Node((*to).to_owned()), finding.caused_by([path.from])));
    }
    findings
}

/// The remedy for a blocked port, with the command for the firewall of its node.
fn blocked_port_remedy(path: &BlockedPath, checks: &[NodeCheck], nodes: &[NodeView]) -> String {
    let source = address(nodes, path.from);
    let receiver = checks.iter().find(|check| check.node == path.to);
    let allow = match receiver.and_then(|check| check.host.firewall) {
        Some(firewall) => {
            let command = firewall.command(&[&path.port], Some(&source));
            format!("run `{command}` there{}", firewall.reboot_remark())
        }
        None => format!("allow {} from {source} in the firewall", path.port),
    };
    let destination = address(nodes, path.to);
    match advertised_at(nodes, path).filter(|advertised| advertised.to_string() != destination) {
        Some(advertised) => format!(
            "the manager advertises {advertised}: if that is wrong, run `swarmctl swarm advertise \
             {destination}` there; otherwise {allow}, and check the route to {advertised}"
        ),
        None => format!("{allow}, and check the route to {destination}, which must have no NAT"),
    }
}

/// The advertised address of the path's receiver, if the path leads to its port as a manager.
fn advertised_at(nodes: &[NodeView], path: &BlockedPath) -> Option<IpAddr> {
    let receiver = nodes.iter().find(|view| view.node.id == path.to)?;
    let addr: SocketAddr = receiver.node.manager_status.as_ref()?.addr.parse().ok()?;
    (path.port == format!("{}/tcp", addr.port())).then(|| addr.ip())
}

/// Address of a node for the configuration of a firewall.
fn address(nodes: &[NodeView], id: NodeId) -> String {
    let view = nodes.iter().find(|view| view.node.id == id);
    let description = view.and_then(|view| view.node.description.as_ref());
    let address = description.and_then(|description| description.network.data_path.first());
    address.map_or_else(|| id.to_string(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use types::network_check::NetworkCheck;
    use types::node::NodeDescription;

    use super::*;

    fn check(number: u128, host: HostCheck) -> NodeCheck {
        NodeCheck {
            node: NodeId::from_number(number),
            hostname: format!("n{number}"),
            problem: String::new(),
            stale: vec![],
            records: 0,
            fingerprint: 0,
            check: NetworkCheck::default(),
            host,
        }
    }

    fn view(node: Node) -> NodeView {
        NodeView { node, is_leader: false, is_reachable: true }
    }

    #[test]
    fn a_bad_disk_is_reported_once() {
        let description = NodeDescription {
            hostname: "n1".to_owned(),
            disk: DiskState::ReadOnly,
            ..NodeDescription::default()
        };
        let mut node = Node { description: Some(description), ..Node::new(NodeId::from_number(1)) };
        node.status.state = NodeState::Ready;
        let nodes = [view(node)];
        assert!(findings(&[], &nodes)[0].1.problem.contains("read-only"));
        let detailed = Finding::error(Check::FileSystem, "/var/lib is read-only", "");
        let checks =
            vec![check(1, HostCheck { findings: vec![detailed.clone()], ..HostCheck::default() })];
        assert_eq!(findings(&checks, &nodes), [(Subject::Node("n1".to_owned()), detailed)]);
        assert!(of_machines(checks, &nodes).is_empty());
    }

    #[test]
    fn filling_disk_is_a_warning_until_it_is_full() {
        for (disk, is_error) in [(DiskState::Usable, false), (DiskState::Full, true)] {
            let mut node = types::testing::node(1);
            node.description =
                Some(NodeDescription { disk, is_disk_filling: true, ..NodeDescription::default() });
            let [(_, finding)] = findings(&[], &[view(node)]).try_into().unwrap();
            assert_eq!((finding.check, finding.is_error), (Check::Disk, is_error));
        }
    }

    /// Packets of this size, or all for 0, are lost between the nodes with these numbers.
    fn path(from: u128, to: u128, port: &str, packet_bytes: u32) -> BlockedPath {
        BlockedPath {
            from: NodeId::from_number(from),
            to: NodeId::from_number(to),
            port: port.to_owned(),
            packet_bytes,
        }
    }

    #[test]
    fn mesh_names_its_port_and_who_has_taken_it() {
        let nodes = [1, 2].map(|number| view(types::testing::node(number)));
        for (is_wireguard_port_taken, expected) in
            [(false, "both must reach 443/udp"), (true, "free 443/udp on")]
        {
            let unreached = vec![NodeId::from_number(2)];
            let wireguard_port = Some(443);
            let checks = vec![
                check(1, HostCheck { unreached, ..HostCheck::default() }),
                check(
                    2,
                    HostCheck { wireguard_port, is_wireguard_port_taken, ..HostCheck::default() },
                ),
            ];
            let found = of_some(&[NodeId::from_number(1)], checks, &nodes);
            assert!(found.iter().any(|(_, one)| one.remedy.starts_with(expected)), "{found:?}");
        }
    }

    #[test]
    fn blocked_ports_name_their_direction() {
        let host = |blocked| HostCheck { blocked, ..HostCheck::default() };
        let mut down = check(3, HostCheck::default());
        down.problem = "the node is down".to_owned();
        // The path to node 3 is not reported, because that node has not responded.
        let checks = [
            check(1, host(vec![path(2, 1, "7946/udp", 0), path(1, 3, "7946/tcp", 0)])),
            check(
                2,
                host(vec![
                    path(1, 2, "7946/udp", 0),
                    path(1, 2, "4789/udp", 0),
                    path(1, 2, "4789/udp", 1500),
                ]),
            ),
            down,
        ];
        let found = findings(&checks, &[]);
        let found: Vec<_> =
            found.iter().map(|(node, finding)| format!("{node}: {}", finding.problem)).collect();
        let expected = [
            "n3: the node is down",
            "n1: packets from n2 to 7946/udp do not arrive",
            "n2: packets from n1 to 7946/udp do not arrive",
            "n2: packets from n1 to 4789/udp do not arrive, only those in the other direction",
            "n2: packets of 1500 bytes from n1 do not arrive, but smaller ones do",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn unreached_manager_is_named_by_its_advertised_address() {
        for (addr, port, expected) in [
            ("10.0.0.11:2377", "2377/tcp", "the manager advertises 10.0.0.11: "),
            ("10.0.0.11:2377", "7946/tcp", "allow 7946/tcp"),
            ("10.0.0.1:2377", "2377/tcp", "allow 2377/tcp"),
        ] {
            let mut description = NodeDescription::default();
            description.network.data_path = vec![[10, 0, 0, 1].into()];
            let manager = Node {
                description: Some(description),
                manager_status: Some(types::node::ManagerStatus {
                    raft_id: 1,
                    addr: addr.to_owned(),
                }),
                ..Node::new(NodeId::from_number(1))
            };
            let remedy = blocked_port_remedy(&path(2, 1, port, 0), &[], &[view(manager)]);
            assert!(remedy.starts_with(expected), "{remedy}");
        }
    }

    #[test]
    fn remedy_depends_on_the_state_of_the_node() {
        let mut check = check(1, HostCheck::default());
        check.problem = "no response".to_owned();
        for (state, expected) in [
            (NodeState::Down, "check that the machine is on"),
            (NodeState::Disconnected, "check that swarmd runs there"),
            (NodeState::Unknown, "try again in a few seconds"),
        ] {
            let mut node = Node::new(check.node);
            node.status.state = state;
            let found = findings(std::slice::from_ref(&check), &[view(node)]);
            let remedy = &found[0].1.remedy;
            assert!(remedy.starts_with(expected), "{state}: {remedy}");
        }
    }

    #[test]
    fn copies_of_a_disk_are_named() {
        let mut node = types::testing::node(1);
        node.status.copies = vec!["pi2 (192.0.2.7)".to_owned()];
        let [(_, finding)] = findings(&[], &[view(node)]).try_into().unwrap();
        assert!(finding.problem.contains("pi2 (192.0.2.7) has a copy"), "{finding:?}");
    }

    #[test]
    fn equal_hostnames_are_reported() {
        let node = |number, name: &str| {
            let mut node = Node::new(NodeId::from_number(number));
            node.description =
                Some(NodeDescription { hostname: name.to_owned(), ..NodeDescription::default() });
            view(node)
        };
        let nodes = [node(1, "debian"), node(2, "n2"), node(3, "debian")];
        let found = findings(&[], &nodes);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].0.name(), "debian");
        assert!(found[0].1.problem.starts_with("2 nodes"), "{found:?}");
    }

    #[test]
    fn large_clock_differences_are_reported() {
        assert_eq!(check_clock(-4_000), None);
        let problem = check_clock(-3_600_000).unwrap().problem;
        assert!(problem.contains("3600 s behind"), "{problem}");
        assert!(check_clock(6_000).unwrap().problem.contains("6 s ahead of"));
    }
}
