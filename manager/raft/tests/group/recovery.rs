//! New groups with a single member: after a permanent loss of quorum, and from a snapshot.

use swarm_raft::{Error, Seed, StateMachine as _, create_group, force_new_group};

use super::harness::{Group, Node, UNJOINED_ID};
use super::run;

/// Makes `text` the first command of a new group. It must get the member's ID, which is never 0.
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
        let absent = group.nodes.pop().expect("two followers remain");
        absent.partition();
        // Only the leader and the survivor have these entries, and only the leader knows that the
        // last one is committed.
        for number in 0..20 {
            leader.propose(&format!("{number}")).await;
        }
        let dead_leader = leader.kill().await;
        let dead_absent = absent.kill().await;
        let killed = group.nodes.remove(0).kill().await;

        let addr = killed.addr.to_string();
        force_new_group(killed.options.clone(), addr, first_proposal("forced")).await.unwrap();
        let survivor = Node::restart(killed).await;
        assert!(survivor.status().is_leader, "{:?}", survivor.status());
        let mut expected = vec!["by all".to_owned()];
        expected.extend((0..20).map(|number| number.to_string()));
        expected.push("forced".to_owned());
        assert_eq!(survivor.journal.commands(), expected);
        assert_eq!(survivor.status().members.len(), 1);

        // The two other members would form a quorum of the old group, but learn of their removal.
        for old in [Node::restart(dead_leader).await, Node::restart(dead_absent).await] {
            old.wait_removed().await;
            let refused = old.raft.propose(b"old".to_vec()).await;
            assert!(matches!(refused, Err(Error::MemberRemoved { .. })), "{refused:?}");
            old.kill().await;
        }

        // A new member receives everything and can lead.
        let joiner = group.unjoined_node(UNJOINED_ID).await;
        let remote = survivor.addr.to_string();
        let own_addr = joiner.addr.to_string();
        joiner.raft.join(&remote, &own_addr).await.unwrap();
        survivor.raft.transfer_leadership(Some(joiner.id())).await.unwrap();
        joiner.wait("leads", |status| status.is_leader).await;
        joiner.propose("new").await;
        group.nodes.extend([survivor, joiner]);
        expected.push("new".to_owned());
        assert_eq!(group.wait_converged(expected.len()).await, expected);
    });
}

#[test]
fn member_without_log_cannot_be_recovered() {
    run(async {
        let group = Group::new(1).await;
        // Starting and killing a node leaves a directory with an empty log.
        let killed = group.unjoined_node(UNJOINED_ID).await.kill().await;
        let forced =
            force_new_group(killed.options, killed.addr.to_string(), first_proposal("x")).await;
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
        // The seed is the state of the old group, whose member must never return.
        let encode_state = group.nodes[0].journal.snapshot();
        let state = encode_state();
        let old_id = group.nodes[0].id();
        let seed_index = 1_000;
        let killed = group.unjoined_node(UNJOINED_ID).await.kill().await;
        let create = |text| {
            let seed = Seed { index: seed_index, state: state.clone(), removed: vec![old_id] };
            let addr = killed.addr.to_string();
            create_group(killed.options.clone(), addr, seed, first_proposal(text))
        };
        create("restored").await.unwrap();
        let twice = create("x").await;
        assert!(matches!(twice, Err(Error::AlreadyInitialized)), "{twice:?}");

        for _restart in 0..2 {
            let node = Node::restart(killed.clone()).await;
            assert!(node.status().is_leader);
            assert!(node.raft.is_removed(old_id));
            let expected = ["0", "1", "2", "3", "4", "restored"];
            // In the second round, "next" of the first one follows.
            assert_eq!(node.journal.commands()[..expected.len()], expected);
            let written = node.raft.propose(b"next".to_vec()).await.unwrap();
            assert!(written.index > seed_index, "{}", written.index);
            node.kill().await;
        }
    });
}
