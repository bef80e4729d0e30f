//! Problems of a mesh: nodes that do not reach each other, or only through a manager.

use std::collections::BTreeSet;

use proto::convert::NodeView;
use types::finding::{Check, Finding};
use types::host_check::HostCheck;
use types::network::WIREGUARD_PORT_DEFAULT;
use types::network_check::NodeCheck;
use types::{Node, NodeId};

use crate::{NamedFinding, Subject};

pub(crate) fn findings(checks: &[NodeCheck], nodes: &[NodeView]) -> Vec<NamedFinding> {
    let mut findings = vec![];
    let number = checks.iter().find_map(|check| check.host.wireguard_port);
    let port = format!("{}/udp", number.unwrap_or(WIREGUARD_PORT_DEFAULT));
    let has_taken_port = |node: &&Node| {
        checks.iter().any(|check| check.node == node.id && check.host.is_wireguard_port_taken)
    };
    for (node, other) in pairs(checks, nodes, |host| &host.unreached) {
        let remedy = if let Some(taken) = [node, other].into_iter().find(has_taken_port) {
            format!("free {port} on {}, where another program uses it", taken.hostname())
        } else if other.manager_status.is_some() {
            let check = checks.iter().find(|check| check.node == other.id);
            let command = check.and_then(|check| check.host.firewall).map(|firewall| {
                let command = firewall.command(&[&port], None);
                format!(" with `{command}`{}", firewall.reboot_remark())
            });
            format!(
                "open {port} on {}{}; a network that blocks outgoing UDP needs a VPN: see \
                 docs/howto/anywhere.md",
                other.hostname(),
                command.unwrap_or_default()
            )
        } else {
            format!("both must reach {port} of the managers, and run without --kernel-wireguard")
        };
        let problem = format!("the mesh does not connect it to {}", other.hostname());
        findings.push((
            Subject::of_node(node),
            Finding::error(Check::Mesh, problem, remedy).caused_by([other.id]),
        ));
    }
    for (node, other) in pairs(checks, nodes, |host| &host.relayed) {
        let problem = format!("a manager relays its traffic with {}", other.hostname());
        let remedy = format!(
            "this works, but takes longer: for a direct path, open or forward {port} to one of them"
        );
        findings.push((
            Subject::of_node(node),
            Finding::warning(Check::Mesh, problem, remedy).caused_by([other.id]),
        ));
    }
    findings
}

/// Each node that has responded, with each such node in its list. A pair appears once, and a worker
/// comes before a manager.
fn pairs<'a>(
    checks: &[NodeCheck],
    nodes: &'a [NodeView],
    list: impl Fn(&HostCheck) -> &Vec<NodeId>,
) -> Vec<(&'a Node, &'a Node)> {
    let responding = |id: NodeId| {
        let has_responded = checks.iter().any(|check| check.node == id && check.problem.is_empty());
        nodes.iter().map(|view| &view.node).find(|node| has_responded && node.id == id)
    };
    let mut known = BTreeSet::new();
    let mut pairs = vec![];
    for check in checks {
        for other in list(&check.host) {
            let Some((first, second)) = responding(check.node).zip(responding(*other)) else {
                continue;
            };
            let mut pair = [first, second];
            pair.sort_by_key(|node| (node.manager_status.is_some(), node.hostname(), node.id));
            if known.insert(pair.map(|node| node.id)) {
                pairs.push((pair[0], pair[1]));
            }
        }
    }
    pairs
}
