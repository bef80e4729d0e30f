//! Changes of the group's members and of their leader.
//!
//! A `Node` is a running member with its server. `wait_for_leader` returns the leader's position in
//! `group.nodes`, so it is called again after a node was taken out of that list.

use std::time::{Duration, Instant};

use swarm_raft::{Error, MemberState, Status};

use super::harness::{Group, Node};
use super::run;

#[test]
fn members_are_added_and_removed() {
    run(async {
        let mut group = Group::new(1).await;
        group.nodes[0].propose("one").await;
        group.add_voter().await;
        group.add_voter().await;
        group.add_voter().await;
        let status = group.nodes[0]
            .wait("has four voters", |s| s.members.iter().filter(|m| m.voter).count() == 4);
        assert_eq!(status.await.members.len(), 4);

        // One follower requests the removal of another, which is notified.
        let leader = group.wait_for_leader().await;
        let removed = group.nodes.remove((leader + 1) % 4);
        let leader = group.wait_for_leader().await;
        group.nodes[(leader + 1) % 3].raft.remove_member(removed.id()).await.unwrap();
        let status = removed.wait("is notified", |s| s.condition == MemberState::Removed).await;
        assert!(!status.is_leader);
        let refused = removed.raft.propose(b"x".to_vec()).await;
        assert!(matches!(refused, Err(Error::MemberRemoved { .. })), "{refused:?}");

        // Removing a member again succeeds. Removing an unknown ID and adding a removed one fail.
        let raft = &group.nodes[0].raft;
        raft.remove_member(removed.id()).await.unwrap();
        assert!(matches!(raft.remove_member(999).await, Err(Error::UnknownMember { id: 999 })));
        let again = raft.add_member(removed.id(), &removed.addr.to_string()).await;
        assert!(matches!(again, Err(Error::MemberRemoved { .. })), "{again:?}");

        group.nodes[1].propose("two").await;
        assert_eq!(group.wait_converged(2).await, ["one", "two"]);
        assert_eq!(removed.journal.len(), 1, "a removed member gets no further entries");
    });
}

#[test]
fn removed_member_is_notified_when_it_reconnects() {
    run(async {
        let mut group = Group::new(3).await;
        let leader = group.wait_for_leader().await;
        let follower = group.nodes.remove((leader + 1) % 3);
        let id = follower.id();
        let dead = follower.kill().await;
        let leader = group.wait_for_leader().await;
        group.nodes[leader].raft.remove_member(id).await.unwrap();
        let restarted = Node::restart(dead).await;
        restarted.wait("is notified", |s| s.condition == MemberState::Removed).await;
        let term = group.nodes[leader].status().term;
        group.nodes[leader].propose("undisturbed").await;
        assert_eq!(group.nodes[leader].status().term, term);
    });
}

#[test]
fn leader_transfers_leadership_before_removing_itself() {
    run(async {
        let mut group = Group::new(3).await;
        let leader = group.take_leader().await;
        leader.raft.remove_member(leader.id()).await.unwrap_or_else(|e| {
            // The member may learn of its removal before it receives the response.
            assert!(matches!(e, Error::MemberRemoved { .. }), "{e}");
        });
        leader.wait("is notified", |s| s.condition == MemberState::Removed).await;
        let new_leader = group.wait_for_leader().await;
        group.nodes[new_leader].propose("after").await;
        assert_eq!(group.nodes[new_leader].status().members.len(), 2);
    });
}

#[test]
fn removal_that_would_lose_quorum_is_rejected() {
    run(async {
        let mut group = Group::new(1).await;
        let alone = &group.nodes[0];
        let last = alone.raft.remove_member(alone.id()).await;
        assert!(matches!(last, Err(Error::LastMember { .. })), "{last:?}");

        group.add_voter().await;
        group.add_voter().await;
        let leader = group.wait_for_leader().await;
        let follower = group.nodes.remove((leader + 1) % 3);
        let dead_id = follower.id();
        follower.kill().await;
        let leader = group.wait_for_leader().await;
        group.nodes[leader]
            .wait("sees the failure", |s| s.members.iter().any(|m| m.id == dead_id && !m.reachable))
            .await;
        let survivor = &group.nodes[(leader + 1) % 2];
        // The remaining follower requests its own removal, so the error crosses the network.
        let refused = survivor.raft.remove_member(survivor.id()).await;
        assert!(matches!(refused, Err(Error::QuorumLoss { .. })), "{refused:?}");
        group.nodes[leader].raft.remove_member(dead_id).await.unwrap();
    });
}

#[test]
fn unreachable_member_cannot_be_added() {
    run(async {
        let group = Group::with_options(1, |options| options.health_check_ms = 500).await;
        let raft = &group.nodes[0].raft;
        // The listener is dropped at once, so connections to its address are refused.
        let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let refused = raft.add_member(5, &unused.to_string()).await;
        assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");
        // Accepts connections but never responds.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let started_at = Instant::now();
        let refused = raft.add_member(5, &silent.local_addr().unwrap().to_string()).await;
        assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");
        assert!(started_at.elapsed() < Duration::from_secs(3));
        // Member 6 responds at the address that is given for member 5.
        let other = group.unjoined_node(6).await;
        let refused = raft.add_member(5, &other.addr.to_string()).await;
        assert!(matches!(refused, Err(Error::WrongMember { actual: 6, .. })), "{refused:?}");
        assert_eq!(group.nodes[0].status().members.len(), 1, "nothing was changed");
    });
}

#[test]
fn member_address_can_change() {
    run(async {
        let mut group = Group::new(3).await;
        let leader = group.wait_for_leader().await;
        let follower = group.nodes.remove((leader + 1) % 3);
        let (options, old_addr, net) = follower.kill().await;
        let moved = Node::start(options, net).await;
        assert_ne!(moved.addr, old_addr);
        let id = moved.id();
        let new_addr = moved.addr.to_string();
        moved.raft.join(&group.nodes[0].addr.to_string(), &new_addr).await.unwrap();
        group.nodes.push(moved);
        group.nodes[0].propose("found").await;
        group.wait_converged(1).await;
        let status = group.nodes[0].wait("knows the new address", |s| {
            s.members.iter().any(|m| m.id == id && m.addr == new_addr && m.voter)
        });
        assert_eq!(status.await.members.len(), 3);
    });
}

/// Adding the third voter needs both previous voters. If the leader stopped in the middle of the
/// change, its successor could not complete it.
#[test]
fn leader_completes_a_change_before_it_transfers_leadership() {
    run(async {
        let mut group = Group::new(2).await;
        let leader = group.wait_for_leader().await;
        let joiner = group.unjoined_node(9).await;
        let id = joiner.id();
        let transfer_during_change = async {
            let is_voter = |s: &Status| s.members.iter().any(|m| m.id == id && m.voter);
            group.nodes[leader].wait("begins the promotion", is_voter).await;
            group.nodes[leader].raft.transfer_leadership(None).await.unwrap();
        };
        let remote = group.nodes[leader].addr.to_string();
        let own_addr = joiner.addr.to_string();
        let (joined, ()) =
            tokio::join!(joiner.raft.join(&remote, &own_addr), transfer_during_change);
        joined.unwrap();
        group.nodes.push(joiner);
        group.nodes.remove(leader).kill().await;
        group.nodes[0].propose("found").await;
        group.wait_converged(1).await;
    });
}
