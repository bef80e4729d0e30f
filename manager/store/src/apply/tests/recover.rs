//! Replacing all managers with a single one.

use types::NodeRole;
use types::node::ManagerStatus;
use types::testing::cluster;

use super::*;

const NEW_RAFT_ID: u64 = 9;

fn manager(number: u128) -> Node {
    let mut node = Node::new(NodeId::from_number(number));
    node.spec.role = NodeRole::Manager;
    node.role = NodeRole::Manager;
    node.manager_status = Some(manager_status(u64::try_from(number).unwrap()));
    node
}

fn manager_status(raft_id: u64) -> ManagerStatus {
    ManagerStatus { raft_id, addr: format!("10.0.0.{raft_id}:2377") }
}

#[test]
fn recovery_leaves_a_single_manager() {
    let mut fixture = Fixture::new();
    let recover = |node: u128| Action::Recover {
        node: NodeId::from_number(node),
        member: manager_status(NEW_RAFT_ID),
    };
    assert_eq!(fixture.refusal(vec![recover(1)]), RefusalReason::NotFound, "no cluster");
    let worker = Node::new(NodeId::from_number(4));
    let mut objects: Vec<Object> = [1, 2, 3].map(|number| manager(number).into()).into();
    objects.extend([cluster().into(), worker.into()]);
    fixture.create(objects);
    assert_eq!(fixture.refusal(vec![recover(5)]), RefusalReason::NotFound, "no such node");

    // A recovery can be repeated. Its time must increase, although the clock stands still here.
    for expected_time in [NOW, Timestamp(NOW.0 + 1)] {
        fixture.apply(vec![recover(2)]).unwrap();
        let access = &fixture.state.cluster().unwrap().access;
        assert_eq!(access.recovered_at, expected_time);
        assert_eq!(access.demoted.len(), 2, "managers 1 and 3");
        for node in fixture.state.nodes() {
            let is_manager = node.id == NodeId::from_number(2);
            let role = if is_manager { NodeRole::Manager } else { NodeRole::Worker };
            assert_eq!((node.spec.role, node.role), (role, role));
            assert_eq!(node.manager_status, is_manager.then(|| manager_status(NEW_RAFT_ID)));
            let is_demoted = access.demoted.contains_key(&node.id);
            assert_eq!(node.certificate.renew_now, is_demoted, "demoted nodes need a certificate");
        }
    }
}
