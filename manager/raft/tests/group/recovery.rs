//! New groups with a single member: after a permanent loss of quorum, and from a snapshot.

use swarm_raft::{Error, MemberState, Seed, StateMachine as _, create_group, force_new_group};

use super::harness::{Group, Node};
use super::run;

/// Makes `text` the first command of a new group, and checks that a valid member ID is passed.
fn first_proposal(text: &'static str) -> swarm_raft::FirstProposal {
    Box::new(move |id| {
        assert_ne!(id, 0);
        text.as_bytes().to_vec()
    })
}

#[test]
fn survivor_keeps_all_entries_that_it_has_acknowledged() {
    run(async {
        let mut group = Group::new(3).await;
        group.nodes[0].propose("by all").await;
        let leader = group.take_leader().await;
        let absent = group.nodes.remove(1);
        absent.partition();
        // Only the leader and the survivor have these entries, and only the leader knows that the
        // last one is committed.
        for number in 0..20 {
            leader.propose(&format!("{number}")).await;
        }
        let dead_leader = leader.kill().await;
        let dead_absent = absent.kill().await;
        let (options, addr, net) = group.nodes.remove(0).kill().await;

        let forced = force_new_group(options.clone(), addr.to_string(), first_proposal("forced"));
        forced.await.unwrap();
        let survivor = Node::restart((options, addr, net)).await;
        assert!(survivor.status().is_leader, "{:?}", survivor.status());
        let mut expected = vec!["by all".to_owned()];
        expected.extend((0..20).map(|number| number.to_string()));
        expected.push("forced".to_owned());
        assert_eq!(survivor.journal.commands(), expected);
        assert_eq!(survivor.status().members.len(), 1);

        // The two other members would form a quorum of the old group, but learn of their removal.
        for old in [Node::restart(dead_leader).await, Node::restart(dead_absent).await] {
            let is_removed = |status: &swarm_raft::Status| status.condition == MemberState::Removed;
            old.wait("is removed", is_removed).await;
            let refused = old.raft.propose(b"old".to_vec()).await;
            assert!(matches!(refused, Err(Error::MemberRemoved { .. })), "{refused:?}");
            old.kill().await;
        }

        // A new member receives everything and can lead.
        let joiner = group.unjoined_node(9).await;
        let remote = survivor.addr.to_string();
        let own_addr = joiner.addr.to_string();
        joiner.raft.join(&remote, &own_addr).await.unwrap();
        survivor.raft.transfer_leadership(Some(joiner.id())).await.unwrap();
        group.nodes.extend([survivor, joiner]);
        group.nodes[1].wait("leads", |status| status.is_leader).await;
        group.nodes[1].propose("new").await;
        expected.push("new".to_owned());
        assert_eq!(group.wait_converged(expected.len()).await, expected);
    });
}

#[test]
fn member_without_log_cannot_be_recovered() {
    run(async {
        let group = Group::new(1).await;
        // Starting and killing a node leaves a directory with an empty log.
        let (options, addr, _) = group.unjoined_node(9).await.kill().await;
        let forced = force_new_group(options, addr.to_string(), first_proposal("x")).await;
        assert!(matches!(forced, Err(Error::Empty { .. })), "{forced:?}");
    });
}

#[test]
fn new_group_continues_after_a_snapshot() {
    run(async {
        let group = Group::new(1).await;
        for number in 0..5 {
            group.nodes[0].propose(&format!("{number}")).await;
        }
        // The seed is the state of the old group, whose member 1 must never return.
        let encode_state = group.nodes[0].journal.snapshot();
        let state = encode_state();
        let seed = || Seed { index: 1_000, state: state.clone(), removed: vec![1] };
        let (options, addr, net) = group.unjoined_node(9).await.kill().await;
        let created =
            create_group(options.clone(), addr.to_string(), seed(), first_proposal("restored"));
        created.await.unwrap();
        let twice =
            create_group(options.clone(), addr.to_string(), seed(), first_proposal("x")).await;
        assert!(matches!(twice, Err(Error::AlreadyInitialized)), "{twice:?}");

        for _restart in 0..2 {
            let node = Node::restart((options.clone(), addr, net.clone())).await;
            assert!(node.status().is_leader);
            assert!(node.raft.is_removed(1));
            let expected = ["0", "1", "2", "3", "4", "restored"];
            assert_eq!(node.journal.commands()[..6], expected);
            let written = node.raft.propose(b"next".to_vec()).await.unwrap();
            assert!(written.index > 1_000, "{}", written.index);
            node.kill().await;
        }
    });
}
