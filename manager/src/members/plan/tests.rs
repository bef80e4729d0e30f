//! Tables of single decisions, and random sequences on a model of the Raft group and the store.
//!
//! A node *declares* the member in its `manager_status`, and *releasing* the node clears that. In
//! expected steps, "remove 2" names a member, "release 2" a node, and `a2` is member 2's address.

mod sequences;

use types::node::ManagerStatus;

use super::*;

const NODES_MAX: u64 = 5;

fn none_removed(_id: u64) -> bool {
    false
}

fn node_id(number: u64) -> NodeId {
    NodeId::from_number(number.into())
}

/// Builds a node from three characters: desired role, observed role (`m` manager, `w` worker), and
/// declared member ID (`-` for none). `wm2` is a demoted manager that still declares member 2.
fn node(number: u64, text: &str) -> Node {
    let role = |letter| if letter == b'm' { NodeRole::Manager } else { NodeRole::Worker };
    let &[desired, observed, member] = text.as_bytes() else { panic!("invalid node {text}") };
    let mut node = Node::new(node_id(number));
    node.spec.role = role(desired);
    node.role = role(observed);
    let declared_id = char::from(member).to_digit(10);
    node.manager_status =
        declared_id.map(|id| ManagerStatus { raft_id: id.into(), addr: format!("a{id}") });
    node
}

/// Members 1, 2, …: `V` is a reachable voter, `v` an unreachable one, `L` a learner, `-` missing.
/// Member 1 is the leader.
fn group(shape: &str) -> Status {
    let members = (1..).zip(shape.chars()).filter(|(_, kind)| *kind != '-');
    let member = |(id, kind)| Member {
        id,
        addr: format!("a{id}"),
        voter: kind != 'L',
        reachable: kind != 'v',
    };
    Status { member_id: 1, members: members.map(member).collect(), ..Status::default() }
}

fn describe(step: Step) -> String {
    match step {
        Step::Complete => "complete".to_owned(),
        Step::Release(node) => {
            let number = (1..=NODES_MAX).find(|number| node_id(*number) == node).unwrap();
            format!("release {number}")
        }
        Step::Remove(member) => format!("remove {member}"),
        Step::Add { id, addr } => format!("add {id} {addr}"),
    }
}

/// The steps once `UNDECLARED_TIMEOUT` has passed, with the notations of [`group`] and [`node`].
/// Member IDs above `NODES_MAX` count as removed from the group.
fn steps(shape: &str, texts: &str) -> String {
    let nodes: Vec<Node> =
        (1..).zip(texts.split(' ')).map(|(number, text)| node(number, text)).collect();
    let mut undeclared = Undeclared::default();
    let is_removed = |id| id > NODES_MAX;
    let mut plan_at = |now| plan(&group(shape), is_removed, nodes.iter(), &mut undeclared, now);
    let start = Instant::now();
    // The first plan only starts the timeout.
    plan_at(start);
    plan_at(start + UNDECLARED_TIMEOUT).into_iter().map(describe).collect::<Vec<_>>().join(", ")
}

#[test]
fn group_follows_the_declared_members() {
    for (shape, nodes, expected) in [
        ("V", "mm1 ww-", ""),
        ("VVV", "mm1 mm2 mm3", ""),
        // A new manager, before and after it is a learner.
        ("V", "mm1 mm2", "add 2 a2"),
        ("VL", "mm1 mm2", "add 2 a2"),
        // A promoted node that has not declared its member yet.
        ("V", "mm1 mw-", ""),
        // Demotion, with and without a response of the node.
        ("VV", "mm1 wm2", "remove 2"),
        ("Vv", "mm1 wm2", "remove 2"),
        ("VL", "mm1 wm2", "remove 2"),
        // The step after the removal.
        ("V", "mm1 wm2", "release 2"),
        ("V", "mm1 wm-", "release 2"),
        // The member was removed, but the node was promoted again.
        ("V", "mm1 mm6", "release 2"),
        // A member without a node, and one whose node has lost its log and declared another one.
        ("VV", "mm1", "remove 2"),
        ("VVvL", "mm1 mm2 mm4", "remove 3, add 4 a4"),
        // Members that do not respond are removed first, the leader last.
        ("VVvVV", "wm1 wm2 wm3 mm4 mm5", "remove 3, remove 2, remove 1"),
        // Without the member, the others have no quorum, or there are no others.
        ("VVv", "mm1 wm2 mm3", ""),
        ("Vv", "wm1 mm2", ""),
        ("V", "wm1", ""),
    ] {
        assert_eq!(steps(shape, nodes), expected, "{shape} with {nodes}");
    }
}

#[test]
fn undeclared_members_are_removed_after_a_timeout() {
    let nodes = [node(1, "mm1")];
    let status = group("VV");
    let mut undeclared = Undeclared::default();
    let start = Instant::now();
    let mut plan_at = |now| plan(&status, none_removed, nodes.iter(), &mut undeclared, now);
    let due = start + UNDECLARED_TIMEOUT;
    assert_eq!(plan_at(start), []);
    assert_eq!(plan_at(due - Duration::from_millis(1)), []);
    assert_eq!(plan_at(due), [Step::Remove(2)]);
    assert_eq!(undeclared.next_removal(), Some(due), "it stays due until the member is gone");
}

#[test]
fn replaced_member_is_removed_immediately() {
    let nodes = [node(1, "mm1"), node(2, "mm2")];
    let status = group("VV");
    let mut undeclared = Undeclared::default();
    let now = Instant::now();
    let mut plan_for =
        |nodes: &[Node]| plan(&status, none_removed, nodes.iter(), &mut undeclared, now);
    assert_eq!(plan_for(&nodes), []);
    // Member 2 was declared at the last plan, and now no node declares it.
    assert_eq!(plan_for(&nodes[..1]), [Step::Remove(2)]);
}

#[test]
fn unfinished_change_is_completed_first() {
    let status = Status { is_changing: true, ..group("VV") };
    let mut undeclared = Undeclared::default();
    let steps = plan(&status, none_removed, [].iter(), &mut undeclared, Instant::now());
    assert_eq!(steps, [Step::Complete]);
}
