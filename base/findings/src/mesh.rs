//! Problems of a mesh: nodes that do not reach each other, or only through a manager.

use std::collections::BTreeSet;

use proto::convert::NodeView;
use types::host_check::{Check, Finding, HostCheck};
use types::network::ENCRYPTED_PORT;
use types::network_check::NodeCheck;
use types::{Node, NodeId};

use crate::{NamedFinding, Subject};

pub(crate) fn findings(checks: &[NodeCheck], nodes: &[NodeView]) -> Vec<NamedFinding> {
    let mut findings = vec![];
    for (node, other) in pairs(checks, nodes, |host| &host.unreached) {
        let port = format!("{ENCRYPTED_PORT}/udp");
        let remedy = if other.manager_status.is_some() {
            let check = checks.iter().find(|check| check.node == other.id);
            let command = check
                .and_then(|check| check.host.firewall)
                .map(|firewall| format!(" with `{}`", firewall.command(&[&port], None)));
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
            "this works, but takes longer: for a direct path, open or forward {ENCRYPTED_PORT}/udp \
             to one of them"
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
