//! Changes of the group's members and of their leader.

use std::time::{Duration, Instant};

use swarm_raft::{Error, MemberState, Status};

use super::harness::{Group, Node};
use super::run;

#[test]
fn members_are_added_and_removed() {
    run(async {
        let mut group = Group::new(1).await;
        group.nodes[0].propose("one").await;
        group.grow().await;
        group.grow().await;
        group.grow().await;
        let status =
            group.nodes[0].wait("four", |s| s.members.iter().filter(|m| m.voter).count() == 4);
        assert_eq!(status.await.members.len(), 4);

        // One follower requests the removal of another, which is notified.
        let leader = group.leader().await;
        let removed = group.nodes.remove((leader + 1) % 4);
        let leader = group.leader().await;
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
        assert_eq!(group.converged(2).await, ["one", "two"]);
        assert_eq!(removed.journal.len(), 1);
    });
}

#[test]
fn removed_member_is_notified_when_it_reconnects() {
    run(async {
        let mut group = Group::new(3).await;
        let leader = group.leader().await;
        let follower = group.nodes.remove((leader + 1) % 3);
        let id = follower.id();
        let dead = follower.kill().await;
        let leader = group.leader().await;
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
        let new_leader = group.leader().await;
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

        group.grow().await;
        group.grow().await;
        let leader = group.leader().await;
        let dead = group.nodes.remove((leader + 1) % 3);
        let dead_id = dead.id();
        let dead = dead.kill().await;
        let leader = group.leader().await;
        group.nodes[leader]
            .wait("misses one", |s| s.members.iter().any(|m| m.id == dead_id && !m.reachable))
            .await;
        let alive = group.nodes[1 - leader].id();
        // The remaining follower requests its own removal, so the error crosses the network.
        let refused = group.nodes[1 - leader].raft.remove_member(alive).await;
        assert!(matches!(refused, Err(Error::QuorumLoss { .. })), "{refused:?}");
        group.nodes[leader].raft.remove_member(dead_id).await.unwrap();
        drop(dead);
    });
}

#[test]
fn unreachable_member_cannot_be_added() {
    run(async {
        let group = Group::with(1, |options| options.health_check_ms = 500).await;
        let raft = &group.nodes[0].raft;
        let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let refused = raft.add_member(5, &unused.to_string()).await;
        assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");
        // Accepts connections but never responds.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let started_at = Instant::now();
        let refused = raft.add_member(5, &silent.local_addr().unwrap().to_string()).await;
        assert!(matches!(refused, Err(Error::Unreachable { .. })), "{refused:?}");
        assert!(started_at.elapsed() < Duration::from_secs(3));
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
        let leader = group.leader().await;
        let follower = group.nodes.remove((leader + 1) % 3);
        let (options, old_addr, net) = follower.kill().await;
        let moved = Node::start(options, net).await;
        assert_ne!(moved.addr, old_addr);
        let id = moved.id();
        let new_addr = moved.addr.to_string();
        moved.raft.join(&group.nodes[0].addr.to_string(), &new_addr).await.unwrap();
        group.nodes.push(moved);
        group.nodes[0].propose("found").await;
        group.converged(1).await;
        let status = group.nodes[0].wait("moved", |s| {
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
        let leader = group.leader().await;
        let new = group.unjoined_node(9).await;
        let id = new.id();
        let remote = group.nodes[leader].addr;
        let addr = new.addr;
        let transfer_during_change = async {
            let is_voter = |s: &Status| s.members.iter().any(|m| m.id == id && m.voter);
            group.nodes[leader].wait("votes", is_voter).await;
            let leader = &group.nodes[leader].raft;
            leader.transfer_leadership(None).await.unwrap();
        };
        let remote = remote.to_string();
        let own_addr = addr.to_string();
        let (joined, ()) = tokio::join!(new.raft.join(&remote, &own_addr), transfer_during_change);
        joined.unwrap();
        group.nodes.push(new);
        group.nodes.remove(leader).kill().await;
        group.nodes[0].propose("found").await;
        group.converged(1).await;
    });
}
